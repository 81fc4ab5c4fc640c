/**
 * Chooses the forwarding mode to a peer from its member record and the datapath's path probes. Pure.
 *
 *   mac up ──▶ mac      else ipip up ──▶ ipip      else closed: no new flows; existing flows keep the last mode that
 *                                                  worked
 *
 * In NAT mode the only forwarding mode is `nat`. It is used only if the peer advertises that it restores the original
 * destination address of forwarded packets.
 *
 * If only one of two nodes requires encryption, cleartext paths between them are closed, and are not probed.
 *
 * A path is not used until a probe over it has been answered. If the datapath sends no probes,
 * the path is chosen from its member record alone.
 */
import { ipBytes, isIpv6Text, parseIpv4 } from '../../system/ip/ip-text.ts'
import type { DatapathPaths, MemberPaths, PathFigures } from '../../datapath/paths/path-states.ts'
import { type SnapshotProbe, OUTER_HEADER_BYTES } from '../../datapath/snapshot.ts'
import type { AdvertisedAddresses } from '../../gossip/endpoint.ts'
import type { Attachment, EncryptionStage, MemberRecord, MemberStatus } from '../../gossip/types.ts'
import { IPV6_MTU_MIN } from '../../system/ip/protocols.ts'
import type { Addressing, Config } from '../base/config/keys.ts'
import { isPlaceholder } from '../base/config/placeholder.ts'
import { isBeforeSwitch, requiresEncryption } from './encryption-stage.ts'
import { NO_MAC } from '../../system/ip/bytes.ts'
import { encryptionOf, type EncryptionKeys, type EncryptionScope } from '../base/config/encryption.ts'

/**
 * How long the tunnel must answer probes while the MAC path does not, before flows move to the tunnel. When a peer's
 * daemon restarts, its two paths fail and recover up to one probe interval apart, and a needless switch to the tunnel
 * drops full-size packets.
 */
const FALLBACK_EVIDENCE_MS = 1_200
/** The longest time between two probes of a path in use. */
const PROBE_GAP_MS = 1_100

/** Forwarding modes that are probed: all addressing modes of the datapath except `self`. */
export type ProbedMode = 'mac' | 'ipip' | 'nat'

/** The forwarding modes to a peer that both member records and the local configuration allow. */
export interface AllowedPaths {
  /** The shared L2 segment, if packets may be forwarded on it by MAC rewriting. */
  readonly link: { ours: Attachment; theirs: Attachment } | undefined
  /** Allowed forwarding modes, in order of preference. */
  readonly modes: readonly ProbedMode[]
  /** The modes that carry only existing flows, because they are cleartext, and the node that requires encryption. */
  readonly barred?: { readonly modes: readonly ProbedMode[]; readonly by: 'self' | 'peer' }
  /** Value of the `addressing` configuration key. */
  readonly addressing: Addressing
  /** Encryption scope in effect between this node and the peer. */
  readonly encryption: EncryptionScope
  /** Destination UDP port for unencrypted tunnels; absent for IPIP. */
  readonly tunnelPort?: number
  /** Set if there is no path because one node is IPv6-only and WireGuard over IPv6 is not available. */
  readonly isApart?: true
  /** Set if node-IP mode or a floating IP rules out a shared L2 segment. */
  readonly isRelaying?: true
}

/** Configuration keys that determine the forwarding modes. */
export interface PathConfig extends EncryptionKeys, Partial<Pick<Config, 'nodeAddress' | 'nodeAddressIpv6'>> {
  addressing: Addressing
  tunnels?: Config['tunnels']
}

export interface PathChoice {
  /** Forwarding mode in use; undefined if there is no path. */
  readonly mode: ProbedMode | undefined
  /** Whether new flows may use the path. */
  readonly open: boolean
  /** Path probe results; undefined if the peer is not probed. */
  readonly probed: MemberPaths | undefined
}

type EncryptionFields = Pick<MemberRecord, 'encryption' | 'encryptionStage' | 'wireguardOffer'>

/** What this node knows about its encryption toward one peer. */
export interface WireguardStanding {
  /** This node's stage. */
  readonly stage?: EncryptionStage | undefined
  /** Whether this daemon has ever seen a WireGuard handshake with the peer. */
  readonly hadHandshake?: boolean
}

/**
 * Returns the encryption scope between this node and a peer. The stricter of the two scopes applies. A node that has
 * not switched yet encrypts toward one that has, but only after a handshake, because their existing flows move too.
 * @param own this node's `encryption` setting
 */
export function encryptionBetween(
  own: EncryptionScope,
  { encryption, wireguardOffer }: EncryptionFields,
  { stage, hadHandshake = false }: WireguardStanding = {},
): EncryptionScope {
  const theirs = isBeforeSwitch(stage) ? encryption : (encryption ?? wireguardOffer)
  if (own === 'none' || theirs === undefined) return 'none'
  if ((isBeforeSwitch(stage) || encryption === undefined) && !hadHandshake) return 'none'
  return own === 'all' || theirs.scope === 'all' ? 'all' : 'cross-segment'
}

