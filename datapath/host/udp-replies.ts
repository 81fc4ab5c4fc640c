/**
 * Makes a UDP server on a wildcard address reply from the address that its client asked (docs/design/udp-replies.md).
 * Without IP_PKTINFO, the kernel selects the reply's source by the route, and the client of a VIP drops the reply.
 *
 *   request ─▶ conntrack, firewall ─▶ `requests`: record the destination ─▶ server
 *   server ─▶ `replies`: set the source, and route again ─▶ conntrack, firewall ─▶ fragmentation ─▶ datapath
 *
 * Everything else on the host thus sees what it would see of a server that uses IP_PKTINFO.
 *
 * A *peer* is what the server can tell apart: client address, client port and service port. A flow also has the address
 * that was asked. If two flows have the same peer, the later one *moves* to another client port. If it cannot, they
 * *share* the peer. The sets are:
 *
 *   sessions, requests, flood    peer ─▶ the source address of its replies, with three timeouts
 *   peers, flows    the peers and the flows in those maps
 *   moved      flow ─▶ the client port that the server sees
 *   ports      the peer of a moved flow ─▶ the real client port
 *   reserved   the peers in `ports`
 *   shared     the peers whose latest request sets the source
 *   answering  the VIPs and ports from which a server has replied by itself in the last second. Nothing is recorded
 *   correct    the ports whose wildcard server has last replied from a VIP by itself. Its flows never move
 *
 * Up to version 1.0.6, nft ignores the timeout of a map update, and aborts if the key exceeds 16 bytes. Each timeout
 * therefore has its own map, and the IPv6 maps are keyed by a hash. Before Linux 6.5, a rule cannot test whether a map
 * has a key, so there are sets for that.
 */
import { isAliasAddress } from '../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { UDP_REPLIES_TABLE } from '../../system/linux/nft-chains.ts'
import { JUDGED_MARK } from '../kernel/filters-layout.generated.ts'
import type { HostContext } from './host-context.ts'
import { mayBeToPort } from './nft-matches.ts'
import type { HostPlan } from './plan.ts'

/** Netfilter hook priorities: after the host's input rules, and before `dpr_guard` (-390) clears the datapath's mark. */
const AFTER_FIREWALL = 2_000_000_000
const BEFORE_GUARD = -391

/** The kernel preallocates, and scans each second, as many buckets as the lower 16 bits of a set's size say. */
const SIZE_UNIT = 65_536
/**
 * Sets evict nothing, so a peer gets the longest timeout that has space. The last map lasts for about 100,000 new peers a
 * second. An element takes about 100 bytes.
 */
const SESSIONS = { name: 'sessions', timeout: '300s', size: SIZE_UNIT }
const SOURCES = [
  SESSIONS,
  { name: 'requests', timeout: '10s', size: SIZE_UNIT },
  { name: 'flood', timeout: '1s', size: 3 * SIZE_UNIT },
]
/** Keeps a busy server's single requests from filling `sessions`. A flow's second datagram needs no such token. */
const SESSION_LIMIT = 'limit rate 20/second burst 1000 packets'

/** A flow whose peer is taken tries its client port XOR each of these. */
const PORT_MASKS = [1, 2, 3, 4, 5, 6, 7].map((i) => i * 0x801)
/** A busy resolver reuses all its ports, but for one request at a time, so sharing suits it. */
const MOVE_LIMIT = 'limit rate 20/second burst 4000 packets'

/** Like a hash, this is an integer, a type that has no name. */
const HASH_TYPE = 'numgen inc mod 2'

const FAMILIES = [
  { ip: 'ip', isIpv6: false },
  { ip: 'ip6', isIpv6: true },
] as const
type Family = (typeof FAMILIES)[number]

/**
 * Installs, updates or removes the table. An update keeps the contents of the sets.
 * @throws HostError E_HOST_COMMAND
 */
export async function setUdpReplies(context: HostContext, plan: Pick<HostPlan, 'vips' | 'udpPorts'>): Promise<void> {
  const journal = await context.journal()
  const text = udpRepliesTable(plan, context.device)
  if (text !== '') {
    if (!journal.entries.hasUdpReplies) await journal.record((draft) => void (draft.hasUdpReplies = true))
    await context.tables.write(UDP_REPLIES_TABLE, text)
  } else if (journal.entries.hasUdpReplies) {
    await context.tables.write(UDP_REPLIES_TABLE, `add table ${UDP_REPLIES_TABLE}; delete table ${UDP_REPLIES_TABLE}\n`)
    await journal.record((draft) => void delete draft.hasUdpReplies)
  }
}

