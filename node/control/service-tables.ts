/**
 * Keeps the routing tables of all groups of services: one while the services are equally well everywhere, and then this costs
 * what asking the policy once costs.
 */
import type { PolicySettings, PolicyView, RoutingTable } from '../../policy/types.ts'
import type { ServiceGroups } from '../health/service-groups.ts'

export class ServiceTables {
  /** Last answers of the policy, by the group's key. */
  #caches = new Map<string, TableCache>()
  #groups: ServiceGroups | undefined
  #tables: readonly RoutingTable[] = []

  /**
   * Returns a table for each group: the very array that was returned last if none of them has changed.
   * @param membership as for `TableCache.get`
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

  /** Takes last answers over into the new order of groups: for the group with the same key, or for the first one. */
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

/** Number of a member's inputs that change between two looks at one and the same membership. */
const FIELDS = 9

/**
 * Last answer of a policy. A policy is asked ten times a second, and most of the time nothing has happened that it would answer
 * to. Asked again with the same inputs it gives the same table (policies are pure), so its answer is kept. Inputs are the same if
 * all that a policy reads is: ages and waiting times matter only in the ranges in which they fade or ramp.
 */
export class TableCache {
  #membership: unknown
  #inputs: Float64Array = new Float64Array(0)
  #settings: PolicySettings | undefined
  #table: RoutingTable | undefined

  /**
   * Returns the table for this view: the very object that was returned last if nothing a policy reads has changed, or if the
   * answer to the change is the same.
   * @param membership stands for everything about the members that does not change within it; compared by identity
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
 * Whether two lists hold the same numbers. NaN, from a load source that is broken, equals itself here. Stable tables are long,
 * and mostly the very same array.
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
