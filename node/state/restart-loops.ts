/** The restart loops that member records advertise (../features/members/restart-history.ts). Pure. */
import type { Member } from '../../gossip/types.ts'
import type { Condition } from '../base/conditions/condition.ts'

/** A restart loop has ended when the daemon has run, or has stayed away, for this long. */
export const STABLE_MS = 120_000

/** Returns the number of restarts, while the member is in a restart loop. */
export function restartLoopOf({ record, status, statusSinceMs }: Member, nowMs: number): number | undefined {
  const isGone = status === 'left' || (status === 'dead' && nowMs - statusSinceMs >= STABLE_MS)
  return isGone ? undefined : record.restartLoop
}

/** Covers only the peers. A daemon raises its own condition at its start, so that even a short run logs it. */
export function restartLoopConditions(members: readonly Member[], nowMs: number): Condition[] {
  return members.flatMap((member) => {
    const restarts = member.self ? undefined : restartLoopOf(member, nowMs)
    const { name } = member.record
    return restarts === undefined ? [] : { code: 'restart-loop', subject: name, text: restartLoopText(name, restarts) }
  })
}

/** All nodes use the same text, so that a cluster's status lists the problem once. */
export function restartLoopText(name: string, restarts: number): string {
  return `the daemon on ${name} keeps restarting: ${restarts} times in a row`
}
