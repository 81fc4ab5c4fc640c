/** Builds the engine's snapshot from the picture of the cluster and the policy's tables. Pure. */
import { parseIpv4, parseMac } from '../../datapath/packet/bytes.ts'
import { ipNumber, parseIpv6 } from '../../datapath/packet/ip-text.ts'
import type { Snapshot, SnapshotAddress, SnapshotMember, SnapshotTable } from '../../datapath/snapshot.ts'
import type { Attachment } from '../../gossip/types.ts'
import type { PolicyView, RoutingTable } from '../../policy/types.ts'
import { isClaimed, type PublishedAddress } from '../addresses/claims.ts'
import { isMetElsewhere, isPreferred } from '../../gossip/preferred.ts'
import type { Placement } from '../ejection/restricted-views.ts'
import { restoredAddress } from './host-plan.ts'
import { hasStopped } from './own-record.ts'
import { snapshotProbe, tunnelPortOf } from './path-choice.ts'
import { mayServe, type KnownMember, type ClusterPicture } from './picture.ts'

const NO_MAC = new Uint8Array(6)

export interface SnapshotInputs {
  version: number
  picture: ClusterPicture
  /** Service groups and policy views with ejections applied. Absent: those of the picture. */
  placement?: Placement
  /** Routing table of each group of services. */
  tables: readonly RoutingTable[]
  leaseUntilMs: number
  /** Says what becomes of orphans of an address: packets from the middle of connections that nobody here knows. */
  orphansOf: (address: string) => SnapshotAddress['orphans']
}

export function buildSnapshot(inputs: SnapshotInputs): Snapshot {
  const { version, picture, tables, leaseUntilMs, orphansOf } = inputs
  const placement: Placement = inputs.placement ?? picture
  const { known, addresses, config, claims, unsure, wireguard } = picture
  const { groupOf, ipv6GroupOf = groupOf } = placement.services
  const size = known.reduce((max, { index }) => Math.max(max, index + 1), 0)
  const members: (SnapshotMember | undefined)[] = Array.from({ length: size }, () => undefined)
  const probed = new Set(probedAt(known).values())
  for (const one of known) members[one.index] = snapshotMember(one, probed.has(one), picture)
  const stopped = known
    .filter(({ member }) => hasStopped(member))
    .map(({ index, generation, firstGeneration }) => ({ index, generation, firstGeneration }))
  const announced = new Set(unsure ? [] : picture.announced)
  const indices = new Map(known.map(({ id, index }) => [id, index]))
  const restores = restoredAddress(config)
  return {
    version,
    self: picture.self.index,
    members,
    ...(stopped.length > 0 && { stopped }),
    addresses: addresses.map((published): SnapshotAddress => ({
      ...numberOf(published),
      ...roleOf(announced.has(published.address), indices.get(claims.formers.get(published.address) ?? '')),
      ...(published.isAnycast && { isAnycast: true as const }),
      ...(!isClaimed(published) && published.announcers.some(({ self }) => self) && { isRouted: true as const }),
      ...innerOf(published, picture, indices),
      orphans: orphansOf(published.address),
    })),
    services: config.services.map(({ protocol, port }, service) => ({
      protocol: protocol === 'tcp' ? 6 : 17,
      port,
      table: groupOf[service]!,
      ...(ipv6GroupOf[service] !== groupOf[service] && { ipv6Table: ipv6GroupOf[service]! }),
    })),
    tables: tables.map((table, group) => ({
      ...snapshotTable(unsure ? keeping(table) : table),
      ...refusingOf(placement.policyViews[group]!, placement.ejected?.[group]),
    })),
    leaseUntilMs,
    ...(wireguard !== undefined && { wireguard }),
    ...(restores !== undefined && { restores: parseIpv4(restores) }),
    guessesUntilMs: picture.guessesUntilMs,
  }
}

/** Returns the own address into which an inner one is changed here, or the home to which packets from it go. */
function innerOf(
  { own, homes: [home] }: PublishedAddress,
  { config }: ClusterPicture,
  indices: ReadonlyMap<string, number>,
): Pick<SnapshotAddress, 'own' | 'home'> {
  if (own === undefined || home === undefined) return {}
  if (!home.self) {
    const index = indices.get(home.record.id)
    return index === undefined ? {} : { home: index }
  }
  const ipv6 = parseIpv6(own)
  // Packets on the wire may bear another own address than members reach.
  const address = ipv6 === undefined ? config.nodeAddress : own
  return { own: { address: ipNumber(address), ...(ipv6 !== undefined && { ipv6 }) } }
}