/**
 * Returns the peer's UDP tunnel port if both nodes use UDP tunnels. Otherwise they use IPIP, so that the tunnel type
 * can be changed one node at a time.
 */
export function tunnelPortOf(
  { tunnels }: Pick<PathConfig, 'tunnels'>,
  { tunnelPort }: Pick<MemberRecord, 'tunnelPort'>,
): { tunnelPort?: number } {
  return tunnels === 'udp' && tunnelPort !== undefined ? { tunnelPort } : {}
}

/**
 * Returns the forwarding modes that are allowed to a peer.
 * @param terms this node's configuration
 */
export function allowedPathsTo(
  common: AllowedPaths['link'],
  terms: PathConfig,
  record: PathRecord,
  standing: WireguardStanding = {},
): AllowedPaths {
  const paths = possiblePathsTo(common, terms, record, encryptionBetween(encryptionOf(terms), record, standing))
  const own = isBeforeSwitch(standing.stage) ? 'none' : encryptionOf(terms)
  const theirs = requiresEncryption(record) ? (record.encryption?.scope ?? 'all') : 'none'
  if (paths.encryption !== 'none') return paths
  const covers = (scope: EncryptionScope, mode: ProbedMode): boolean =>
    scope === 'all' || (scope === 'cross-segment' && mode !== 'mac')
  const modes = paths.modes.filter((mode) => !covers(own, mode) && !covers(theirs, mode))
  const barred = paths.modes.filter((mode) => !modes.includes(mode))
  if (barred.length === 0) return paths
  return { ...paths, modes, barred: { modes: barred, by: own === 'none' ? 'peer' : 'self' } }
}

type PathRecord = Pick<MemberRecord, 'restores' | 'own' | 'floatingIps' | 'tunnelPort'> &
  EncryptionFields &
  Partial<AdvertisedAddresses>

function possiblePathsTo(
  common: AllowedPaths['link'],
  terms: PathConfig,
  record: PathRecord,
  encryption: EncryptionScope,
): AllowedPaths {
  const { addressing } = terms
  if (addressing === 'nat') {
    return { link: common, modes: record.restores === true ? ['nat'] : [], addressing, encryption }
  }
  if (
    lacksIpv6Tunnel(
      { ...terms, encryption },
      { ...record, ...(record.wireguardOffer && { encryption: record.wireguardOffer }) },
    )
  )
    return { link: undefined, modes: [], addressing, encryption, isApart: true }
  // MAC forwarding is unencrypted, so `encryption: all` rules it out.
  const isRelaying = common !== undefined && relaysReplies(terms, record)
  const link = addressing === 'ipip' || encryption === 'all' || isRelaying ? undefined : common
  const modes: ProbedMode[] = []
  if (link !== undefined) modes.push('mac')
  if (addressing !== 'mac') modes.push('ipip')
  const udp = encryption === 'none' && tunnelPortOf(terms, record)
  return { link, modes, addressing, encryption, ...udp, ...(isRelaying && { isRelaying }) }
}

/**
 * Whether this node or the peer runs in node-IP mode or has floating IPs. If so, they use only tunnels, for two reasons.
 * Replies must return through a tunnel. And two nodes with the same segment name may be on different networks, because
 * providers reuse private address blocks.
 */
export function relaysReplies(
  { publishNodeAddress = false, floatingIps }: Pick<PathConfig, 'publishNodeAddress' | 'floatingIps'>,
  { own = [], floatingIps: theirs }: Pick<MemberRecord, 'own' | 'floatingIps'>,
): boolean {
  return publishNodeAddress || own.length > 0 || floatingIps !== undefined || theirs !== undefined
}

/**
 * Whether a tunnel to the peer is impossible because one of the two nodes is IPv6-only. Only WireGuard carries tunnels
 * over IPv6, so both nodes need an IPv6 address and encryption.
 */
export function lacksIpv6Tunnel(
  config: Omit<PathConfig, 'addressing'>,
  {
    gossipAddress = '',
    gossipIpv6,
    encryption: theirs,
  }: Partial<AdvertisedAddresses> & Pick<MemberRecord, 'encryption'>,
): boolean {
  const { nodeAddress = '', nodeAddressIpv6 } = config
  const encryption = encryptionOf(config)
  if (!isPlaceholder(nodeAddress) && !isPlaceholder(gossipAddress)) return false
  return nodeAddressIpv6 === undefined || gossipIpv6 === undefined || encryption === 'none' || theirs === undefined
}

/** The destinations of the path probes to a peer: at least one. */
export interface ProbeTargets {
  readonly ipv4: string | undefined
  readonly ipv6: string | undefined
  /** Whether the peer answers probes that imitate a client. */
  readonly asClients: boolean
}

