/**
 * Finds the sockets on the host that stand for a closed port of a container. docker-proxy, dockerd and Podman's conmon
 * hold a published port for as long as the container runs. See docs/design/published-ports.md.
 */
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { Listeners } from '../../../../system/sockets/listeners.ts'
import type { RunCheck } from '../../../host/checks/run-check.ts'
import type { ContainerPort, ContainerProbes } from '../../../host/probes.ts'
import { serviceName, type OwnService } from '../../../state/services/service.ts'
import { checkedPort } from './checked-port.ts'
import { Backoff, ContainerServer } from './container-server.ts'
import type { Fault } from './faults.ts'
import type { ListenerScan } from './listener-states.ts'
import type { Endpoint } from './port-probe.ts'
import { ProxiedSessions } from './proxied-sessions.ts'

/** Limits the cost of a scan. At further addresses and ports, a socket on the host counts as the server. */
const ENDPOINTS_MAX = 2_048
const LOCATED_PER_SCAN_MAX = 64
/** How soon a closed port follows a DNAT rule that changes while the host's socket stays. */
const RELOCATE_MS = 5_000

const WHY = 'the port is published, but nothing is listening in the container'
const REMEDY = "Check the container's log, and that its server listens on all addresses."

interface Entry {
  readonly endpoint: Endpoint
  /** 0 without a socket on the host. A container that starts again gets new sockets, and may get a new address. */
  readonly socketsId: number
  /** Whether the sockets are older than the entry. Moving their sessions from a proxy would change a client's address. */
  readonly isInherited: boolean
  /** Undefined before the first search for the container. */
  searches?: Backoff
  searchedMs?: number
  proxyTests?: Backoff
  target?: ContainerPort | undefined
  server?: ContainerServer | undefined
}

type Scan = Omit<ListenerScan, 'listeners'>

export class PublishedPorts {
  readonly #probes: ContainerProbes | undefined
  readonly #sessions = new ProxiedSessions(async (endpoints) => this.#probes?.releaseSessions?.(endpoints))
  #entries = new Map<string, Entry>()
  #servers = new Map<string, ContainerServer>()
  #closed = new Map<string, Endpoint>()
  /** The services with a closed port at the previous scan. Their faults end one scan later. */
  #lastClosed = new Set<string>()
  #scannedMs = -Infinity
  /** Searches that have found nothing before this time are repeated at this time. */
  #searchAgainMs = -Infinity
  #hadNoContainers = false
  #updated: Promise<void> | undefined

  constructor(probes: ContainerProbes | undefined) {
    this.#probes = probes
  }

