/** Table-driven tests of the `dpr doctor` checks: host state in, findings out. */
import { chmodSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { servicesOf } from '../../../node/services/table.ts'
import { DatapathError } from '../../../datapath/errors.ts'
import { isLroEnabled } from '../../../datapath/linux/ethtool.ts'
import { parseConfig } from '../../../node/config/config.ts'
import { evaluateAnycast, type AnycastFacts } from '../../../node/doctor/anycast.ts'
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
} from '../../../node/doctor/interfaces.ts'
import {
  datapathHere,
  evaluateBpfDatapath,
  type BpfFacts,
  evaluateKernel,
  evaluatePrivileges,
  type Rights,
} from '../../../node/doctor/kernel.ts'
import { resultsOfError, type CheckResult } from '../../../node/doctor/check.ts'
import { nftTables } from '../../../node/firewall/nft-rules.ts'
import { evaluateBridges, evaluateFirewall, type BridgeFacts } from '../../../node/doctor/firewall.ts'
import { iptablesTables } from '../../../node/firewall/iptables-rules.ts'
import { evaluateInterfaces, readConfiguration } from '../../../node/doctor/configuration.ts'
import { evaluateGossipPort, evaluateServers, listenersIn, type Listener } from '../../../node/doctor/listeners.ts'
import { evaluateNodeRelease, readReleaseDay, releaseLine } from '../../../node/doctor/node-release.ts'
import { evaluateSelinux, type SelinuxFacts } from '../../../node/doctor/selinux.ts'
import { scratchDirectory } from '../../scratch.ts'
import { HOST_ATTACHMENT } from '../members.ts'

/** Findings as `problem: what was found`; each one that is not ok says what to do. */
function said(judgements: readonly CheckResult[]): string[] {
  for (const { status, remedy = '' } of judgements) expect(remedy !== '').toBe(status !== 'ok')
  return judgements.map(({ status, found }) => `${status}: ${found}`)
}

const like = (...parts: string[]) => parts.map((part) => expect.stringContaining(part) as string)

const config = (more = '') =>
  parseConfig(
    'name: h1\nnodeAddress: 10.1.0.1\npublishedRanges: [10.1.0.96/28]\npublished: [10.1.0.101]\n' +
      `services: [{ protocol: tcp, port: 80 }]\n${more}`,
    'test',
  )

describe('rights', () => {
  it.each<[string, Partial<Rights>, string[]]>([
    ['all', {}, []],
    ['a file system that is mounted read-only', { sysctlsWritable: false }, ['problem: /proc/sys/net is not writable']],
    [
      'no eBPF capabilities: reduced features',
      { missing: ['CAP_BPF', 'CAP_SYS_ADMIN'] },
      ['warning: CAP_BPF is missing: all packets'],
    ],
    [
      'no eBPF capabilities with the eBPF datapath required',
      { missing: ['CAP_BPF', 'CAP_PERFMON', 'CAP_SYS_ADMIN'], engine: 'bpf' },
      ['problem: CAP_BPF is missing', 'problem: CAP_PERFMON is missing'],
    ],
    [
      "no capability to find the previous daemon's programs",
      { missing: ['CAP_SYS_ADMIN'] },
      ['warning: CAP_SYS_ADMIN is missing: redirected connections stall'],
    ],
    [
      'missing capabilities that only the eBPF datapath needs',
      { missing: ['CAP_SYS_ADMIN', 'CAP_PERFMON'], engine: 'tun' },
      [],
    ],
    ['a kernel that has only CAP_SYS_ADMIN', { missing: ['CAP_BPF', 'CAP_PERFMON'], engine: 'bpf' }, []],
    ['no precedence', { missing: ['CAP_SYS_NICE'] }, ['warning: CAP_SYS_NICE is missing']],
  ])('%s', (_name, facts, found) => {
    expect(said(evaluatePrivileges({ missing: [], sysctlsWritable: true, engine: 'auto', ...facts }))).toEqual(
      like(...found),
    )
  })
})