/** Numbers of published addresses, kept since one snapshot follows the other with the same addresses. */
const numbers = new WeakMap<PublishedAddress, Pick<SnapshotAddress, 'address' | 'ipv6'>>()

function numberOf(published: PublishedAddress): Pick<SnapshotAddress, 'address' | 'ipv6'> {
  const known = numbers.get(published)
  if (known !== undefined) return known
  const ipv6 = parseIpv6(published.address)
  const made = { address: ipNumber(published.address), ...(ipv6 !== undefined && { ipv6 }) }
  numbers.set(published, made)
  return made
}

function roleOf(announced: boolean, newAnnouncer: number | undefined): Pick<SnapshotAddress, 'role' | 'newAnnouncer'> {
  if (announced) return { role: 'announcer' }
  return newAnnouncer === undefined ? { role: 'other' } : { role: 'former', newAnnouncer }
}

/**
 * Returns the members to be probed, by node address. An engine tells by it who has answered, so where two name one, the ways of
 * the likelier one are probed.
 */
function probedAt(members: readonly KnownMember[]): Map<string, KnownMember> {
  const found = new Map<string, KnownMember>()
  for (const known of members) {
    const { gossipAddress } = known.member.record
    const other = found.get(gossipAddress)
    if (known.probe === undefined || (other !== undefined && isPreferred(other.member, known.member))) continue
    found.set(gossipAddress, known)
  }
  return found
}

function snapshotMember(
  known: KnownMember,
  isProbed: boolean,
  { config, routers, links, wireguard }: ClusterPicture,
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
    ...(isMetElsewhere(member) && { isElsewhere: true as const }),
    mtu: link === undefined ? links.mtu : Math.min(link.ours.mtu, link.theirs.mtu),
    ...(wireguard !== undefined && record.encryption !== undefined
      ? { encrypted: true as const }
      : tunnelPortOf(config, record)),
    ...(probe === undefined || !isProbed ? {} : { probe: snapshotProbe(ways, parseIpv4(probe)) }),
  }
}

/** Returns the living members that have no server for a group of services, or are ejected for it. */
function refusingOf({ members }: PolicyView, ejected: readonly number[] = []): Pick<SnapshotTable, 'refusing'> {
  const refusing = members.filter(
    ({ index, status, health }) => (status === 'alive' && health === 'refused') || ejected.includes(index),
  )
  return refusing.length === 0 ? {} : { refusing: Uint16Array.from(refusing, ({ index }) => index) }
}

/** Returns a table by which new flows stay. One that knows no flows is left as it is: old flows would stay as well. */
function keeping(table: RoutingTable): RoutingTable {
  return table.stateless ? table : { ...table, localLimit: Infinity, ring: [] }
}

/** Makes the engine's table. Two from one list are one: the programs in the kernel have room for a limited number of slots. */
function snapshotTable({ localLimit, ring, stateless, fallback, settled }: RoutingTable): SnapshotTable {
  const slots = { ring: slotsOf(ring), fallback: slotsOf(fallback) }
  return { localLimit, stateless, ...slots, ...(settled !== undefined && { settled: slotsOf(settled) }) }
}

const slots = new WeakMap<readonly number[], Uint16Array>()

function slotsOf(list: readonly number[]): Uint16Array {
  const known = slots.get(list) ?? Uint16Array.from(list)
  slots.set(list, known)
  return known
}

/**
 * Adds to a snapshot what the daemon before this one knew and this one has not heard of yet: flows go on there. Indices are kept
 * from one daemon to the next (member-index.ts); if this host has another one than before, none of them would be right.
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
  const heard = new Set(snapshot.addresses.map(({ address }) => address))
  const others = before.addresses.filter(({ address }) => !heard.has(address))
  const addresses = others.map(({ address, ipv6 }): SnapshotAddress => ({
    address,
    ...(ipv6 !== undefined && { ipv6 }),
    role: 'other',
    orphans: { do: 'hold', elsewhere: true },
  }))
  return { ...snapshot, members, addresses: [...snapshot.addresses, ...addresses] }
}

/** Whether two snapshots would make an engine do the same, version and lease aside. */
export function sameRouting(a: Snapshot, b: Snapshot): boolean {
  return routingText(a) === routingText(b)
}

function routingText(snapshot: Snapshot): string {
  return JSON.stringify({ ...snapshot, version: 0, leaseUntilMs: 0 }, (_key, value: unknown) =>
    value instanceof Uint16Array || value instanceof Uint8Array
      ? Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString('base64')
      : value === Infinity
        ? 'Infinity'
        : value,
  )
}
