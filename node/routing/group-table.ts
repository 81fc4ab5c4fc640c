/** Computes the routing table of one service group, in the datapath's format. Pure. */
import { isDeepStrictEqual } from 'node:util'
import type { SnapshotTable } from '../../datapath/snapshot.ts'
import { eligibilityOf } from '../../policy/eligibility.ts'
import { withBestTier } from '../../policy/preference.ts'
import { readView } from '../../policy/readings.ts'
import { selectedNodes, withSelection } from '../../policy/selection.ts'
import { loadThreshold, servicePolicy } from '../../policy/service-policy.ts'
import type { PolicyMember, PolicySettings, PolicyView, RoutingTable } from '../../policy/types.ts'
import { RING_SLOTS_MAX } from '../base/constants.ts'
import type { ClusterState, KnownMember } from '../state/cluster-state.ts'
import type { Restriction } from '../state/inputs.ts'
import type { ServiceGroup } from '../state/service-state.ts'

/** See `SnapshotTable.ramp`. */
const RAMP_STEPS = 256

/** A service group, with the restrictions that outlier ejection has put on its nodes, by node id. */
export interface RestrictedGroup {
  readonly group: ServiceGroup
  readonly restrictions: ReadonlyMap<string, Restriction> | undefined
}

/** The inputs that all groups have in common. */
export interface TableInputs {
  /** The health of the members is ignored. */
  readonly view: PolicyView
  readonly settings: PolicySettings
  /** Whether routers may move flows between entry nodes, which then find their backend nodes by the Maglev table. */
  readonly hasAnycast: boolean
  readonly seed: number
  readonly nowMs: number
}

export interface GroupTable {
  readonly table: SnapshotTable
  readonly result: RoutingTable
  /** See `loadThreshold`. */
  readonly loadThreshold: number
}

/** Returns the policy's input for a group. */
export function viewOf(restricted: RestrictedGroup, view: PolicyView, nowMs: number): PolicyView {
  const whole = wholeView(restricted, view, nowMs)
  const { selection, backends } = restricted.group
  const selected = selection ? withSelection(whole, selection) : whole
  const members = selected.members.map((member): PolicyMember =>
    backends.get(member.index)?.lacksVip ? { ...member, health: 'refused' } : member,
  )
  // A lost peer may be a standby.
  return selection && !selected.isRemote ? { ...selected, members } : withBestTier({ ...selected, members })
}

/** Returns the nodes that get the new flows of a group with a selection: its primary, active or regular nodes. */
export function selectedOf(
  { known, nowMs }: Pick<ClusterState, 'known' | 'nowMs'>,
  group: ServiceGroup,
): KnownMember[] {
  if (group.selection === undefined) return []
  const { members } = wholeView(
    { group, restrictions: undefined },
    { members: known.map(({ policy }) => policy) },
    nowMs,
  )
  const indices = new Set(selectedNodes(members, group.selection).map(({ index }) => index))
  return known.filter(({ index }) => indices.has(index))
}

/** Returns the dead nodes that get a group's new flows. */
export function selectedDeadOf(
  { known, nowMs }: Pick<ClusterState, 'known' | 'nowMs'>,
  group: ServiceGroup,
): KnownMember[] {
  const { members } = viewOf({ group, restrictions: undefined }, { members: known.map(({ policy }) => policy) }, nowMs)
  return known.filter(({ status }, at) => status === 'dead' && members[at]!.status === 'alive')
}

function wholeView({ group, restrictions }: RestrictedGroup, view: PolicyView, nowMs: number): PolicyView {
  const members = view.members.map((member): PolicyMember => {
    const backend = group.backends.get(member.index)
    const own: PolicyMember = { ...member, health: backend?.health ?? 'refused' }
    if (backend !== undefined) own.eligibleForMs = Math.min(member.eligibleForMs, nowMs - backend.sinceMs)
    if (backend?.isHung) own.isHung = true
    if (backend?.isStopping) own.isStopping = true
    if (backend?.share !== undefined) own.fixedShare = backend.share
    if (backend?.endpoints !== undefined) own.endpoints = backend.endpoints
    if (backend?.role !== undefined) own.role = backend.role
    if (restrictions?.has(member.id)) own.share = restrictions.get(member.id)!.share
    return own
  })
  return { ...view, members, ...(group.isRemote && { isRemote: true }), ...(group.affinity && { hasAffinity: true }) }
}

