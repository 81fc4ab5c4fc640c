/**
 * Node-IP mode on a WireGuard network that resembles Tailscale: MTU 1,280, /32 addresses with routes in table 52, no
 * tunnel protocols, and a firewall that accepts the VPN's addresses only on its interface. h1 has the eBPF datapath if the
 * kernel can run it, and h2 the TUN datapath. Each redirects every client to the other.
 */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { wireguardPrefix } from '../../../lab/files.ts'
import { namespaceFile } from '../../../lab/processes.ts'
import { SERVICE_PORT } from '../../../lab/spec.ts'
import { sh, untilConverged } from '../../integration/hosts.ts'
import { untilPasses } from '../../patience.ts'
import type { Stage } from './stage.ts'
import { Connection, enter, Kept } from './traffic.ts'

const NUMBERS = { h1: 1, h2: 2, client: 9 } as const
type Peer = keyof typeof NUMBERS
type InLab = Pick<Stage, 'lab'>
const PEERS = Object.keys(NUMBERS) as Peer[]
const HOSTS = ['h1', 'h2'] as const
const OTHER_PORT = 81
const EXCHANGED_BYTES = 300_000
/** Small, QUIC's minimum, the largest whole datagrams of IPv6 and IPv4, and a fragmented one. */
const DATAGRAM_BYTES = [100, 1_200, 1_232, 1_252, 5_000]
const PATIENCE_MS = 30_000

export const addressesOf = (peer: Peer) => [`100.64.0.${NUMBERS[peer]}`, `fd7a:115c:a1e0::${NUMBERS[peer]}`] as const
const deviceOf = ({ lab }: InLab, peer: Peer): string => `${wireguardPrefix(lab.spec.name)}v${NUMBERS[peer]}`
const keyOf = (peer: Peer): string => Buffer.alloc(32, NUMBERS[peer]).toString('base64')
const WAYS = HOSTS.flatMap((entry, i) => addressesOf(entry).map((address) => ({ address, backend: HOSTS[1 - i]! })))

export const VPN_CHECKS: readonly { name: string; run: (stage: Stage) => Promise<void> }[] = [
  {
    name: 'a daemon waits for a VPN interface that appears late',
    run: async (stage) => {
      await serveDatagrams(stage)
      for (const peer of ['h1', 'client'] as const) await connect(stage, peer)
      const late = async () => {
        await untilPasses(() =>
          assert.match(readFileSync(stage.lab.paths('h2').daemonLog, 'utf8'), /waiting for an interface/u),
        )
        await connect(stage, 'h2')
      }
      await Promise.all([stage.start(HOSTS, (host) => settings(stage, host as Peer)), late()])
    },
  },
  { name: 'redirects transfers and large datagrams of both families in UDP tunnels', run: redirects },
  {
    name: "other traffic passes the operator's filters once",
    run: async (stage) => {
      for (const address of addressesOf('h1')) assert.equal(await echo(address, OTHER_PORT, 100), 'h1')
      for (const priority of [1, 60_000]) {
        const listing = await sh(
          stage.lab,
          'h1',
          `tc -s filter show dev ${deviceOf(stage, 'h1')} egress pref ${priority}`,
        )
        assert.match(listing, /Sent 128 bytes 1 pkt/u)
      }
    },
  },
  {
    name: 'a kill and a restart lose no connection, and a node without a daemon serves its clients',
    run: async (stage) => {
      const connections = await Promise.all(addressesOf('h1').map((address) => Connection.open(address)))
      await stage.kill('h2')
      const filters = `tc filter show dev ${deviceOf(stage, 'h2')} ingress`
      await untilPasses(async () => assert.doesNotMatch(await sh(stage.lab, 'h2', filters), /pref 4811[12] /u))
      for (const address of addressesOf('h2')) await transfer(address, 'h2')
      await stage.start(['h2'], settings(stage, 'h2'))
      const kept = new Kept(connections)
      await kept.goOn()
      await stage.again('h1', 'SIGKILL', settings(stage, 'h1'))
      await kept.goOn()
      await stage.again('h2', 'SIGTERM', settings(stage, 'h2'))
      await kept.goOn()
      await kept.end()
    },
  },
  {
    name: 'follows interfaces that are re-created',
    run: async (stage) => {
      for (const peer of PEERS) await sh(stage.lab, peer, `ip link del ${deviceOf(stage, peer)}`)
      for (const peer of PEERS) await connect(stage, peer)
      for (const host of HOSTS) {
        const filters = `tc filter show dev ${deviceOf(stage, host)} egress`
        await untilPasses(async () => assert.match(await sh(stage.lab, host, filters), /dpr-udp/u))
      }
      await redirects(stage)
    },
  },
  {
    name: "redirects in DPR's own WireGuard, beside an Ethernet attachment",
    run: async (stage) => {
      await stage.stop()
      await stage.start(HOSTS, (host) => ({
        ...settings(stage, host as Peer),
        attachments: [{ interface: 'eth0' }, { interface: deviceOf(stage, host as Peer) }],
        encryption: 'all',
      }))
      await redirects(stage)
    },
  },
  {
    name: 'a stop removes all filters from the VPN interface',
    run: async (stage) => {
      await stage.stop()
      for (const host of HOSTS) {
        const filters = `for hook in ingress egress; do tc filter show dev ${deviceOf(stage, host)} $hook; done`
        assert.doesNotMatch(await sh(stage.lab, host, filters), /pref 48\d{3} /u)
        for (const address of addressesOf(host)) await transfer(address, host)
      }
    },
  },
]

