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
import type { Listeners } from '../../../../system/sockets/listeners.ts'
import { isAliasAddress } from '../../../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { CheckResult } from '../../../host/checks/check-basics.ts'
import type { ProbeResult } from '../../../host/probes.ts'
import type { Fault } from './faults.ts'
import { afterResult, untested, type CheckState } from './health-checks.ts'
import type { AddressesOf } from './service-addresses.ts'
import { serviceName, type OwnService } from '../../../state/services/service.ts'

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
 * Number of tracked addresses that the ports without a wildcard listener share. A port with more addresses than its
 * share is probed on a sample, so the cost of a scan does not grow with services × VIPs.
 */
export const TRACKED_MAX = 2_048
const SAMPLE_MIN = 2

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
  /** One entry for each port that needs a listener. */
  services: readonly OwnService[]
  /** The VIPs, alias addresses and node IPs at which a port belongs to its service. */
  addressesOf: AddressesOf
  listeners: Pick<Listeners, 'has' | 'hasWildcard' | 'boundAddresses'>
  destinationsOf: (service: OwnService, address: string) => readonly string[]
  /** Running total of the handshakes that real clients have completed with this node's server. */
  completedHandshakes: (service: OwnService, isIpv6: boolean) => number
  /** Whether a health check covers the port at this address. */
  isChecked: (service: OwnService, address: string) => boolean
}

interface Tracked {
  readonly port: Port
  readonly address: string
  /** Undefined while there is a listening socket. */
  destinations: readonly string[] | undefined
  state: CheckState
  probedMs: number
  answeredMs: number
  /** Whether the latest probe was refused. */
  isRefusing: boolean
}

/** Client handshake counts for a port and address family in which every address refuses probes. */
interface Traffic {
  completed: number
  scansWithHandshakes: number
}

/** The state of one port of a service in one address family. */
interface Port {
  readonly key: string
  readonly service: OwnService
  readonly isIpv6: boolean
  addresses: readonly string[]
  /** The addresses at the previous scan. */
  scanned: readonly string[]
  /** By address. An address with a listening socket and no fault is not tracked. */
  tracked: Map<string, Tracked>
  /** Whether the last scan found a listening socket for any address. */
  hasSocket: boolean
  traffic: Traffic | undefined
}

export class ListenerStates {
  /** Whether the last scan found a wildcard listener and no earlier fault for every port. */
  hasOnlyWildcards = false
  /** By `portKey`, with one entry per address family. */
  #ports = new Map<string, Port[]>()
  #portsByService = new Map<string, Port[]>()
  #portsByNumber = new Map<string, Port[]>()
  /** How each port's server was found, by `portKey`. */
  readonly #seenBy = new Map<string, 'socket' | 'probe'>()
  #last: Pick<ListenerScan, 'services' | 'addressesOf' | 'isChecked'> | undefined

