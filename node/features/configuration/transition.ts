/**
 * Decides when this node takes the next step of a change of services (docs/design/transitions.md). No I/O.
 *
 *     PREPARING ── checks have results ──▶ PREPARED ── peers are prepared: switch ──▶ SWITCHED ── peers too ──▶ done
 */
import type { Member } from '../../../gossip/types.ts'
import type { Stage } from '../../state/services/staged.ts'
import type { ServiceTable } from '../../state/services/table.ts'

/** The values of `MemberRecord.transitionStep`. */
const [PREPARING, PREPARED, SWITCHED] = [0, 1, 2]
/** Maximum wait for this node's checks and host, and for its peers, both from the start of a stage. */
const OWN_MS_MAX = 2_500
const PEERS_MS_MAX = 4_000
/** Time for the requests that peers placed just before they switched. */
const LINGER_MS = 300
const EARLIER_MAX = 4

export class Transition implements Stage {
  readonly from: ServiceTable
  readonly earlier: readonly ServiceTable[]
  hasSwitched = false
  step = PREPARING
  #sinceMs: number
  #endMs: number | undefined

  /** @param current the services that are in force, or that `unfinished` leads to */
  constructor(current: ServiceTable, unfinished: Transition | undefined, nowMs: number) {
    this.from = unfinished?.hasSwitched === false ? unfinished.from : current
    const tables = unfinished ? [current, unfinished.from, ...unfinished.earlier] : []
    this.earlier = tables.filter((table) => table !== this.from).slice(0, EARLIER_MAX)
    this.#sinceMs = nowMs
  }

  /** @param isReady whether the host, the datapath and the health checks have followed the current stage */
  advance(members: readonly Member[], isReady: () => boolean, nowMs: number): 'switch' | 'finish' | undefined {
    const goal = this.hasSwitched ? SWITCHED : PREPARED
    const waitedMs = nowMs - this.#sinceMs
    if (this.step < goal) {
      if (waitedMs >= OWN_MS_MAX || isReady()) this.step = goal
      if (this.step < SWITCHED) return undefined
    }
    if (waitedMs < PEERS_MS_MAX && !havePeersReached(members, goal)) return undefined
    if (this.hasSwitched) return nowMs >= (this.#endMs ??= nowMs + LINGER_MS) ? 'finish' : undefined
    this.hasSwitched = true
    this.#sinceMs = nowMs
    return 'switch'
  }
}

function havePeersReached(members: readonly Member[], step: number): boolean {
  const hash = members.find(({ self }) => self)!.record.document?.hash
  return members.every(({ self, status, record: { document, transitionStep = Infinity, restartLeaseMs } }) => {
    if (self) return true
    if (document?.hash !== hash) return status === 'dead' || status === 'left'
    // A daemon that has exited in mid-transition may be back in a moment.
    return transitionStep >= step && restartLeaseMs === 0
  })
}
