/**
 * Keeps one routing table for each distinct service group, and recomputes only those that a change affects.
 *
 *     a service's state or ejections ─▶ the service moves to the tables of its new groups; unused tables are dropped
 *     a node's status or weight ──────▶ the tables that contain the node
 *     loads ──────────────────────────▶ the tables that depend on loads, a few in each round
 *
 * Work that does not fit in a round's time waits for the next round, and the previous tables apply until then. The
 * datapath skips their nodes that are no longer eligible.
 */
import type { SnapshotTable } from '../../datapath/snapshot.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { poolKey, type Restrictions } from '../state/inputs.ts'
import type { ServiceGroup, ServiceState } from '../state/service-state.ts'
import type { ServiceStates } from '../state/service-states.ts'
import type { ServiceTables } from './frontends.ts'
import { groupTable, type GroupTable, type RestrictedGroup, type TableInputs } from './group-table.ts'
import { MemberChanges } from './member-changes.ts'

/** Maximum number of tables that a round recomputes only because loads have changed. Further tables take turns. */
const LOAD_UPDATES_MAX = 16

interface Entry extends RestrictedGroup {
  readonly key: string
  /** Whether a node of the group is in slow start. */
  readonly isRamping: boolean
  /** Position in the snapshot's tables; −1 until the end of the update that created the entry. */
  index: number
  users: number
  computed: GroupTable | undefined
  /** The loads with which the table was computed. */
  loadsVersion: number
  peakLoad: number
}

/** The tables that a service uses. */
interface Binding extends ServiceTables {
  readonly table: Entry
  readonly ipv6Table: Entry
  readonly byVip: ReadonlyMap<string, Entry>
}

/** The indices of a service's previous tables, and its new tables. */
type Rebinding = readonly [before: readonly number[], now: Binding]

export class RoutingTables {
  /** The primary group's table comes first. The array and its tables keep their identity as long as they are equal. */
  tables: readonly SnapshotTable[] = []
  /** Increases whenever a service gets the index of another table. */
  bindingsVersion = 0
  /** Number of policy runs so far. */
  policyRuns = 0
  readonly #members = new MemberChanges()
  readonly #byKey = new Map<string, Entry>()
  readonly #byMember = new Map<number, Set<Entry>>()
  readonly #entries: Entry[] = []
  readonly #bindings = new Map<string, Binding>()
  /** Holds the table of the idle group while there are no services. */
  #idle: Entry | undefined
  #services: ServiceStates | undefined
  #restrictions: Restrictions = new Map()
  /** The names of the services, and the tables, that are out of date. */
  readonly #staleServices = new Set<string>()
  readonly #staleEntries = new Set<Entry>()
  /** The lowest load threshold of any table, or lower. */
  #threshold = Infinity
  /** Whether some table may be behind the loads or a slow start. */
  #mayBeDue = false
  /** The index of the last table whose turn it was to follow the loads. */
  #turn = 0
  /** Changes in the current update. */
  readonly #computed = new Set<Entry>()
  #added: Entry[] = []
  #dropped: Entry[] = []
  #rebound: Rebinding[] = []

  /** Whether changes other than loads are waiting for the next update. */
  get isBehind(): boolean {
    return this.#staleServices.size > 0 || this.#staleEntries.size > 0
  }

  tablesOf(service: string): ServiceTables {
    return this.#bindings.get(service)!
  }

