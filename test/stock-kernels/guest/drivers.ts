/**
 * Checks on the drivers of physical NICs. Three hosts on one segment have one driver each. The cluster is started once
 * for each forwarding mode, with a different datapath on each host. Every host is then the entry node and the backend
 * node of an upload and a download, for both address families, with offloads on and off.
 */
import assert from 'node:assert/strict'
import type { PathJson } from '../../../node/base/schema/control-api.ts'
import { untilPasses } from '../../patience.ts'
import { exchange, type Check, type Machine } from './checks.ts'
import { nicsOf, portOf } from './nics.ts'
import { nodeIpv6Of, type AddressKind, type Stage } from './stage.ts'
import { Kept } from './traffic.ts'

export const DRIVERS = ['igb', 'e1000e', 'vmxnet3'] as const
const HOSTS = ['h1', 'h2', 'h3'] as const
/** Pairs of an entry node and a backend node. */
const PAIRS = HOSTS.map((host, i) => [host, HOSTS[(i + 1) % HOSTS.length]!] as const)
const TRANSFER_BYTES = 1_000_000
/** ethtool's names for switching an offload, and for showing it. */
const OFFLOADS = {
  rx: 'rx-checksumming',
  tx: 'tx-checksumming',
  sg: 'scatter-gather',
  tso: 'tcp-segmentation-offload',
  gso: 'generic-segmentation-offload',
  gro: 'generic-receive-offload',
} as const
/** The igb driver offers these, but QEMU's igb sends such packets unsegmented. */
const TUNNEL_OFFLOADS = ['ipxip4', 'ipxip6', 'udp_tnl', 'udp_tnl-csum'].map((name) => `tx-${name}-segmentation off`)
/** QEMU's Intel NICs look for the checksum after the first IP header, and ignore the offset that the driver gives. */
const BLIND_TO_TUNNELS: readonly string[] = ['igb', 'e1000e']

type Datapath = 'tc' | 'xdp' | 'tun'

interface Mode {
  readonly settings: Readonly<Record<string, unknown>>
  /** What every node must report about its paths. */
  readonly path: Pick<PathJson, 'encrypted' | 'tunnelPort'> & { mode: 'mac' | 'ipip' | 'nat' }
  readonly addresses: readonly AddressKind[]
  /** The cluster's only VIP, and its owner. By default, every host has VIPs. */
  readonly owner?: { host: string; vip: string }
}

const VIPS = ['published', 'published6'] as const
const NODE_IPS = ['own', 'own6'] as const
const [IPIP, UDP, WIREGUARD] = [
  { mode: 'ipip', encrypted: false },
  { mode: 'ipip', encrypted: false, tunnelPort: 7_600 },
  { mode: 'ipip', encrypted: true },
] as const

const MODES = {
  'MAC rewriting': { settings: {}, path: { mode: 'mac', encrypted: false }, addresses: VIPS },
  IPIP: { settings: { addressing: 'ipip' }, path: IPIP, addresses: VIPS },
  'UDP tunnels': { settings: { addressing: 'ipip', tunnels: 'udp' }, path: UDP, addresses: VIPS },
  WireGuard: { settings: { encryption: 'all' }, path: WIREGUARD, addresses: VIPS },
  'node-IP mode with UDP tunnels': {
    settings: { publishNodeAddress: true, tunnels: 'udp' },
    path: UDP,
    addresses: NODE_IPS,
  },
  'node-IP mode with WireGuard': {
    settings: { publishNodeAddress: true, encryption: 'all' },
    path: WIREGUARD,
    addresses: NODE_IPS,
  },
  'NAT mode': {
    settings: { addressing: 'nat', publishedRanges: ['10.1.0.101/32'], load: { source: 'flows' } },
    path: { mode: 'nat', encrypted: false },
    addresses: ['published'],
    owner: { host: 'h1', vip: '10.1.0.101' },
  },
} as const satisfies Record<string, Mode>

/** A forwarding mode, and the datapath of each host. */
type Row = readonly [mode: keyof typeof MODES, ...datapaths: [Datapath, Datapath, Datapath]]

/** Each datapath meets each mode and each driver. e1000e has no native XDP, and NAT mode needs the TUN datapath. */
const ROWS: readonly Row[] = [
  ['node-IP mode with UDP tunnels', 'tc', 'tun', 'xdp'],
  ['node-IP mode with WireGuard', 'xdp', 'tun', 'tc'],
  ['NAT mode', 'tun', 'tun', 'tun'],
  ['MAC rewriting', 'xdp', 'tc', 'tun'],
  ['IPIP', 'tc', 'tun', 'xdp'],
  ['UDP tunnels', 'xdp', 'tun', 'tc'],
  ['WireGuard', 'tun', 'tc', 'xdp'],
]

const STACKED_ROWS: readonly Row[] = [
  ['MAC rewriting', 'tc', 'tun', 'tc'],
  ['IPIP', 'tun', 'tc', 'tun'],
]

const BUILD: Check = {
  name: `the hosts use the drivers ${DRIVERS.join(', ')}`,
  run: async (machine) => {
    const stage = await machine.build()
    for (const [i, host] of HOSTS.entries()) {
      await stage.run(host, `ip address add ${nodeIpv6Of(host)}/64 dev eth0 nodad`)
      for (const nic of nicsOf(machine.wiring)) {
        assert.match(await stage.run(host, `ethtool -i ${nic}`), new RegExp(`^driver: ${DRIVERS[i]}$`, 'mu'))
        if (DRIVERS[i] === 'igb') await stage.run(host, `ethtool -K ${nic} ${TUNNEL_OFFLOADS.join(' ')}`)
      }
    }
  },
}

export const driverChecks = (): Check[] => [BUILD, ...ROWS.flatMap(checksOf)]

