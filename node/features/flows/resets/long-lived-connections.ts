/**
 * Tracks the connections that have lasted a second: the local ones, and those that are redirected from the node IP. The
 * packet thread filters its table by age, so a short connection never reaches this thread. An idle node scans nothing.
 *
 * A connection that leaves the flow table without the client's FIN or RST was reset by its server, or was lost with
 * the previous daemon. A server sends its RST only once, so the client may still be waiting, and is probed.
 */
import type { Datapath } from '../../../../datapath/datapath.ts'
import type { FlowAccess } from '../../../../datapath/flows/access.ts'
import type { ProbedConnection } from '../../../../datapath/flows/flow.ts'
import { isInvalidIpv6Client, isIpv6Number } from '../../../../system/ip/ipv6-number.ts'
import { TokenBucket } from '../../../../system/token-bucket.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { type Connections, type FlowSelection, keyOf } from './connections.ts'
import type { EndConnections } from './end-connections.ts'
import { BATCH_MAX, LISTED_MAX, packConnections, unpackConnections } from './list-messages.ts'

const LONG_LIVED_MS = 1_000
/** A scan for new connections looks back this far, because a slow handshake completes long after its SYN. */
const HANDSHAKE_MS = 4_000
/** Interval of the full scans, which find the closed connections. */
const FULL_SCAN_MS = 30_000
/** Full scans continue this long after the last new flow, because an idle host finds its half-closed sockets late. */
const HALF_CLOSED_MS = 120_000
/** Pause between full scans for each connection, which limits them to about 0.2 % of a core. */
const REST_MS_PER_CONNECTION = 0.5
/** Limit of probed connections. Some servers reset every connection, and a forged handshake has no socket either. */
const PROBED = { perSecond: 10, burst: 16_384 }

export interface LongLivedConnectionsOptions {
  datapath: Pick<Datapath, 'activity' | 'state'> & Pick<FlowAccess, 'transfer'>
  connections: Connections
  endConnections: EndConnections
  /** The previous daemon's result of `pack`. */
  saved: Uint8Array | undefined
  nowMs: () => number
}

export class LongLivedConnections {
  /** By `keyOf`. It includes the connections that have closed since the last full scan. */
  readonly all = new Map<string, ProbedConnection>()
  /** Incremented whenever `all` changes. */
  version = 0
  readonly #options: LongLivedConnectionsOptions
  readonly #probed = new TokenBucket(PROBED.perSecond, PROBED.burst)
  #saved: Uint8Array | undefined
  #flowsStarted = 0
  #startedMs = -Infinity
  #scannedMs = -Infinity
  #fullScanMs = -Infinity
  /** Number of flows that the datapath had removed for lack of a socket, at the last full scan. */
  #removed = 0

  constructor(options: LongLivedConnectionsOptions) {
    this.#options = options
    this.#saved = options.saved
  }

