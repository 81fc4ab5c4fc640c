/**
 * The services of a node during a change of the shared document (docs/design/transitions.md). The node places new flows
 * by one table, and is a backend node for both. Pure.
 */
import { isDeepStrictEqual } from 'node:util'
import { failsClosed, hasGate, shutsDownSessions } from '../../base/config/gates.ts'
import { Memo } from '../../base/memo.ts'
import { runsOn, type Selectable, type Service } from './service.ts'
import type { ServiceTable } from './table.ts'
import { withWithdrawn } from './withdrawn.ts'

export interface Stage {
  /** The table by which the node placed flows when the change began. */
  readonly from: ServiceTable
  /** Tables of unfinished earlier changes, which peers may still use. */
  readonly earlier: readonly ServiceTable[]
  /** Whether the node places flows by the new table. */
  readonly hasSwitched: boolean
}

const latest = new WeakMap<Stage, Memo<Service[]>>()

/** @param to includes the withdrawn services, and so has every port of `from` */
export function stagedServices(stage: Stage, to: ServiceTable, self: Selectable): Service[] {
  const memo = latest.getOrInsertComputed(stage, () => new Memo())
  return memo.get([stage.hasSwitched, to.all, self], () => servicesAt(stage, to, self))
}

function servicesAt({ from, earlier, hasSwitched }: Stage, to: ServiceTable, self: Selectable): Service[] {
  const before = withWithdrawn(from, changedIn(to, from), 'added')
  const [table, other] = hasSwitched ? [to, before] : [before, to]
  const lookups = [other, ...earlier].map((one) => counterparts(table, one))
  return table.all.map((service) => {
    const others = lookups.flatMap((lookup) => lookup(service))
    const opposite = lookups[0]!(service)
    const next = hasSwitched ? [] : opposite
    const kept = next.filter(({ isWithdrawn }) => !isWithdrawn)
    const entry = kept.length === 1 ? entryBefore(kept[0]!, service) : service
    const isLocal = !hasSwitched && from.placeOf(service.name) < 0
    if (!isLocal && others.every((one) => isAlike(one, service))) return entry
    const all = [service, ...others]
    const isExclusive = !isLocal && all.every(({ mode }) => mode === 'single-primary')
    const served = isExclusive && hasSwitched ? [service] : [isLocal ? undefined : successorOf(service, next), ...all]
    const backend = served.find((one) => one && runsOn(one, self))
    const { check, containers, targetPort, ports } = backend ?? service
    const failClosed = failsClosed(service) && (opposite.length === 0 || opposite.some(failsClosed))
    // A server that needs a gate gets no flows while the gate is off.
    const ungated = failClosed
      ? undefined
      : [backend, ...all].find((one) => one && !failsClosed(one) && runsOn(one, self))
    const names = others.map(({ name }) => name)
    const aliases = names.includes(service.name) ? [] : names.filter((name) => table.placeOf(name) < 0)
    const placed = isLocal ? { ...entry, mode: undefined, backups: undefined, failback: undefined } : entry
    return {
      ...placed,
      ...(backend && !runsOn(placed, self) && { nodes: [...placed.nodes!, self.name] }),
      check,
      containers,
      targetPort,
      failClosed,
      onMarkedDown: !isLocal && all.every(shutsDownSessions) ? 'shutdown-sessions' : 'keep-sessions',
      transition: {
        entry,
        ports,
        targetPort: ungated ? ungated.targetPort : targetPort,
        aliases,
        names: [...new Set([...aliases, service.name, ...names])],
        isLocal,
        isExclusive,
        hasGate: all.some(hasGate),
        isReselected: others.some((one) => !isDeepStrictEqual(selectionKeysOf(one), selectionKeysOf(service))),
      },
    }
  })
}

/** Returns the new definition whose server and check a node uses before it switches. */
function successorOf(service: Service, next: readonly Service[]): Service | undefined {
  // Another check could pass on a standby, which peers would take for a promotion.
  if (service.mode === 'single-primary') return undefined
  return next.length === 1 ? next[0] : next.find((one) => one.name === service.name && one.targetPort === undefined)
}

/**
 * The keys on which nodes need not agree apply at once if nothing else changes. Otherwise only a restriction does,
 * because the new clients must not reach the old server.
 */
function entryBefore(next: Service, service: Service): Service {
  const { allow, deny, policy, affinity } = next
  const isSame = isDeepStrictEqual([allow, deny], [service.allow, service.deny])
  if (isSame && policy === service.policy && affinity === service.affinity) return service
  if (isAlike(next, service)) return { ...service, allow, deny, policy, affinity }
  const allowsNoMore = service.allow === undefined || (allow !== undefined && isSubset(allow, service.allow))
  return allowsNoMore && isSubset(service.deny, deny) ? { ...service, allow, deny } : service
}

function isSubset(some: readonly string[] = [], all: readonly string[] = []): boolean {
  return new Set([...some, ...all]).size === new Set(all).size
}

function isAlike(a: Service, b: Service): boolean {
  if (a === b) return true
  const ignored = { allow: 0, deny: 0, policy: 0, affinity: 0 }
  return isDeepStrictEqual({ ...a, ...ignored }, { ...b, ...ignored })
}

function selectionKeysOf(service: Service): unknown[] {
  return [service.mode, service.nodes, service.backups, service.failback, failsClosed(service)]
}

function changedIn(table: ServiceTable, other: ServiceTable): Service[] {
  return table.all.filter((service) => !isDeepStrictEqual(service, other.all[other.placeOf(service.name)]))
}

/** Returns a lookup of the services that get a service's connections in the other table. Names play no part. */
export function counterparts(table: ServiceTable, other: ServiceTable): (service: Service) => Service[] {
  const changed = new Set(changedIn(table, other))
  const found = new Map(table.all.map((one) => [one, new Set(changed.has(one) ? [] : [one])]))
  for (const { protocol, ports, vips = [undefined] } of [...changed, ...changedIn(other, table)]) {
    for (const port of new Set(ports.flatMap(({ first, last }) => [first, last]))) {
      for (const vip of vips) {
        const [here, there] = [table, other].map((one) => one.find(protocol, port, vip))
        if (here && there) found.get(here)!.add(there)
      }
    }
  }
  return (service) => [...found.get(service)!]
}
