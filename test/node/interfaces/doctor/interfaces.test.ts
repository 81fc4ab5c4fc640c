/** Doctor findings about interfaces, tc filters, routes, tunnels and addresses. */
import { describe, expect, it } from 'vitest'
import { isLroEnabled } from '../../../../system/linux/ethtool.ts'
import { configSchema } from '../../../../node/base/config/keys.ts'
import {
  evaluateAddresses,
  type AddressFacts,
  evaluateFilters,
  evaluateRpFilter,
  evaluateAliasRoutes,
  evaluateLoopback,
  evaluateLro,
  type LoopbackFacts,
  evaluateTunnels,
  type LinkKind,
} from '../../../../node/interfaces/doctor/interfaces.ts'
import { config, like, said, link } from './findings.ts'

describe('filters', () => {
  const ours = `filter protocol ip pref 48100 bpf chain 0
filter protocol ip pref 48100 bpf chain 0 handle 0x1 dpr-bypass direct-action not_in_hw id 41 tag 8d jited
filter protocol ip pref 48101 u32 chain 0 fh 800::800 order 2048 key ht 800 bkt 0 terminal flowid not_in_hw
  match 0a010065/ffffffff at 16
	action order 1: mirred (Egress Redirect to device dpr0) stolen`
  const tunnels = `filter protocol ip pref 48099 bpf chain 0
filter protocol ip pref 48099 bpf chain 0 handle 0x1 dpr-udp direct-action not_in_hw id 42 tag 8e jited`
  it.each<[string, string, string]>([
    ['none', '', 'ok'],
    ['the filters of a running daemon', ours, 'ok'],
    ['the filters of a running daemon with UDP tunnels', `${tunnels}\n${ours}`, 'ok'],
    [
      'redirects elsewhere',
      ours.replace('device dpr0', 'device ifb0'),
      'problem: eth0 has a third-party tc filter at priority 48101',
    ],
    [
      'another program ahead',
      ours.replace('dpr-bypass', 'shaper'),
      'warning: eth0 has a third-party tc filter at priority 48100: all packets',
    ],
    [
      "a third-party filter at the fallback's priority",
      'filter protocol ip pref 48120 flower chain 0\nfilter protocol ip pref 48120 flower chain 0 handle 0x1',
      'warning: eth0 has a third-party tc filter at priority 48120: tunneled',
    ],
    [
      'a third-party filter that runs first',
      `filter protocol all pref 1 matchall chain 0\n${ours}`,
      'warning: eth0 has a third-party tc filter at priority 1 that runs before',
    ],
  ])('%s', (_name, listing, found) => {
    expect(said(evaluateFilters(new Map([['eth0', listing]]), 'dpr0'))).toEqual(like(found))
  })
  it('a tcx program', () => {
    const found = evaluateFilters(new Map([['eth0', ours]]), 'dpr0', { early: new Set(['eth0']) })
    expect(said(found)).toEqual(like('warning: eth0 has a third-party eBPF program (tcx) that runs before'))
  })
})

describe('reverse path filtering', () => {
  it.each<[string, number, number, string]>([
    ['not checked', 0, 0, 'ok'],
    ['strict for one', 0, 1, 'warning: eth0 has strict rp_filter'],
    ['strict for all', 1, 0, 'warning: eth0 has strict rp_filter'],
    ['strict for all but loose on the interface: the larger value applies', 1, 2, 'ok'],
  ])('%s', (_name, all, own, found) => {
    const paths = { all, own: new Map([['eth0', own]]) }
    expect(said(evaluateRpFilter(paths, 'tun'))).toEqual(like(found))
    expect(said(evaluateRpFilter(paths, 'bpf'))).toEqual(like('ok'))
  })
})

describe('offloads', () => {
  it.each<[string, string[], string]>([
    ['LRO is off', [], 'ok'],
    ['LRO is on', ['eth0'], 'warning: LRO is enabled on eth0'],
  ])('%s', (_name, merging, found) => {
    expect(said(evaluateLro(merging))).toEqual(like(found))
  })

  it('are not read from a missing interface', () => expect(isLroEnabled('dpr-none')).toBe(false))
})

describe('lo', () => {
  const steered: LoopbackFacts = {
    steered: ['10.1.0.101', '10.1.0.102'],
    onLoopback: ['127.0.0.1', '10.1.0.101', '10.1.0.102'],
    arp: [
      { interface: 'eth0', setting: 'arp_ignore', value: 1 },
      { interface: 'eth0', setting: 'arp_announce', value: 2 },
    ],
    networkManager: undefined,
  }
  it.each<[string, Partial<LoopbackFacts>, string]>([
    ['unchanged', {}, 'ok: VIPs and ARP sysctls are as the daemon set them'],
    ['no daemon runs', { steered: [], arp: [], onLoopback: [] }, 'ok: lo is not managed by NetworkManager'],
    [
      'a VIP was removed',
      { onLoopback: ['10.1.0.102'] },
      'problem: VIPs are missing from lo, so this host refuses connections to them: 10.1.0.101',
    ],
    [
      'an ARP sysctl was lowered',
      { arp: [{ interface: 'eth0', setting: 'arp_announce', value: 1 }] },
      'problem: arp_announce on eth0 was lowered to 1',
    ],
    ['NetworkManager looks on', { networkManager: '100 (connected (externally))\nlo\n' }, 'ok'],
    [
      'NetworkManager has a profile for lo',
      { networkManager: '100 (connected)\nmylo\n' },
      'warning: NetworkManager manages lo with profile mylo',
    ],
  ])('%s', (_name, facts, found) => {
    expect(said(evaluateLoopback({ ...steered, ...facts }))).toEqual(like(found))
  })
})

