/**
 * Chooses the way by which packets reach a member, from what its record says and what the engine's probes have found. Pure.
 *
 *   mac up ──▶ mac      else ipip up ──▶ ipip      else closed: nothing new from here; flows that live there keep the
 *                                                  way that was open last
 *
 * With addressing `nat` there is only the way `nat`, to members that say that they restore the destination.
 *
 * A way that nobody has answered on yet is not used. Members that do not answer probes by their nature (an older
 * protocol, an engine that does not probe) are taken at their record's word.
 */
import { isIpv6Text } from '../../datapath/packet/ip-text.ts'
import { OUTER_HEADER_BYTES } from '../../datapath/packet/ipip.ts'
import { IPV6_MTU_MIN } from '../../datapath/packet/segment.ts'
import type { EnginePaths, MemberPaths, PathFigures } from '../../datapath/paths/path-states.ts'
import type { SnapshotProbe } from '../../datapath/snapshot.ts'
import type { Place } from '../../gossip/endpoint.ts'
import type { Attachment, MemberRecord } from '../../gossip/types.ts'
import type { Addressing, Config } from '../config/keys.ts'
import { isStandIn } from '../config/stand-in.ts'

/** Version of the gossip protocol since which members answer probes. */
const PROBED_SINCE_PROTOCOL = 2

/** A way that is probed; the datapath's addressing modes but for `self`. */
export type ProbedMode = 'mac' | 'ipip' | 'nat'

/** The ways that two records and the configuration leave open. */
export interface Ways {
  /** The common segment, if packets may be sent on it by their MAC. */
  readonly link: { ours: Attachment; theirs: Attachment } | undefined
  /** Ways that are left, the better ones first. */
  readonly modes: readonly ProbedMode[]
  /** Addressing of the configuration. */
  readonly addressing: Addressing
  /** Encryption on which this node and the member agree. */
  readonly encryption: Config['encryption']
  /** UDP port to which tunnels in clear go; absent: they are IP in IP. */
  readonly tunnelPort?: number
  /** Whether only IPv6 leads to the member, and no WireGuard: then there is no way. */
  readonly isApart?: true
}

/** Terms of this node's configuration that decide about ways. */
export interface WayTerms extends Partial<Pick<Config, 'nodeAddress' | 'nodeAddressIpv6'>> {
  addressing: Addressing
  encryption: Config['encryption']
  publishNodeAddress?: boolean | undefined
  tunnels?: Config['tunnels']
}

export interface PathChoice {
  /** Way that packets take; undefined: there is none at all. */
  readonly mode: ProbedMode | undefined
  /** Whether new flows may take that way. */
  readonly open: boolean
  /** Findings of the probes; undefined where nothing is probed. */
  readonly probed: MemberPaths | undefined
}

/**
 * Returns what passes through WireGuard between this node and a member. Both have to encrypt, and then the stricter one is right;
 * while a cluster changes over, the others go on in clear.
 * @param own encryption of this node's configuration
 */
export function encryptionBetween(
  own: Config['encryption'],
  { encryption: theirs }: Pick<MemberRecord, 'encryption'>,
): Config['encryption'] {
  if (own === 'none' || theirs === undefined) return 'none'
  return own === 'all' || theirs.scope === 'all' ? 'all' : 'cross-segment'
}

/**
 * Returns the port at which tunnels in clear reach a member in UDP: both have to say so, and while a cluster changes over, the
 * others go on by IP in IP.
 * @param own this node's configuration
 */
export function tunnelPortOf(
  { tunnels }: Pick<WayTerms, 'tunnels'>,
  { tunnelPort }: Pick<MemberRecord, 'tunnelPort'>,
): { tunnelPort?: number } {
  return tunnels === 'udp' && tunnelPort !== undefined ? { tunnelPort } : {}
}

/**
 * Returns the ways that are open to a member.
 * @param terms of this node's configuration
 */