  /** @returns the scan without the sockets of closed ports, and without the handshakes that those sockets complete */
  async scan(what: Scan, listeners: Listeners, nowMs: number): Promise<ListenerScan> {
    const probes = this.#probes
    if (what.services.length === 0 || probes?.mayExist() !== true) {
      for (const map of [this.#entries, this.#servers, this.#closed]) map.clear()
      this.#hadNoContainers = what.services.length > 0
      return { ...what, listeners }
    }
    const entries = new Map<string, Entry>()
    for (const endpoint of endpointsOf(what).take(ENDPOINTS_MAX)) {
      const { protocol, port, address } = endpoint
      const socketsId = listeners.has(protocol, port, address) ? listeners.idOf(protocol, port) : 0
      const known = this.#entries.get(keyOf(endpoint))
      const isInherited = known === undefined && !this.#hadNoContainers
      entries.set(keyOf(endpoint), known?.socketsId === socketsId ? known : { endpoint, socketsId, isInherited })
    }
    const held = [...entries.values()].filter(({ socketsId }) => socketsId !== 0)
    await this.#locate(probes, held, nowMs)
    await this.#probe(probes, held, nowMs)
    await this.#findProxies(probes, held, nowMs)
    const translated = held.flatMap((one) => (one.target?.isProxied === false && !one.isInherited ? one.endpoint : []))
    this.#sessions.follow(translated, nowMs)
    this.#entries = entries
    this.#hadNoContainers = false
    this.#scannedMs = nowMs
    this.#closed = new Map(held.filter(isClosed).map(({ endpoint }) => [keyOf(endpoint), endpoint]))
    if (this.#closed.size === 0) return { ...what, listeners }
    const ports = new Set(this.#closed.values().map(portOf))
    return {
      ...what,
      listeners: {
        has: (protocol, port, address) =>
          listeners.has(protocol, port, address) && !this.isClosed({ protocol, port, address }),
        hasWildcard: (protocol, port, isIpv6) =>
          listeners.hasWildcard(protocol, port, isIpv6) && !ports.has(portOf({ protocol, port })),
        boundAddresses: (protocol, port) => listeners.boundAddresses(protocol, port),
      },
      completedHandshakes: (service, isIpv6) =>
        ports.has(portOf(service)) ? 0 : what.completedHandshakes(service, isIpv6),
    }
  }

  /** Delays check results until the returned function is called, because the first result of a check applies at once. */
  holdChecks(): () => void {
    const { promise, resolve } = Promise.withResolvers<void>()
    if (this.#probes?.mayExist() === true) this.#updated = promise
    return resolve
  }

  /** Makes the next scan repeat these services' failed searches, which may have run while a container was starting. */
  restart(names: ReadonlySet<string>): void {
    for (const [key, { endpoint, socketsId, isInherited, target }] of this.#entries)
      if (target === undefined && names.has(serviceName(endpoint)))
        this.#entries.set(key, { endpoint, socketsId, isInherited })
  }

  /** Whether the last scan found that no container can publish a port. */
  get hasNoContainers(): boolean {
    return this.#hadNoContainers && this.#probes !== undefined
  }

  isClosed(endpoint: Endpoint): boolean {
    return this.#closed.has(keyOf(endpoint))
  }

  /** Gives the faults of closed ports their real reason. */
  explain(faults: readonly Fault[]): Fault[] {
    const names = new Set(this.#closed.values().map(serviceName))
    const recent = names.union(this.#lastClosed)
    this.#lastClosed = names
    return faults.map((fault) => (recent.has(fault.service) ? { ...fault, why: WHY, remedy: REMEDY } : fault))
  }

  /** Makes a check fail if only a proxy can have answered it. */
  checking(run: RunCheck): RunCheck {
    return async (spec, address, port, signal) => {
      const result = await run(spec, address, port, signal)
      // A web check passes without a response, or with a cached one.
      const isAnswered = spec.type !== 'web' && (spec.type !== 'tcp' || spec.expectHex !== undefined)
      if (result.outcome === 'passed' && isAnswered) return result
      await this.#updated
      const { protocol } = checkedPort(spec, { protocol: spec.dns?.protocol ?? 'tcp', port })
      return this.isClosed({ protocol, address, port }) ? { outcome: 'refused', why: WHY } : result
    }
  }

  /**
   * Returns the services with a socket in `listeners` for which no scan since a time has found a server. Also makes the
   * scans repeat earlier failed searches, because Docker opens the socket before the container has its address.
   */
  unconfirmed(listeners: Pick<Listeners, 'has'> | undefined, sinceMs: number): Set<string> {
    this.#searchAgainMs = sinceMs
    const isUnconfirmed = ({ endpoint: { protocol, port, address }, searchedMs, target, server }: Entry): boolean =>
      listeners?.has(protocol, port, address) !== false &&
      (this.#scannedMs < sinceMs || (target ? server?.state !== 'open' : (searchedMs ?? -Infinity) < sinceMs))
    return new Set([...this.#entries.values()].filter(isUnconfirmed).map(({ endpoint }) => serviceName(endpoint)))
  }

  /** A search that finds nothing is repeated, because an engine may open the socket before it adds the DNAT rule. */
  async #locate(probes: ContainerProbes, entries: readonly Entry[], nowMs: number): Promise<void> {
    const locate = probes.locator()
    const isOutdated = ({ target, searchedMs = Infinity }: Entry): boolean =>
      target === undefined && searchedMs < this.#searchAgainMs && this.#searchAgainMs <= nowMs
    for (const entry of entries.filter(isOutdated)) entry.searches = new Backoff()
    const isDue = (entry: Entry): boolean =>
      entry.server?.state !== 'open' &&
      entry.target?.isProxied !== true &&
      (entry.searches ??= new Backoff()).take(nowMs, isClosed(entry) ? RELOCATE_MS : Infinity)
    const newFirst = entries.toSorted((a, b) => Number('searches' in a) - Number('searches' in b))
    for (const entry of newFirst.values().filter(isDue).take(LOCATED_PER_SCAN_MAX)) {
      const before = placeOf(entry)
      entry.target = await locate(entry.endpoint)
      entry.searchedMs = nowMs
      if (before === undefined || before === placeOf(entry)) continue
      // A proxy for the old target may have moved too.
      for (const one of entries.filter((other) => other.target?.isProxied && placeOf(other) === before))
        Object.assign(one, { target: undefined, searches: new Backoff(), proxyTests: new Backoff() })
    }
  }

  /** Probes each container port once, however many addresses lead to it. */
  async #probe(probes: ContainerProbes, entries: readonly Entry[], nowMs: number): Promise<void> {
    const known = this.#servers
    const updates: Promise<void>[] = []
    this.#servers = new Map()
    for (const entry of entries) {
      const { target, socketsId, endpoint, isInherited } = entry
      const key = `${placeOf(entry)} ${socketsId}`
      if (target !== undefined && !this.#servers.has(key)) {
        const server = known.get(key) ?? new ContainerServer(!isInherited)
        this.#servers.set(key, server)
        // ICMP errors are limited per destination, and those for docker-proxy go to the bridge's address.
        const source = isIpv6Text(endpoint.address) === isIpv6Text(target.address) ? endpoint.address : '0.0.0.0'
        updates.push(server.update(probes, target, source, nowMs))
      }
      entry.server = this.#servers.get(key)
    }
    await Promise.all(updates)
  }

  /** Tests the IPv6 sockets beside closed IPv4 ports, because a daemon in a container cannot see docker-proxy's process. */
  async #findProxies(probes: ContainerProbes, entries: readonly Entry[], nowMs: number): Promise<void> {
    const closed = new Map(entries.filter(isClosed).map((entry) => [portOf(entry.endpoint), entry]))
    const test = async (entry: Entry): Promise<void> => {
      const { target, server } = closed.get(portOf(entry.endpoint)) ?? {}
      if (target === undefined || !(entry.proxyTests ??= new Backoff()).take(nowMs)) return
      if (await probes.forwardsTo(entry.endpoint, target))
        Object.assign(entry, { target: { ...target, isProxied: true }, server })
    }
    await Promise.all(
      entries.filter(({ searches, target, endpoint }) => searches && !target && isIpv6Text(endpoint.address)).map(test),
    )
  }
}

function* endpointsOf({ services, addressesOf, destinationsOf }: Scan): Generator<Endpoint> {
  for (const service of services)
    for (const address of new Set(addressesOf(service).flatMap((one) => destinationsOf(service, one))))
      yield { ...service, address }
}

const isClosed = ({ server }: Entry): boolean => server?.state === 'closed'
const placeOf = ({ target }: Entry): string | undefined => target && `${keyOf(target)} ${target.namespaces.join()}`
const portOf = ({ protocol, port }: OwnService): string => `${protocol}/${port}`
const keyOf = (endpoint: Endpoint): string => `${portOf(endpoint)} ${endpoint.address}`
