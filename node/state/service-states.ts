/**
 * Keeps the states of all services (service-state.ts) up to date. A state is derived again only if the service has
 * changed in the store, a node has changed for that service, or one of its slow starts has ended.
 */
import { isDeepStrictEqual } from 'node:util'
import { isGossiped } from './services/service.ts'
import type { StoredServices } from './services/store.ts'
import { deriveService, idleGroup, lackedVips, stateOn } from './service-state.ts'
import type { ServiceContext, ServiceGroup, ServiceState, ServingNode } from './service-state.ts'

export interface ServiceStates extends StoredServices {
  /** In the order of `table.all`. A state is the same object as long as it does not change. */
  readonly states: readonly ServiceState[]
  /** The group of the first service that this node runs, or else of the first service. It stands for all in status. */
  readonly primary: ServiceGroup
  /** Indices of the members that accept connections of some service; the same set as long as it does not change. */
  readonly servers: ReadonlySet<number>
}

export class ServiceStateTracker {
  #last: { stored: StoredServices; context: ServiceContext; result: ServiceStates } | undefined
  /** No state becomes stale before this time. */
  #staleMs = Infinity
  /** Number of groups that contain each member index. */
  readonly #uses = new Map<number, number>()
  #haveServersChanged = false

  /** Returns the same object as long as the arguments are the same objects and no slow start ends. */
  update(stored: StoredServices, context: ServiceContext, nowMs: number): ServiceStates {
    const last = this.#last
    const isDue = nowMs >= this.#staleMs
    if (last?.stored === stored && last.context === context && !isDue) return last.result
    const { table, backends } = stored
    const isAffected = last === undefined || last.context === context ? undefined : changeTest(last.context, context)
    const states = this.#aligned(stored)
    const groups = new Map<string, ServiceGroup>()
    // Hundreds of Kubernetes Services may share one set of backend nodes, and then differ only in their VIPs.
    const mayShare = context.nodes.every(({ missingVips }) => missingVips.length === 0)
    let previous: { before: ServiceState | undefined; now: ServiceState } | undefined
    if (isDue) this.#staleMs = Infinity
    const isSameTable = last?.stored.table === table
    for (let place = 0; place < states.length; place++) {
      // This path runs for every service when one endpoint changes, so it does not touch the states.
      if (isSameTable && !isDue && !isAffected && backends[place] === last.stored.backends[place]) continue
      const [before, own] = [states[place], { service: table.all[place]!, backends: backends[place] }]
      const isCurrent = before?.service === own.service && before.backends === own.backends && nowMs < before.staleMs
      if (!isCurrent || isAffected?.(before) === true) {
        const isAlike =
          mayShare &&
          previous !== undefined &&
          hasSameBackends(own, previous.now) &&
          haveSamePast(before, previous.before)
        const now = isAlike ? { ...previous!.now, ...own } : deriveService(own, before, context, nowMs, groups)
        previous = { before, now }
        states[place] = now
        this.#count(states[place], 1)
        this.#count(before, -1)
      }
      this.#staleMs = Math.min(this.#staleMs, states[place]!.staleMs)
    }
    const all = states as ServiceState[]
    const primary = (all.find(({ group }) => !group.isRemote) ?? all[0])?.group ?? idleGroup(context.nodes)
    this.#last = { stored, context, result: { table, backends, states: all, primary, servers: this.#servers() } }
    return this.#last.result
  }

  /** Returns the previous states in the order of a table, and forgets those of removed services. */
  #aligned({ table }: StoredServices): (ServiceState | undefined)[] {
    const { states = [], table: before } = this.#last?.result ?? {}
    if (table === before) return states.slice()
    for (const state of states) if (table.placeOf(state.service.name) < 0) this.#count(state, -1)
    return table.all.map(({ name }) => states[before?.placeOf(name) ?? -1])
  }

  #count(state: ServiceState | undefined, step: 1 | -1): void {
    for (const group of [state?.group, state?.ipv6Group]) {
      for (const index of group?.backends.keys() ?? []) {
        const before = this.#uses.get(index) ?? 0
        if (before + step === 0) this.#uses.delete(index)
        else this.#uses.set(index, before + step)
        this.#haveServersChanged ||= before === 0 || before + step === 0
      }
    }
  }

  #servers(): ReadonlySet<number> {
    const known = this.#haveServersChanged ? undefined : this.#last?.result.servers
    this.#haveServersChanged = false
    return known ?? new Set(this.#uses.keys())
  }
}

function hasSameBackends(
  { service, backends }: Pick<ServiceState, 'service' | 'backends'>,
  other: ServiceState,
): boolean {
  const { policy, affinity } = other.service
  return (
    backends !== undefined && backends === other.backends && service.policy === policy && service.affinity === affinity
  )
}

function haveSamePast(a: ServiceState | undefined, b: ServiceState | undefined): boolean {
  return a?.backends === b?.backends && a?.changes === b?.changes
}

/** Returns a test for the states that a change of the context affects. */
function changeTest(before: ServiceContext, now: ServiceContext): (state: ServiceState) => boolean {
  if (!isDeepStrictEqual(settingsOf(before), settingsOf(now))) return () => true
  const byIndex = ({ nodes }: ServiceContext) => new Map(nodes.map((node) => [node.index, node]))
  const [was, is] = [byIndex(before), byIndex(now)]
  const changed = [...new Set([...was.keys(), ...is.keys()])]
    .map((index) => [was.get(index), is.get(index)] as const)
    .filter(([a, b]) => a === undefined || b === undefined || !isSameNode(a, b))
  return (state) => state.isPartial || changed.some(([a, b]) => differs(state, a, b))
}

function settingsOf({ self, isIpv4, isIpv6, slowStartMs }: ServiceContext): unknown[] {
  return [self.name, self.labels, isIpv4, isIpv6, slowStartMs]
}

function isSameNode(a: ServingNode, b: ServingNode): boolean {
  return isDeepStrictEqual(factsOf(a), factsOf(b))
}

function factsOf({ id, hasIpv4, hasIpv6, missingVips, unroutedVips, record }: ServingNode): unknown[] {
  const { name, labels, services, unserved, offers, unservedOffers, roles } = record
  return [
    id,
    hasIpv4,
    hasIpv6,
    missingVips,
    unroutedVips,
    name,
    labels,
    services,
    unserved,
    offers,
    unservedOffers,
    roles,
    record.transitionStep === undefined,
  ]
}

/** Whether the change of a node matters to a service. An undefined node has not joined yet, or has been removed. */
function differs(state: ServiceState, a: ServingNode | undefined, b: ServingNode | undefined): boolean {
  const [before, now] = [a && stateOn(state, a), b && stateOn(state, b)]
  if (!isGossiped(state.service) && before?.runs !== true && now?.runs !== true) return false
  if (a === undefined || b === undefined || a.id !== b.id) return true
  return (
    a.hasIpv4 !== b.hasIpv4 ||
    a.hasIpv6 !== b.hasIpv6 ||
    lackedVips(state.service, b, now).length > 0 ||
    !isDeepStrictEqual([before, a.unroutedVips], [now, b.unroutedVips])
  )
}