export const vlanChecks = (): Check[] => [BUILD, ...STACKED_ROWS.flatMap(checksOf)]

export const bondChecks = (): Check[] => [
  BUILD,
  ...STACKED_ROWS.flatMap((row) => [
    ...checksOf(row),
    { name: `${row[0]}: no connection is lost when the active links fail`, run: failActiveLinks },
  ]),
]

function checksOf([name, ...datapaths]: Row): Check[] {
  const mode: Mode = MODES[name]
  const hosts = DRIVERS.map((driver, i) => `${datapaths[i]} on ${driver}`).join(', ')
  return [
    { name: `${name}: starts with ${hosts}`, run: ({ stage }) => restart(stage, mode, datapaths) },
    ...(['on', 'off'] as const).map((offloads) => ({
      name: `${name}: transfers with offloads ${offloads}`,
      run: async (machine: Machine) => {
        await setOffloads(machine, mode, offloads)
        await transfer(machine.stage, mode)
      },
    })),
  ]
}

async function restart(stage: Stage, { settings, owner }: Mode, datapaths: readonly Datapath[]): Promise<void> {
  const datapathOf = (host: string): Datapath => datapaths[HOSTS.findIndex((name) => name === host)]!
  await stage.stop()
  await stage.start(HOSTS, (host) => ({
    ...settings,
    ...(owner !== undefined && { published: host === owner.host ? [owner.vip] : [] }),
    ...('publishNodeAddress' in settings && { nodeAddressIpv6: nodeIpv6Of(host) }),
    datapath: datapathOf(host) === 'tun' ? { engine: 'tun' } : { hook: datapathOf(host) },
  }))
  for (const host of HOSTS) {
    const { datapath, hook, encryption } = await stage.lab.status(host)
    assert.equal(datapath === 'tun' ? datapath : hook, datapathOf(host), host)
    // `ip` calls the generic mode xdpgeneric.
    assert.equal((await stage.run(host, 'ip link show eth0')).includes(' xdp '), datapathOf(host) === 'xdp', host)
    if ('encryption' in settings) assert.equal(encryption?.by, 'kernel')
  }
}

async function setOffloads({ stage, wiring }: Machine, { path }: Mode, state: 'on' | 'off'): Promise<void> {
  for (const [i, host] of HOSTS.entries()) {
    const lacking =
      path.mode === 'ipip' && !path.encrypted && BLIND_TO_TUNNELS.includes(DRIVERS[i]!) ? ['tx', 'tso'] : []
    const stateOf = (name: string): string => (lacking.includes(name) ? 'off' : state)
    const changes = Object.keys(OFFLOADS).map((name) => `${name} ${stateOf(name)}`)
    for (const nic of nicsOf(wiring)) {
      const features = await stage.run(host, `ethtool -K ${nic} ${changes.join(' ')} >&2; ethtool -k ${nic}`)
      for (const [name, shown] of Object.entries(OFFLOADS))
        assert.ok(features.includes(`\n${shown}: ${stateOf(name)}`), `${host}: ${shown}`)
    }
  }
  // Some drivers reset the link for this change.
  await untilPasses(() =>
    stage.run('router', HOSTS.map((host) => `ping -c 1 -W 1 ${stage.lab.host(host).address}`).join(' && ')),
  )
  await stage.untilReady()
}

async function transfer(stage: Stage, { path, addresses, owner }: Mode): Promise<void> {
  const before = await checksumErrors(stage)
  const pairs =
    owner === undefined ? PAIRS : HOSTS.filter((host) => host !== owner.host).map((host) => [owner.host, host] as const)
  for (const [entry, backend] of pairs) {
    await untilPasses(async () => {
      const { mode, encrypted, tunnelPort, open } = (await stage.lab.status(entry)).paths.find(
        ({ name }) => name === backend,
      )!
      assert.deepEqual({ mode, encrypted, tunnelPort, open }, { tunnelPort: undefined, ...path, open: true })
    })
    for (const address of addresses) {
      console.error(`${entry} to ${backend}, ${address}`)
      await exchange(stage, entry, backend, path.mode, address, TRANSFER_BYTES)
    }
  }
  // Retransmissions would hide corrupted packets from the client.
  assert.deepEqual(await checksumErrors(stage), before)
}

async function checksumErrors(stage: Stage): Promise<Record<string, string>> {
  const errors: Record<string, string> = {}
  for (const node of [...HOSTS, 'client']) {
    const [names, values] = (await stage.run(node, 'grep ^Tcp: /proc/net/snmp'))
      .split('\n')
      .map((line) => line.split(' '))
    errors[node] = values![names!.indexOf('InCsumErrors')]!
    assert.match(errors[node], /^\d+$/u)
  }
  return errors
}

/** Disables the switch port of each host's active NIC in turn, while connections pass through all hosts. */
async function failActiveLinks({ stage }: Machine): Promise<void> {
  const connections = await Promise.all(PAIRS.map(([entry, backend]) => stage.connection(entry, backend)))
  const kept = new Kept(connections)
  for (const host of HOSTS) {
    const activeNic = async (): Promise<string | undefined> =>
      /active_slave (\w+)/u.exec(await stage.run(host, 'ip -details link show eth0'))?.[1]
    const failed = (await activeNic())!
    await stage.run('switch', `ip link set ${portOf(host, failed)} down`)
    await untilPasses(async () => assert.equal(await activeNic(), failed === 'nic0' ? 'nic1' : 'nic0'))
    await kept.goOn()
    await stage.run('switch', `ip link set ${portOf(host, failed)} up`)
  }
  await kept.end()
  await stage.untilReady()
  for (const [entry, backend] of PAIRS) (await stage.connection(entry, backend)).close()
}
