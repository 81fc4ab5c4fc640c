/**
 * Finds the addresses on which a service refuses connections. Pure: once a second it takes the time, the listening
 * sockets and the probe results, and returns faults.
 *
 * The socket table only selects what to probe, because a server in a container has no socket on the host. A fault
 * always requires observed refusals (TCP RST or ICMP port unreachable):
 *
 *     a socket listens ─────────────────────────────────▶ served
 *     no socket ─▶ probe ─┬─ accepted ──────────────────▶ served
 *                         ├─ no answer ─────────────────▶ served
 *                         └─ refused ─┬─────────────────▶ not served
 *                                     └─ but real clients complete handshakes ─▶ served
 */
import type { Listeners } from '../../datapath/linux/listeners.ts'
import { isAliasAddress } from '../../datapath/packet/alias-address.ts'
import { isIpv6Text } from '../../datapath/packet/ip-text.ts'
import type { Fault } from './faults.ts'
import { afterResult, untested, type CheckResult, type CheckState } from './health-checks.ts'
import { serviceName, type OwnService } from '../services/service.ts'

/**
 * Number of consecutive probe results needed to change the state. `fall` is high enough that a normal server restart
 * causes no fault.
 */
const THRESHOLDS = { rise: 2, fall: 3 }
/** Probe interval while the state is stable, to detect a container that starts or stops. */
const STABLE_PROBE_MS = 3_000
/**
 * How long a port is still considered closed after a refused probe, if later probes get no reply. The replies may be
 * missing only because of ICMP rate limiting.
 */
const REFUSAL_LIFETIME_MS = 15_000
/**
 * Refused probes are overridden if real clients complete handshakes during this many scans. One scan is not enough,
 * because the last handshakes of a stopped server are reported late.
 */
const OVERRULING_SCANS = 2
/** Maximum number of probes per scan. Addresses are probed round-robin. */
export const PROBES_MAX = 32

/**
 * Result of a port probe. Undefined if there was no reply, or if real clients might get a different reply than the
 * probe.
 */
export type ProbeResult = 'open' | 'closed' | undefined

/** A service and address without a listening socket. */
export interface ProbeTarget extends OwnService {
  readonly address: string
  /** Local addresses that connections to `address` may be delivered to, in order of preference. */
  readonly destinations: readonly string[]
  /**
   * How this service's server was detected earlier: by a listening socket or by a probe. Undefined if it was never
   * detected.
   */
  readonly seenBy: 'socket' | 'probe' | undefined
}

export interface ListenerScan {
  services: readonly OwnService[]
  /** VIPs, alias addresses and node IPs that this node accepts. */
  accepted: readonly string[]
  listeners: Pick<Listeners, 'has'>
  destinationsOf: (service: OwnService, address: string) => readonly string[]
  /** Running total of the handshakes that real clients have completed with this node's server. */
  completedHandshakes: (service: OwnService, isIpv6: boolean) => number
  /** Whether a health check covers the service at this address. */
  isChecked: (service: string, address: string) => boolean
}

interface Tracked {
  readonly service: OwnService
  readonly address: string
  /** Undefined while there is a listening socket. */
  destinations: readonly string[] | undefined
  state: CheckState
  probedMs: number
  answeredMs: number
  /** Whether the latest probe was refused. */
  isRefusing: boolean
}

/** Client handshake counts for a service and address family in which every address refuses probes. */
interface Traffic {
  completed: number
  scansWithHandshakes: number
}

export class ListenerStates {
  /** Tracked addresses by `placeKey`. An address with a listening socket and no fault is not tracked. */
  readonly #tracked = new Map<string, Tracked>()
  /** How each service's server was found, by service name. */
  readonly #seenBy = new Map<string, 'socket' | 'probe'>()
  /** Client traffic by `familyKey`. */
  #traffic = new Map<string, Traffic>()
  #last: Omit<ListenerScan, 'listeners'> | undefined