describe('kernel', () => {
  const failure = new DatapathError('E_HOST_COMMAND', 'tc qdisc add dev lo clsact: Unknown qdisc', 'Load it.')
  it.each<[string, Parameters<typeof evaluateKernel>[0], string]>([
    ['supports everything', {}, 'ok: TUN device, clsact'],
    ['lacks a module', { failure }, 'problem: tc qdisc add dev lo clsact: Unknown qdisc'],
    [
      'rejects eBPF programs',
      { refusal: 'not permitted' },
      'warning: the kernel rejects eBPF classifiers (not permitted)',
    ],
  ])('%s', (_name, facts, found) => {
    expect(said(evaluateKernel(facts))).toEqual(like(found))
  })
})

describe('the eBPF datapath', () => {
  const words = [
    '; struct packet packet; @ dpr.bpf.c:590',
    '; if (a == b) { @ dpr.bpf.c:606',
    '2208: (79) r1 = *(u64 *)(r10 -184)    ; R1=fp-64 R10=fp0 fp-184=fp-64',
    ';  @ dpr.bpf.c:0',
    'R1 pointer comparison prohibited',
    'processed 915 insns (limit 1000000) max_states_per_insn 3',
  ]
  const refusal = new DatapathError('E_NO_BPF', `cannot load: Invalid argument\n${words.join('\n')}`, 'Do.')
  it.each<[string, string, Partial<BpfFacts>, string]>([
    ['selected by default, and the programs load', '', {}, 'ok: the eBPF programs load (Linux 6.1.0-13)'],
    ['configured, and loads', 'engine: bpf', {}, 'ok: the eBPF programs load (Linux 6.1.0-13)'],
    [
      'not selected, but the programs would load',
      'engine: tun',
      {},
      'ok: the eBPF datapath would work on this host (Linux 6.1.0-13)',
    ],
    ['refused', 'engine: bpf', { refusal }, 'problem: cannot load: Invalid argument (Linux 6.1.0-13)'],
    ['refused by default', '', { refusal }, 'warning: falling back to the slower TUN datapath: cannot load'],
    [
      'rejected, but not selected',
      'engine: tun',
      { refusal },
      'ok: the eBPF datapath would not work on this host: cannot load: Invalid',
    ],
    ['interpreted', '', { jit: 0 }, 'warning: the eBPF programs load, but run slowly'],
    [
      'ruled out by the configuration',
      'workers: 2',
      { refusal },
      'ok: datapath.workers is 2, which requires the TUN datapath; nothing',
    ],
    [
      'rejected by an unusual kernel',
      'engine: bpf',
      { refusal, release: '5.4.0', jit: 0, hasBtf: false },
      'problem: cannot load: Invalid argument (Linux 5.4.0; eBPF JIT is off; no kernel BTF)',
    ],
  ])('%s', (_name, datapath, facts, found) => {
    const kernel = { refusal: undefined, release: '6.1.0-13', jit: 1, hasBtf: true }
    const [judgement] = evaluateBpfDatapath({ ...kernel, config: config(`datapath: { ${datapath} }`), ...facts })
    expect(`${judgement!.status}: ${judgement!.found}`).toContain(found)
    // The verifier's words are for whoever wants the engine.
    const isRefused = facts.refusal !== undefined && /^(?:problem|warning)/u.test(found)
    expect(judgement!.details).toEqual(
      isRefused ? ['if (a == b) { @ dpr.bpf.c:606', 'R1 pointer comparison prohibited'] : undefined,
    )
  })
})

describe('datapath selection', () => {
  const refusal = new DatapathError('E_NO_LIBBPF', 'missing', 'Install it.')
  it.each<[string, string, DatapathError | undefined, 'tun' | 'bpf']>([
    ['eBPF by default if it works', '', undefined, 'bpf'],
    ['TUN by default if eBPF fails', '', refusal, 'tun'],
    ['as configured, even if it cannot start', 'datapath: { engine: bpf }', refusal, 'bpf'],
    ['as configured, even if eBPF would work', 'datapath: { engine: tun }', undefined, 'tun'],
    ['TUN for several workers', 'datapath: { workers: 2 }', undefined, 'tun'],
    ['eBPF for workers: auto', 'datapath: { workers: auto }', undefined, 'bpf'],
    ['TUN if the bypass is off', 'datapath: { bypass: false }', undefined, 'tun'],
  ])('%s', (_name, more, refusal, datapath) => {
    expect(datapathHere(config(more), refusal)).toBe(datapath)
  })

  it('TUN with addressing nat', () => {
    expect(datapathHere({ ...config(), addressing: 'nat' }, undefined)).toBe('tun')
  })
})