/**
 * Returns the destinations of the path probes to a peer; undefined if there is no path or the peer would not reply.
 * @param candidates service addresses steered on this host, in order of preference
 */
export function probeOf(
  { accepts, gossipAddress, hasSourceFilter }: MemberRecord,
  allowedPaths: AllowedPaths,
  candidates: readonly string[],
  nodeAddress: string,
): ProbeTargets | undefined {
  if (allowedPaths.modes.length === 0) return undefined
  const shared = (isIpv6: boolean) => candidates.find((one) => isIpv6Text(one) === isIpv6 && accepts.includes(one))
  // An IPv6-only host accepts no IPv4 service address. Send the tunneled probe to its placeholder IPv4 address instead.
  const ipv4 = shared(false) ?? (isPlaceholder(gossipAddress) ? gossipAddress : undefined)
  const asClients = hasSourceFilter !== undefined && ![gossipAddress, nodeAddress].some(isPlaceholder)
  const ipv6 = asClients ? shared(true) : undefined
  return (ipv4 ?? ipv6) === undefined ? undefined : { ipv4, ipv6, asClients }
}

export function snapshotProbe(
  { modes, barred }: AllowedPaths,
  { ipv4, ipv6, asClients }: ProbeTargets,
  status: MemberStatus,
): SnapshotProbe {
  return {
    mac: modes.includes('mac'),
    ipip: modes.includes('ipip'),
    ...(modes.includes('nat') && { nat: true }),
    ...(barred !== undefined && { refusesTunnel: true }),
    address: ipv4 === undefined ? 0 : parseIpv4(ipv4),
    ...(ipv6 !== undefined && { ipv6: ipBytes(ipv6) }),
    ...(asClients && { asClients }),
    ...((status === 'suspect' || status === 'dead') && { status }),
  }
}

/** Returns the time of the latest probe reply on any path; 0 if there has been none. */
export function lastPathReplyMs(path: PathChoice | undefined): number {
  const { mac, ipip, nat } = path?.probed ?? NOTHING_YET
  return Math.max(mac.lastAnswerMs, ipip.lastAnswerMs, nat.lastAnswerMs)
}

/** Returns the time from which a path's failure counts. The long pause before an idle node's probe shows no failure. */
export function workedUntilMs({ lastAnswerMs, lostSinceMs = 0 }: PathFigures): number {
  return lastAnswerMs === 0 ? 0 : Math.max(lastAnswerMs, lostSinceMs - PROBE_GAP_MS)
}

/**
 * Chooses the forwarding mode to a peer.
 * @param paths probe results; undefined if the datapath sends no probes
 * @param isProbed whether the datapath is configured to probe this peer
 * @param last the last mode that worked
 */
export function choosePath(
  allowedPaths: AllowedPaths,
  paths: DatapathPaths | undefined,
  isProbed: boolean,
  { index, generation }: { index: number; generation: number },
  last: ProbedMode | undefined,
): PathChoice {
  const { modes, barred } = allowedPaths
  const keptOf = (some: readonly ProbedMode[]) => (last !== undefined && some.includes(last) ? last : some[0])
  const kept = keptOf([...modes, ...(barred?.modes ?? [])])
  if (modes.length === 0) return { mode: kept, open: false, probed: undefined }
  if (paths === undefined || !isProbed) return { mode: keptOf(modes), open: true, probed: undefined }
  const probed = paths.member(index, generation) ?? NOTHING_YET
  const mayUse = (mode: ProbedMode): boolean => {
    if (last !== 'mac' || kept !== 'mac' || mode === 'mac') return true
    const { lastAnswerMs, answeringSinceMs } = probed[mode]
    return lastAnswerMs - Math.max(answeringSinceMs, workedUntilMs(probed.mac)) >= FALLBACK_EVIDENCE_MS
  }
  const up = modes.find((mode) => probed[mode].state === 'up' && mayUse(mode))
  return { mode: up ?? kept, open: up !== undefined, probed }
}

/**
 * Whether the path supports the minimum IPv6 MTU. Assumed true until probes have measured the tunnel MTU. A peer whose
 * node IP is on a VPN clamps the MSS below that minimum, and the datapaths fragment other packets.
 */
export function carriesIpv6({ mode, probed }: PathChoice, { own = [], attachments }: MemberRecord): boolean {
  if (own.length > 0 && attachments[0]?.mac === NO_MAC) return true
  const outerMtu = probed?.tunnelMtu ?? 0
  return mode !== 'ipip' || outerMtu === 0 || outerMtu >= IPV6_MTU_MIN + OUTER_HEADER_BYTES
}

const UNKNOWN: PathFigures = { state: 'unknown', lastAnswerMs: 0, answeringSinceMs: 0, rttMicros: 0, leastRttMicros: 0 }
const NOTHING_YET: MemberPaths = { mac: UNKNOWN, ipip: UNKNOWN, nat: UNKNOWN, tunnelMtu: 0 }