  /** @param hasTime whether further work fits in this round. A new service always gets its tables. */
  update(services: ServiceStates, restrictions: Restrictions, inputs: TableInputs, hasTime: () => boolean): void {
    const { loadsVersion, peakLoad } = this.#members
    const changed = this.#members.follow(inputs)
    const isAboveThreshold = Math.max(peakLoad, this.#members.peakLoad) >= this.#threshold
    this.#mayBeDue ||= loadsVersion !== this.#members.loadsVersion && isAboveThreshold
    const affected = changed === 'all' ? [this.#entries] : changed.map((index) => this.#byMember.get(index) ?? [])
    for (const entries of affected) for (const entry of entries) this.#staleEntries.add(entry)
    const isRebinding =
      services !== this.#services || this.#staleServices.size > 0 || restrictions !== this.#restrictions
    this.#noteServices(services, restrictions)
    for (const name of this.#staleServices) {
      if (!this.#bindings.has(name) || hasTime()) this.#bind(services.states[services.table.placeOf(name)]!, inputs)
    }
    if (isRebinding) this.#arrange(this.#primary(services, inputs))
    for (const entry of this.#staleEntries) {
      if (!hasTime()) break
      this.#compute(entry, inputs)
    }
    if (this.#mayBeDue && !this.isBehind) this.#followLoads(inputs)
    this.#collect()
  }

  #noteServices(services: ServiceStates, restrictions: Restrictions): void {
    const [before, { table, states }] = [this.#services, services]
    if (before?.table !== table) {
      for (const [name, binding] of this.#bindings) {
        if (table.placeOf(name) >= 0) continue
        for (const entry of entriesOf(binding)) this.#release(entry)
        this.#bindings.delete(name)
        this.#staleServices.delete(name)
      }
    }
    for (let place = before?.states === states ? states.length : 0; place < states.length; place++) {
      const state = states[place]!
      if (state === before?.states[place]) continue
      const { name } = state.service
      if (state !== before?.states[before.table.placeOf(name)]) this.#staleServices.add(name)
    }
    if (restrictions !== this.#restrictions) {
      const pools = new Set([...restrictions.keys(), ...this.#restrictions.keys()])
      for (const { name } of table.all) {
        if (pools.has(poolKey(name, false)) || pools.has(poolKey(name, true))) this.#staleServices.add(name)
      }
    }
    this.#services = services
    this.#restrictions = restrictions
  }

  #bind({ service: { name, vips }, group, ipv6Group, byVip }: ServiceState, inputs: TableInputs): void {
    const before = this.#bindings.get(name)
    const acquire = (one: ServiceGroup, isIpv6: boolean): Entry =>
      this.#acquire({ group: one, restrictions: this.#restrictions.get(poolKey(name, isIpv6)) }, inputs, before?.table)
    // The datapath has space for one table per service, so an address family that the service lacks gets none.
    const hasIpv6 = ipv6Group !== undefined && (vips?.some(isIpv6Text) ?? true)
    const isIpv6Only = hasIpv6 && vips?.every(isIpv6Text) === true
    const binding = {
      table: isIpv6Only ? acquire(ipv6Group, true) : acquire(group, false),
      ipv6Table: hasIpv6 ? acquire(ipv6Group, true) : acquire(group, false),
      byVip: new Map(byVip.entries().map(([vip, one]) => [vip, acquire(one, isIpv6Text(vip))])),
    }
    const released = before === undefined ? [] : entriesOf(before)
    for (const entry of released) this.#release(entry)
    if (binding.byVip.size > 0) this.bindingsVersion++
    this.#rebound.push([released.map(({ index }) => index), binding])
    this.#bindings.set(name, binding)
    this.#staleServices.delete(name)
  }

  /** @param similar an entry that may have the same hash tables */
  #acquire({ group, restrictions }: RestrictedGroup, inputs: TableInputs, similar?: Entry): Entry {
    const key = restrictions === undefined ? group.key : `${group.key} ${JSON.stringify([...restrictions])}`
    let entry = this.#byKey.get(key)
    if (entry === undefined) {
      const isRamping = group.backends.values().some(({ sinceMs }) => sinceMs > -Infinity)
      const { computed } = similar ?? {}
      entry = { key, group, restrictions, isRamping, index: -1, users: 0, computed, loadsVersion: 0, peakLoad: 0 }
      this.#byKey.set(key, entry)
      this.#added.push(entry)
      for (const index of group.backends.keys()) this.#byMember.getOrInsertComputed(index, () => new Set()).add(entry)
      this.#compute(entry, inputs)
    }
    entry.users++
    return entry
  }

  #release(entry: Entry): void {
    if (--entry.users > 0) return
    this.#byKey.delete(entry.key)
    for (const index of entry.group.backends.keys()) this.#byMember.get(index)!.delete(entry)
    this.#staleEntries.delete(entry)
    this.#computed.delete(entry)
    if (entry.index >= 0) this.#dropped.push(entry)
  }

  #primary({ states, primary }: ServiceStates, inputs: TableInputs): Entry {
    const idle = this.#idle
    const state = states.find(({ group }) => group === primary)
    this.#idle = state ? undefined : this.#acquire({ group: primary, restrictions: undefined }, inputs)
    if (idle !== undefined) this.#release(idle)
    return this.#idle ?? this.#bindings.get(state!.service.name)!.table
  }

  /**
   * Gives the new entries their indices and closes gaps. A table that replaces another gets its index, so that the list
   * of services in the datapath can stay as it is.
   */
  #arrange(primary: Entry): void {
    const entries = this.#entries
    const put = (entry: Entry, index: number): void => {
      if (entry.index >= 0) this.bindingsVersion++
      entry.index = index
      entries[index] = entry
      this.#computed.add(entry)
    }
    const added = this.#added.filter(({ users }) => users > 0)
    const free = this.#dropped.map(({ index }) => index)
    added.forEach((entry, place) => put(entry, free[place] ?? entries.length))
    for (const index of free.slice(added.length).toSorted((a, b) => b - a)) {
      const last = entries.pop()!
      if (index < entries.length) put(last, index)
    }
    if (primary.index !== 0) {
      put(entries[0]!, primary.index)
      put(primary, 0)
    }
    const isSame = ([before, now]: Rebinding): boolean =>
      before.length === 2 && before[0] === now.table.index && before[1] === now.ipv6Table.index
    if (!this.#rebound.every(isSame)) this.bindingsVersion++
    this.#added = []
    this.#dropped = []
    this.#rebound = []
  }

  #followLoads(inputs: TableInputs): void {
    const { loadsVersion, peakLoad } = this.#members
    const entries = this.#entries
    let [runs, threshold, isRamping] = [0, Infinity, false]
    for (let left = entries.length; left > 0; left--) {
      if (runs === LOAD_UPDATES_MAX) return
      this.#turn = (this.#turn + 1) % entries.length
      const entry = entries[this.#turn]!
      const { loadThreshold } = entry.computed!
      threshold = Math.min(threshold, loadThreshold)
      isRamping ||= entry.isRamping
      const hasMoved = entry.loadsVersion !== loadsVersion || (entry.isRamping && !this.#computed.has(entry))
      if (!hasMoved || Math.max(peakLoad, entry.peakLoad) < loadThreshold) continue
      this.#compute(entry, inputs)
      threshold = Math.min(threshold, entry.computed!.loadThreshold)
      runs++
    }
    this.#threshold = threshold
    this.#mayBeDue = isRamping
  }

  #compute(entry: Entry, inputs: TableInputs): void {
    entry.computed = groupTable(entry, inputs, entry.computed)
    entry.loadsVersion = this.#members.loadsVersion
    entry.peakLoad = this.#members.peakLoad
    this.#threshold = Math.min(this.#threshold, entry.computed.loadThreshold)
    this.#mayBeDue ||= entry.isRamping
    this.policyRuns++
    this.#staleEntries.delete(entry)
    this.#computed.add(entry)
  }

  #collect(): void {
    const changed = [...this.#computed].filter(({ index, computed }) => this.tables[index] !== computed!.table)
    this.#computed.clear()
    if (changed.length === 0 && this.tables.length === this.#entries.length) return
    const tables = this.tables.slice(0, this.#entries.length)
    for (const { index, computed } of changed.toSorted((a, b) => a.index - b.index)) tables[index] = computed!.table
    this.tables = tables
  }
}

function entriesOf({ table, ipv6Table, byVip }: Binding): Entry[] {
  return [table, ipv6Table, ...byVip.values()]
}