describe('interfaces', () => {
  it.each([
    ['10.1.0.0/24', []],
    ['10.1.0.1/32', ['warning: eth0 has 10.1.0.1/32, so no peer appears to share its L2 segment']],
  ])('on segment %s', (segment, more) => {
    const found = evaluateInterfaces([{ ...HOST_ATTACHMENT, interface: 'eth0', address: '10.1.0.1', segment }], true)
    expect(said(found)).toEqual(like('ok', ...more))
  })
})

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
    expect(said(evaluateRpFilter({ all, own: new Map([['eth0', own]]) }))).toEqual(like(found))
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

const link = (name: string, facts: Partial<LinkKind> = {}): LinkKind => ({
  name,
  isUp: true,
  kind: undefined,
  local: undefined,
  isFiltered: false,
  ...facts,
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
    ['a gateway is a VIP', { gateways: ['10.1.0.101'] }, 'problem: 10.1.0.101 is both a VIP and a gateway'],
    [
      'a gateway is inside the VIP ranges',
      { gateways: ['10.1.0.97'] },
      'warning: 10.1.0.97, a gateway of this host, is inside',
    ],
    ['a DNS resolver is a VIP', { resolvers: ['10.1.0.101'] }, 'problem: 10.1.0.101 is both a VIP and a DNS resolver'],
    ['others outside', { gateways: ['10.1.0.254'], resolvers: ['127.0.0.53', 'fe80::1'] }, 'ok'],
  ])('%s', (_name, facts, found) => {
    const { published, publishedRanges } = config()
    const host = { published, publishedRanges, device: 'dpr0', links: [], gateways: [], resolvers: [] }
    expect(said(evaluateAddresses({ ...host, ...facts }))).toEqual(like(found))
  })
})

const saved = (policies: string, ...rules: string[]) =>
  iptablesTables(`*filter\n${policies}\n${rules.join('\n')}`, 'table ip')
const CLOSED = ':INPUT DROP [0:0]'
const GOSSIP = '-A INPUT -p tcp -m tcp --dport 7600 -j ACCEPT'
const translating = iptablesTables('*nat\n:PREROUTING ACCEPT\n-A PREROUTING -p tcp --dport 80 -j DNAT', 'table ip')

/** Rule `meta nfproto ipv6 fib saddr . mark . iif oif missing drop` of firewalld, as nft 1.0.6 lists it. */
const FIREWALLD = nftTables(`{"nftables": [
  {"chain": {"family": "inet", "table": "firewalld", "name": "filter_PREROUTING", "hook": "prerouting", "policy": "accept"}},
  {"rule": {"family": "inet", "table": "firewalld", "chain": "filter_PREROUTING", "expr": [
    {"match": {"op": "==", "left": {"meta": {"key": "nfproto"}}, "right": "ipv6"}},
    {"match": {"op": "==", "left": {"fib": {"result": "oif", "flags": ["saddr", "mark", "iif"]}}, "right": false}},
    {"drop": null}]}}]}`)