  /**
   * Processes one scan of the socket table.
   * @returns the targets to probe; pass each result to `probed`
   */
  scan({ listeners, ...scan }: ListenerScan, nowMs: number): ProbeTarget[] {
    const knownServices = new Set(this.#last?.services.map(serviceName))
    const knownAddresses = new Set(this.#last?.accepted)
    const current = new Set<string>()
    for (const service of scan.services) {
      for (const address of scan.accepted) {
        const key = placeKey(service, address)
        current.add(key)
        const destinations = scan.destinationsOf(service, address)
        if (destinations.some((one) => listeners.has(service.protocol, service.port, one))) {
          this.#seenBy.set(serviceName(service), 'socket')
          this.#socketFound(key, nowMs)
          continue
        }
        const wasServed = knownServices.has(serviceName(service)) && knownAddresses.has(address)
        const tracked = this.#tracked.get(key) ?? newTracked(service, address, wasServed, nowMs)
        this.#tracked.set(key, Object.assign(tracked, { destinations }))
      }
    }
    for (const key of this.#tracked.keys()) if (!current.has(key)) this.#tracked.delete(key)
    this.#last = scan
    this.#observeTraffic(scan)
    return this.#due(nowMs)
  }

  probed(target: ProbeTarget, result: ProbeResult, nowMs: number): void {
    const name = serviceName(target)
    if (result === 'open' && !this.#seenBy.has(name)) this.#seenBy.set(name, 'probe')
    const tracked = this.#tracked.get(placeKey(target, target.address))
    if (tracked === undefined) return
    if (result !== undefined) tracked.answeredMs = nowMs
    else if (tracked.isRefusing && isRateLimited(target) && nowMs - tracked.answeredMs < REFUSAL_LIFETIME_MS) return
    record(tracked, result === 'closed' ? REFUSED : PASSED, nowMs)
  }

  /** Faults at the addresses that no health check covers. */
  faults(): Fault[] {
    if (this.#last === undefined) return []
    const { accepted, isChecked } = this.#last
    const refused = [...this.#tracked.values()].filter(
      ({ service, address, state }) =>
        state.health !== 'healthy' && !isChecked(serviceName(service), address) && !this.#isOverruled(service, address),
    )
    return [...Map.groupBy(refused, ({ service }) => serviceName(service))].flatMap(([service, places]) =>
      places.length === accepted.length
        ? { service, ...NO_SERVER }
        : places.map(({ address }) => ({ service, address, ...(isAliasAddress(address) ? AT_ALIAS : AT_ADDRESS) })),
    )
  }

  #socketFound(key: string, nowMs: number): void {
    const tracked = this.#tracked.get(key)
    if (tracked === undefined) return
    tracked.destinations = undefined
    record(tracked, PASSED, nowMs)
    if (tracked.state.health === 'healthy') this.#tracked.delete(key)
  }

  /**
   * Tracks client handshakes for services that refuse probes on every address of a family. If only some addresses
   * refuse, handshakes prove nothing, because they are not counted per address.
   */
  #observeTraffic({ services, accepted, completedHandshakes }: Omit<ListenerScan, 'listeners'>): void {
    const before = this.#traffic
    this.#traffic = new Map()
    for (const [isIpv6, addresses] of Map.groupBy(accepted, isIpv6Text)) {
      for (const service of services) {
        if (!addresses.every((address) => this.#tracked.get(placeKey(service, address))?.isRefusing)) continue
        const key = familyKey(service, isIpv6)
        const completed = completedHandshakes(service, isIpv6)
        const last = before.get(key) ?? { completed, scansWithHandshakes: 0 }
        const scansWithHandshakes = last.scansWithHandshakes + (completed > last.completed ? 1 : 0)
        this.#traffic.set(key, { completed, scansWithHandshakes })
      }
    }
  }

  #isOverruled(service: OwnService, address: string): boolean {
    const traffic = this.#traffic.get(familyKey(service, isIpv6Text(address)))
    return traffic !== undefined && traffic.scansWithHandshakes >= OVERRULING_SCANS
  }

  #due(nowMs: number): ProbeTarget[] {
    const isDue = ({ destinations, state, probedMs }: Tracked): boolean =>
      destinations !== undefined && nowMs - probedMs >= (state.tested && state.streak === 0 ? STABLE_PROBE_MS : 0)
    const due = [...this.#tracked.values()].filter(isDue).toSorted((a, b) => a.probedMs - b.probedMs)
    // With ICMP rate limiting only the first probes get a reply, so probe the addresses with the oldest reply first.
    const chosen = due.slice(0, PROBES_MAX).toSorted((a, b) => a.answeredMs - b.answeredMs)
    return chosen.map((tracked) => {
      tracked.probedMs = nowMs
      const { service, address, destinations = [] } = tracked
      const { protocol, port } = service
      return { protocol, port, address, destinations, seenBy: this.#seenBy.get(serviceName(service)) }
    })
  }
}

/** The kernel rate-limits ICMP errors, except on loopback, which IPv6 probes use. */
function isRateLimited({ protocol, address }: ProbeTarget): boolean {
  return protocol === 'udp' && !isIpv6Text(address)
}

function newTracked(service: OwnService, address: string, wasServed: boolean, nowMs: number): Tracked {
  const state = { ...untested(nowMs), tested: wasServed }
  return { service, address, destinations: [], state, probedMs: -Infinity, answeredMs: -Infinity, isRefusing: false }
}

function record(tracked: Tracked, result: CheckResult, nowMs: number): void {
  tracked.isRefusing = result.outcome === 'refused'
  tracked.state = afterResult(tracked.state, result, THRESHOLDS, nowMs)
}

const placeKey = (service: OwnService, address: string): string => `${serviceName(service)} ${address}`
const familyKey = (service: OwnService, isIpv6: boolean): string => `${serviceName(service)} ${isIpv6 ? 6 : 4}`

const PASSED: CheckResult = { outcome: 'passed' }
const REFUSED: CheckResult = { outcome: 'refused', why: 'nothing is listening' }

const NO_SERVER = {
  why: 'nothing is listening on this port',
  remedy: 'Start the server, or remove the service from the configuration.',
}
const AT_ADDRESS = {
  why: 'the server is not listening on every VIP',
  remedy: 'Configure the server to listen on all addresses (0.0.0.0 and [::]), or add the missing VIPs.',
}
const AT_ALIAS = {
  why: 'the server refuses connections that other nodes redirect to it',
  remedy: 'Configure the server to listen on all addresses (0.0.0.0 and [::]).',
}
