/**
 * Reports when this host cannot join the solicited-node multicast groups of its IPv6 VIPs, so that neighbor discovery
 * (NDP) for them may fail. Records an event, and warns in `dpr status` until all groups are joined.
 */
import { GARP_EVERY_MS } from '../../../base/constants.ts'
import type { EventLog } from '../../../base/event-log.ts'
import type { Warnings } from '../../../base/warnings.ts'

const CODE = 'ndp-groups-failed'
const TEXT =
  'cannot join some IPv6 neighbor discovery (NDP) multicast groups: neighbors may not resolve the VIPs of this node. ' +
  'Check the file descriptor limit and raise net.core.optmem_max'
/**
 * Time without a failed join after which all multicast groups are assumed to be joined. The datapath retries with every
 * announcement, so a persistent failure would recur within this time.
 */
const RECOVERED_AFTER_MS = 3 * GARP_EVERY_MS

export class GroupWatch {
  readonly #warnings: Warnings
  readonly #eventLog: Pick<EventLog, 'note' | 'record'>
  #missed = 0
  #missedMs = -Infinity

  constructor(warnings: Warnings, eventLog: Pick<EventLog, 'note' | 'record'>) {
    this.#warnings = warnings
    this.#eventLog = eventLog
  }

  /**
   * Warns while joining a group fails. Call it every second.
   * @param missed running total of failed joins; every retry that fails adds to it
   */
  update(missed: number, nowMs: number): void {
    if (missed !== this.#missed) {
      this.#missed = missed
      this.#missedMs = nowMs
      if (this.#warnings.raise(CODE, TEXT, { event: 'resources' }))
        this.#eventLog.note({ type: 'resources', why: TEXT })
    } else if (nowMs - this.#missedMs >= RECOVERED_AFTER_MS && this.#warnings.clear(CODE)) {
      this.#eventLog.record({
        type: 'resources',
        why: 'all IPv6 neighbor discovery (NDP) multicast groups are joined again',
      })
    }
  }
}