/** @param before the group's previous table. Whatever is unchanged keeps its identity, and is not written again. */
export function groupTable(restricted: RestrictedGroup, inputs: TableInputs, before?: GroupTable): GroupTable {
  const { group, restrictions } = restricted
  const view = viewOf(restricted, inputs.view, inputs.nowMs)
  const settings = {
    ...inputs.settings,
    name: group.policy ?? inputs.settings.name,
    hasSmallHashTable: group.isSelective && !inputs.hasAnycast,
    previous: before?.result,
  }
  const result = servicePolicy(view, settings, inputs.seed)
  const { ring, hashTable, settled, fixed, ramp, ...options } = result
  // UDP sessions and sticky clients leave a hung server only for a healthy one.
  const avoidsHung =
    view.members.some(({ isHung }) => isHung) &&
    eligibilityOf(readView(view, settings)).eligible.some(({ member }) => member.health === 'healthy')
  const refusing = view.members
    .filter(
      ({ id, health, isHung }) => health === 'refused' || (isHung && avoidsHung) || restrictions?.get(id)?.isRefusing,
    )
    .map(({ index }) => index)
  const hasLastResort = view.members.some(
    ({ self, draining }, at) => !self && !draining && inputs.view.members[at]!.draining,
  )
  const known = before?.table
  const table: SnapshotTable = {
    ...options,
    ...(view.isRemote && { isRemote: true }),
    ...(!inputs.view.members.some((member) => canServe(group, member)) && { isDown: true }),
    ...(group.selection?.failsClosed === true && { failsClosed: true }),
    ...(hasLastResort && { hasLastResort }),
    ...(sendsLocalClients(view, settings, refusing, hashTable) && {
      sendsLocalClients: true,
      ...(view.members.some(({ self, health }) => self && health !== 'healthy') && { sendsLocalSessions: true }),
    }),
    ...(view.isLive && settings.name !== 'above-average' && { ignoresLoad: true }),
    ...(ramp !== undefined && { ramp: Math.max(1, Math.floor(ramp * RAMP_STEPS)) / RAMP_STEPS }),
    ring: slotsOf(ring, known?.ring),
    hashTable: slotsOf(hashTable, known?.hashTable),
    ...(settled !== undefined && { settled: slotsOf(settled, known?.settled) }),
    ...(fixed !== undefined && { fixed: slotsOf(fixed, known?.fixed) }),
    ...(refusing.length > 0 && { refusing: slotsOf(refusing, known?.refusing) }),
  }
  return {
    table: isDeepStrictEqual(table, known) ? known! : table,
    result,
    loadThreshold: loadThreshold(view, settings),
  }
}

/** A suspect does not count, because a node that is cut off needs 6 s for a verdict. A healthy standby does. */
function canServe({ backends, selection }: ServiceGroup, member: PolicyMember): boolean {
  const { health, lacksVip } = backends.get(member.index) ?? {}
  if (health !== 'healthy' || lacksVip) return false
  if (member.status === 'alive') return member.reachable
  const { forwarding, isLeased, lacksOnlyGossip } = member
  // Only a selection keeps using a dead node.
  return (
    selection !== undefined &&
    ((forwarding !== undefined && isLeased === true) || (selection.failsClosed && lacksOnlyGossip === true))
  )
}

const nodesOfSlots = new WeakMap<readonly number[], readonly number[]>()

/** @param slots the Maglev table, which has the nodes in service, or only this node if there are none */
function sendsLocalClients(
  view: PolicyView,
  settings: PolicySettings,
  refusing: number[],
  slots: readonly number[],
): boolean {
  if (view.isRemote === true) return true
  const { index, forwarding, health } = view.members.find(({ self }) => self)!
  // A restarting daemon advertises that it is draining.
  if (forwarding === 'starting' && health === 'healthy') return false
  // The table of this policy has no peers.
  if (settings.name === 'local' && slots.length === 1) {
    const { selfServes, eligible } = eligibilityOf(readView(view, settings))
    return !selfServes && eligible.length > 0
  }
  const nodes = nodesOfSlots.getOrInsertComputed(slots, () => [...new Set(slots)])
  const serving = nodes.filter((node) => !refusing.includes(node))
  if (serving.length > 0) return !serving.includes(index)
  // A peer whose path is closed may still be reached through the VIP's owner.
  return health === 'refused' && view.members.some((peer) => peer.health === 'healthy' && peer.status === 'alive')
}

const hashTables = new WeakMap<readonly number[], Uint16Array>()

function slotsOf(list: readonly number[], known: Uint16Array | undefined): Uint16Array {
  if (list.length <= RING_SLOTS_MAX) {
    const isSame = known?.length === list.length && list.every((member, slot) => member === known[slot])
    return isSame ? known : Uint16Array.from(list)
  }
  // Groups share a hash table, because the eBPF datapath has limited space. It is in shared memory, because the packet
  // thread rarely collects garbage and would accumulate megabytes of copies.
  return hashTables.getOrInsertComputed(list, () => {
    const slots = new Uint16Array(new SharedArrayBuffer(list.length * Uint16Array.BYTES_PER_ELEMENT))
    slots.set(list)
    return slots
  })
}

/**
 * Returns a routing table that keeps all new flows local. A stateless table is returned unchanged, because it also
 * routes the packets of existing flows. So is a table whose flows must not be served by just any node, or by this one.
 */
export function keepingLocal(table: SnapshotTable): SnapshotTable {
  const { fixed: _fixed, ramp: _ramp, ...shared } = table
  return table.stateless || table.affinity || table.isRemote || table.sendsLocalClients
    ? table
    : { ...shared, localLimit: Infinity, ring: new Uint16Array(0) }
}