/** Returns the nft script, or an empty string if no VIP has a UDP service. Delivery translates alias addresses. */
function udpRepliesTable({ vips, udpPorts = [] }: Pick<HostPlan, 'vips' | 'udpPorts'>, device: string): string {
  const ports = udpPorts.map(({ port, last }) => (last === undefined ? `${port}` : `${port}-${last}`))
  const families = FAMILIES.map((family) => ({
    ...family,
    addresses: vips.filter((vip) => isIpv6Text(vip) === family.isIpv6 && !isAliasAddress(vip)),
  })).filter(({ addresses }) => addresses.length > 0)
  if (ports.length === 0 || families.length === 0) return ''
  const dispatch = (field: 'dport' | 'sport', to: string): string[] =>
    mayBeToPort(ports, `{ ${ports.join(', ')} }`, field).flatMap((match) =>
      families.map(({ ip, isIpv6 }) => `${match} meta l4proto udp meta nfproto ipv${isIpv6 ? 6 : 4} goto ${to}_${ip}`),
    )
  return [
    `table ${UDP_REPLIES_TABLE} {`,
    ...families.flatMap(sets),
    // This removes only the rules. nft 0.9.8 crashes if the sets follow it.
    `}; flush table ${UDP_REPLIES_TABLE}; table ${UDP_REPLIES_TABLE} {`,
    ...families.flatMap((family) => [...requestChains(family), ...replyChains(family, family.addresses, device)]),
    chain('requests', [`type filter hook input priority ${AFTER_FIREWALL}`, ...dispatch('dport', 'request')]),
    chain('replies', [`type route hook output priority ${BEFORE_GUARD}`, ...dispatch('sport', 'reply')]),
    '}\n',
  ].join('\n')
}

function chain(name: string, rules: readonly string[]): string {
  return `chain ${name} {\n${rules.join('\n')}\n}`
}

function sets(family: Family): string[] {
  const { ip, isIpv6 } = family
  const { address, peer, flow } = fieldsOf(family, 'request')
  const declare = (kind: string, { name, timeout, size }: typeof SESSIONS, type: string): string =>
    `${kind} ${name}_${ip} { typeof ${type}; flags dynamic,timeout; timeout ${timeout}; size ${size}; }`
  const set = (name: string, key: string, timeout = SESSIONS.timeout): string =>
    declare('set', { name, timeout, size: SOURCES.reduce((sum, { size }) => sum + size, 0) }, key)
  const map = (options: typeof SESSIONS, key: string, value: string): string =>
    declare('map', options, `${isIpv6 ? HASH_TYPE : key} : ${value}`)
  return [
    ...SOURCES.map((one) => map(one, peer, address)),
    map({ ...SESSIONS, name: 'moved', size: 2 * SESSIONS.size }, flow, 'udp sport'),
    map({ ...SESSIONS, name: 'ports' }, peer, 'udp sport'),
    set('peers', isIpv6 ? HASH_TYPE : peer),
    set('flows', flow),
    set('reserved', peer),
    set('shared', peer),
    set('answering', `${address} . udp dport`, '1s'),
    set('correct', 'udp dport', '1d'),
  ]
}

/** Returns the expressions for a packet's service address, peer and flow, and for the last two as map keys. */
function fieldsOf({ ip, isIpv6 }: Family, direction: 'request' | 'reply') {
  const isRequest = direction === 'request'
  const address = `${ip} ${isRequest ? 'daddr' : 'saddr'}`
  const peer = isRequest ? `${ip} saddr . udp sport . udp dport` : `${ip} daddr . udp dport . udp sport`
  const flow = `${peer} . ${address}`
  const keyOf = (fields: string): string => (isIpv6 ? `jhash ${fields} mod 0xffffffff seed 1` : fields)
  return { address, peer, flow, peerKey: keyOf(peer), flowKey: keyOf(flow) }
}

/**
 * Returns the statements that add a packet's flow to one of `SOURCES` or to `ports`. An `update` of an existing element
 * renews its timeout, but keeps its value. If the set is full, the rule ends.
 */
function updatesOf(family: Family, direction: 'request' | 'reply') {
  const { ip } = family
  const { address, peer, flow, peerKey } = fieldsOf(family, direction)
  return {
    record: ({ name, timeout }: typeof SESSIONS): string =>
      `update @${name}_${ip} { ${peerKey} : ${address} } update @peers_${ip} { ${peerKey} timeout ${timeout} } ` +
      `update @flows_${ip} { ${flow} timeout ${timeout} }`,
    reserve: (port: string): string =>
      `update @ports_${ip} { ${peerKey} : ${port} } update @reserved_${ip} { ${peer} }`,
  }
}

