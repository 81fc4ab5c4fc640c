/**
 * Datapath watchdogs: check that the packet loop is running and that the TUN device exists. If either check
 * fails, the daemon exits and the node fails open. The next daemon starts a new packet loop and re-creates the device.
 */
import { HostError } from '../../../system/errors.ts'

/** Time without a heartbeat after which the datapath counts as hung. Its longest regular sleep is 250 ms. */
const HUNG_MS = 2_000
/**
 * Nominal interval between watchdog checks. If a check runs later, the watchdog's own thread was delayed, so the extra
 * time is not added to the time without a heartbeat.
 */
const CHECK_MS_MAX = 1_000
/** Tolerance for timers that fire early. */
const EARLY_MS = 10

/**
 * Measures the time since the datapath's last heartbeat, counting only time during which this thread was running. After
 * SIGSTOP or a system suspend, both threads resume together, and the old heartbeat must not be mistaken for a hang.
 *
 *   silent time = Σ over checks of min(time since the previous check, CHECK_MS_MAX); reset by each new heartbeat
 */
export class DatapathWatch {
  #heartbeatMs = -Infinity
  #checkedMs = -Infinity
  #stalledMs = 0

  /**
   * Checks the datapath's heartbeat. Call it every `CHECK_MS_MAX`.
   * @param heartbeatMs time of the packet loop's last iteration
   * @returns how long the datapath has been hung, in ms; undefined if it is not hung
   */
  check(heartbeatMs: number, nowMs: number): number | undefined {
    if (heartbeatMs === this.#heartbeatMs) this.#stalledMs += Math.min(nowMs - this.#checkedMs, CHECK_MS_MAX)
    else this.#stalledMs = 0
    this.#heartbeatMs = heartbeatMs
    this.#checkedMs = nowMs
    return this.#stalledMs >= HUNG_MS - EARLY_MS ? nowMs - heartbeatMs : undefined
  }
}

/** Returns the error for a TUN device that another program has deleted. Its packet threads cannot use a new one. */
export function deviceDeleted(name: string): HostError {
  const remedy = 'Configure network managers to ignore this device, then restart the daemon.'
  return new HostError('E_ENGINE', `TUN device ${name} was deleted`, remedy)
}
