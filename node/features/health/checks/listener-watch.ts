/**
 * Scans the listening sockets once a second, and probes the service ports that have no listener (port-probe.ts). This
 * is the I/O shell around listener-states.ts, which turns the results into faults.
 */
import type { Listeners } from '../../../../system/sockets/listeners.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import type { ServerProbes } from '../../../host/probes.ts'
import type { ListenerSource } from '../../../host/sockets.ts'
import { serviceName, type OwnService } from '../../../state/services/service.ts'
import type { Fault } from './faults.ts'
import { TICK_ALLOWANCE_MS } from './health-checks.ts'
import { ListenerStates, type ListenerScan } from './listener-states.ts'
import { NatRules } from './nat-rules.ts'
import { nodeIpServers, wildcardUdpServers, type NodeIpSubject } from './node-ip-servers.ts'
import { probeAll, type Endpoint } from './port-probe.ts'
import { PublishedPorts } from './published-ports.ts'

const SCAN_MS = 1_000
/** Applies while the health checks would notice any change as soon as a scan. */
const COVERED_SCAN_MS = 10_000

export interface ListenerWatchOptions {
  probes: ServerProbes
  /** `close` closes it. */
  table: ListenerSource
  /** Monotonic clock, ms. */
  nowMs: () => number
  /** Returns the servers that may be bound to a node IP. */
  subject?: () => NodeIpSubject
  report: (faults: readonly Fault[]) => void
  /** Called when a socket on a service's port has opened or closed. */
  changed?: (server: OwnService, isClosed: boolean) => void
  /** See `HealthChecksOptions.mayBeStopped`. */
  mayBeStopped?: ((service: string) => boolean) | undefined
  /** Called when the kernel's socket table cannot be read. */
  failed: (error: unknown) => void
}

export class ListenerWatch {
  readonly published: PublishedPorts
  readonly #options: ListenerWatchOptions
  readonly #rules: NatRules
  readonly #states = new ListenerStates()
  /** The services that the next scan restarts, and those that the current scan has restarted. */
  #toRestart = new Set<string>()
  #restarted = new Set<string>()
  #dueMs = -Infinity
  /** Time of the last scan, if it found only wildcard listeners of the host itself. */
  #plainMs = -Infinity
  #running: Promise<void> | undefined
  /** Set while check results wait for the next scan. */
  #releaseChecks: (() => void) | undefined
  #isClosed = false
  #listeners: Listeners | undefined
  conditions: readonly Condition[] = []

  constructor(options: ListenerWatchOptions) {
    this.#options = options
    this.published = new PublishedPorts(options.probes.containers)
    this.#releaseChecks = this.published.holdChecks()
    this.#rules = new NatRules(options.probes, options.nowMs)
  }

  /**
   * Whether the last scan has ended, and the next one is due.
   * @param isCovered whether passing checks with at most this interval reach every port at every destination
   */
  isDue(nowMs: number, isCovered: (intervalMs: number) => boolean): boolean {
    if (this.#running !== undefined || nowMs < this.#dueMs || this.#isClosed) return false
    if (nowMs - this.#plainMs >= COVERED_SCAN_MS || this.#toRestart.size > 0 || !isCovered(SCAN_MS)) return true
    this.#dueMs = nowMs + SCAN_MS - TICK_ALLOWANCE_MS
    return false
  }

  /** Starts a scan. Call it only if `isDue` is true. */
  scan(what: Omit<ListenerScan, 'listeners'>, nowMs: number): void {
    this.#dueMs = nowMs + SCAN_MS - TICK_ALLOWANCE_MS
    this.#restarted = this.#toRestart
    this.#toRestart = new Set()
    for (const name of this.#restarted) this.#states.restart(name)
    this.published.restart(this.#restarted)
    const releaseChecks = this.#releaseChecks
    this.#releaseChecks = undefined
    this.#running = this.#scan(what)
      .catch(this.#options.failed)
      .finally(() => {
        this.#running = undefined
        releaseChecks?.()
      })
  }

  /** Whether the last scan found a socket for this address and port. */
  has({ protocol, port, address }: Endpoint): boolean {
    return this.#listeners?.has(protocol, port, address) === true
  }

  /** Makes a scan due, whose results for this service apply immediately. */
  restart(name: string): void {
    this.#toRestart.add(name)
    this.#releaseChecks ??= this.published.holdChecks()
    this.#dueMs = -Infinity
  }

  /** Whether the results that `restart` has requested have been reported. */
  isTested(name: string): boolean {
    const isScanning = this.#running !== undefined && this.#restarted.has(name)
    return !isScanning && !this.#toRestart.has(name) && this.#states.isTested(name)
  }

  /** Resolves when the current scan has ended. */
  async scanned(): Promise<void> {
    await this.#running
  }

  /** Returns where DNAT rules that probes miss may send the clients of a port. Empty if the port has had a socket. */
  async redirectsOf(endpoint: Endpoint): Promise<Endpoint[]> {
    if (this.#states.hadSocket(endpoint) || (await this.#rules.translations()) === 'none') return []
    return (await this.#rules.missedTargets(endpoint))
      .filter((target) => target !== 'unknown')
      .map(({ address = 'local', port = endpoint.port }) => ({
        protocol: endpoint.protocol,
        address: address === 'local' ? endpoint.address : address,
        port,
      }))
  }

  async close(): Promise<void> {
    this.#isClosed = true
    await this.#running
    this.#options.table.close()
  }

  async #scan(what: Omit<ListenerScan, 'listeners'>): Promise<void> {
    const protocols = [...new Set(what.services.map(({ protocol }) => protocol))]
    const listeners = await this.#options.table.read(protocols, (found, protocol) =>
      this.#states.isCoveredByIpv4(what, found, protocol),
    )
    const before = this.#listeners ?? listeners
    for (const one of what.services) {
      const id = listeners.idOf(one.protocol, one.port)
      if (id !== before.idOf(one.protocol, one.port)) this.#options.changed?.(one, id === 0)
    }
    this.#listeners = listeners
    const scan = await this.published.scan(what, listeners, this.#options.nowMs())
    const targets = this.#states.scan(scan, this.#options.nowMs())
    const { probes } = this.#options
    const results = await probeAll(targets, {
      outside: probes,
      loopback: probes.loopback,
      translations: () => this.#rules.translations(),
      missedTargets: (endpoint) => this.#rules.missedTargets(endpoint),
      listeners,
      isClosedInContainer: (endpoint) => this.published.isClosed(endpoint),
    })
    for (const [index, target] of targets.entries())
      this.#states.probed(
        target,
        results[index],
        this.#options.nowMs(),
        this.#options.mayBeStopped?.(serviceName(target)),
      )
    if (this.#isClosed) return
    this.#options.report(this.published.explain(this.#states.faults()))
    this.#plainMs = this.published.hasNoContainers && this.#states.hasOnlyWildcards ? this.#options.nowMs() : -Infinity
    const subject = this.#options.subject?.()
    if (subject === undefined) return
    this.conditions = [
      ...(await nodeIpServers(subject, listeners, (endpoint) => this.#rules.mayTranslate(endpoint))),
      ...wildcardUdpServers(subject, listeners, () => probes.hasUdpReplies?.() === false),
    ]
  }
}
