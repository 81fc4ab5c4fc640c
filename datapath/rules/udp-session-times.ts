/**
 * Decides which backend node a UDP session belongs to if a flow sync finds it on two nodes. Pure.
 *
 * A new entry node cannot tell a mid-session packet from a new flow, so it may guess the wrong backend node. If the guess
 * lasts 2 s, that node has a session too, and reports it for five minutes. The times of the packets show which is right:
 *
 *   older    ━━━━━━━━━━━━━━┓ entry node changed     ━━━━━━┓   ┏━━━━━━━━━     ━━━━━━┓ backend node failed
 *   younger                ┗━━                            ┗━━━┛                    ┗━━━━━━━━━━━━
 *            older wins: the younger is a guess     older wins: corrected    younger wins: the session has moved
 */
import { type FlowTable, UDP_CONFIRMED_AFTER_MS } from './flow-table.ts'

/** Times of a flow's first and last packet on one backend node, in CLOCK_BOOTTIME ms. */
export interface SessionTimes {
  firstMs: number
  lastMs: number
}

/** Numbers per flow in an array of session times: `firstMs` and `lastMs`. */
export const TIME_WORDS = 2

/** The largest age that a flow sync can transfer: 109 minutes. Older sessions count as this old. */
export const SESSION_AGE_MS_MAX = 0xffff * 100

/**
 * How long packets may reach a new entry node before the node learns of the change. Routers react within a second,
 * but gossip needs several seconds to detect a failure or the end of a partition.
 */
const NOTICE_MS = 10_000
/** A session that ended this soon after its start has little to lose, so it yields to any later session. */
const BRIEF_MS = 3_000

/** Assumed duration of a session whose start is unknown: long enough not to be mistaken for a guess. */
export const ASSUMED_DURATION_MS = 2 * NOTICE_MS

/** Returns the time of a UDP flow's first packet, which the flow table stores modulo 2^32. */
export function firstPacketMs(table: FlowTable, entry: number, nowMs: number): number {
  return nowMs - Math.min((nowMs - table.initialSequence[entry]!) >>> 0, SESSION_AGE_MS_MAX)
}

/**
 * True if a session belongs to the backend node that a peer reports, instead of the one in the flow table.
 * @param movedMs when this node learned that the session may have changed its entry node
 */
export function reportWins(known: SessionTimes, reported: SessionTimes, movedMs: number): boolean {
  return reported.firstMs < known.firstMs ? !hasMoved(reported, known, movedMs) : hasMoved(known, reported, movedMs)
}

/** True if the session had left its older backend node for good before its entry node changed. */
function hasMoved(older: SessionTimes, younger: SessionTimes, movedMs: number): boolean {
  if (older.lastMs >= younger.firstMs + UDP_CONFIRMED_AFTER_MS) return false
  return younger.firstMs < movedMs - NOTICE_MS || older.lastMs - older.firstMs < BRIEF_MS
}
