/** Builds the datapath's snapshot from the cluster state and the policy's tables. Pure. */
import { isDeepStrictEqual } from 'node:util'
import { ipNumber, parseIpv4, parseIpv6, parseMac } from '../../datapath/addresses.ts'
import type { Snapshot, SnapshotAddress, SnapshotMember, SnapshotTable } from '../../datapath/snapshot.ts'
import type { Attachment, Member } from '../../gossip/types.ts'
import type { PolicyView, RoutingTable } from '../../policy/types.ts'
import { entryNodeOf, isClaimed, present, type Vip } from '../addresses/claims.ts'
import { hasAddressMismatch, isPreferred } from '../../gossip/preferred.ts'
import type { Placement } from '../ejection/restricted-views.ts'
import { frontendsOf, type Frontends } from '../services/frontends.ts'
import { serviceTableOf } from '../services/table.ts'
import { restoredAddress } from './host-plan.ts'
import { hasStopped } from './own-record.ts'
import { snapshotProbe, tunnelPortOf } from './path-choice.ts'
import { mayServe, type KnownMember, type ClusterState } from './cluster-state.ts'

const NO_MAC = new Uint8Array(6)

export type ServiceRouting = RoutingTable & Pick<SnapshotTable, 'isRemote' | 'ignoresLoad'>

export interface SnapshotInputs {
  version: number
  clusterState: ClusterState
  /** Service groups and policy views with ejections applied. Defaults to those in the cluster state. */
  placement?: Placement
  /** Defaults to the frontends of `placement`. */
  frontends?: Frontends
  bans?: readonly string[]
  /** Routing table for each service group. */
  tables: readonly ServiceRouting[]
  leaseUntilMs: number
  /** Returns how to handle flow misses (mid-stream packets without a flow entry) for an address. */
  flowMissesOf: (address: string) => SnapshotAddress['flowMisses']
}

export function buildSnapshot(inputs: SnapshotInputs): Snapshot {
  const { version, clusterState, tables, leaseUntilMs, flowMissesOf } = inputs
  const placement: Placement = inputs.placement ?? clusterState
  const { known, addresses, config, claims, unsure: stale, wireguard } = clusterState
  const { frontends = frontendsOf(serviceTableOf(config), placement.services), bans = [] } = inputs
  const size = known.reduce((max, { index }) => Math.max(max, index + 1), 0)
  const members: (SnapshotMember | undefined)[] = Array.from({ length: size }, () => undefined)
  const probed = new Set(probedAt(known).values())
  for (const one of known) members[one.index] = snapshotMember(one, probed.has(one), clusterState)
  const stopped = known
    .filter(({ member }) => hasStopped(member))
    .map(({ index, generation, firstGeneration }) => ({ index, generation, firstGeneration }))
  const announced = new Set(stale ? [] : clusterState.announced)
  const indices = new Map(known.map(({ id, index }) => [id, index]))
  const restores = restoredAddress(config)
  return {
    version,
    self: clusterState.self.index,
    members,
    ...(stopped.length > 0 && { stopped }),
    addresses: addresses.map((published): SnapshotAddress => ({
      ...numberOf(published),
      ...roleOf(announced.has(published.address), indices.get(claims.formers.get(published.address) ?? '')),
      ...(published.isAnycast && { isAnycast: true as const }),
      ...(!isClaimed(published) && published.vipOwners.some(({ self }) => self) && { isRouted: true as const }),
      ...aliasFieldsOf(published, clusterState, indices),
      flowMisses: flowMissesOf(published.address),
    })),
    ...frontends,
    ...(bans.length > 0 && { bans }),
    tables: tables.map((table, group) => ({
      ...snapshotTable(stale ? keeping(table) : table),
      ...refusingOf(placement.policyViews[group]!, placement.ejected?.[group]),
    })),
    leaseUntilMs,
    ...(claims.isPassive && { isPassive: true as const }),
    ...(wireguard !== undefined && { wireguard }),
    ...(restores !== undefined && { restores: parseIpv4(restores) }),
    guessesUntilMs: clusterState.guessesUntilMs,
  }
}