describe('firewall', () => {
  const web = (name: string) => `-A INPUT -i ${name} -p tcp -m tcp --dport 80 -j ACCEPT`
  const noTunnels = [':OUTPUT ACCEPT [0:0]', '-A OUTPUT -p ipencap -j DROP'] as const
  it.each<[string, ReturnType<typeof saved>, string, string[]]>([
    ['none', [], '', ['ok']],
    ['open on the client-facing interface', saved(CLOSED, GOSSIP, web('eth0')), '', ['ok']],
    ['gossip is closed', saved(CLOSED, web('eth0')), '', ['problem: table ip filter, chain INPUT, drops gossip']],
    [
      'the service is closed',
      saved(CLOSED, GOSSIP),
      '',
      ['problem: table ip filter, chain INPUT, drops all new connections to tcp/80'],
    ],
    [
      'open on the TUN device only',
      saved(CLOSED, GOSSIP, web('dpr0')),
      '',
      ['warning: table ip filter, chain INPUT, drops connections to tcp/80 that arrive on eth0 (to 10.1.0.101)'],
    ],
    [
      'the service is exempt from conntrack, and untracked packets are accepted',
      [
        ...iptablesTables('*raw\n:PREROUTING ACCEPT\n-A PREROUTING -p tcp --dport 80 -j CT --notrack', 'table ip'),
        ...saved(CLOSED, GOSSIP, '-A INPUT -m conntrack --ctstate UNTRACKED -j ACCEPT'),
      ],
      '',
      ['ok'],
    ],
    [
      'untracked packets are accepted, but the service is tracked',
      saved(CLOSED, GOSSIP, '-A INPUT -m conntrack --ctstate UNTRACKED -j ACCEPT'),
      '',
      ['drops all new connections to tcp/80'],
    ],
    ['the server is in a container', [...saved(CLOSED, GOSSIP), ...translating], '', ['ok']],
    ['tunnels are dropped', saved(...noTunnels), '', ['warning: table ip filter, chain OUTPUT, drops tunnel packets']],
    ['tunnels are dropped with addressing ipip', saved(...noTunnels), 'addressing: ipip', ['problem: table ip filter']],
    ['tunnels are dropped but not used', saved(...noTunnels), 'addressing: mac', ['ok']],
    [
      'incoming tunnel packets never reach the input hook',
      saved(':INPUT ACCEPT', '-A INPUT -p ipencap -j DROP'),
      '',
      ['ok'],
    ],
  ])('%s', (_name, tables, more, found) => {
    const facts = { tables, attachments: ['eth0'], device: 'dpr0', isTransparent: true, config: config(more) }
    expect(said(evaluateFirewall(facts))).toEqual(like(...found))
  })

  it('gossip from IPv6-only nodes arrives at the IPv6 address', () => {
    const accept = GOSSIP.replace('-A INPUT', '-A INPUT -d 10.1.0.1/32')
    const tables = iptablesTables(`*filter\n${CLOSED}\n${accept}`, 'table inet', 'inet')
    const host = { tables, attachments: ['eth0'], device: 'dpr0', isTransparent: true } as const
    const judge = (nodeAddressIpv6: string | undefined) =>
      said(evaluateFirewall({ ...host, config: { ...config(), services: [], nodeAddressIpv6 } }))
    expect(judge(undefined)).toEqual(like('ok'))
    expect(judge('2001:db8::1')).toEqual(
      like('drops gossip from other nodes (tcp/7600 on eth0) over IPv6, which IPv6-only nodes need'),
    )
  })

  it('IPv6 in IPv4 tunnels uses a separate protocol number', () => {
    const tables = saved(':OUTPUT ACCEPT [0:0]', '-A OUTPUT -p ipv6 -j DROP')
    const more = { ...config(), publishedRanges: ['2001:db8::/64'] }
    const host = { tables, attachments: ['eth0'], device: 'dpr0', isTransparent: true } as const
    expect(said(evaluateFirewall({ ...host, config: config() }))).toEqual(like('ok'))
    const found = 'drops tunnel packets to nodes in other L2 segments (outbound IP protocol 41 on eth0)'
    expect(said(evaluateFirewall({ ...host, config: more }))).toEqual(like(found))
  })

  const nodeIp = {
    ...config(),
    publishNodeAddress: true,
    nodeAddressIpv6: '2001:db8::1',
    publishedRanges: [],
    published: [],
  }
  const ipv6Vips = { ...config(), publishedRanges: ['2001:db8::100/120'], published: ['2001:db8::101'] }
  const saved6 = (...rules: string[]) =>
    iptablesTables(`*filter\n${CLOSED}\n${[GOSSIP, ...rules].join('\n')}`, 'table ip6', 'ip6')
  const to = (address: string) => `-A INPUT -d ${address} -p tcp -m tcp --dport 80 -j ACCEPT`
  it.each<[string, ReturnType<typeof saved>, ReturnType<typeof config>, string, string]>([
    [
      'a rule names the interface',
      saved(CLOSED, GOSSIP, web('eth0')),
      config(),
      'ok',
      'problem: table ip filter, chain INPUT, drops all new',
    ],
    [
      'a rule names the node IP',
      saved(CLOSED, GOSSIP, to('10.1.0.1/32')),
      nodeIp,
      'ok',
      'arrive on dpr0 (to 250.1.0.1)',
    ],
    [
      '240.0.0.0/4 is dropped',
      saved(':INPUT ACCEPT', '-A INPUT -d 240.0.0.0/4 -j DROP'),
      nodeIp,
      'ok',
      '(to 250.1.0.1)',
    ],
    ['a rule names the IPv6 node IP', saved6(to('2001:db8::1/128')), nodeIp, 'ok', '(to a001:db8::1)'],
    [
      'only IPv6 VIPs exist, and they are open',
      [...saved(CLOSED, GOSSIP), ...saved6(to('2001:db8::100/120'))],
      ipv6Vips,
      'ok',
      'ok',
    ],
    ['another IPv6 range is open', saved6(to('2001:db8::200/120')), ipv6Vips, 'drops all new', 'drops all new'],
    ['firewalld filters IPv6 reverse paths, without IPv6 service addresses', FIREWALLD, config(), 'ok', 'ok'],
    [
      'firewalld filters IPv6 reverse paths, with IPv6 VIPs',
      FIREWALLD,
      ipv6Vips,
      'ok',
      'problem: table inet firewalld, chain filter_PREROUTING',
    ],
    [
      'firewalld filters IPv6 reverse paths, in node-IP mode',
      FIREWALLD,
      nodeIp,
      'ok',
      'drops IPv6 connections that arrive on dpr0',
    ],
  ])('with and without transparent delivery: %s', (_name, tables, used, transparent, otherwise) => {
    const judge = (isTransparent: boolean) =>
      said(evaluateFirewall({ tables, attachments: ['eth0'], device: 'dpr0', isTransparent, config: used }))
    expect(judge(true)).toEqual(like(transparent))
    expect(judge(false)).toEqual(like(otherwise))
  })

  it('IPv6 is closed in node-IP mode', () => {
    const facts = { tables: saved6(), attachments: ['eth0'], device: 'dpr0', isTransparent: true, config: nodeIp }
    expect(said(evaluateFirewall(facts))).toEqual(
      like('warning: table ip6 filter, chain INPUT, drops connections to tcp/80 that arrive on eth0 (to 2001:db8::1)'),
    )
  })
})

