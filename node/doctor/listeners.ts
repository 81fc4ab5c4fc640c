/**
 * Checks listening sockets: the gossip port must be free, and each service needs a server on every address that its
 * connections are delivered to.
 */
import { readFile } from 'node:fs/promises'
import type { Config } from '../config/keys.ts'
import { hostAddress } from '../config/stand-in.ts'
import { isInstanceAlive } from '../daemon/single-instance.ts'
import { formatIpv6, isIpv6Text } from '../../datapath/packet/ip-text.ts'
import { contains, parseAddress, parseBlock } from '../config/ipv4.ts'
import { servedFamilies, type AddressConfig, type ServedFamily } from './client-addresses.ts'
import { mayBeTranslated, type FirewallTable } from '../firewall/rules.ts'
import { ok, orOk, problem, warning, type Judgement } from './check.ts'

export interface Listener {
  protocol: 'tcp' | 'udp'
  /** Address on which it listens; `*`: all. */
  address: string
  port: number
  /** Whether clients of IPv6 reach it. */
  ipv6?: true
}

/** States of /proc/net/tcp and udp in which a socket takes what comes: TCP_LISTEN; UDP has no other that is not connected. */
const LISTENING = { tcp: '0A', udp: '07' } as const
const MAPPED_PREFIX = '0000000000000000FFFF0000'

export async function readListeningProcesses(): Promise<Listener[]> {
  const found: Listener[] = []
  for (const protocol of ['tcp', 'udp'] as const) {
    // A kernel without IPv6 has no second file.
    for (const file of [protocol, `${protocol}6`]) {
      found.push(...listenersIn(await readFile(`/proc/net/${file}`, 'latin1').catch(() => ''), protocol))
    }
  }
  return found
}

/** Reads lines like `0: 0100007F:1F90 00000000:0000 0A …`; addresses are little-endian words in hex. */
export function listenersIn(text: string, protocol: Listener['protocol']): Listener[] {
  return [...text.matchAll(/^\s*\d+: ([0-9A-F]+):([0-9A-F]{4}) \S+ ([0-9A-F]{2}) /gmu)].flatMap((match) => {
    const [, hex = '', port = '', state] = match
    if (state !== LISTENING[protocol]) return []
    const word = hex.startsWith(MAPPED_PREFIX) ? hex.slice(MAPPED_PREFIX.length) : hex
    const bytes = word.match(/.{8}/gu)!.flatMap((four) => [...Buffer.from(four, 'hex')].toReversed())
    const isIpv6 = bytes.length === 16
    const own = isIpv6 ? formatIpv6(Uint8Array.from(bytes)) : bytes.join('.')
    const address = /^0+$/u.test(word) ? '*' : own
    return [{ protocol, address, port: Number.parseInt(port, 16), ...(isIpv6 && { ipv6: true as const }) }]
  })
}

export async function lookAtGossipPort(config: Config): Promise<readonly Judgement[]> {
  return judgeGossipPort(await readListeningProcesses(), config, await isInstanceAlive())
}

export function judgeGossipPort(
  listeners: readonly Listener[],
  config: Pick<Config, 'nodeAddress' | 'nodeAddressIpv6' | 'gossip'>,
  isDaemonAlive: boolean,
): readonly Judgement[] {
  const { port } = config.gossip
  if (isDaemonAlive) return [ok(`${port}, a daemon runs`)]
  const taken = listeners.some(
    (one) => one.protocol === 'tcp' && one.port === port && ['*', hostAddress(config)].includes(one.address),
  )
  const remedy = `stop that process (ss -ltnp sport = :${port} shows it) or choose another gossip.port`
  return orOk(taken ? [problem(`another process listens on port ${port}`, remedy)] : [], `${port} is free`)
}

export interface ServerFacts {
  listeners: readonly Listener[]
  config: AddressConfig & Pick<Config, 'services'>
  /** A port with a DNAT rule, to a container say, needs no listener on the host. */
  tables: readonly FirewallTable[]
  /** Whether redirected connections are delivered to the node's own address. */
  isTransparent: boolean
}

export function judgeServers(facts: ServerFacts): readonly Judgement[] {
  const { listeners, config, tables } = facts
  const found = config.services.flatMap(({ protocol, port }): Judgement[] => {
    const packet = { protocol, dport: String(port), daddrtype: 'local', ctstate: 'new', ctstatus: 'none' }
    const families = servedFamilies(config)
    if (families.some(({ nfproto }) => mayBeTranslated(tables, { ...packet, nfproto }))) return []
    const sockets = listeners.filter((one) => one.protocol === protocol && one.port === port)
    const lacking = families.find((family) => !isCovered(family, addressesOf(sockets, family), facts))
    if (lacking === undefined) return []
    const name = `${protocol}/${port}`
    const addresses = addressesOf(sockets, lacking)
    const wildcard = lacking.nfproto === 'ipv4' ? '0.0.0.0' : '[::]'
    if (addresses.length > 0) {
      const remedy = `let the server listen on all addresses (${wildcard}): clients of any published address may be sent here`
      return [warning(`${name} is served on ${addresses.join(', ')} only`, remedy)]
    }
    if (lacking === families[0])
      return [warning(`nobody listens on ${name}`, `start the server, on all addresses (${wildcard})`)]
    return [warning(`${name} is served to clients of IPv4 only`, 'let the server listen on [::] as well')]
  })
  return orOk(found, `${config.services.map(({ protocol, port }) => `${protocol}/${port}`).join(', ')} served`)
}

/** Bound addresses of one family. An IPv6 wildcard socket usually accepts IPv4 as well. */
function addressesOf(sockets: readonly Listener[], { nfproto }: ServedFamily): string[] {
  const isOfFamily = ({ address, ipv6 }: Listener): boolean =>
    nfproto === 'ipv4' ? !isIpv6Text(address) : ipv6 === true && address !== '::1'
  return sockets.filter(isOfFamily).map(({ address }) => address)
}

function isCovered(
  family: ServedFamily,
  addresses: readonly string[],
  { config, isTransparent }: ServerFacts,
): boolean {
  const { nfproto, own, hasVips } = family
  if (addresses.includes('*')) return true
  // Without transparent delivery the server would have to list every peer's alias address.
  if (own !== undefined && !(isTransparent && addresses.includes(own.address))) return false
  if (!hasVips) return true
  return nfproto === 'ipv4' ? coversCluster(addresses, config) : addresses.length > 0
}

/**
 * Whether a server listens on more published addresses than this node's own. Which ones others publish is not known
 * here: whoever lists more has thought of them.
 */
function coversCluster(
  here: readonly string[],
  { published, publishedRanges }: Pick<Config, 'published' | 'publishedRanges'>,
): boolean {
  const ranges = publishedRanges.flatMap((range) => parseBlock(range) ?? [])
  const own = published.filter((address) => parseAddress(address) !== undefined)
  const listed = here.filter((address) => ranges.some((range) => contains(range, parseAddress(address)!)))
  const possible = ranges.reduce((sum, { prefixLength }) => sum + 2 ** (32 - prefixLength), 0)
  return own.every((address) => here.includes(address)) && listed.length >= Math.min(possible, own.length + 1)
}
