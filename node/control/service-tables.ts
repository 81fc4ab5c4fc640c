/**
 * Caches the policy's routing table for each service group. While all services have the same health on every node,
 * there is one group and the policy runs only once.
 */
import type { PolicySettings, PolicyView, RoutingTable } from '../../policy/types.ts'
import type { ServiceGroups } from '../health/service-groups.ts'

export class ServiceTables {
  /** Table cache by group key. */
  #caches = new Map<string, TableCache>()
  #groups: ServiceGroups | undefined
  #tables: readonly RoutingTable[] = []

  /**
   * Returns one table per group; the same array as last time if no table has changed.
   * @param membership see `TableCache.get`
   */
  get(
    membership: unknown,
    services: ServiceGroups,
    views: readonly PolicyView[],
    settings: PolicySettings,
    compute: (view: PolicyView) => RoutingTable,
  ): readonly RoutingTable[] {
    if (services !== this.#groups) this.#keep(services)
    const caches = [...this.#caches.values()]
    const tables = views.map((view, group) => caches[group]!.get(membership, view, settings, () => compute(view)))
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

/** Number of policy inputs per node that can change without a membership change. */
const FIELDS = 9

/**
 * Memoizes a policy's result, because policies are pure and run ten times a second, usually with unchanged inputs.
 * Report ages and eligibility times change on every call, so they invalidate the cache only while they affect the
 * result: while an old report is losing its weight, and during slow start.
 */
export class TableCache {
  #membership: unknown
  #inputs: Float64Array = new Float64Array(0)
  #settings: PolicySettings | undefined
  #table: RoutingTable | undefined

  /**
   * Returns the table for this view. Returns the same object as last time if the policy's inputs or its result are
   * unchanged.
   * @param membership token for all node properties that change only with the membership; compared by identity
   */
  get(membership: unknown, view: PolicyView, settings: PolicySettings, compute: () => RoutingTable): RoutingTable {
    const inputs = readInputs(view, settings)
    const isSame = membership === this.#membership && sameSettings(settings, this.#settings)
    if (this.#table !== undefined && isSame && sameNumbers(inputs, this.#inputs)) {
      return this.#table
    }
    const table = compute()
    this.#membership = membership
    this.#inputs = inputs
    this.#settings = settings
    if (this.#table === undefined || !sameTable(table, this.#table)) this.#table = table
    return this.#table
  }
}

function readInputs({ members, localLimit, isRefusing }: PolicyView, settings: PolicySettings): Float64Array {
  const inputs = new Float64Array(members.length * FIELDS + 2)
  let at = 0
  inputs[at++] = localLimit ?? NaN
  inputs[at++] = Number(isRefusing === true)
  for (const member of members) {
    const { reportAgeMs, eligibleForMs } = member
    inputs[at++] = member.load
    inputs[at++] = reportAgeMs <= settings.reportFreshMs ? 0 : Math.min(reportAgeMs, settings.reportStaleMs)
    inputs[at++] = eligibleForMs >= settings.slowStartMs ? Infinity : eligibleForMs
    inputs[at++] = member.myFlows
    inputs[at++] = member.myFlowsAtReport
    inputs[at++] = member.reachable ? 1 : 0
    inputs[at++] = member.served === undefined ? NaN : member.served ? 1 : 0
    inputs[at++] = member.share ?? 1
    inputs[at++] = member.isDistant === undefined ? NaN : Number(member.isDistant)
  }
  return inputs
}

function sameSettings(a: PolicySettings, b: PolicySettings | undefined): boolean {
  return b !== undefined && Object.entries(a).every(([key, value]) => Object.is(value, b[key as keyof PolicySettings]))
}

/**
 * Compares two number arrays. NaN, which a broken load source can produce, equals itself. The identity check is a fast
 * path for Maglev tables, which are long and rarely change.
 */
function sameNumbers(a: ArrayLike<number>, b: ArrayLike<number>): boolean {
  if (a === b) return true
  if (a.length !== b.length) return false
  for (let i = 0; i < a.length; i++) if (!Object.is(a[i], b[i])) return false
  return true
}

function sameTable(a: RoutingTable, b: RoutingTable): boolean {
  return (
    a.localLimit === b.localLimit &&
    a.stateless === b.stateless &&
    sameNumbers(a.ring, b.ring) &&
    sameNumbers(a.fallback, b.fallback) &&
    sameNumbers(a.settled ?? [], b.settled ?? [])
  )
}