describe('bridges', () => {
  const closed = saved(':FORWARD DROP [0:0]')
  it.each<[string, Partial<BridgeFacts>, string[]]>([
    [
      'bridge netfilter with a closed firewall',
      { isFiltered: true, tables: closed },
      ['warning: br0 is a bridge with bridge netfilter enabled: table ip filter, chain FORWARD, drops tcp/80'],
    ],
    [
      'bridge netfilter enabled only on this bridge',
      { links: [link('br0', { kind: 'bridge', isFiltered: true })], tables: closed },
      ['warning: br0'],
    ],
    ['a DNAT rule to a container', { isFiltered: true, tables: translating }, ['rewrites tcp/80 before DPR sees it']],
    ['no firewall', { isFiltered: true }, []],
    ['frames pass none', { tables: closed }, []],
    ['no bridge', { isFiltered: true, tables: closed, links: [link('br0')] }, []],
    ['a bridge that DPR does not use', { isFiltered: true, tables: closed, attachments: ['eth0'] }, []],
  ])('%s', (_name, facts, found) => {
    const services = servicesOf(config())
    const host = {
      attachments: ['br0'],
      device: 'dpr0',
      links: [link('br0', { kind: 'bridge' })],
      tables: [],
      services,
    }
    expect(said(evaluateBridges({ ...host, isFiltered: false, ...facts }))).toEqual(like(...found))
  })
})

