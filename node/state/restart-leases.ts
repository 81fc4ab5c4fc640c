/**
 * Tracks the restart leases of peers. A node in a planned restart advertises how long the restart may take
 * (`restartLeaseMs`). Until the lease expires, its VIPs do not fail over and its connections are not reset, even if it
 * appears dead. A lease starts when this node receives it, so clocks need not be synchronized.
 *
 *   no lease ──lease advertised──▶ restarting ──lease expires──▶ overdue ──node serves again──▶ no lease
 *
 * The old daemon advertises the lease when it exits, and the new daemon advertises it until it is serving. The new
 * daemon's advertisement does not renew the lease, because otherwise a crash-looping daemon would block failover
 * forever. If a peer is already dead when first seen, its lease starts at the time it was declared dead.
 *
 * If this node's daemon restarts together with peers, their leases are extended. Their hosts still forward their flows, but
 * no daemon could report those flows to a new VIP owner.
 */
import type { Member } from '../../gossip/types.ts'

/** Grace period after a restart, in which a peer may not yet accept every address or have a working path. */
const BACK_MS = 3_000

/** Time after a start in which a node is still probing its paths and claiming its VIPs. */
const SETTLING_MS = 5_000

/**
 * A peer whose daemon exited at most this long before this daemon started is restarting together with this node. Its lease
 * lasts this long after this daemon's start.
 */
const TOGETHER_MS = 30_000

export class RestartLeases {
  /** Whether this host has rebooted since a daemon last served on it, so that its servers are cold. */
  readonly hasRebooted: boolean
  readonly #restartedMs: number
  readonly #announced: readonly string[]
  /** Lease expiry time by node id, including leases that have already expired. */
  readonly #untilMs = new Map<string, number>()
  /** Time at which each recently restarted peer was seen serving again, by node id. */
  readonly #backMs = new Map<string, number>()
  /** The latest start or restart of each node, including this one. */
  #starts = new Map<string, { sinceMs: number; settledMs: number }>()

  /**
   * @param restartedMs time at which this daemon started, if its host was not rebooted
   * @param announced the VIPs that the previous daemon owned. A peer whose VIP had already failed over gets no extension.
   */
  constructor(restartedMs = -Infinity, announced: readonly string[] = [], hasRebooted = false) {
    this.hasRebooted = hasRebooted
    this.#restartedMs = restartedMs
    this.#announced = announced
  }

  /**
   * Updates the leases of all peers. Call it whenever a member record may have changed, always with CLOCK_BOOTTIME in
   * ms.
   */
  note(members: readonly Member[], nowMs: number): void {
    this.#noteStarts(members, nowMs)
    const restarting = new Map<string, number>()
    for (const { record, status, self, statusSinceMs } of members) {
      if (self || status === 'left' || record.restartLeaseMs === 0) continue
      const sinceMs = status === 'dead' ? Math.min(nowMs, statusSinceMs) : nowMs
      const isRecent = sinceMs <= this.#restartedMs && this.#restartedMs - sinceMs <= TOGETHER_MS
      const isTogether = isRecent && !record.homes.some((address) => this.#announced.includes(address))
      const untilMs = Math.max(
        sinceMs + record.restartLeaseMs,
        isTogether ? this.#restartedMs + TOGETHER_MS : -Infinity,
      )
      restarting.set(record.id, this.#untilMs.get(record.id) ?? untilMs)
    }
    for (const [id, backMs] of this.#backMs) if (nowMs - backMs >= BACK_MS) this.#backMs.delete(id)
    for (const { record, status } of members) {
      if (status === 'alive' && record.restartLeaseMs === 0 && this.#untilMs.has(record.id))
        this.#backMs.set(record.id, nowMs)
    }
    this.#untilMs.clear()
    for (const [id, untilMs] of restarting) this.#untilMs.set(id, untilMs)
  }

  #noteStarts(members: readonly Member[], nowMs: number): void {
    const before = this.#starts
    this.#starts = new Map()
    for (const { record, status } of members) {
      const start = before.get(record.id)
      if (status === 'left') continue
      if (record.restartLeaseMs > 0)
        this.#starts.set(record.id, start?.settledMs === Infinity ? start : { sinceMs: nowMs, settledMs: Infinity })
      else if (start !== undefined)
        this.#starts.set(record.id, { ...start, settledMs: Math.min(start.settledMs, nowMs + SETTLING_MS) })
    }
  }

  /** Returns when a node began to start or restart; undefined once it has served for a moment. */
  startSinceMs(id: string, nowMs: number): number | undefined {
    const start = this.#starts.get(id)
    return start !== undefined && nowMs < start.settledMs ? start.sinceMs : undefined
  }

  /** Whether the previous daemon on this host owned the VIP. */
  wasAnnounced(address: string): boolean {
    return this.#announced.includes(address)
  }

  /** Whether the peer has an active restart lease, which delays failover and connection resets. */
  isRestarting(id: string, nowMs: number): boolean {
    return nowMs < (this.#untilMs.get(id) ?? -Infinity)
  }

  /**
   * Whether a peer is about to serve again: it has an active lease, is alive and still starting (even with an expired
   * lease), or has just started serving.
   */
  isReturning({ record, status }: Member, nowMs: number): boolean {
    if (this.isRestarting(record.id, nowMs)) return true
    const isBack = nowMs - (this.#backMs.get(record.id) ?? -Infinity) < BACK_MS
    return status === 'alive' && (record.restartLeaseMs > 0 || isBack)
  }

  /** Returns the remaining time of the peer's restart lease, ms; 0 if it has none. */
  leftMs(id: string, nowMs: number): number {
    return Math.max(0, (this.#untilMs.get(id) ?? -Infinity) - nowMs)
  }
}
