/**
 * GSO and GRO packets with every combination of offloads, on every path. h1 is the entry node and has no server for the
 * tested ports, so h2 serves all clients. A receiver on a veth trusts a checksum that was left to the NIC. The router and
 * the switch therefore complete checksums in software, as a NIC would, and the receivers verify them.
 */
import type { ChildProcess } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { HTTP3_PORT, http3Client } from '../../lab/server/http3.ts'
import { serviceAddressesOf, type DatapathName, type LabSpecOptions } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { longIf } from '../long.ts'
import { untilPasses } from '../patience.ts'
import * as vpn from '../stock-kernels/guest/vpn.ts'
import { CloudCluster } from './cloud-cluster.ts'
import { sh, untilEligible, writeConfig } from './hosts.ts'
import { canRunCaddy, makeCertificate, startCaddySite } from './matrix/servers.ts'

const NAME = `gso${process.pid}`
const PEER = [process.execPath, join(import.meta.dirname, 'udp-gso-main.ts')]
const HOSTS = ['h1', 'h2'] as const
const PROTOCOLS = ['udp', 'tcp']
const PORTS = { plain: 5_300, container: 5_301, translated: 5_302, target: 5_303, wildcard: 5_304 }
/** Only catches a loss. */
const LOST_AFTER_MS = 30_000
const RETRY_AFTER_MS = 1_000
const BODY_BYTES = 5_000_000

const SENDERS = {
  'all offloads': 'tx on tso on tx-udp-segmentation on',
  'only checksum offload': 'tx on tso off tx-udp-segmentation off',
  'no offload': 'tx off',
}
const NO_GRO = 'gro off rx-udp-gro-forwarding off rx-gro-list off'

interface Receiver {
  title: string
  features: string
  /** The hosts that get GSO packets and partial checksums as they were sent, as virtual machines do. */
  virtual: readonly string[]
}

const RECEIVERS: Receiver[] = [
  { title: 'no GRO', features: NO_GRO, virtual: [] },
  { title: 'rx-udp-gro-forwarding', features: 'gro on rx-udp-gro-forwarding on rx-gro-list off', virtual: [] },
  { title: 'rx-gro-list', features: 'gro on rx-udp-gro-forwarding off rx-gro-list on', virtual: [] },
  { title: 'a virtual link to the entry node', features: NO_GRO, virtual: ['h1'] },
  { title: 'virtual links', features: NO_GRO, virtual: HOSTS },
]

interface Site {
  lab: Lab
  /** The addresses that the clients use, and the backend node's IPs. */
  addresses: readonly string[]
  nodeIps: readonly string[]
  start: (host: string) => Promise<void>
  down: () => Promise<unknown>
}

const nodeIpsOf = (host: string) => [`10.1.0.${host[1]}`, `2001:db8:0:1::${host[1]}`]

async function labSite(options: LabSpecOptions): Promise<Site> {
  const shape = { segments: 1, hostsPerSegment: 2, family: 'both', encryption: 'none', gossipPreset: 'wan' } as const
  const lab = await labUp({ name: NAME, ...shape, daemons: false, ...options })
  if (options.network === 'provider') await sh(lab, 'router', 'nft flush chain inet provider arriving')
  else if (lab.spec.family === 'both')
    for (const host of HOSTS) await sh(lab, host, `ip address add ${nodeIpsOf(host)[1]}/64 dev eth0 nodad`)
  const addresses = serviceAddressesOf(lab.host('h1'))
  const nodeIps = nodeIpsOf('h2').slice(0, addresses.length)
  return { lab, addresses, nodeIps, start: (host) => lab.startDaemon(host), down: () => labDown(NAME) }
}

async function vpnSite(datapath: DatapathName): Promise<Site> {
  const site = await labSite({ datapath })
  // Caddy's packets do not fit the default of 1,280 bytes.
  for (const peer of [...HOSTS, 'client'] as const) await vpn.connect(site, peer, 1_420)
  for (const host of HOSTS)
    writeConfig(site.lab, host, site.lab.paths(host).config, {
      ...vpn.settings(site, host),
      datapath: { engine: datapath },
    })
  return { ...site, addresses: vpn.addressesOf('h1'), nodeIps: vpn.addressesOf('h2') }
}

async function cloudSite(datapath: DatapathName): Promise<Site> {
  const cluster = await CloudCluster.create(NAME, { cloud: 'digitalocean', datapath })
  const { lab, addresses } = cluster
  const nodeIps = [lab.host('h2').address]
  return { lab, addresses, nodeIps, start: (host) => cluster.startDaemon(host), down: () => cluster.down() }
}

interface Path {
  title: string
  create: (datapath: DatapathName) => Promise<Site>
  config?: Record<string, unknown>
  datapaths?: DatapathName[]
  receivers?: Receiver[]
}