  pack(): Uint8Array {
    return Buffer.concat([this.#saved ?? new Uint8Array(), packConnections([...this.all.values()])])
  }

  /** Call it every second, never concurrently. Rejects on a datapath error. */
  async scan({ config, isAwaiting }: ClusterState): Promise<void> {
    const { datapath, connections } = this.#options
    const nowMs = this.#options.nowMs()
    const { activeFlows, flowsStarted } = datapath.activity()
    if (flowsStarted !== this.#flowsStarted) [this.#flowsStarted, this.#startedMs] = [flowsStarted, nowMs]
    const hasNodeIp = Boolean(config.publishNodeAddress)
    const created = { fromMs: this.#scannedMs - LONG_LIVED_MS - HANDSHAKE_MS, toMs: nowMs - LONG_LIVED_MS }
    this.#scannedMs = nowMs
    // Peers must first report the flows that this node has redirected.
    const isRestoring = this.#saved !== undefined && !(hasNodeIp && isAwaiting)
    if (isRestoring) this.#restore()
    if (isRestoring || this.#isFullScanDue(activeFlows, nowMs)) await this.#scanAll(hasNodeIp, isRestoring, nowMs)
    else if (this.#startedMs >= created.fromMs && (activeFlows > 0 || hasNodeIp))
      this.#add(await connections.list({ ...this.#selection(hasNodeIp), created }, LISTED_MAX))
  }

  #restore(): void {
    const saved = unpackConnections(this.#saved!, (vip) => this.#options.connections.addressOf(vip)?.ipv6)
    this.#add(saved.map((connection) => [keyOf(connection), connection]))
    this.#saved = undefined
  }

  #isFullScanDue(activeFlows: number, nowMs: number): boolean {
    const [restedMs, { size }] = [nowMs - this.#fullScanMs, this.all]
    const isIdle = activeFlows + size === 0 && nowMs - this.#startedMs > HALF_CLOSED_MS
    if (isIdle || restedMs < size * REST_MS_PER_CONNECTION) return false
    return restedMs >= FULL_SCAN_MS || (size > 0 && this.#countRemoved() !== this.#removed)
  }

  #countRemoved(): number {
    return this.#options.datapath.state().counters.events['localRemoved'] ?? 0
  }

  #selection(hasNodeIp: boolean): FlowSelection {
    const { connections } = this.#options
    const { local } = connections
    if (!hasNodeIp) return { ...local, active: true, withHalfClosed: true }
    return {
      active: true,
      withHalfClosed: true,
      matches: ({ destination, vip }, i) =>
        destination[i] === local.destination!.index || connections.addressOf(vip[i]!)?.own !== undefined,
    }
  }

  async #scanAll(hasNodeIp: boolean, isRestoring: boolean, nowMs: number): Promise<void> {
    const [removedBefore, isFirst] = [this.#removed, this.#fullScanMs === -Infinity]
    this.#fullScanMs = nowMs
    this.#removed = this.#countRemoved()
    const missing = new Map(this.all)
    const added = new Map<string, ProbedConnection>()
    // The flows that a daemon recovers at its start look new.
    const created = { fromMs: -Infinity, toMs: isFirst || isRestoring ? Infinity : nowMs - LONG_LIVED_MS }
    for await (const page of this.#options.connections.pages({ ...this.#selection(hasNodeIp), created })) {
      for (const connection of page) {
        const key = keyOf(connection)
        if (!missing.delete(key) && added.size < LISTED_MAX) added.set(key, connection)
      }
    }
    // The closed connections go first, because they may have filled the list.
    for (const key of missing.keys()) this.all.delete(key)
    this.#add(added)
    if (missing.size === 0) return
    this.version++
    if (isRestoring || this.#countRemoved() !== removedBefore)
      await this.#probeVanished(
        [...missing.values()].filter(({ isRedirected }) => !isRedirected),
        nowMs,
      )
  }

  #add(found: Iterable<readonly [string, ProbedConnection]>): void {
    for (const [key, connection] of found) {
      if (this.all.size >= LISTED_MAX) return
      if (this.all.has(key) || !hasAddresses(connection)) continue
      this.all.set(key, connection)
      this.version++
    }
  }

  async #probeVanished(missing: readonly ProbedConnection[], nowMs: number): Promise<void> {
    const { datapath, endConnections } = this.#options
    const vanished: ProbedConnection[] = []
    for (let from = 0; from < missing.length; from += BATCH_MAX) {
      const batch = missing.slice(from, from + BATCH_MAX)
      const tuples = Uint32Array.from(batch.flatMap(({ client, vip, ports }) => [client, vip, ports]))
      const known = await datapath.transfer.endHere(tuples)
      vanished.push(...batch.filter((_, i) => known[i] === 0 && this.#probed.take(nowMs)))
    }
    await endConnections({ reason: 'server-gone', connections: vanished })
  }
}

/** A recovered IPv6 flow has only a hash of its client's address until its next packet. */
function hasAddresses({ vip, ipv6 }: ProbedConnection): boolean {
  return ipv6 === undefined ? !isIpv6Number(vip) : !isInvalidIpv6Client(ipv6.client, 0)
}
