/**
 * The host set-ups of the matrix, under which a direct client is served. Each has its own port, so that an ejection
 * or a delivery fallback in one row cannot affect another. Servers run for the whole life of a lab.
 */
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect } from 'vitest'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import type { Lab } from '../../../lab/lab.ts'
import { CLIENT_ADDRESS_IPV6, ROUTER_LINK_ADDRESS } from '../../../lab/spec.ts'
import { eventually, untilPasses } from '../../patience.ts'
import { clientAddress, http3Get, httpGet, httpGetFrom, transfer, udpEcho, udpRequest, type Client } from './clients.ts'
import { CLUSTER_PORTS, enableUfw, startFirewalld } from './firewalls.ts'
import { PRIVATE_NETWORKS } from './interfaces.ts'
import { canRunCaddy, nginxCommand, nginxSite, onAllAddresses, onSiteAddresses, startCaddy } from './servers.ts'
import { BACKEND, change, ENTRY, loadChains, runDuringTest, siteAddresses, startProcess } from './site.ts'
import { untilConverged, sh } from '../hosts.ts'

/** The port of the row that changes nothing. */
export const PLAIN_PORT = 8_000

export interface Surroundings {
  /** The addresses that the backend node's administrator would write into rules for the service. */
  addresses: readonly string[]
  /** The addresses whose clients arrive at the entry node. */
  atEntry: readonly string[]
  daemonWrapper: readonly string[]
}

export interface SetUp {
  name: string
  protocol: 'tcp' | 'udp'
  port: number
  /** Why the row cannot run on this machine. */
  unavailable?: string | undefined
  /**
   * Whether rows.ts combines it with all client locations and bind addresses. The others prescribe a server or a client,
   * or mix two set-ups.
   */
  isCombined?: true
  /** Its name in those rows, if `name` mentions a bind address. */
  combinedName?: string
  /** Its server on a host: nginx `server` blocks, the addresses for udp-server-main.ts, or a process of its own. */
  nginx?: (lab: Lab, host: string, port: number) => string[]
  udp?: (lab: Lab, host: string) => string[]
  start?: (lab: Lab, host: string, port: number) => unknown
  /** Changes the backend node until the end of the test. */
  apply?: (lab: Lab, port: number, surroundings: Surroundings) => unknown
  client: Client
}

/** A UDP peer in the client's namespace, for servers that send first. */
export const PEER_PORT = 7_000
/** Larger than two packets. */
const FRAGMENTED_BYTES = 4_000
const BANNED = { ipv4: '10.9.0.66', ipv6: '2001:db8:0:9::66' }

const WEB = {
  protocol: 'tcp',
  nginx: (_lab, host, port) => [nginxSite(onAllAddresses(port), host)],
  client: httpGet,
} satisfies Partial<SetUp>

const ANY_WEB = { ...WEB, isCombined: true } as const

/** Without IP_PKTINFO, the socket leaves the source of its replies to the kernel. */
const WILDCARD_UDP = { protocol: 'udp', udp: () => ['0.0.0.0', '::'] } satisfies Partial<SetUp>

/** An input chain that drops everything but the cluster's own traffic and what `rules` accept. */
function dropByDefault(rules: readonly string[]): string {
  return `chain input {
    type filter hook input priority filter; policy drop
    ct state established,related accept
    iif lo accept
    meta l4proto { icmp, ipv6-icmp } accept
    ${[...CLUSTER_PORTS.map(({ protocol, port }) => `${protocol} dport ${port} accept`), ...rules].join('\n')}
  }`
}

const ip = (address: string): string => (isIpv6Text(address) ? 'ip6' : 'ip')

/** Routes replies by their source address. The main table sends traffic for clients to an uplink that loses it. */
function routeBySource(lab: Lab, _port: number, { addresses }: Surroundings): Promise<void> {
  const rules = (verb: string): string =>
    addresses.map((address) => `ip -${isIpv6Text(address) ? 6 : 4} rule ${verb} from ${address} lookup 100`).join('\n')
  const forIpv6 = `
    ip route replace default via ${ROUTER_LINK_ADDRESS} dev eth0 table 100
    ip route add ${CLIENT_ADDRESS_IPV6} dev uplink`
  const apply = `
    ip route replace default via ${lab.host(BACKEND).gateway} dev eth0 table 100
    ip route replace throw ${PRIVATE_NETWORKS} table 100
    ${rules('add')}
    ip link add uplink up type veth peer name uplink-peer
    ip link set uplink-peer up
    ip route add ${clientAddress(addresses[0]!)} dev uplink
    ${lab.spec.family === '4' ? '' : forIpv6}`
  return change(lab, BACKEND, apply, `ip link delete uplink\n${rules('delete')}`)
}