  /**
   * Processes one scan of the socket table.
   * @returns the targets to probe; pass each result to `probed`
   */
  scan(scan: ListenerScan, nowMs: number): ProbeTarget[] {
    const { services, addressesOf, isChecked, listeners } = scan
    if (services !== this.#last?.services || addressesOf !== this.#last.addressesOf) this.#adopt(scan)
    this.#last = { services, addressesOf, isChecked }
    const uncertain: Port[] = []
    for (const families of this.#ports.values()) {
      for (const port of families) {
        const { protocol, port: number } = port.service
        if (port.tracked.size > 0 || !listeners.hasWildcard(protocol, number, port.isIpv6)) {
          uncertain.push(port)
          continue
        }
        port.scanned = port.addresses
        port.hasSocket = true
        this.#seenBy.set(port.key, 'socket')
      }
    }
    this.hasOnlyWildcards = uncertain.length === 0
    const share = Math.max(SAMPLE_MIN, TRACKED_MAX / uncertain.length)
    for (const port of uncertain) {
      track(port, share, scan, nowMs)
      if (port.hasSocket) this.#seenBy.set(port.key, 'socket')
      observeTraffic(port, scan.completedHandshakes)
    }
    return this.#due(uncertain, nowMs)
  }

  /** Whether every port of a protocol has only IPv4 addresses, and a listener on the IPv4 wildcard address. */
  isCoveredByIpv4(
    scan: Pick<ListenerScan, 'services' | 'addressesOf'>,
    found: ListenerScan['listeners'],
    protocol: string,
  ): boolean {
    if (scan.services !== this.#last?.services || scan.addressesOf !== this.#last.addressesOf) return false
    const isCovered = ({ service, isIpv6 }: Port): boolean =>
      service.protocol !== protocol || (!isIpv6 && found.hasWildcard(service.protocol, service.port, false))
    return this.#ports.values().every((families) => families.every(isCovered))
  }

  /** Forgets a service's probe results, so that the next ones apply immediately. */
  restart(name: string): void {
    for (const port of this.#portsOf(name)) Object.assign(port, { scanned: [], tracked: new Map(), traffic: undefined })
  }

  /** Whether each tracked address of a service has a result. */
  isTested(name: string): boolean {
    return this.#portsOf(name).every(({ tracked }) => tracked.values().every(({ state }) => state.tested))
  }

  #portsOf(name: string): Port[] {
    return this.#portsByService.get(name) ?? []
  }

  /** Whether the server of a port has ever had a socket on that port. */
  hadSocket({ protocol, port }: OwnService): boolean {
    const ports = this.#portsByNumber.get(serviceName({ protocol, port })) ?? []
    return ports.some(({ key }) => this.#seenBy.get(key) === 'socket')
  }

  /** Applies a change of the services or addresses. Remaining ports keep their state. */
  #adopt({ services, addressesOf }: ListenerScan): void {
    const known = this.#ports
    const byFamily = new Map<readonly string[], Map<boolean, string[]>>()
    this.#ports = new Map()
    for (const service of services) {
      const [key, all] = [portKey(service), addressesOf(service)]
      const grouped = byFamily.getOrInsertComputed(all, () => Map.groupBy(all, isIpv6Text))
      const families = [...grouped].map(([isIpv6, addresses]) =>
        Object.assign(known.get(key)?.find((one) => one.isIpv6 === isIpv6) ?? newPort(service, isIpv6), { addresses }),
      )
      this.#ports.set(key, families)
    }
    const ports = [...this.#ports.values()].flat()
    this.#portsByService = Map.groupBy(ports, ({ service }) => serviceName(service))
    this.#portsByNumber = Map.groupBy(ports, ({ service: { protocol, port } }) => serviceName({ protocol, port }))
    for (const key of this.#seenBy.keys()) if (!this.#ports.has(key)) this.#seenBy.delete(key)
  }

  probed(target: ProbeTarget, result: ProbeResult, nowMs: number, mayBeStopped = false): void {
    const key = portKey(target)
    if (result === 'open' && !this.#seenBy.has(key)) this.#seenBy.set(key, 'probe')
    const port = this.#ports.get(key)?.find(({ isIpv6 }) => isIpv6 === isIpv6Text(target.address))
    const tracked = port?.tracked.get(target.address)
    if (tracked === undefined) return
    if (result !== undefined) tracked.answeredMs = nowMs
    else if (tracked.isRefusing && isRateLimited(target) && nowMs - tracked.answeredMs < REFUSAL_LIFETIME_MS) return
    record(tracked, result === 'closed' ? REFUSED : PASSED, nowMs, mayBeStopped ? 1 : THRESHOLDS.fall)
  }

  /** Faults at the addresses that no health check covers. */
  faults(): Fault[] {
    const isRefused = ({ port, address, state }: Tracked): boolean =>
      state.health !== 'healthy' &&
      !this.#last!.isChecked(port.service, address) &&
      (port.traffic?.scansWithHandshakes ?? 0) < OVERRULING_SCANS
    const tracking = [...this.#ports.values()].filter((families) => families.some(({ tracked }) => tracked.size > 0))
    return tracking.flatMap((families) => {
      const tracked = families.flatMap((port) => [...port.tracked.values()])
      const refused = tracked.filter(isRefused)
      if (refused.length === 0) return []
      const { service } = families[0]!
      // Without any socket, the tracked addresses stand for those outside the sample.
      const isCovered = families.every((port) => !port.hasSocket || port.tracked.size === port.addresses.length)
      if (isCovered && refused.length === tracked.length) return faultOf(service)
      return refused.map(({ address }) => faultOf(service, address))
    })
  }

  #due(ports: readonly Port[], nowMs: number): ProbeTarget[] {
    const isDue = ({ destinations, state, probedMs }: Tracked): boolean =>
      destinations !== undefined && nowMs - probedMs >= (state.tested && state.streak === 0 ? STABLE_PROBE_MS : 0)
    // An address whose state is about to change does not wait for a whole round of probes.
    const isSteady = ({ state }: Tracked): number => Number(state.streak === 0)
    const due = ports
      .flatMap(({ tracked }) => [...tracked.values()].filter(isDue))
      .toSorted((a, b) => isSteady(a) - isSteady(b) || a.probedMs - b.probedMs)
    // With ICMP rate limiting only the first probes get a reply, so probe the addresses with the oldest reply first.
    const chosen = due.slice(0, PROBES_MAX).toSorted((a, b) => a.answeredMs - b.answeredMs)
    return chosen.map((tracked) => {
      tracked.probedMs = nowMs
      const { port, address, destinations = [] } = tracked
      return { ...port.service, address, destinations, seenBy: this.#seenBy.get(port.key) }
    })
  }
}

/** Tracks the first `share` addresses without a listening socket, and the faulty addresses that have one again. */
function track(port: Port, share: number, scan: ListenerScan, nowMs: number): void {
  const { service, addresses, tracked: before, scanned: earlier } = port
  Object.assign(port, { scanned: addresses, tracked: new Map(), hasSocket: false })
  for (const address of addresses) {
    if (port.tracked.size >= share) break
    const destinations = scan.destinationsOf(service, address)
    const known = before.get(address)
    if (!destinations.some((one) => scan.listeners.has(service.protocol, service.port, one))) {
      const tracked = known ?? newTracked(port, address, earlier.includes(address), nowMs)
      port.tracked.set(address, Object.assign(tracked, { destinations }))
      continue
    }
    port.hasSocket = true
    if (known === undefined) continue
    known.destinations = undefined
    record(known, PASSED, nowMs)
    if (known.state.health !== 'healthy') port.tracked.set(address, known)
  }
  if (port.tracked.size < share) return
  port.hasSocket ||= scan.listeners
    .boundAddresses(service.protocol, service.port)
    .some((one) => addresses.includes(one))
}

/**
 * Tracks client handshakes for a port that refuses probes on every address of a family. If only some addresses refuse,
 * handshakes prove nothing, because they are not counted per address.
 */
function observeTraffic(port: Port, completedHandshakes: ListenerScan['completedHandshakes']): void {
  if (port.hasSocket || !port.tracked.values().every(({ isRefusing }) => isRefusing)) {
    port.traffic = undefined
    return
  }
  const completed = completedHandshakes(port.service, port.isIpv6)
  const last = port.traffic ?? { completed, scansWithHandshakes: 0 }
  port.traffic = { completed, scansWithHandshakes: last.scansWithHandshakes + (completed > last.completed ? 1 : 0) }
}

/** The kernel rate-limits ICMP errors, except on loopback, which IPv6 probes use. */
function isRateLimited({ protocol, address }: ProbeTarget): boolean {
  return protocol === 'udp' && !isIpv6Text(address)
}

function newPort(service: OwnService, isIpv6: boolean): Port {
  return {
    key: portKey(service),
    service,
    isIpv6,
    addresses: [],
    scanned: [],
    tracked: new Map(),
    hasSocket: false,
    traffic: undefined,
  }
}

function newTracked(port: Port, address: string, wasServed: boolean, nowMs: number): Tracked {
  const state = { ...untested(nowMs), tested: wasServed }
  return { port, address, destinations: [], state, probedMs: -Infinity, answeredMs: -Infinity, isRefusing: false }
}

function record(tracked: Tracked, result: CheckResult, nowMs: number, fall = THRESHOLDS.fall): void {
  tracked.isRefusing = result.outcome === 'refused'
  tracked.state = afterResult(tracked.state, result, { ...THRESHOLDS, fall }, nowMs)
}

const portKey = (service: OwnService): string => `${serviceName(service)} ${service.protocol}/${service.port}`

const PASSED: CheckResult = { outcome: 'passed' }
const REFUSED: CheckResult = { outcome: 'refused', why: 'nothing is listening' }

/** Describes a refusal at one address, or at all addresses. Names the port unless the service is named after it. */
function faultOf({ name, protocol, port }: OwnService, address?: string): Fault {
  const portName = serviceName({ protocol, port })
  const service = name ?? portName
  if (address === undefined) {
    const why = `nothing is listening on ${service === portName ? 'this port' : portName}`
    return { service, why, remedy: 'Start the server, or remove the service from the configuration.' }
  }
  const { why, remedy } = isAliasAddress(address) ? AT_ALIAS : AT_ADDRESS
  return { service, address, why: service === portName ? why : `${why} (${portName})`, remedy }
}

const AT_ADDRESS = {
  why: 'the server is not listening on every VIP',
  remedy: 'Configure the server to listen on all addresses (0.0.0.0 and [::]), or add the missing VIPs.',
}
const AT_ALIAS = {
  why: 'the server refuses connections that other nodes redirect to it',
  remedy: 'Configure the server to listen on all addresses (0.0.0.0 and [::]).',
}