describe('listeners', () => {
  const at = (address: string, port = 80): Listener => ({ protocol: 'tcp', address, port })

  it('are read from /proc/net', () => {
    const lines = [
      '  sl  local_address rem_address   st tx_queue',
      '   0: 0100010A:0050 00000000:0000 0A 00000000:00000000',
      '   1: 0100010A:0050 0900090A:C3A2 01 00000000:00000000',
      '   2: 00000000000000000000000000000000:1DB0 00000000000000000000000000000000:0000 0A 0',
      '   3: 0000000000000000FFFF00000100007F:0019 00000000000000000000000000000000:0000 0A 0',
      '   4: 00000000000000000000000001000000:0016 00000000000000000000000000000000:0000 0A 0',
    ]
    expect(listenersIn(lines.join('\n'), 'tcp')).toEqual([
      at('10.1.0.1'),
      { ...at('*', 7_600), ipv6: true },
      at('127.0.0.1', 25),
      { ...at('::1', 22), ipv6: true },
    ])
  })

  it.each<[string, Listener[], boolean, string]>([
    ['the gossip port is free', [at('*')], false, 'ok: 7600 is free'],
    ['another process holds the port', [at('*', 7_600)], false, 'problem: another process is listening on port 7600'],
    ['another process uses the port on another address', [at('127.0.0.1', 7_600)], false, 'ok: 7600 is free'],
    ['the daemon holds the port', [at('10.1.0.1', 7_600)], true, 'ok: 7600 (the daemon is running)'],
  ])('%s', (_name, listeners, isDaemonAlive, found) => {
    expect(said(evaluateGossipPort(listeners, config(), isDaemonAlive))).toEqual([found])
  })

  it.each<[string, Listener[], ReturnType<typeof saved>, string]>([
    ['a server on all addresses', [at('*')], [], 'ok'],
    [
      "a server only on this node's VIPs",
      [at('10.1.0.101')],
      [],
      'warning: the server for tcp/80 listens only on 10.1.0.101',
    ],
    ['a server on a list of VIPs', [at('10.1.0.101'), at('10.1.0.102')], [], 'ok'],
    ['a server only on the node IP', [at('10.1.0.1')], [], 'warning: the server for tcp/80 listens only on 10.1.0.1'],
    ['no server', [at('*', 443)], [], 'warning: nothing is listening on tcp/80'],
    ['a server in a container', [], translating, 'ok'],
  ])('%s', (_name, listeners, tables, found) => {
    expect(said(evaluateServers({ listeners, config: config(), tables, isTransparent: true }))).toEqual(like(found))
  })

  const ownAddresses = [at('10.1.0.1'), { ...at('2001:db8::1'), ipv6: true as const }]
  it.each<[string, Listener[], boolean, string]>([
    ['a server on all addresses', [{ ...at('*'), ipv6: true }], false, 'ok'],
    ['a server on the node IPs', ownAddresses, true, 'ok'],
    [
      'a server on the node IPs, without transparent delivery',
      ownAddresses,
      false,
      'warning: the server for tcp/80 listens only on 10.1.0.1',
    ],
    ['a server for IPv4', [at('*')], true, 'warning: the server for tcp/80 listens only on IPv4'],
    ['no server', [], true, 'warning: nothing is listening on tcp/80'],
  ])('in node-IP mode: %s', (_name, listeners, isTransparent, found) => {
    const own = { publishNodeAddress: true, nodeAddressIpv6: '2001:db8::1', publishedRanges: [], published: [] }
    expect(said(evaluateServers({ listeners, config: { ...config(), ...own }, tables: [], isTransparent }))).toEqual(
      like(found),
    )
  })

  it.each<[string, Listener[], string]>([
    ['a server on all addresses', [{ ...at('*'), ipv6: true }], 'ok'],
    ['one server per address family', [at('*'), { ...at('2001:db8::1'), ipv6: true }], 'ok'],
    [
      'a server for IPv4',
      [at('*'), { ...at('::1'), ipv6: true }],
      'warning: the server for tcp/80 listens only on IPv4',
    ],
    ['a server for IPv6', [{ ...at('2001:db8::1'), ipv6: true }], 'warning: nothing is listening on tcp/80'],
  ])('with IPv6 VIPs: %s', (_name, listeners, found) => {
    const publishedRanges = ['10.1.0.96/28', '2001:db8::/64']
    expect(
      said(evaluateServers({ listeners, config: { ...config(), publishedRanges }, tables: [], isTransparent: true })),
    ).toEqual(like(found))
  })
})

it('an error becomes a finding, and its extra lines become details', () => {
  const error = new DatapathError('E_NO_BPF', 'refused\n1: bad\n2: worse', 'Do this.')
  expect(resultsOfError(error)).toEqual([
    { status: 'problem', found: 'refused', remedy: 'do this', details: ['1: bad', '2: worse'] },
  ])
})

describe('anycast addresses', () => {
  const addresses = ['203.0.113.10']
  it.each<[string, Partial<AnycastFacts>, string[]]>([
    ['are announced', {}, ['ok: a routing daemon is running and can announce 203.0.113.10']],
    ['without a routing daemon', { isAnnounced: false }, ['warning: neither BIRD nor FRR is running on this host']],
    ['with a third-party route to the VIP', { others: ['203.0.113.10 via 10.1.0.9 proto static'] }, ['proto static']],
  ])('%s', (_what, facts, lines) => {
    expect(said(evaluateAnycast({ addresses, isAnnounced: true, others: [], ...facts }))).toEqual(like(...lines))
  })
})