/**
 * Returns the details of an alias address: for this node's alias, the node IP to translate it to; for a peer's alias,
 * the peer to which replies are tunneled.
 */
function aliasFieldsOf(
  vip: Vip,
  { config, own: { isLeaving } }: ClusterState,
  indices: ReadonlyMap<string, number>,
): Pick<SnapshotAddress, 'own' | 'home' | 'isClosing'> {
  const { own } = vip
  const home = entryNodeOf(vip)
  if (own === undefined || home === undefined) return {}
  if (!home.self) {
    const index = indices.get(home.record.id)
    return index === undefined ? {} : { home: index }
  }
  const ipv6 = parseIpv6(own)
  // Behind 1:1 NAT, arriving packets carry the local node IP instead of the address that peers use.
  const address = ipv6 === undefined ? config.nodeAddress : own
  return {
    own: { address: ipNumber(address), ...(ipv6 !== undefined && { ipv6 }) },
    ...(isLeaving && { isClosing: true }),
  }
}

/** Cache of parsed service addresses, which rarely change between snapshots. */
const numbers = new WeakMap<Vip, Pick<SnapshotAddress, 'address' | 'ipv6'>>()

function numberOf(published: Vip): Pick<SnapshotAddress, 'address' | 'ipv6'> {
  const known = numbers.get(published)
  if (known !== undefined) return known
  const ipv6 = parseIpv6(published.address)
  const made = { address: ipNumber(published.address), ...(ipv6 !== undefined && { ipv6 }) }
  numbers.set(published, made)
  return made
}

function roleOf(announced: boolean, newVipOwner: number | undefined): Pick<SnapshotAddress, 'role' | 'newVipOwner'> {
  if (announced) return { role: 'announcer' }
  return newVipOwner === undefined ? { role: 'other' } : { role: 'former', newVipOwner }
}

/**
 * Returns the peers to probe, by node IP. The datapath identifies probe replies by node IP, so if two peers advertise
 * the same IP, only the more plausible owner is probed.
 */
function probedAt(members: readonly KnownMember[]): Map<string, KnownMember> {
  const found = new Map<string, KnownMember>()
  for (const known of members) {
    const { gossipAddress } = known.member.record
    const other = found.get(gossipAddress)
    if (known.probe === undefined || (other !== undefined && isProbedFirst(other.member, known.member))) continue
    found.set(gossipAddress, known)
  }
  return found
}

function isProbedFirst(a: Member, b: Member): boolean {
  return present(a) === present(b) ? isPreferred(a, b) : present(a)
}

function snapshotMember(
  known: KnownMember,
  isProbed: boolean,
  { config, routers, links, wireguard }: ClusterState,
): SnapshotMember | undefined {
  const { member, ways, mode, probe } = known
  if (mode === undefined) return undefined
  const { record } = member
  const { link } = ways
  const isRouter = member.metAt !== undefined && routers.addresses.has(member.metAt)
  const isOwn = ({ mac }: Attachment): boolean => isRouter || !routers.macs.has(mac)
  return {
    id: record.id,
    generation: known.generation,
    ...(known.firstGeneration < known.generation && { firstGeneration: known.firstGeneration }),
    eligible: mayServe(known),
    existing: known.existing,
    mode,
    ifindex: link === undefined ? 0 : (links.ifindexOf.get(link.ours.address) ?? 0),
    mac: link === undefined ? NO_MAC : parseMac(link.theirs.mac),
    macs: record.attachments.filter(isOwn).map(({ mac }) => parseMac(mac)),
    address: parseIpv4(record.gossipAddress),
    ...(record.sourceAddresses !== undefined && { sourceAddresses: record.sourceAddresses.map(ipNumber) }),
    ...(hasAddressMismatch(member) && { isElsewhere: true as const }),
    mtu: link === undefined ? links.mtu : Math.min(link.ours.mtu, link.theirs.mtu),
    ...(wireguard !== undefined && record.encryption !== undefined
      ? { encrypted: true as const }
      : tunnelPortOf(config, record)),
    ...(probe === undefined || !isProbed ? {} : { probe: snapshotProbe(ways, parseIpv4(probe), member.status) }),
  }
}