/** Bans a second client address on both hosts, since the entry node may serve a retransmitted SYN itself. */
async function banClient(lab: Lab): Promise<void> {
  const addresses = (verb: string): string =>
    `ip address ${verb} ${BANNED.ipv4}/32 dev eth0; ip address ${verb} ${BANNED.ipv6}/128 dev eth0`
  await change(lab, 'client', addresses('add'), addresses('delete'))
  const rules = Object.values(BANNED).map((address) => `iifname eth0 ${ip(address)} saddr ${address} drop`)
  const chain = `chain input { type filter hook input priority filter\n${rules.join('\n')}\n}`
  for (const host of [ENTRY, BACKEND]) await loadChains(lab, host, chain)
}

/** Turns on strict rp_filter on both hosts, and restarts their daemons so that they start with it. */
async function filterStrictly(lab: Lab, _port: number, { atEntry, daemonWrapper }: Surroundings): Promise<void> {
  const set = (value: number): string => `sysctl -qw net.ipv4.conf.all.rp_filter=${value}`
  for (const host of [ENTRY, BACKEND]) {
    await change(lab, host, set(1), set(0))
    await lab.restartDaemon(host, daemonWrapper)
  }
  await untilConverged(lab, [ENTRY, BACKEND])
  // A node that has just started is eligible before it has accepted its peer's IPv6 address.
  const isRedirected = (answer: string): boolean => answer.startsWith(`${BACKEND} `)
  for (const address of atEntry)
    await eventually(`the answers at ${address}`, () => httpGet(lab, address, PLAIN_PORT), isRedirected)
}

/** Wraps a client. With the eBPF datapath, its packets must not pass through dpr0, in either direction. */
function inKernel(client: Client): Client {
  return async (lab, address, port, origin) => {
    if (lab.spec.datapath !== 'bpf' || origin !== undefined) return client(lab, address, port, origin)
    const hosts = [ENTRY, BACKEND]
    const filter = `host ${clientAddress(address)} and port ${port}`
    const sniffers = await Promise.all(hosts.map((host) => sniff(lab, host, filter)))
    const answer = await client(lab, address, port)
    expect(await Promise.all(sniffers.map((end) => end())), 'packets on dpr0').toEqual(['', ''])
    for (const host of hosts) expect((await lab.status(host)).bypass, host).toEqual({ active: true })
    return answer
  }
}

/** Captures on dpr0. @returns a function that ends the capture and returns one line per packet */
async function sniff(lab: Lab, host: string, filter: string): Promise<() => Promise<string>> {
  const child = lab.spawn(host, ['tcpdump', '--immediate-mode', '-lnni', 'dpr0', filter])
  const packets = text(child.stdout!)
  let messages = ''
  child.stderr!.on('data', (chunk: Buffer) => (messages += chunk.toString()))
  await eventually('tcpdump listens', () => messages.includes('listening on'), Boolean)
  return async () => {
    child.kill()
    return (await packets).trim()
  }
}

