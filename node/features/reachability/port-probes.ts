/**
 * Probes the service ports of unreachable nodes, to distinguish a dead host from blocked gossip. Probing starts when a
 * result is first requested, and ends with the requests. An open port only delays a removal; it never adds an address.
 */
import { isDialableHost } from '../../../gossip/endpoint.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import type { Prober } from './prober.ts'

/** Allows for one retransmitted SYN. */
const PROBE_TIMEOUT_MS = 1_500
const PAUSE_MS = 1_000
/** Maximum number of nodes that are probed at the same time. */
const PROBES_MAX = 64
/** Number of TCP services that are probed on a node. */
const PORTS_MAX = 3
/** A result that has not been requested for this long is discarded. */
const UNUSED_MS = 5_000

export interface PortProbesOptions {
  prober: Pick<Prober, 'ports'>
  clusterState: () => Pick<ClusterState, 'self' | 'stored'>
  nowMs: () => number
}

interface Target {
  usedMs: number
  /** Time of the next probe; Infinity during a probe. */
  nextMs: number
  /** Start of the first of the consecutive unanswered probes. */
  silentSinceMs: number | undefined
}

export class PortProbes {
  readonly #options: PortProbesOptions
  readonly #targets = new Map<string, Target>()
  #running = 0
  #sweptMs = -Infinity

  constructor(options: PortProbesOptions) {
    this.#options = options
  }

  /** Time for which none of the hosts has accepted a connection; undefined if one does, or if that is not known. */
  silentMs(all: readonly string[]): number | undefined {
    const nowMs = this.#options.nowMs()
    // This host may have no address in a host's family.
    const hosts = all.filter((host) => isDialableHost(host, this.#options.clusterState().self.member.record))
    if (hosts.length === 0) return undefined
    if (nowMs - this.#sweptMs >= PAUSE_MS) this.#sweep(nowMs)
    const key = hosts.join(' ')
    const target = this.#targets.getOrInsert(key, { usedMs: nowMs, nextMs: nowMs, silentSinceMs: undefined })
    target.usedMs = nowMs
    if (nowMs >= target.nextMs && this.#running < PROBES_MAX) void this.#probe(hosts, target, nowMs)
    return target.silentSinceMs === undefined ? undefined : nowMs - target.silentSinceMs
  }

  async #probe(hosts: readonly string[], target: Target, startMs: number): Promise<void> {
    const { prober, clusterState, nowMs } = this.#options
    const ports = clusterState()
      .stored.table.listing('tcp')
      .map(({ port }) => port)
    target.nextMs = Infinity
    this.#running++
    const { is } = await prober.ports(hosts, ports.slice(0, PORTS_MAX), PROBE_TIMEOUT_MS)
    this.#running--
    target.silentSinceMs = is === 'silent' ? (target.silentSinceMs ?? startMs) : undefined
    // With many targets, the pause grows so that each gets its turn.
    target.nextMs = nowMs() + PAUSE_MS + Math.floor(this.#targets.size / PROBES_MAX) * PROBE_TIMEOUT_MS
  }

  #sweep(nowMs: number): void {
    this.#sweptMs = nowMs
    for (const [key, { usedMs }] of this.#targets) if (nowMs - usedMs >= UNUSED_MS) this.#targets.delete(key)
  }
}