/** Returns the live nodes that have no server for a service group, and the nodes that are ejected for it. */
function refusingOf({ members }: PolicyView, ejected: readonly number[] = []): Pick<SnapshotTable, 'refusing'> {
  const refusing = members.filter(
    ({ index, status, health }) => (status === 'alive' && health === 'refused') || ejected.includes(index),
  )
  return refusing.length === 0 ? {} : { refusing: Uint16Array.from(refusing, ({ index }) => index) }
}

/**
 * Returns a routing table that keeps all new flows local. A stateless table is returned unchanged, because it also
 * routes the packets of existing flows. So is a table whose flows must not be served by just any node.
 */
function keeping(table: ServiceRouting): ServiceRouting {
  const { fixed: _fixed, ...shared } = table
  return table.stateless || table.affinity || table.isRemote ? table : { ...shared, localLimit: Infinity, ring: [] }
}

/**
 * Converts a policy table to the datapath's format. Identical slot lists share one array, because the eBPF datapath has
 * a limited number of slots.
 */
function snapshotTable({ ring, fallback, settled, fixed, ...options }: ServiceRouting): SnapshotTable {
  return {
    ...options,
    ring: slotsOf(ring),
    fallback: slotsOf(fallback),
    ...(settled !== undefined && { settled: slotsOf(settled) }),
    ...(fixed !== undefined && { fixed: slotsOf(fixed) }),
  }
}

const slots = new WeakMap<readonly number[], Uint16Array>()

/**
 * Returns the list in shared memory. Otherwise each snapshot would copy the Maglev table to the packet thread, which
 * rarely collects garbage and would accumulate megabytes of copies.
 */
function slotsOf(list: readonly number[]): Uint16Array {
  const known = slots.get(list)
  if (known !== undefined) return known
  const made = new Uint16Array(new SharedArrayBuffer(list.length * Uint16Array.BYTES_PER_ELEMENT))
  made.set(list)
  slots.set(list, made)
  return made
}

/**
 * Adds the nodes and addresses that were in the previous daemon's snapshot but have not been rediscovered by gossip
 * yet, so that their flows survive the restart. This requires unchanged node indices (member-index.ts). If this node's
 * own index has changed, no index can be trusted, and nothing is added.
 */
export function withBefore(snapshot: Snapshot, before: Snapshot): Snapshot {
  if (snapshot.self !== before.self) return snapshot
  const size = Math.max(snapshot.members.length, before.members.length)
  const members = Array.from({ length: size }, (_, index) => {
    const { [index]: known } = snapshot.members
    const { [index]: kept } = before.members
    if (known !== undefined || kept === undefined) return known
    const { probe: _probe, ...member } = kept
    return { ...member, eligible: false }
  })
  const knownAddresses = new Set(snapshot.addresses.map(({ address }) => address))
  const others = before.addresses.filter(({ address }) => !knownAddresses.has(address))
  const addresses = others.map(({ address, ipv6 }): SnapshotAddress => ({
    address,
    ...(ipv6 !== undefined && { ipv6 }),
    role: 'other',
    flowMisses: { do: 'hold', elsewhere: true },
  }))
  return { ...snapshot, members, addresses: [...snapshot.addresses, ...addresses] }
}

/** Whether two snapshots are equal apart from version and lease. */
export function sameRouting(a: Snapshot, b: Snapshot): boolean {
  return isDeepStrictEqual(a, { ...b, version: a.version, leaseUntilMs: a.leaseUntilMs })
}
