/** Builds the part of the datapath's snapshot that describes the nodes and addresses of the cluster. Pure. */
import { parseMac } from '../../system/ip/bytes.ts'
import { ipNumber, parseIpv4, parseIpv6 } from '../../system/ip/ip-text.ts'
import type { SnapshotAddress, SnapshotMember, SnapshotCluster } from '../../datapath/snapshot.ts'
import type { Attachment, Member } from '../../gossip/types.ts'
import { entryNodeOf, isClaimed, present, type Vip } from '../state/claims.ts'
import { hasDetectedInterfaces, longestMatch, segmentFinder } from '../host/links/pool-subnets.ts'
import { hasAddressMismatch, isPreferred } from '../../gossip/preferred.ts'
import { differences } from '../state/differences.ts'
import { floatingIpOf } from '../state/floating-ips.ts'
import { restoredAddress } from '../state/host-plan.ts'
import { isFloatingIpHere, type AnnouncedAddress } from '../state/vip-owners.ts'
import { hasStopped } from '../state/own-record.ts'
import { snapshotProbe, tunnelPortOf } from '../state/path-choice.ts'
import { isUnmet, mayServe, type KnownMember, type ClusterState } from '../state/cluster-state.ts'

const NO_MAC = new Uint8Array(6)
/** Time that this node needs to notice a floating IP's packets. Twice this is less than a SYN's timeout of 1 s. */
const ARRIVAL_LAG_MS = 250

/** Returns how to handle flow misses (mid-stream packets without a flow entry) for an address. */
export type FlowMissesOf = (address: string) => SnapshotAddress['flowMisses']

/** @param uncheckedReboots peers whose flows from an earlier boot are dropped instead of reset */
export function buildCluster(
  clusterState: ClusterState,
  flowMissesOf: FlowMissesOf,
  uncheckedReboots: readonly string[] = [],
): SnapshotCluster {
  const { known, addresses, config, claims, isStale, wireguard } = clusterState
  const size = known.reduce((max, { index }) => Math.max(max, index + 1), 0)
  const members: (SnapshotMember | undefined)[] = Array.from({ length: size }, () => undefined)
  const probed = new Set(probedAt(known).values())
  for (const one of known) {
    const shown = uncheckedReboots.includes(one.id) ? { ...one, firstGeneration: one.generation } : one
    members[one.index] = snapshotMember(shown, probed.has(one), clusterState)
  }
  const stopped = known
    .filter(({ member }) => hasStopped(member))
    .map(({ index, generation, firstGeneration }) => ({ index, generation, firstGeneration }))
  const announced = new Set(isStale ? [] : clusterState.announced)
  const indices = new Map(known.map(({ id, index }) => [id, index]))
  const clientsMacOf = clientsMacFinder(clusterState)
  const restores = restoredAddress(config)
  return {
    self: clusterState.self.index,
    members,
    ...(stopped.length > 0 && { stopped }),
    addresses: addresses.map((vip): SnapshotAddress => ({
      ...numberOf(vip),
      ...roleOf(announced.has(vip.address), indices.get(claims.formers.get(vip.address) ?? '')),
      ...(vip.isAnycast && { isAnycast: true as const }),
      ...(!isClaimed(vip) && vip.vipOwners.some(({ self }) => self) && { isRouted: true as const }),
      ...(vip.isFloatingIp && floatingIpFieldsOf(vip, indices, elsewhereMsOf(vip, clusterState))),
      ...(isClaimed(vip) && announcedOn(vip, clusterState)),
      ...(isClaimed(vip) && clientsMacOf(vip)),
      ...aliasFieldsOf(vip, clusterState, indices),
      flowMisses: flowMissesOf(vip.address),
    })),
    ...(isStarting(clusterState) && { isStarting: true as const }),
    ...(clusterState.own.isDeploying && hasOneVersion(clusterState) && { isDeploying: true as const }),
    ...(isStale && { isStale: true as const }),
    ...(claims.isPassive && { isPassive: true as const }),
    ...(clusterState.plan.placesAllLocalClients && { placesAllLocalClients: true as const }),
    ...(claims.quiet && {
      quiet: {
        ...claims.quiet,
        addresses: claims.quiet.addresses.map((one) => ipNumber(one)),
        elsewhere: claims.quiet.elsewhere.map((one) => ipNumber(one)),
      },
    }),
    ...(wireguard !== undefined && { wireguard }),
    ...(restores !== undefined && { restores: parseIpv4(restores) }),
    guessesUntilMs: clusterState.guessesUntilMs,
  }
}

function isStarting({ known, self, isAwaiting }: ClusterState): boolean {
  if (self.policy.forwarding === 'starting') return true
  const met = known.filter(({ member }) => !member.self && present(member))
  return isAwaiting && (met.length === 0 || met.some(({ status, path }) => isUnmet(status, path)))
}

/**
 * Until a floating IP's packets arrive, clients retransmit their SYNs through the previous receiver, which may choose
 * another backend node. The half-open flows that this node learns in that time are therefore stale.
 */
export function elsewhereMsOf(row: AnnouncedAddress, { config, nowMs }: ClusterState): number | undefined {
  const owner = row.vipOwners[0]
  if (owner?.self !== true || nowMs - row.sinceMs > (config.floatingIps?.moveTimeoutMs ?? 0)) return undefined
  if (row.receiver?.self === true && floatingIpOf(owner.record, row.address)?.sighting?.isProven) return undefined
  return (Math.floor(nowMs / ARRIVAL_LAG_MS) - 1) * ARRIVAL_LAG_MS
}