export const SET_UPS: readonly SetUp[] = [
  { ...ANY_WEB, name: 'a host without any rules', port: PLAIN_PORT },
  { ...ANY_WEB, name: 'a large download and upload', port: 8_001, client: transfer },
  {
    ...WEB,
    name: 'nginx with `listen ADDRESS` beside a default site',
    port: 8_002,
    nginx: (lab, host, port) => [
      nginxSite(onAllAddresses(port), `default site of ${host}`),
      nginxSite(onSiteAddresses(lab, host, port), host),
    ],
  },
  {
    ...WEB,
    name: 'nginx with `listen ADDRESS` only',
    port: 8_003,
    nginx: (lab, host, port) => [nginxSite(onSiteAddresses(lab, host, port), host)],
  },
  {
    name: 'Caddy with HTTP/3',
    protocol: 'udp',
    port: 443,
    unavailable: canRunCaddy() ? undefined : 'needs caddy, or micromamba to fetch it from conda-forge',
    start: startCaddy,
    client: http3Get,
  },
  {
    ...WILDCARD_UDP,
    name: 'a UDP server on the wildcard address',
    isCombined: true,
    combinedName: 'UDP',
    port: 5_000,
    client: udpEcho(100),
  },
  {
    ...WILDCARD_UDP,
    name: 'a UDP server on the wildcard address, with fragmented datagrams',
    port: 5_001,
    client: udpEcho(FRAGMENTED_BYTES),
  },
  {
    ...WILDCARD_UDP,
    name: 'a UDP server that sends to a peer before it replies',
    port: 5_002,
    client: async (lab, address, port) => {
      const call = `call ${clientAddress(address)} ${PEER_PORT}`
      // The entry node redirects every new flow, but not the peer's answer to its own server.
      const loopback = isIpv6Text(address) ? '::1' : '127.0.0.1'
      const atEntry = await udpRequest(lab, ENTRY, loopback, port, call)
      if (atEntry !== `${ENTRY} ${loopback}`) return `the entry node's server missed its peer's answer: ${atEntry}`
      return udpRequest(lab, 'client', address, port, call)
    },
  },
  {
    name: 'a UDP server bound to its addresses, with fragmented datagrams',
    protocol: 'udp',
    isCombined: true,
    combinedName: 'fragmented UDP',
    port: 5_003,
    udp: siteAddresses,
    client: udpEcho(FRAGMENTED_BYTES),
  },
  {
    name: 'a UDP server that replies through the arrival interface',
    protocol: 'udp',
    port: 5_004,
    start: (lab, host, port) =>
      startProcess(lab, host, [process.execPath, join(import.meta.dirname, 'pktinfo-server-main.ts'), host, `${port}`]),
    client: udpEcho(100),
  },
  { ...ANY_WEB, name: 'source-based policy routing', port: 8_004, apply: routeBySource },
  {
    ...ANY_WEB,
    name: 'nft drops the reserved ranges that alias addresses come from',
    port: 8_005,
    apply: (lab) =>
      loadChains(
        lab,
        BACKEND,
        `chain bogons { type filter hook prerouting priority raw; iif lo accept; ip daddr 240.0.0.0/4 drop; ip6 daddr a000::/3 drop; }
        chain leaks { type filter hook output priority filter; oif lo accept; ip saddr 240.0.0.0/4 drop; ip6 saddr a000::/3 drop; }`,
      ),
  },
  {
    ...ANY_WEB,
    name: 'nft checks the reverse path',
    port: 8_006,
    apply: (lab) =>
      loadChains(
        lab,
        BACKEND,
        `chain paths { type filter hook prerouting priority filter
          icmpv6 type { nd-router-advert, nd-neighbor-solicit } accept
          fib saddr . mark . iif oif missing drop
        }`,
      ),
  },
  {
    ...WEB,
    name: 'a client that is banned on eth0 stays banned',
    port: 8_007,
    apply: banClient,
    client: async (lab, address, port) => {
      const allowed = await httpGet(lab, address, port)
      const banned = await httpGetFrom(lab, isIpv6Text(address) ? BANNED.ipv6 : BANNED.ipv4, address, port)
      return banned === '' ? allowed : `the banned client got: ${banned}`
    },
  },
  {
    ...ANY_WEB,
    name: 'nft accepts by destination address',
    port: 8_008,
    apply: (lab, port, { addresses }) => {
      const rules = addresses.map((address) => `${ip(address)} daddr ${address} tcp dport ${port} accept`)
      return loadChains(lab, BACKEND, dropByDefault(rules))
    },
  },
  {
    ...ANY_WEB,
    name: 'nft accepts by interface',
    port: 8_009,
    apply: (lab, port) => loadChains(lab, BACKEND, dropByDefault([`iifname eth0 tcp dport ${port} accept`])),
  },
  {
    ...ANY_WEB,
    name: 'nft exempts the service from conntrack',
    port: 8_010,
    apply: (lab, port) =>
      loadChains(
        lab,
        BACKEND,
        `chain raw_in { type filter hook prerouting priority raw; tcp dport ${port} notrack; }
        chain raw_out { type filter hook output priority raw; tcp sport ${port} notrack; }
        ${dropByDefault(['ct state untracked accept'])}`,
      ),
  },
  { ...ANY_WEB, name: 'rp_filter=1', port: 8_020, apply: filterStrictly, client: inKernel(httpGet) },
  {
    ...WEB,
    name: 'rp_filter=1 with source-based policy routing',
    port: 8_021,
    apply: async (...given) => {
      await routeBySource(...given)
      await filterStrictly(...given)
    },
    client: inKernel(httpGet),
  },
  {
    name: 'rp_filter=1 with a UDP server',
    protocol: 'udp',
    port: 5_020,
    udp: siteAddresses,
    apply: filterStrictly,
    client: inKernel(udpEcho(100)),
  },
  {
    ...ANY_WEB,
    name: 'ufw allows the service on eth0',
    port: 8_011,
    apply: (lab, port) => enableUfw(lab, BACKEND, [`in on eth0 to any port ${port} proto tcp`]),
  },
  { ...ANY_WEB, name: 'stock firewalld', port: 8_012, apply: (lab, port) => startFirewalld(lab, BACKEND, port) },
  {
    ...WEB,
    // Last, because it leaves IP forwarding on. container.sh publishes port 80.
    name: 'DNAT to a container',
    port: 80,
    nginx: (lab, host, port) => (host === BACKEND ? [] : WEB.nginx(lab, host, port)),
    apply: (lab, port) => {
      const server = nginxCommand(lab.paths(BACKEND).work, 'container', WEB.nginx(lab, BACKEND, port))
      runDuringTest(lab, BACKEND, ['sh', join(import.meta.dirname, '../container.sh'), ...server], 'SIGTERM')
      return untilServed(lab)
    },
  },
]

/** Waits until the container answers its own host, in both address families. */
async function untilServed(lab: Lab): Promise<void> {
  const script = 'nft list table ip6 containers; curl -sSm 1 http://172.17.0.2/; curl -sSm 1 "http://[fd00:17::2]/"'
  await untilPasses(() => sh(lab, BACKEND, script), { everyMs: 100 })
}
