/**
 * A bridge container and a VPN client of h2, in each address mode, with real daemons. Both appear after the daemon has
 * started. h2 has strict rp_filter, and forwards only replies from its NIC.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { anycastOf, serviceAddressesOf, type LabSpecOptions } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { ECHO_PEER, echoPeer, type EchoPeer, type EchoRequest } from '../datapath/host/echo-peer.ts'
import { untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { CloudCluster, FLOATING_IP, FLOATING_IPV6 } from './cloud-cluster.ts'
import { dprJson, sh, SUPERVISED, untilConverged, writeConfig } from './hosts.ts'

const NAME = `routed${process.pid}`
const HOSTS = ['h1', 'h2']
const PORTS = { plain: 7_000, database: 5_000, target: 5_432, restricted: 7_001 }
const directory = temporaryDirectory('routed-clients')
const nodeIpsOf = (host: string) => [`10.1.0.${host[1]}`, `2001:db8:0:1::${host[1]}`]
const NODE_IPS = nodeIpsOf('h2')
const VPN_CLIENT = ['172.18.0.2', 'fd18::2']

interface Site {
  lab: Lab
  /** IPv4, then IPv6. */
  addresses: readonly string[]
  start: (host: string) => Promise<void>
  down: () => Promise<unknown>
}

async function labSite(options: LabSpecOptions, addressesOf: (lab: Lab) => string[]): Promise<Site> {
  const shape = { segments: 1, hostsPerSegment: 2, family: 'both', datapath: 'bpf', gossipPreset: 'wan' } as const
  const lab = await labUp({ name: NAME, ...shape, daemons: false, servers: false, ...options })
  return {
    lab,
    addresses: addressesOf(lab),
    start: (host) => lab.startDaemon(host, SUPERVISED),
    down: () => labDown(NAME),
  }
}

async function cloudSite(): Promise<Site> {
  const cluster = await CloudCluster.create(NAME, { cloud: 'hetzner', addresses: [FLOATING_IP, FLOATING_IPV6] })
  return {
    lab: cluster.lab,
    addresses: cluster.addresses,
    start: (host) => cluster.startDaemon(host),
    down: () => cluster.down(),
  }
}

const MODES = [
  { mode: 'floating VIP', create: () => labSite({}, (lab) => serviceAddressesOf(lab.host('h1'))) },
  { mode: 'node IP', create: () => labSite({ network: 'provider' }, () => NODE_IPS) },
  {
    mode: 'anycast',
    create: () => labSite({ arrivals: 'anycast', addressing: 'ipip' }, ({ spec }) => anycastOf(spec)),
  },
  { mode: 'floating IP', create: cloudSite },
]