function requestChains(family: Family): string[] {
  const { ip } = family
  const { address, peer, flow, peerKey, flowKey } = fieldsOf(family, 'request')
  const { record, reserve } = updatesOf(family, 'request')
  const isFree = `${peerKey} != @peers_${ip} ${peer} != @reserved_${ip}`
  const isUnshared = `${peer} != @shared_${ip}`
  // When nft changes a port, it turns "no checksum" into a wrong one.
  const mayMove = `udp dport != @correct_${ip} udp checksum != 0`
  const toMovedPort = `udp sport set ${flowKey} map @moved_${ip}`
  const toRealPort = `udp sport set ${peerKey} map @ports_${ip}`
  const tryPort = (mask: number): string[] => {
    const other = `udp sport ^ ${mask}`
    const flip = `udp sport set ${other}`
    const claim = `${reserve(other)} ${flip} update @moved_${ip} { ${flowKey} : ${other} } ${flip}`
    return [`${flip} udp sport != 0 ${isFree} ${claim} goto record_${ip}`, flip]
  }
  const [session, ...shorter] = SOURCES.map((map) => `${record(map)} accept`)
  return [
    chain(`record_${ip}`, [`${flow} @flows_${ip} ${session}`, `${SESSION_LIMIT} ${session}`, ...shorter]),
    chain(`share_${ip}`, [
      ...SOURCES.map(({ name }) => `delete @${name}_${ip} { ${peerKey} : ${address} }`),
      `update @shared_${ip} { ${peer} }`,
      `goto record_${ip}`,
    ]),
    chain(`move_${ip}`, PORT_MASKS.flatMap(tryPort)),
    chain(`moved_${ip}`, [
      `${toRealPort} update @moved_${ip} { ${flowKey} : udp sport } ${toMovedPort} ${reserve('udp sport')}`,
      `${isUnshared} goto record_${ip}`,
      `${toRealPort} goto share_${ip}`,
    ]),
    chain(`request_${ip}`, [
      `${address} . udp dport @answering_${ip} accept`,
      `${mayMove} ${toMovedPort} goto moved_${ip}`,
      `${flow} @flows_${ip} ${isUnshared} ${peer} != @reserved_${ip} goto record_${ip}`,
      // No reply can come from a broadcast or multicast address.
      'fib daddr type != local accept',
      `${isFree} socket wildcard 1 goto record_${ip}`,
      `${isFree} accept`,
      `${mayMove} ${isUnshared} socket wildcard 1 ${MOVE_LIMIT} jump move_${ip}`,
      `goto share_${ip}`,
    ]),
  ]
}

function replyChains(family: Family, addresses: readonly string[], device: string): string[] {
  const { ip } = family
  const { address, peer, flow, peerKey } = fieldsOf(family, 'reply')
  const { record, reserve } = updatesOf(family, 'reply')
  const vips = `{ ${addresses.join(', ')} }`
  const restorePort =
    `${peer} @reserved_${ip} ${peer} != @shared_${ip} ${reserve('udp dport')} ` +
    `udp dport set ${peerKey} map @ports_${ip}`
  return [
    chain(`from_vip_${ip}`, [
      restorePort,
      `${address} . udp sport @answering_${ip} accept`,
      // The kernel selects a local destination as the source too, so such a reply shows nothing about the server.
      `${ip} daddr ${vips} accept`,
      `add @answering_${ip} { ${address} . udp sport } socket wildcard 1 update @correct_${ip} { udp sport }`,
    ]),
    chain(`rewritten_${ip}`, [`delete @correct_${ip} { udp sport }`, restorePort]),
    chain(`renew_${ip}`, [record(SESSIONS), `goto rewritten_${ip}`]),
    chain(`reply_${ip}`, [
      // The packet thread relays another node's reply.
      `meta mark & ${JUDGED_MARK} != 0 accept`,
      // IP_PKTINFO can name the TUN device, where the request arrived. A changed mark routes the reply again without it.
      `oifname "${device}" meta mark set meta mark | ${JUDGED_MARK}`,
      `${address} ${vips} goto from_vip_${ip}`,
      `udp sport @correct_${ip} ${flow} @flows_${ip} ${peer} != @reserved_${ip} accept`,
      ...SOURCES.map(
        (map) =>
          `${address} set ${peerKey} map @${map.name}_${ip} goto ${map === SESSIONS ? 'renew' : 'rewritten'}_${ip}`,
      ),
    ]),
  ]
}
