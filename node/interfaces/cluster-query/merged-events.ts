/** Deduplicates events across nodes: a node failure that nine peers report is shown once. Does no I/O. */
import type { ClusterEventJson, MergedEventJson } from '../../base/schema/cluster-api.ts'
import { withCutOffs } from './cut-offs.ts'

/**
 * Matching reports within this time window are merged into one event. Peers detect a failure within a second or two of
 * each other.
 */
const SAME_MS = 5_000

/**
 * Merges duplicate events, oldest first. `host` is the first node that reported the event, and `also` lists the others.
 */
export function mergeEvents(events: readonly ClusterEventJson[]): MergedEventJson[] {
  const found: MergedEventJson[] = []
  const latest = new Map<string, MergedEventJson>()
  for (const event of withCutOffs(events)) {
    const { type, member, address, epoch, host } = event
    const key = JSON.stringify([type, member, comparedText(event), address, epoch])
    const same = latest.get(key)
    const isSeparate = same === undefined || same.host === host || same.also.includes(host)
    if (!isSeparate && event.at - same.at <= SAME_MS && isAboutOthers(event)) {
      same.also.push(host)
      continue
    }
    const one = { ...event, also: [] }
    found.push(one)
    latest.set(key, one)
  }
  return found
}

/**
 * Returns the part of the text that duplicates share. Each node words an event about a member differently, so only a
 * path's forwarding mode and a policy's version count.
 */
function comparedText({ type, member, why }: ClusterEventJson): string | undefined {
  if (member === null) return why
  if (type === 'path') return /([^→:]*):/u.exec(why)?.[1]?.trim()
  return type === 'policy' ? /version \d+/u.exec(why)?.[0] : undefined
}

/** Whether an event is about a member or a VIP. Other events, such as `started`, are never merged across nodes. */
function isAboutOthers({ member, address }: ClusterEventJson): boolean {
  return member !== null || address !== null
}