describe('alias address routes', () => {
  const ours = { type: 'local', dst: '251.0.113.7', dev: 'lo' }

  it.each<[string, Parameters<typeof evaluateAliasRoutes>[0], string]>([
    ['nothing there', [], '240.0.0.0/4 has no conflicting routes'],
    ["the daemon's own routes", [ours], '240.0.0.0/4 has no conflicting routes'],
    ['a container network', [ours, { dst: '240.10.0.0/16', dev: 'cni0' }], 'routes to 240.10.0.0/16 on cni0'],
    ['an address on another interface', [{ ...ours, dev: 'eth0' }], 'routes to 251.0.113.7 on eth0'],
  ])('%s', (_name, routes, found) => {
    expect(evaluateAliasRoutes(routes)).toEqual([expect.objectContaining({ found: expect.stringContaining(found) })])
  })
})

describe('tunnels', () => {
  it.each<[string, Partial<LinkKind>, string]>([
    ['the module is loaded but unused', { kind: 'ipip', isUp: false, local: 'any' }, 'ok'],
    ['a tunnel that terminates at any address', { kind: 'ipip', local: 'any' }, 'warning: IPIP tunnel tunl0 is up'],
    [
      'a tunnel that terminates at the node IP',
      { kind: 'ipip', local: '10.1.0.1' },
      'warning: IPIP tunnel tunl0 is up',
    ],
    ['a tunnel that terminates at another address', { kind: 'ipip', local: '10.9.0.1' }, 'ok'],
    ['another kind of tunnel', { kind: 'gre', local: '10.1.0.1' }, 'ok'],
  ])('%s', (_name, facts, found) => {
    const attachment = { interface: 'eth0', ifindex: 2, segment: 'a', mac: '', mtu: 1_500, up: true, prefixLength: 24 }
    expect(said(evaluateTunnels([link('tunl0', facts)], [{ ...attachment, address: '10.1.0.1' }]))).toEqual(like(found))
  })

  it("on Kubernetes, warns about Calico's tunnel only without UDP tunnels", () => {
    const kubernetes = configSchema.shape.kubernetes.parse({})
    const calico = [link('tunl0', { kind: 'ipip' })]
    expect(evaluateTunnels(calico, [], { kubernetes, tunnels: 'udp' })).toMatchObject([{ status: 'ok' }])
    expect(evaluateTunnels(calico, [], { kubernetes, tunnels: 'ip' })).toMatchObject([
      { status: 'warning', remedy: expect.stringContaining('set tunnels: udp') },
    ])
    expect(evaluateTunnels(calico, [], { tunnels: 'udp' })).toMatchObject([{ status: 'warning' }])
  })
})

describe('addresses', () => {
  const on = (name: string, address: string) => ({ links: [{ name, addresses: [{ address, prefixLength: 32 }] }] })
  it.each<[string, Partial<AddressFacts>, string]>([
    ['free', on('eth0', '10.1.0.1'), 'ok'],
    ['VIPs on lo', on('lo', '10.1.0.101'), 'ok'],
    [
      'on another interface',
      on('eth0', '10.1.0.102'),
      'problem: 10.1.0.102 is configured on eth0 and is inside publishedRanges',
    ],
    ['held by keepalived', { ...on('eth0', '10.1.0.101'), hasKeepalived: true }, 'warning: 10.1.0.101 is configured'],
    [
      "the subnet's broadcast address is a VIP",
      { links: [{ name: 'eth0', addresses: [{ address: '10.1.0.1', prefixLength: 24 }] }], published: ['10.1.0.255'] },
      'problem: 10.1.0.255 is both a VIP and the broadcast address of eth0',
    ],
    ['a gateway is a VIP', { gateways: ['10.1.0.101'] }, 'problem: 10.1.0.101 is both a VIP and a gateway'],
    [
      'a gateway is inside the VIP ranges',
      { gateways: ['10.1.0.97'] },
      'warning: 10.1.0.97, a gateway of this host, is inside',
    ],
    ['a DNS resolver is a VIP', { resolvers: ['10.1.0.101'] }, 'ok'],
    ["a DNS resolver is a peer's VIP", { ...on('lo', '10.1.0.102'), resolvers: ['10.1.0.102'] }, 'ok'],
    [
      'a DNS resolver is a VIP, without localClients',
      { resolvers: ['10.1.0.101'], localClientsObstacle: 'localClients is false' },
      'problem: 10.1.0.101 is both a VIP and a DNS resolver',
    ],
    [
      'a DNS server without eBPF uses its VIP',
      { resolvers: ['10.1.0.101'], localClientsObstacle: 'no eBPF', servesDns: () => true },
      'warning: 10.1.0.101 is both a VIP and a DNS resolver',
    ],
    ['others outside', { gateways: ['10.1.0.254'], resolvers: ['127.0.0.53', 'fe80::1'] }, 'ok'],
  ])('%s', (_name, facts, found) => {
    const { published, publishedRanges } = config()
    const host = { published, publishedRanges, device: 'dpr0', links: [], gateways: [], resolvers: [] }
    expect(said(evaluateAddresses({ ...host, ...facts }))).toEqual(like(found))
  })
})
