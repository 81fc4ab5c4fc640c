/** Decides which services have their own score set. Pure. */
import { SCORE_SETS } from '../../../../datapath/requests/layout.generated.ts'

interface Candidate {
  readonly activity: number
}

/** By score set. Set 0 is shared and has no holder. */
export type SetHolders<Service> = readonly (Service | undefined)[]

/** A service takes the set of one that is this much less active, so that equal services do not take turns. */
const TAKEOVER_RATIO = 2

/**
 * @param busiest candidates, most active first
 * @param all every service. Idle ones get the remaining sets, so that their first connections are balanced too.
 * @returns `before` itself if nothing has changed
 */
export function nextHolders<Service extends Candidate>(
  before: SetHolders<Service>,
  busiest: readonly Service[],
  all: Iterable<Service>,
  exists: (service: Service) => boolean,
): SetHolders<Service> {
  const holders = Array.from({ length: SCORE_SETS }, (_, set) => {
    const holder = before[set]
    return holder !== undefined && exists(holder) ? holder : undefined
  })
  for (const service of busiest.slice(0, SCORE_SETS - 1)) {
    if (holders.includes(service)) continue
    const activities = holders.map((holder, set) => (set === 0 ? Infinity : (holder?.activity ?? -1)))
    const least = Math.min(...activities)
    if (service.activity > TAKEOVER_RATIO * least) holders[activities.indexOf(least)] = service
  }
  for (const service of all) {
    const free = holders.indexOf(undefined, 1)
    if (free < 0) break
    if (!holders.includes(service)) holders[free] = service
  }
  return holders.every((holder, set) => holder === before[set]) ? before : holders
}