export function settings({ lab }: InLab, host: Peer): Record<string, unknown> {
  const [nodeAddress, nodeAddressIpv6] = addressesOf(host)
  return {
    nodeAddress,
    nodeAddressIpv6,
    publishNodeAddress: true,
    published: [],
    publishedRanges: [],
    attachments: [],
    gossip: { seeds: host === 'h1' ? [] : [`${addressesOf('h1')[0]}:7600`] },
    services: ['tcp', 'udp'].map((protocol) => ({ protocol, port: SERVICE_PORT })),
    tunnels: 'udp',
    wireguard: { device: `${wireguardPrefix(lab.spec.name)}${host}` },
    datapath: { engine: host === 'h1' ? 'auto' : 'tun' },
  }
}

/** Creates a peer's VPN interface, with the kernel's WireGuard if there is one. */
export async function connect(stage: InLab, peer: Peer, mtu = 1_280): Promise<void> {
  const { lab } = stage
  const device = deviceOf(stage, peer)
  const [ipv4, ipv6] = addressesOf(peer)
  const others = PEERS.filter((other) => other !== peer).map((other) => {
    const endpoint = other === 'client' ? '' : `endpoint ${lab.host(other).address}:41641`
    return `peer $(echo ${keyOf(other)} | wg pubkey) ${endpoint} allowed-ips ${addressesOf(other).join()}`
  })
  await untilPasses(() => sh(lab, peer, `test ! -e /run/wireguard/${device}.sock`))
  await sh(
    lab,
    peer,
    `ip link add ${device} type wireguard || wireguard-go ${device}
    echo ${keyOf(peer)} | wg set ${device} listen-port 41641 private-key /proc/self/fd/0 ${others.join(' ')}
    ip link show sink || ip tuntap add sink mode tap
    tc qdisc add dev ${device} clsact
    for protocol in 4 41 253; do
      tc filter add dev ${device} ingress pref 1 protocol ip u32 match ip protocol $protocol 0xff action mirred egress redirect dev sink
    done
    for pref in 1 60000; do
      tc filter add dev ${device} egress pref $pref protocol ip u32 match ip sport ${OTHER_PORT} 0xffff action mirred egress mirror dev sink continue
    done
    sysctl -qw net.ipv4.conf.${device}.rp_filter=1
    ip link set ${device} mtu ${mtu} up
    ip route add 100.64.0.0/10 dev ${device} table 52
    ip route add fd7a:115c:a1e0::/48 dev ${device} table 52
    for family in 4 6; do ip -$family rule | grep -q ^5270 || ip -$family rule add pref 5270 table 52; done
    nft 'table inet vpn { chain input { type filter hook input priority 0; iifname { lo, "${device}" } accept; ip saddr 100.64.0.0/10 drop; ip6 saddr fd7a:115c:a1e0::/48 drop; }; }'
    ip address add ${ipv6}/128 dev ${device} nodad
    ip address add ${ipv4}/32 dev ${device}`,
  )
}

async function redirects(stage: Stage): Promise<void> {
  await stage.untilReady()
  await untilConverged(stage.lab, HOSTS)
  for (const { address, backend } of WAYS) {
    await transfer(address, backend)
    for (const bytes of DATAGRAM_BYTES) assert.equal(await echo(address, SERVICE_PORT, bytes), backend)
  }
}

async function transfer(address: string, backend: string): Promise<void> {
  const connection = await Connection.open(address)
  await connection.exchange(EXCHANGED_BYTES).finally(() => connection.close())
  assert.equal(connection.host, backend, address)
}

/** Starts UDP servers that return each datagram with their host's name in its first bytes. */
async function serveDatagrams({ lab }: Stage): Promise<void> {
  for (const host of HOSTS) {
    enter(namespaceFile(lab.namespace(host)))
    for (const port of [SERVICE_PORT, OTHER_PORT]) {
      const socket = createSocket('udp6', (datagram, from) => {
        datagram.write(host)
        socket.send(datagram, from.port, from.address)
      })
      await once(socket.bind(port).unref(), 'listening')
    }
  }
  enter(namespaceFile(lab.namespace('client')))
}

/** Sends one datagram. @returns the host that has returned it */
async function echo(address: string, port: number, bytes: number): Promise<string> {
  await using socket = createSocket(address.includes(':') ? 'udp6' : 'udp4')
  const sent = randomBytes(bytes)
  socket.connect(port, address, () => socket.send(sent))
  const [reply] = (await once(socket, 'message', { signal: AbortSignal.timeout(PATIENCE_MS) }).catch(
    (cause: unknown) => {
      throw new Error(`${address} has not returned a datagram of ${bytes} bytes`, { cause })
    },
  )) as [Buffer]
  assert.deepEqual(reply.subarray(2), sent.subarray(2))
  return reply.toString('latin1', 0, 2)
}