export function waysTo(
  common: Ways['link'],
  terms: WayTerms,
  record: Pick<MemberRecord, 'restores' | 'encryption' | 'own' | 'tunnelPort'> & Partial<Place>,
): Ways {
  const { addressing, encryption: own } = terms
  const encryption = encryptionBetween(own, record)
  if (addressing === 'nat') {
    return { link: common, modes: record.restores === true ? ['nat'] : [], addressing, encryption }
  }
  if (isApart(terms, record)) return { link: undefined, modes: [], addressing, encryption, isApart: true }
  // Frames on a segment travel in clear.
  const link = addressing === 'ipip' || encryption === 'all' || sharesOwnAddress(terms, record) ? undefined : common
  const modes: ProbedMode[] = []
  if (link !== undefined) modes.push('mac')
  if (addressing !== 'mac') modes.push('ipip')
  return { link, modes, addressing, encryption, ...(encryption === 'none' && tunnelPortOf(terms, record)) }
}

/**
 * Whether clients are told the own address of this node or of a member. Then only tunnels lead from one to the other: replies
 * from an inner address go back through one, as requests come. And segments with the same name may be two networks, since
 * providers give the same blocks of private addresses to many.
 */
export function sharesOwnAddress(
  { publishNodeAddress = false }: Pick<WayTerms, 'publishNodeAddress'>,
  { own = [] }: Pick<MemberRecord, 'own'>,
): boolean {
  return publishNodeAddress || own.length > 0
}

/**
 * Whether no tunnel can lead from this node to a member: one of the two has IPv6 alone, and the other has none, or not both
 * encrypt. Only WireGuard carries tunnels by IPv6.
 */
export function isApart(
  { nodeAddress = '', nodeAddressIpv6, encryption }: Omit<WayTerms, 'addressing'>,
  { gossipAddress = '', gossipIpv6, encryption: theirs }: Partial<Place> & Pick<MemberRecord, 'encryption'>,
): boolean {
  if (!isStandIn(nodeAddress) && !isStandIn(gossipAddress)) return false
  return nodeAddressIpv6 === undefined || gossipIpv6 === undefined || encryption === 'none' || theirs === undefined
}

/**
 * Returns the address that the engine shall probe; undefined if there is nothing to ask, or nobody who would answer.
 * @param candidates published addresses that are steered here, the preferred ones first; probes are IPv4
 */
export function probeOf(record: MemberRecord, ways: Ways, candidates: readonly string[]): string | undefined {
  if (record.protocol.max < PROBED_SINCE_PROTOCOL || ways.modes.length === 0) return undefined
  const published = candidates.find((address) => !isIpv6Text(address) && record.accepts.includes(address))
  // In a tunnel the node address itself will do, and hosts with IPv6 alone accept no other.
  return published ?? (isStandIn(record.gossipAddress) ? record.gossipAddress : undefined)
}

export function snapshotProbe({ modes }: Ways, address: number): SnapshotProbe {
  return {
    mac: modes.includes('mac'),
    ipip: modes.includes('ipip'),
    ...(modes.includes('nat') && { nat: true }),
    address,
  }
}

/**
 * Chooses the way by which packets reach a member.
 * @param paths undefined for an engine that probes none
 * @param isProbed whether the engine was told to probe this member
 * @param last the way that was open last
 */
export function choosePath(
  ways: Ways,
  paths: EnginePaths | undefined,
  isProbed: boolean,
  { index, generation }: { index: number; generation: number },
  last: ProbedMode | undefined,
): PathChoice {
  const { modes } = ways
  const kept = last !== undefined && modes.includes(last) ? last : modes[0]
  if (kept === undefined) return { mode: undefined, open: false, probed: undefined }
  if (paths === undefined || !isProbed) return { mode: kept, open: true, probed: undefined }
  const probed = paths.member(index, generation) ?? NOTHING_YET
  const up = modes.find((mode) => probed[mode].state === 'up')
  return { mode: up ?? kept, open: up !== undefined, probed }
}

/** Whether packets of IPv6 reach a member whole; the size is known once probes have found it out. */
export function carriesIpv6({ mode, probed }: PathChoice): boolean {
  const outerMtu = probed?.tunnelMtu ?? 0
  return mode !== 'ipip' || outerMtu === 0 || outerMtu >= IPV6_MTU_MIN + OUTER_HEADER_BYTES
}

const UNKNOWN: PathFigures = { state: 'unknown', lastAnswerMs: 0, rttMicros: 0, leastRttMicros: 0 }
const NOTHING_YET: MemberPaths = { mac: UNKNOWN, ipip: UNKNOWN, nat: UNKNOWN, tunnelMtu: 0 }