describe('SELinux', () => {
  const programs = ['/opt/dpr/cli/dpr', '/opt/dpr/node']
  const systemd = { name: 'init_t', executesMemory: false }
  const service = { name: 'unconfined_service_t', executesMemory: true }
  const facts = (changes: Partial<SelinuxFacts>) => ({
    isEnforcing: true,
    programs,
    now: systemd,
    byPolicy: service,
    ...changes,
  })

  it.each<[string, SelinuxFacts | undefined, string[], string | undefined]>([
    ['no SELinux on this host', undefined, [], undefined],
    ['the service domain allows execmem', facts({ now: service }), ['ok: '], undefined],
    ['files were copied', facts({}), ['problem: under systemd the daemon runs in domain init_t'], 'restorecon'],
    ["the policy's default labels do not help", facts({ byPolicy: systemd }), ['problem: '], 'chcon -t bin_t'],
    ["the policy's default labels are unknown", facts({ byPolicy: undefined }), ['problem: '], 'chcon -t bin_t'],
    ['SELinux is permissive', facts({ isEnforcing: false }), ['warning: '], 'restorecon'],
  ])('%s', (_name, given, lines, command) => {
    const found = evaluateSelinux(given)
    expect(said(found)).toEqual(like(...lines))
    const remedy = command === undefined ? undefined : expect.stringContaining(`${command} ${programs.join(' ')}`)
    expect(found[0]?.remedy).toEqual(remedy)
  })
})

describe('files that other users can modify', () => {
  const findings = (modes: Readonly<Record<string, number>>) => {
    const directory = scratchDirectory('doctor')
    const at = (name: string) => join(directory, name)
    writeFileSync(
      at('config'),
      `{ name: h1, nodeAddress: 10.1.0.1, publishedRanges: [10.1.0.96/28], services: [{ protocol: tcp, port: 80 }],
         stateDirectory: ${at('state')}, runtimeDirectory: ${at('run')}, hooks: { announce: ${at('hook')} } }`,
    )
    writeFileSync(at('hook'), '')
    for (const name of ['state', 'run']) {
      mkdirSync(at(name))
      writeFileSync(join(at(name), 'file'), '')
    }
    for (const name of ['config', 'hook', 'state', 'run']) chmodSync(at(name), modes[name] ?? 0o755)
    return said(readConfiguration(at('config'), {}).judgements).map((text) => text.replaceAll(`${directory}/`, ''))
  }

  it.each<[string, Record<string, number>, string[]]>([
    ['nothing', {}, []],
    ['the configuration', { config: 0o664 }, ['warning: config has mode 0664: a user who can modify it']],
    ['a hook', { hook: 0o777 }, ['warning: hook has mode 0777: a user who can modify it']],
    ['the state directory', { state: 0o777 }, ['warning: state has mode 0777: other users can replace']],
    ['the runtime directory', { run: 0o1777 }, ['warning: run has mode 1777: other users can replace']],
  ])('%s', (_name, modes, expected) => {
    expect(findings(modes)).toEqual(like('ok: config: node h1', ...expected))
  })
})

describe('the bundled Node.js', () => {
  it.each([
    ['released today', '2026-09-08', 'ok: Node.js 24.21.0, released 2026-09-08'],
    ['90 days old', '2026-06-10', 'ok: Node.js 24.21.0, released 2026-06-10'],
    ['91 days old', '2026-06-09', 'warning: the bundled Node.js 24.21.0 is 91 days old'],
    ['not bundled', undefined, 'ok: Node.js 24.21.0, not bundled with DPR'],
  ])('%s', (_, day, line) => {
    expect(said([evaluateNodeRelease('24.21.0', day, Date.parse('2026-09-08T20:00Z'))])).toEqual([line])
  })

  it('has its release date in its changelog', () => {
    expect(readReleaseDay()).toMatch(/^20\d\d-\d\d-\d\d$/u)
    expect(readReleaseDay('/nowhere/bin/node')).toBeUndefined()
    const heads = "## 2026-09-08, Version 24.21.0 'Krypton' (LTS), @a\n## 2025-06-09, Version 24.2.0 (Current), @b"
    expect(releaseLine(heads, '24.2.0')).toBe('## 2025-06-09, Version 24.2.0 (Current), @b')
  })
})
