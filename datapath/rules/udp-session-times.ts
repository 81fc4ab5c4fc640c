/**
 * Decides which backend node a UDP session belongs to if a flow sync finds it on two nodes. Pure.
 *
 * A new entry node cannot tell a mid-session packet from a new flow, so it may guess the wrong backend node. If the guess
 * lasts 2 s, that node has a session too, and reports it for five minutes. The times of the packets show which is right:
 *
 *   older    ━━━━━━━━━━━━━━┓ entry node changed     ━━━━━━┓   ┏━━━━━━━━━     ━━━━━━┓ backend node failed
 *   younger                ┗━━                            ┗━━━┛                    ┗━━━━━ 30 s ━━━━━
 *            older wins: the younger is a guess     older wins: corrected    younger wins: the session has moved
 *
 * The result does not depend on who asks or when, so all entry nodes of an anycast VIP agree.
 */
import { SESSION_AGE_MS_MAX } from '../flows/transfer.ts'
import { type FlowTable, UDP_CONFIRMED_AFTER_MS } from './flow-table.ts'

/** Times of a flow's first and last packet on one backend node, in CLOCK_BOOTTIME ms. */
export interface SessionTimes {
  firstMs: number
  lastMs: number
}

/**
 * A session returns to its older backend node until another node has served it for this long. By then the client has
 * given up, or has started over with the other node.
 */
const MOVED_AFTER_MS = 30_000

/** Assumed duration of a session whose start is unknown: long enough not to be mistaken for a guess. */
export const ASSUMED_DURATION_MS = MOVED_AFTER_MS

/** Returns the time of a UDP flow's first packet, which the flow table stores modulo 2^32. */
export function firstPacketMs(table: FlowTable, entry: number, nowMs: number): number {
  return nowMs - Math.min((nowMs - table.initialSequence[entry]!) >>> 0, SESSION_AGE_MS_MAX)
}

/**
 * True if a flow is a session by the times of its packets. Its state may lag behind, because the eBPF programs report
 * few packets, and none while the daemon is stalled or down.
 */
export function hasLasted({ firstMs, lastMs }: SessionTimes): boolean {
  return lastMs - firstMs >= UDP_CONFIRMED_AFTER_MS
}

/** True if a session belongs to the backend node that a peer reports, instead of the one in the flow table. */
export function reportWins(known: SessionTimes, reported: SessionTimes): boolean {
  return reported.firstMs < known.firstMs ? !hasMoved(reported, known) : hasMoved(known, reported)
}

function hasMoved(older: SessionTimes, younger: SessionTimes): boolean {
  return younger.lastMs - Math.max(older.lastMs, younger.firstMs) >= MOVED_AFTER_MS
}
