/**
 * Caches the policy's routing table for each service group. While all services have the same health on every node,
 * there is one group and the policy runs only once.
 */
import { isDeepStrictEqual } from 'node:util'
import type { PolicySettings, PolicyView, RoutingTable } from '../../policy/types.ts'
import type { ServiceGroup, ServiceGroups } from '../services/groups.ts'

/**
 * Maximum number of tables that a round recomputes only because loads have changed. Further groups take turns, which
 * limits the CPU time for hundreds of groups. Any other change applies to all tables immediately.
 */
const LOAD_UPDATES_MAX = 16

export class ServiceTables {
  /** Table cache by group key. */
  #caches = new Map<string, TableCache>()
  #groups: ServiceGroups | undefined
  #tables: readonly RoutingTable[] = []
  /** The first group whose turn it is to follow the loads. */
  #turn = 0

  /**
   * Returns one table per group; the same array as last time if no table has changed.
   * @param membership see `TableCache.get`
   */
  get(
    membership: unknown,
    services: ServiceGroups,
    views: readonly PolicyView[],
    settings: PolicySettings,
    compute: (view: PolicyView, group: ServiceGroup) => RoutingTable,
  ): readonly RoutingTable[] {
    if (services !== this.#groups) this.#keep(services)
    const caches = [...this.#caches.values()]
    const turn = (this.#turn = (this.#turn + LOAD_UPDATES_MAX) % views.length)
    const tables = views.map((view, group) => {
      const followsLoad = (group + views.length - turn) % views.length < LOAD_UPDATES_MAX
      return caches[group]!.get(membership, view, settings, () => compute(view, services.groups[group]!), followsLoad)
    })
    const isSame =
      tables.length === this.#tables.length && tables.every((table, group) => table === this.#tables[group])
    if (!isSame) this.#tables = tables
    return this.#tables
  }

  /**
   * Reorders the caches after the service groups have changed. Each group keeps the cache with its key. If the former
   * first group no longer exists, the new first group inherits its cache.
   */
  #keep(services: ServiceGroups): void {
    const known = this.#caches
    const [first] = known
    const isGone = first !== undefined && !services.groups.some(({ key }) => key === first[0])
    this.#caches = new Map(
      services.groups.map(({ key }, group) => {
        const followed = group === 0 && isGone ? first[1] : undefined
        return [key, known.get(key) ?? followed ?? new TableCache()]
      }),
    )
    this.#groups = services
  }
}

/**
 * Memoizes a policy's result, because policies are pure and run ten times a second, usually with unchanged inputs.
 * Report ages and eligibility times change on every call, so they invalidate the cache only while they affect the
 * result: while an old report is losing its weight, and during slow start.
 */
export class TableCache {
  #membership: unknown
  #states: readonly number[] = []
  #loads: readonly number[] = []
  #settings: PolicySettings | undefined
  #table: RoutingTable | undefined

  /**
   * Returns the table for this view. Returns the same object as last time if the policy's inputs or its result are
   * unchanged.
   * @param membership token for all node properties that change only with the membership; compared by identity
   * @param followsLoad false to keep the table if only loads have changed
   */
  get(
    membership: unknown,
    view: PolicyView,
    settings: PolicySettings,
    compute: () => RoutingTable,
    followsLoad = true,
  ): RoutingTable {
    const states = readStates(view)
    const isSame =
      membership === this.#membership && sameSettings(settings, this.#settings) && sameNumbers(states, this.#states)
    if (this.#table !== undefined && isSame && !followsLoad) return this.#table
    const loads = readLoads(view, settings)
    if (this.#table !== undefined && isSame && sameNumbers(loads, this.#loads)) return this.#table
    const table = compute()
    this.#membership = membership
    this.#states = states
    this.#loads = loads
    this.#settings = settings
    if (!isDeepStrictEqual(table, this.#table)) this.#table = table
    return this.#table!
  }
}

/** Returns the inputs that can change a node's eligibility without a membership change. */
function readStates({ members, isRefusing }: PolicyView): number[] {
  const states = [Number(isRefusing === true)]
  for (const { reachable, served, share = 1, isDistant, forwarding } of members) {
    states.push(Number(reachable), Number(served), share, Number(isDistant))
    states.push(Number(forwarding === 'yes'), Number(forwarding === 'starting'))
  }
  return states
}

function readLoads({ members, localLimit = NaN }: PolicyView, settings: PolicySettings): number[] {
  const loads = [localLimit]
  for (const { load, reportAgeMs, eligibleForMs, myFlows, myFlowsAtReport } of members) {
    const ageMs = reportAgeMs <= settings.reportFreshMs ? 0 : Math.min(reportAgeMs, settings.reportStaleMs)
    loads.push(load, ageMs, eligibleForMs >= settings.slowStartMs ? Infinity : eligibleForMs, myFlows, myFlowsAtReport)
  }
  return loads
}

function sameSettings(a: PolicySettings, b: PolicySettings | undefined): boolean {
  return b !== undefined && Object.entries(a).every(([key, value]) => Object.is(value, b[key as keyof PolicySettings]))
}

/** Compares two number arrays. NaN, which a broken load source can produce, equals itself. */
function sameNumbers(a: readonly number[], b: readonly number[]): boolean {
  return a.length === b.length && a.every((number, i) => Object.is(number, b[i]))
}