describe.each(MODES)('$mode', { tags: 'long' }, ({ mode, create }) => {
  // A peer can answer a floating IP only to a node's own address.
  const masqueradesVpn = mode === 'floating IP'
  const rules = `nft 'table inet site {
    chain forward { type filter hook forward priority 0; policy drop
      iifname { docker0, vpn0 } oifname eth0 accept; iifname eth0 ct state established,related accept; }
    chain out { type nat hook postrouting priority 100; iifname { docker0${masqueradesVpn ? ', vpn0' : ''} } masquerade; }
  }'`
  let site: Site
  let box: EchoPeer
  let vpn: EchoPeer
  let serveOnH2: (ports: number[]) => Promise<unknown>

  const promote = (host: string) => writeFileSync(join(directory, 'primary'), host)
  const servedBy = (host: string, isMasqueraded = true) =>
    [...NODE_IPS, ...(masqueradesVpn ? NODE_IPS : VPN_CLIENT)].map((source) =>
      isMasqueraded ? `${host} ${source}` : (expect.stringMatching(`^${host} `) as string),
    )

  /** Sends a request from both clients in both families. */
  function ask(port: number, more: Partial<EchoRequest> = {}): Promise<string[]> {
    const requests = site.addresses.map((address): EchoRequest => {
      return { protocol: 'tcp', address, port, ...more, ...(more.session && { session: more.session + address }) }
    })
    return Promise.all([box, vpn].flatMap((client) => requests.map(client)))
  }

  /** The requests fail or reach the previous node until the health checks have noticed a change. */
  const untilServed = (port: number, wanted: string[], more: Partial<EchoRequest> = {}) =>
    untilPasses(async () => expect(await ask(port, { waitMs: 2_500, ...more })).toEqual(wanted))

  async function addClient(device: string, subnet: number, script: string): Promise<EchoPeer> {
    const child = site.lab.spawn('h2', ['unshare', '--net', ...ECHO_PEER])
    const client = echoPeer(child)
    await client({ name: device, ports: [], udpAt: [] })
    const addresses = (name: string, last: number) =>
      `ip link set ${name} up; ip address add 172.${subnet}.0.${last}/16 dev ${name}
       ip address add fd${subnet}::${last}/64 dev ${name} nodad`
    await sh(
      site.lab,
      'h2',
      `set -e; ${script}; ip link set far netns ${child.pid}; ${addresses(device, 1)}
       nsenter -n -t ${child.pid} sh -ec '${addresses('far', 2)}
         ip route add default via 172.${subnet}.0.1; ip route add default via fd${subnet}::1'`,
    )
    return client
  }

  beforeAll(async () => {
    site = await create()
    const { lab, addresses } = site
    const command = join(directory, 'is-primary')
    writeFileSync(command, `#!/bin/sh\n[ "$DPR_NODE" = "$(cat ${directory}/primary)" ]\n`, { mode: 0o755 })
    promote('h1')
    const primary = { protocol: 'tcp', mode: 'single-primary', check: { type: 'program', command, timeoutMs: 30_000 } }
    const services = [
      { protocol: 'tcp', port: PORTS.plain },
      { protocol: 'udp', port: PORTS.plain },
      { ...primary, port: PORTS.database, targetPort: PORTS.target },
      {
        ...primary,
        port: PORTS.restricted,
        targetPort: PORTS.target,
        allow: [...NODE_IPS, '172.17.0.0/16', 'fd17::/64'],
      },
    ]
    for (const name of HOSTS) {
      const server = echoPeer(lab.spawn(name, ECHO_PEER))
      const udpAt = mode === 'node IP' ? nodeIpsOf(name) : addresses
      await sh(lab, name, 'sysctl -qw net.ipv4.ip_nonlocal_bind=1 net.ipv6.ip_nonlocal_bind=1')
      if (lab.spec.network === 'own') await sh(lab, name, `ip address replace ${nodeIpsOf(name)[1]}/64 dev eth0 nodad`)
      serveOnH2 = (ports) => server({ name, ports, udpAt })
      await serveOnH2([PORTS.plain, PORTS.target])
      writeConfig(lab, name, lab.paths(name).config, { services })
      await site.start(name)
    }
    await untilConverged(lab, HOSTS)
    if (lab.spec.network === 'own')
      await sh(lab, 'h1', VPN_CLIENT.map((client, at) => `ip route add ${client} via ${NODE_IPS[at]}`).join(';'))
    await sh(lab, 'h2', `${rules}; cd /proc/sys/net; echo 1 | tee ipv[46]/conf/all/forwarding ipv4/conf/all/rp_filter`)
    const bridge = 'ip link add docker0 type bridge nf_call_iptables 1 nf_call_ip6tables 1'
    box = await addClient('docker0', 17, `${bridge}; ip link add near master docker0 up type veth peer name far`)
    lab.spawn('h2', [process.execPath, join(import.meta.dirname, 'tun-pair-main.ts'), 'far', 'vpn0'])
    // The far end keeps its larger MTU, like a LAN behind a site-to-site VPN.
    vpn = await addClient('vpn0', 18, 'until ip link set vpn0 mtu 1280; do sleep 0.1; done')
  })
  afterAll(() => site.down())

  it('clients of a standby reach the primary, unless an access list excludes them', async () => {
    await untilServed(PORTS.database, servedBy('h1'))
    expect(await ask(PORTS.database, { bytes: 2_000_000 })).toEqual(servedBy('h1'))
    await untilServed(PORTS.restricted, servedBy('h1').fill('timeout', 2))
  })

  it('a ban drops new connections and all datagrams of a client that stays', async () => {
    const banned = servedBy('h2', false).fill('timeout', 2)
    expect(await ask(PORTS.plain, { session: 'banned' })).toEqual(servedBy('h2', false))
    await sh(site.lab, 'h1', `dpr ban ${VPN_CLIENT.join(' ')} --for 1h`)
    await untilServed(PORTS.plain, banned)
    await untilServed(PORTS.plain, banned, { protocol: 'udp' })
    expect(await ask(PORTS.plain, { session: 'banned' })).toEqual(servedBy('h2', false))
    await sh(site.lab, 'h1', 'dpr unban --all')
    await untilServed(PORTS.plain, servedBy('h2', false))
  })

  it('clients leave while the local server is down, and connections keep their node', async () => {
    const udp = { protocol: 'udp', session: 'udp' } as const
    expect(await ask(PORTS.plain, { session: 'stayed' })).toEqual(servedBy('h2', false))
    expect(await ask(PORTS.plain, udp)).toEqual(servedBy('h2', false))
    await serveOnH2([PORTS.target])
    await untilServed(PORTS.plain, servedBy('h1'))
    await untilServed(PORTS.plain, servedBy('h1'), udp)
    expect(await ask(PORTS.plain, { session: 'stayed' })).toEqual(servedBy('h2', false))
    expect(await ask(PORTS.plain, { session: 'left' })).toEqual(servedBy('h1'))
    for (const [at, address] of site.addresses.entries()) {
      const large = { protocol: 'udp', address, port: PORTS.plain, bytes: 4_000, waitMs: 2_500 } as const
      // The server may first have to learn the tunnel's MTU.
      await untilPasses(async () => expect(await box(large)).toBe(servedBy('h1')[at]))
    }
    await serveOnH2([PORTS.plain, PORTS.target])
    await untilServed(PORTS.plain, servedBy('h2', false))
    expect(await ask(PORTS.plain, { session: 'left' })).toEqual(servedBy('h1'))
  })

  it('the primary sees the same sources on their own node, and its demotion ends their sessions', async () => {
    promote('h2')
    await untilServed(PORTS.database, servedBy('h2'))
    expect(await ask(PORTS.database, { session: 'demoted', bytes: 2_000_000 })).toEqual(servedBy('h2'))
    promote('h1')
    await untilServed(PORTS.database, Array<string>(4).fill('ECONNRESET'), { session: 'demoted' })
    await untilServed(PORTS.database, servedBy('h1'))
  })

  it('the rules return after a flush, outlive a crash, and go with a stop', async () => {
    const { lab } = site
    await sh(lab, 'h2', `nft flush ruleset; ${rules}`)
    await untilServed(PORTS.database, servedBy('h1'))
    const pool = { session: 'pool' }
    expect(await ask(PORTS.database, pool)).toEqual(servedBy('h1'))
    await lab.killDaemon('h2')
    expect([await ask(PORTS.database, pool), await ask(PORTS.database)]).toEqual([servedBy('h1'), servedBy('h1')])
    // A fail-closed service does not need the key.
    writeConfig(lab, 'h2', lab.paths('h2').config, { localClients: mode !== 'node IP' })
    await site.start('h2')
    await untilConverged(lab, HOSTS)
    expect([await ask(PORTS.database, pool), await ask(PORTS.database)]).toEqual([servedBy('h1'), servedBy('h1')])
    await dprJson(lab, 'h2', 'node', 'stop', '--no-drain', '--lift-access-lists')
    await lab.terminateDaemon('h2')
    expect(await sh(lab, 'h2', 'nft list tables; ip route show table all; ip neighbour')).not.toMatch(
      /dpr|0\.78\.|4450/u,
    )
  })
})
