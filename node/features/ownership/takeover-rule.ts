/**
 * The rule for a VIP or floating IP whose holder cannot be asked (docs/design/ownership.md): write once, and never take
 * an address that still serves. To *write* is to point the router or the provider at this side. Pure.
 */
import type { Member } from '../../../gossip/types.ts'
import type { Coverage } from '../../routing/backends.ts'
import { shareOf, votersOf } from '../../state/quorum.ts'
import type { AddressView } from '../reachability/address-watch.ts'

/**
 * Lets a majority move first, and gossip reconnect after an outage. A last survivor spends about 6 s of it on declaring
 * its peers dead.
 */
export const BRIEF_WAIT_MS = 8_000
/** Long enough for a short partition to end. */
export const HOLD_DOWN_MS = 60_000
/** A node that has been dead for this long is not expected to move first. */
const JUST_LOST_MS = 30_000

/** What has happened since this node last had contact with the holder. */
export interface LossOfContact {
  /** When this node began to suspect the holder, or found the address there afterwards. */
  sinceMs: number
  /** Whether this side has taken the address. */
  hasWritten: boolean
  /** Whether the holder has taken the address from this side, which shows that it was alive. */
  isOverwritten: boolean
  /** Whether this node was itself cut off or stalled, which explains the holder's takeover. */
  wasAway: boolean
}

export interface Situation extends LossOfContact {
  members: readonly Member[]
  view: AddressView
  /** See `hasExpired`. */
  isExpired: boolean
  coverage: Coverage
  /** Whether `hooks.notifyMaster` is set, which may start the servers. */
  hasMasterHook: boolean
  nowMs: number
}

/**
 * Whether a holder's daemon is dead or hung. Its kernel still answers, but follows no health checks. The caller waits for
 * the restart lease.
 * @param lacksOnlyGossip whether the holder answers path probes, so that only a firewall refuses the gossip
 */
export function hasExpired({ deadReason, dial }: Member, lacksOnlyGossip: boolean): boolean {
  return dial === 'no-handshake' || ((deadReason === 'daemon-only' || dial === 'refused') && !lacksOnlyGossip)
}

/** Returns from when this node may take the address; Infinity if the address stays until the situation changes. */
export function takeoverAtMs(situation: Situation): number {
  const { view, isExpired, sinceMs } = situation
  // A failing server is a last resort. It gets only an address that answers nothing, and lets a better side move first.
  const isLastResort = situation.coverage === 'failing' && !willServe(situation)
  if (isLastResort && view.is !== 'silent' && view.is !== 'stopped') return Infinity
  const is = isExpired && view.is !== 'stopped' ? 'silent' : view.is
  // Silence is as old as the loss of contact, however late the watch has started.
  const fromMs = is === 'silent' ? sinceMs : Math.max(sinceMs, view.sinceMs)
  return fromMs + Math.max(waitMs(is, situation), isLastResort ? BRIEF_WAIT_MS : 0)
}

/** A majority will promote a primary, and a hook may start a server. The move must not wait for either. */
function willServe({ members, hasMasterHook }: Situation): boolean {
  const isMajority = shareOf(votersOf(members)) === 'majority'
  return (isMajority || hasMasterHook) && !members.find(({ self }) => self)!.record.draining
}

function waitMs(view: AddressView['is'], situation: Situation): number {
  const { members, coverage, hasWritten, isOverwritten, wasAway, nowMs } = situation
  const share = shareOf(votersOf(members))
  if (view === 'pending' || (coverage === 'none' && !willServe(situation))) return Infinity
  // A server that fails its health check may still accept a probe. A minority's primary may have been replaced.
  const servesMore = (coverage === 'more' || coverage === 'only') && share !== 'minority'
  if (servesMore && !hasWritten && !isOverwritten) return 0
  if (view === 'serves') return Infinity
  if (view === 'stopped') return share === 'minority' ? BRIEF_WAIT_MS : 0
  // The other side may be about to select an active node of its own, unless it is a minority.
  if (view === 'serves-less' && !hasWritten) return share === 'majority' ? 0 : BRIEF_WAIT_MS
  if (wasAway) return BRIEF_WAIT_MS
  if (!hasWritten && !isOverwritten) return minorityWaitMs(members, nowMs)
  // The holder had no view either, and took the address as a last survivor would, although it lacks a service.
  if (servesMore && !hasWritten) return 0
  // There is only one majority, so its repeated writes cannot alternate with another side's.
  return share === 'majority' || (share === 'half' && !hasWritten) ? HOLD_DOWN_MS : Infinity
}

/** Returns how long a side waits before its first write, if it has just lost most of the nodes. */
function minorityWaitMs(members: readonly Member[], nowMs: number): number {
  // Suspects count as lost, because the holder may be the first of many peers to be declared dead.
  const counts = ({ status, statusSinceMs }: Member): boolean =>
    status !== 'dead' || nowMs - statusSinceMs < JUST_LOST_MS
  return shareOf(votersOf(members, counts)) === 'minority' ? BRIEF_WAIT_MS : 0
}
