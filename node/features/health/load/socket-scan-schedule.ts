/**
 * Rate-limits scans of the kernel's socket table on a host that is idle or has very many sockets. Each scan walks the
 * whole hash table, which takes milliseconds on a host with a lot of memory. The socket count is cheap to read
 * (/proc/net/sockstat), so an idle host scans only when that count has changed. It also scans occasionally without a
 * change, because the count stays the same if one socket replaces another.
 */

/**
 * Number of calls between scans on an idle host: `CHANGED_ROUNDS` if the socket count has changed, otherwise
 * `UNCHANGED_ROUNDS`.
 */
const CHANGED_ROUNDS = 10
const UNCHANGED_ROUNDS = 60
/**
 * Number of extra scans after the last flow has disappeared. They are needed because a flow entry is removed only after
 * two scans have not found its socket.
 */
const SCANS_AFTER = 3
/**
 * A scan is requested once per second. After a slow scan, one request is skipped for every `SLOW_SCAN_MS` that the scan
 * took, so that scanning takes at most a fifth of the time.
 */
const SLOW_SCAN_MS = 200
const SKIPPED_ROUNDS_MAX = 10
/**
 * If flow entries do not affect placement, the next scan is delayed by four seconds, and by one more for every 4,000
 * sockets. This limits scanning to about 0.3 % of a core.
 */
const REST_ROUNDS = 4
const SOCKETS_PER_ROUND = 4_000

export class SocketScanSchedule {
  readonly #countSockets: () => Promise<string>
  #scansLeft = 0
  #rounds = Infinity
  #restRounds = 0
  #sockets = ''

  /** @param countSockets returns any text that changes with the number of TCP sockets */
  constructor(countSockets: () => Promise<string>) {
    this.#countSockets = countSockets
  }

  /**
   * Whether a scan is due.
   * @param quiet whether the datapath has no active local flows
   */
  async shouldScan(quiet: boolean): Promise<boolean> {
    this.#rounds++
    if (this.#rounds <= this.#restRounds) return false
    if (!quiet) this.#scansLeft = SCANS_AFTER + 1
    if (this.#scansLeft > 0 || this.#rounds >= UNCHANGED_ROUNDS) return true
    if (this.#rounds % CHANGED_ROUNDS !== 0) return false
    const sockets = await this.#countSockets()
    if (sockets === this.#sockets) return false
    this.#sockets = sockets
    return true
  }

  /**
   * Records the result and duration of a scan.
   * @param doFlowsAffectPlacement whether flow entries count as load or pin sticky clients
   */
  scanned(established: number, tookMs: number, doFlowsAffectPlacement = true): void {
    const idleRounds = doFlowsAffectPlacement
      ? 0
      : Math.min(UNCHANGED_ROUNDS, REST_ROUNDS + Math.floor(established / SOCKETS_PER_ROUND))
    this.#restRounds = Math.max(idleRounds, Math.min(SKIPPED_ROUNDS_MAX, Math.floor(tookMs / SLOW_SCAN_MS)))
    this.#scansLeft = established > 0 ? SCANS_AFTER : Math.max(0, this.#scansLeft - 1)
    this.#rounds = 0
  }
}