/** Configured interfaces all announce every VIP, because a router may have an on-link route for it on any of them. */
function announcedOn({ address }: Vip, { links, config }: ClusterState): Pick<SnapshotAddress, 'announcedOn'> {
  const match =
    links.usable.length > 1 && hasDetectedInterfaces(config) ? longestMatch(address, links.usable) : undefined
  return match === undefined ? {} : { announcedOn: links.ifindexOf.get(match.attachment.address)! }
}

/** Clients may use any configured interface, for the same reason. NAT mode delivers nothing on a VIP's interface. */
function clientsMacFinder({
  config,
  self,
  members,
  announced,
  claims,
  links,
}: ClusterState): (vip: Vip) => Pick<SnapshotAddress, 'clientsMac'> {
  const multihomed = members.flatMap(({ record: { attachments } }) => (attachments.length > 1 ? attachments : []))
  if (multihomed.length === 0 || !hasDetectedInterfaces(config) || config.addressing === 'nat') return () => ({})
  const segmentsOf = segmentFinder(multihomed)
  const { attachments } = self.member.record
  return ({ address }) => {
    const match = longestMatch(address, attachments)
    if (match !== undefined) {
      if (attachments.length === 1) return {}
      const isUp = links.usable.some((link) => link.address === match.attachment.address)
      return { clientsMac: isUp ? parseMac(match.attachment.mac) : new Uint8Array(0) }
    }
    const isEntry = announced.includes(address) || claims.formers.has(address)
    const segments = segmentsOf(address)
    const isOffLink = segments.size > 0 && attachments.every(({ segment }) => !segments.has(segment))
    return isOffLink && !isEntry ? { clientsMac: new Uint8Array(0) } : {}
  }
}

/** The owner answers ARP, in case the provider's router asks. */
function floatingIpFieldsOf(
  row: AnnouncedAddress,
  indices: ReadonlyMap<string, number>,
  elsewhereMs: number | undefined,
): Partial<SnapshotAddress> {
  const entryNode = row.receiver?.self === false ? indices.get(row.receiver.record.id) : undefined
  return {
    isFloatingIp: true,
    ...(elsewhereMs !== undefined && { elsewhereMs }),
    ...(row.vipOwners.some(({ self }) => self) && { role: 'announcer' as const }),
    ...(isFloatingIpHere(row) && { isRouted: true as const }),
    ...(entryNode !== undefined && { entryNode }),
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
): Pick<SnapshotAddress, 'own' | 'entryNode' | 'isClosing'> {
  const { own } = vip
  const entryNode = entryNodeOf(vip)
  if (own === undefined || entryNode === undefined) return {}
  if (!entryNode.self) {
    const index = indices.get(entryNode.record.id)
    return index === undefined ? {} : { entryNode: index }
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

function numberOf(vip: Vip): Pick<SnapshotAddress, 'address' | 'ipv6'> {
  const known = numbers.get(vip)
  if (known !== undefined) return known
  const ipv6 = parseIpv6(vip.address)
  const made = { address: ipNumber(vip.address), ...(ipv6 !== undefined && { ipv6 }) }
  numbers.set(vip, made)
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

/** A node of another version may be unable to deliver its own connections, which this node's server still answers. */
function hasOneVersion({ known }: ClusterState): boolean {
  const members = known.map(({ member }) => member)
  return differences(members, true).every(({ code }) => code !== 'version-differs')
}

function isProbedFirst(a: Member, b: Member): boolean {
  return present(a) === present(b) ? isPreferred(a, b) : present(a)
}

function snapshotMember(
  known: KnownMember,
  isProbed: boolean,
  { config, routers, links, wireguard }: ClusterState,
): SnapshotMember | undefined {
  const { member, allowedPaths, mode, probe } = known
  if (mode === undefined) return undefined
  const { record } = member
  const { link } = allowedPaths
  const isRouter = member.metAt !== undefined && routers.addresses.has(member.metAt)
  const isOwn = ({ mac }: Attachment): boolean => isRouter || !routers.macs.has(mac)
  // Without a WireGuard device, nothing is sent to an encrypted peer.
  const isEncrypted = member.self
    ? wireguard !== undefined && record.encryption !== undefined
    : allowedPaths.encryption !== 'none'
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
    ...(record.localClients === true && { hasLoopbackHook: true as const }),
    ...(hasAddressMismatch(member) && { isElsewhere: true as const }),
    mtu: link === undefined ? links.mtu : Math.min(link.ours.mtu, link.theirs.mtu),
    ...(isEncrypted ? { encrypted: true as const } : tunnelPortOf(config, record)),
    ...(probe === undefined || !isProbed ? {} : { probe: snapshotProbe(allowedPaths, probe, member.status) }),
  }
}

/**
 * Adds the nodes and addresses that were in the previous daemon's snapshot but have not been rediscovered by gossip
 * yet, so that their flows survive the restart. This requires unchanged node indices (../state/member-index.ts). If
 * this node's own index has changed, no index can be trusted, and nothing is added.
 */
export function withBefore(snapshot: SnapshotCluster, before: SnapshotCluster): SnapshotCluster {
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
