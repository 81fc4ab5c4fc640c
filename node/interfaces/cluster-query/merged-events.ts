/** Deduplicates events across nodes: a node failure that nine peers report is shown once. Does no I/O. */
import type { ClusterEventJson, MergedEventJson } from '../../base/schema/cluster-api.ts'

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
  for (const event of events) {
    const { type, member, address, epoch, host } = event
    // If the event is about a member, leave its text out of the comparison, because each reporting node words the text
    // differently.
    const key = JSON.stringify([type, member ?? event.why, address, epoch])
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

/** Whether an event is about a member or a VIP. Other events, such as `started`, are never merged across nodes. */
function isAboutOthers({ member, address }: ClusterEventJson): boolean {
  return member !== null || address !== null
}