const XDP = { datapath: { engine: 'bpf', hook: 'xdp' } }
const inLab = (options: LabSpecOptions) => (datapath: DatapathName) => labSite({ ...options, datapath })
const PATHS: Path[] = [
  { title: 'node IP, IPIP', create: inLab({ network: 'provider' }), config: { tunnels: 'ip' } },
  { title: 'node IP, UDP tunnel', create: inLab({ network: 'provider' }) },
  { title: 'node IP, WireGuard', create: inLab({ network: 'provider', encryption: 'all' }) },
  { title: 'VPN interface, node IP, UDP tunnel', create: vpnSite, receivers: RECEIVERS.slice(0, 1) },
  { title: 'floating IP with an anchor', create: cloudSite },
  { title: 'VIP, MAC', create: inLab({ addressing: 'mac' }) },
  { title: 'VIP, IPIP', create: inLab({ addressing: 'ipip' }) },
  { title: 'VIP, UDP tunnel', create: inLab({ addressing: 'ipip' }), config: { tunnels: 'udp' } },
  { title: 'VIP, NAT', create: inLab({ addressing: 'nat', family: '4' }), datapaths: ['tun'] },
  {
    title: 'VIP, IPIP in XDP',
    create: inLab({ addressing: 'ipip' }),
    config: XDP,
    datapaths: ['bpf'],
    // XDP cannot see that a checksum is partial.
    receivers: RECEIVERS.filter(({ virtual }) => virtual.length === 0),
  },
]
const SITES = PATHS.flatMap(({ datapaths = ['bpf', 'tun'], ...path }) =>
  datapaths.map((datapath) => ({ ...path, datapath })),
)

/** Gives a process a veth to its host, which masquerades it and publishes one of its ports. */
async function addContainer(lab: Lab, host: string, argv: readonly string[]): Promise<ChildProcess> {
  const child = lab.spawn(host, ['unshare', '--net', 'sh', '-c', 'echo; exec "$@"', 'container', ...argv])
  await once(child.stdout!, 'data')
  const addresses = (device: string, last: number) =>
    `ip link set ${device} up; ip address add 172.17.0.${last}/16 dev ${device}
     ${lab.spec.family === '4' ? '' : `ip address add fd17::${last}/64 dev ${device} nodad`}`
  const publish = `fib daddr type local meta l4proto { tcp, udp } th dport ${PORTS.container} jump publish`
  await sh(
    lab,
    host,
    `ip link add docker0 type veth peer name eth0 netns ${child.pid}; ${addresses('docker0', 1)}
     nsenter -n -t ${child.pid} sh -c '${addresses('eth0', 2)}
       ip route add default via 172.17.0.1; ip route add default via fd17::1; true'
     sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
     nft 'table inet containers {
       chain publish { ${host === 'h2' ? 'dnat ip to 172.17.0.2; dnat ip6 to fd17::2;' : ''} }
       chain arriving { type nat hook prerouting priority dstnat; ${publish}; }
       chain local { type nat hook output priority -100; ${publish}; }
       chain leaving { type nat hook postrouting priority srcnat; iifname docker0 masquerade; }
     }'`,
  )
  return child
}

type Client = (request: string) => Promise<string>

function clientOf({ stdin, stdout }: ChildProcess): Client {
  const lines = createInterface({ input: stdout! })[Symbol.asyncIterator]()
  return async (request) => {
    stdin!.write(`${request}\n`)
    return String((await lines.next()).value)
  }
}

