/** Doctor findings about firewall rules and bridges. */
import { describe, expect, it } from 'vitest'
import { serviceTableOf } from '../../../../node/state/services/table.ts'
import { nftTables } from '../../../../node/host/firewall/nft-rules.ts'
import { evaluateBridges, evaluateFirewall, type BridgeFacts } from '../../../../node/interfaces/doctor/firewall.ts'
import { iptablesTables } from '../../../../node/host/firewall/iptables-rules.ts'
import { config, like, said, link, translating } from './findings.ts'

const saved = (policies: string, ...rules: string[]) =>
  iptablesTables(`*filter\n${policies}\n${rules.join('\n')}`, 'table ip')
const CLOSED = ':INPUT DROP [0:0]'
const GOSSIP = '-A INPUT -p tcp -m tcp --dport 7600 -j ACCEPT'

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

  it("with floating IPs, gossip and WireGuard need to be open only on the node IP's interface", () => {
    const { floatingIps } = config('floatingIps: { provider: hetzner, addresses: [203.0.113.10] }')
    const floating = { ...config('encryption: all'), floatingIps, published: [], publishedRanges: [] }
    const host = { attachments: ['eth1', 'eth0'], device: 'dpr0', isTransparent: true, config: floating }
    const judge = (...rules: string[]) =>
      said(evaluateFirewall({ ...host, tables: saved(CLOSED, '-A INPUT -i eth1 -j ACCEPT', ...rules) }))
    expect(judge(web('eth0'))).toEqual(like('ok'))
    expect(judge()).toEqual(like('drops connections to tcp/80 that arrive on eth0 (to 203.0.113.10)'))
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
    encryption: 'none' as const,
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
    const services = serviceTableOf(config()).all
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
