/**
 * Probes the service ports of unreachable nodes, to distinguish a dead host from blocked gossip. Probing starts when a
 * result is first requested, and ends with the requests. An open port only delays a removal; it never adds an address.
 */
import type { Evidence } from '../../reachability/prober.ts'

/** Allows for one retransmitted SYN. */
const PROBE_TIMEOUT_MS = 1_500
const PAUSE_MS = 1_000
/** Maximum number of nodes that are probed at the same time. */
const PROBES_MAX = 64
/** A result that has not been requested for this long is discarded. */
const UNUSED_MS = 5_000

export interface PortProbesOptions {
  /** Whether this host has an address in the family of the given address. */
  canReach: (host: string) => boolean
  /** Resolves with whether one of the hosts accepts a connection to a service. Never rejects. */
  probe: (hosts: readonly string[], timeoutMs: number) => Promise<Evidence>
  now: () => number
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
    const nowMs = this.#options.now()
    const hosts = all.filter(this.#options.canReach)
    if (hosts.length === 0) return undefined
    if (nowMs - this.#sweptMs >= PAUSE_MS) this.#sweep(nowMs)
    const key = hosts.join(' ')
    const target = this.#targets.getOrInsert(key, { usedMs: nowMs, nextMs: nowMs, silentSinceMs: undefined })
    target.usedMs = nowMs
    if (nowMs >= target.nextMs && this.#running < PROBES_MAX) void this.#probe(hosts, target, nowMs)
    return target.silentSinceMs === undefined ? undefined : nowMs - target.silentSinceMs
  }

  async #probe(hosts: readonly string[], target: Target, startMs: number): Promise<void> {
    target.nextMs = Infinity
    this.#running++
    const { is } = await this.#options.probe(hosts, PROBE_TIMEOUT_MS)
    this.#running--
    target.silentSinceMs = is === 'silent' ? (target.silentSinceMs ?? startMs) : undefined
    // With many targets, the pause grows so that each gets its turn.
    target.nextMs = this.#options.now() + PAUSE_MS + Math.floor(this.#targets.size / PROBES_MAX) * PROBE_TIMEOUT_MS
  }

  #sweep(nowMs: number): void {
    this.#sweptMs = nowMs
    for (const [key, { usedMs }] of this.#targets) if (nowMs - usedMs >= UNUSED_MS) this.#targets.delete(key)
  }
}