describe.for(SITES)('$title, $datapath', ({ title, create, config, datapath, receivers = RECEIVERS }) => {
  const isBpf = datapath === 'bpf'
  const tags = longIf(title !== PATHS[0]!.title || !isBpf)
  const clients = new Map<string, Client>()
  const containers = new Map<string, ChildProcess>()
  let site: Site

  /** @returns the exchanges that h2 has not answered correctly */
  async function failures(waitMs: number): Promise<string[]> {
    // NAT mode has no delivery programs, which repair the checksum of a wildcard server's reply.
    const wildcard = title.includes('NAT') ? [] : [PORTS.wildcard]
    const ports = [PORTS.plain, ...wildcard, PORTS.container, ...(isBpf ? [PORTS.translated] : [])]
    const requests = PROTOCOLS.flatMap((protocol) =>
      site.addresses.flatMap((address) => ports.map((port) => `${protocol} ${address} ${port}`)),
    )
    const all = clients
      .entries()
      .flatMap(([name, ask]) =>
        requests.map(async (request) => `${name}, ${request}: ${await ask(`${request} ${waitMs}`)}`),
      )
    return (await Promise.all(all)).filter((result) => !result.endsWith(': h2'))
  }

  const setSender = (host: string, features: string) =>
    sh(
      site.lab,
      host,
      `ethtool -K eth0 ${features}; nsenter -n -t ${containers.get(host)!.pid} ethtool -K eth0 ${features}`,
    )

  async function setReceivers({ features, virtual }: Receiver): Promise<void> {
    for (const host of HOSTS) {
      await sh(site.lab, host, `ethtool -K eth0 ${features}; ethtool -K docker0 ${features}`)
      await sh(
        site.lab,
        'switch',
        `ethtool -K ${host} ${SENDERS[virtual.includes(host) ? 'all offloads' : 'no offload']}`,
      )
    }
  }

  beforeAll(async () => {
    site = await create(datapath)
    const { lab, addresses, nodeIps } = site
    const serve = (port: number, at: readonly string[]) => [...PEER, 'serve', 'h2', `${port}`, ...at]
    await sh(lab, 'h2', 'sysctl -qw net.ipv4.ip_nonlocal_bind=1 net.ipv6.ip_nonlocal_bind=1')
    lab.spawn('h2', serve(PORTS.plain, title.includes('node IP') ? nodeIps : addresses))
    lab.spawn('h2', serve(PORTS.wildcard, ['::']))
    if (isBpf) lab.spawn('h2', serve(PORTS.target, nodeIps))
    containers.set('h2', await addContainer(lab, 'h2', serve(PORTS.container, ['::'])))
    containers.set('h1', await addContainer(lab, 'h1', [...PEER, 'ask']))
    clients.set('outside client', clientOf(lab.spawn('client', [...PEER, 'ask'])))
    // Only the eBPF datapath places the clients on a node.
    if (isBpf) {
      clients.set('program on h1', clientOf(lab.spawn('h1', [...PEER, 'ask'])))
      clients.set('container on h1', clientOf(containers.get('h1')!))
    }
    await sh(lab, 'router', 'ethtool -K client tx off')
    // XDP_TX on a veth needs a peer that polls.
    if (config === XDP) await sh(lab, 'switch', 'for port in h1 h2; do ethtool -K $port gro on tx off; done')

    const services = PROTOCOLS.flatMap((protocol) => [
      { protocol, port: PORTS.plain },
      { protocol, port: PORTS.wildcard },
      { protocol, port: PORTS.container },
      ...(isBpf ? [{ protocol, port: PORTS.translated, targetPort: PORTS.target }] : []),
    ])
    // The lab's web server keeps h1 fit to own its address.
    services.push({ protocol: 'tcp', port: 80 }, { protocol: 'udp', port: HTTP3_PORT })
    for (const host of HOSTS) {
      writeConfig(lab, host, lab.paths(host).config, { services, ...config })
      await site.start(host)
    }
    await untilEligible(lab)
    await untilPasses(async () => expect(await failures(RETRY_AFTER_MS)).toEqual([]))
  })
  afterAll(async () => {
    // The lab does not know the containers' namespaces.
    for (const container of containers.values()) container.kill()
    await site.down()
  })

  it.for(receivers)('$title', tags, async (receiver) => {
    await setReceivers(receiver)
    for (const [entry, entryFeatures] of Object.entries(SENDERS)) {
      await setSender('h1', entryFeatures)
      for (const [backend, backendFeatures] of Object.entries(SENDERS)) {
        // A switch port without offloads makes all senders look the same to the next node.
        if (receiver.virtual.length === 0 && backend !== entry) continue
        await setSender('h2', backendFeatures)
        expect(await failures(LOST_AFTER_MS), `entry node: ${entry}; backend node: ${backend}`).toEqual([])
      }
    }
    expect((await site.lab.status('h1')).counters.redirected).toBeGreaterThan(0)
  })

  it('Caddy sends a large HTTP/3 response without checksum offload', { tags: 'long' }, async ({ skip }) => {
    skip(!canRunCaddy(), 'needs caddy, or micromamba to fetch it from conda-forge')
    const { lab, addresses } = site
    const { work } = lab.paths('h2')
    const { cert, key } = await makeCertificate(lab, 'h2', 'localhost')
    const body = randomBytes(BODY_BYTES)
    writeFileSync(join(work, 'large'), body)
    writeFileSync(join(work, 'small'), 'h2')
    await startCaddySite(lab, 'h2', `:${HTTP3_PORT} {\ntls ${cert} ${key}\nroot * ${work}\nfile_server\n}`)
    const download = async (address: string, file: string, waitMs: number): Promise<Buffer> => {
      const directory = mkdtempSync(join(work, 'download-'))
      const flags = ['--quiet', '--exit-on-all-streams-close', `--timeout=${waitMs}ms`, '--download', directory]
      const argv = http3Client([...flags, address, `${HTTP3_PORT}`, `https://localhost/${file}`])
      await lab.exec('client', argv, { timeoutMs: 10 * LOST_AFTER_MS })
      return readFileSync(join(directory, file))
    }
    await setReceivers(RECEIVERS[0]!)
    for (const host of HOSTS) await setSender(host, SENDERS['no offload'])
    const rule = `type filter hook output priority 0; udp sport ${HTTP3_PORT} meta length > ${lab.spec.mtu} counter`
    await sh(lab, 'h2', `nft 'table inet gso { chain sent { ${rule}; }; }'`)
    const errors = () => sh(lab, 'client', 'nstat -asz UdpInCsumErrors Udp6InCsumErrors')
    const errorsBefore = await errors()

    for (const address of addresses) {
      await untilPasses(async () => expect(String(await download(address, 'small', RETRY_AFTER_MS))).toBe('h2'))
      expect((await download(address, 'large', LOST_AFTER_MS)).equals(body), address).toBe(true)
    }
    // QUIC would repair a loss with single datagrams.
    expect(await errors()).toBe(errorsBefore)
    expect(await sh(lab, 'h2', 'nft list table inet gso'), 'GSO packets').toMatch(/packets [1-9]/u)
  })
})
