/** Prediction of certain packet drops from `nft` and `iptables-save` rule listings. */
import { describe, expect, it } from 'vitest'
import { iptablesTables } from '../../../../node/host/firewall/iptables-rules.ts'
import { nftTables } from '../../../../node/host/firewall/nft-rules.ts'
import {
  droppedBy,
  mayBeTranslated,
  targetsMissedBy,
  type Hook,
  type FirewallPacket,
} from '../../../../node/host/firewall/rules.ts'

const web: FirewallPacket = {
  iifname: 'eth0',
  protocol: 'tcp',
  dport: '80',
  daddrtype: 'local',
  ctstate: 'new',
  ctstatus: 'none',
  nfproto: 'ipv4',
}
const fromDevice: FirewallPacket = { ...web, iifname: 'dpr0' }
const gossip: FirewallPacket = { ...web, dport: '7600', daddr: '10.1.0.1' }
const dns: FirewallPacket = { ...web, protocol: 'udp', dport: '53' }
const tunnel: FirewallPacket = {
  oifname: 'eth0',
  protocol: 'ipencap',
  ctstate: 'new',
  ctstatus: 'none',
  nfproto: 'ipv4',
}

/** Lists one table `inet filter` with a base chain `in`, and chains beside it. */
function nft(
  hook: Hook,
  policy: 'accept' | 'drop',
  rules: unknown[][],
  others: Record<string, unknown[][]> = {},
  sets: object[] = [],
) {
  const table = { family: 'inet', table: 'filter' }
  const chains = { in: rules, ...others }
  const entries = [
    { metainfo: { version: '1.0.6' } },
    { table: { family: 'inet', name: 'filter' } },
    ...sets,
    ...Object.keys(chains).map((name) => ({
      chain: { ...table, name, ...(name === 'in' && { type: 'nat', hook, policy }) },
    })),
    ...Object.entries(chains).flatMap(([chain, list]) => list.map((expr) => ({ rule: { ...table, chain, expr } }))),
  ]
  return nftTables(JSON.stringify({ nftables: entries }))
}

const match = (left: unknown, right: unknown, op = '==') => ({ match: { op, left, right } })
const meta = (key: string) => ({ meta: { key } })
const payload = (protocol: string, field: string) => ({ payload: { protocol, field } })
const port = payload('tcp', 'dport')
const named = (kind: 'set' | 'map', name: string, elem: unknown[], flags: string[] = []) => ({
  [kind]: { family: 'inet', table: 'filter', name, elem, flags },
})
const accept = { accept: null }
const drop = { drop: null }
const established = [match({ ct: { key: 'state' } }, ['established', 'related'], 'in'), accept]

describe('nftables rules', () => {
  it.each<[string, ReturnType<typeof nft>, Hook, FirewallPacket, boolean]>([
    ['a policy drops what no rule accepts', nft('input', 'drop', [established]), 'input', web, true],
    ['a policy at another hook has no effect', nft('forward', 'drop', []), 'input', web, false],
    ['a port is accepted', nft('input', 'drop', [[match(port, 80), accept]]), 'input', web, false],
    [
      'a port is accepted from another interface',
      nft('input', 'drop', [[match(meta('iifname'), 'eth0'), match(port, 80), accept]]),
      'input',
      fromDevice,
      true,
    ],
    [
      'an interface name wildcard',
      nft('input', 'drop', [[match(meta('iifname'), { set: ['lo', 'dpr*'] }), accept]]),
      'input',
      fromDevice,
      false,
    ],
    [
      'a set of ports with a range',
      nft('input', 'drop', [[match(port, { set: [22, { range: [79, 81] }] }), accept]]),
      'input',
      web,
      false,
    ],
    ['all ports but this one', nft('input', 'drop', [[match(port, 80, '!='), accept]]), 'input', web, true],
    ['a rule about UDP', nft('input', 'drop', [[match(payload('udp', 'dport'), 80), accept]]), 'input', web, true],
    ['a rule about IPv6', nft('input', 'drop', [[match(payload('ip6', 'saddr'), '::1'), accept]]), 'input', web, true],
    ['a named set with unknown elements', nft('input', 'drop', [[match(port, '@open'), accept]]), 'input', web, false],
    [
      'a named set of interfaces',
      nft('input', 'drop', [[match(meta('iifname'), '@inner'), accept]], {}, [named('set', 'inner', ['lo', 'dpr0'])]),
      'input',
      web,
      true,
    ],
    [
      'a dynamic named set',
      nft('input', 'drop', [[match(meta('iifname'), '@inner'), accept]], {}, [
        named('set', 'inner', ['lo'], ['timeout']),
      ]),
      'input',
      web,
      false,
    ],
    [
      'a named verdict map',
      nft('input', 'accept', [[{ vmap: { key: meta('iifname'), data: '@zones' } }]], {}, [
        named('map', 'zones', [
          ['eth0', drop],
          ['dpr0', accept],
        ]),
      ]),
      'input',
      web,
      true,
    ],
    [
      'a set whose elements nft has omitted',
      nft('input', 'drop', [[match(port, { set: [] }), accept]]),
      'input',
      web,
      false,
    ],
    ['a rate limit may match', nft('input', 'drop', [[{ limit: { rate: 3 } }, accept]]), 'input', web, false],
    ['a mark may be set', nft('input', 'accept', [[match(meta('mark'), 1), drop]]), 'input', web, false],
    [
      'an inequality comparison cannot be evaluated',
      nft('input', 'drop', [[match(port, 100, '<'), accept]]),
      'input',
      web,
      false,
    ],
    [
      'a subnet that contains the peers',
      nft('input', 'drop', [[match(payload('ip', 'daddr'), { prefix: { addr: '10.1.0.0', len: 24 } }), accept]]),
      'input',
      gossip,
      false,
    ],
    [
      'another network',
      nft('input', 'drop', [[match(payload('ip', 'daddr'), { prefix: { addr: '10.2.0.0', len: 24 } }), accept]]),
      'input',
      gossip,
      true,
    ],
    [
      'protocol 4 by name',
      nft('output', 'accept', [[match(payload('ip', 'protocol'), 'ipencap'), { counter: {} }, drop]]),
      'output',
      tunnel,
      true,
    ],
    ['protocol 4 by number', nft('output', 'accept', [[match(meta('l4proto'), 4), drop]]), 'output', tunnel, true],
    ['another protocol', nft('output', 'accept', [[match(meta('l4proto'), 'gre'), drop]]), 'output', tunnel, false],
    [
      'a chain that accepts',
      nft('input', 'drop', [[{ jump: { target: 'web' } }]], { web: [[match(port, 80), accept]] }),
      'input',
      web,
      false,
    ],
    [
      'a chain that returns, and a rejection after it',
      nft('input', 'accept', [[{ jump: { target: 'web' } }], [{ reject: null }]], {
        web: [[{ return: null }], [accept]],
      }),
      'input',
      web,
      true,
    ],
    [
      'goto does not return',
      nft('input', 'drop', [[{ goto: { target: 'web' } }], [accept]], { web: [] }),
      'input',
      web,
      true,
    ],
    [
      'one zone per interface, and this zone is closed',
      nft(
        'input',
        'accept',
        [
          [match({ ct: { key: 'status' } }, 'dnat', 'in'), accept],
          [{ vmap: { key: meta('iifname'), data: { set: [['eth0', { goto: { target: 'closed' } }]] } } }],
        ],
        { closed: [[{ reject: null }]] },
      ),
      'input',
      web,
      true,
    ],
    ['an unknown statement may have any verdict', nft('input', 'drop', [[{ queue: { num: 1 } }]]), 'input', web, false],
  ])('%s', (_name, tables, hook, packet, isDropped) => {
    expect(droppedBy(tables, hook, packet)).toBe(isDropped ? 'table inet filter, chain in' : undefined)
  })

  it('a packet that a notrack rule may match is accepted as untracked', () => {
    const untracked = [match({ ct: { key: 'state' } }, 'untracked', 'in'), accept]
    const tables = nft('input', 'drop', [untracked], { raw: [[match(port, 80), { notrack: null }]] })
    expect(droppedBy(tables, 'input', web)).toBeUndefined()
    expect(droppedBy(tables, 'input', gossip)).toBeDefined()
  })

  it.each([
    ['a ban of one IPv6 client', match(payload('ip6', 'saddr'), '2001:db8::9')],
    ['a rule about IPv4', match(payload('ip', 'protocol'), 'tcp')],
    ['a rule about ICMPv6', match(payload('icmpv6', 'type'), 'echo-request')],
  ])('%s does not drop all IPv6 clients', (_name, test) => {
    expect(droppedBy(nft('input', 'accept', [[test, drop]]), 'input', { ...web, nfproto: 'ipv6' })).toBeUndefined()
  })

  it('skips tables that do not see IPv4 packets', () => {
    const chain = { family: 'ip6', table: 'filter', name: 'in', hook: 'input', policy: 'drop' }
    expect(droppedBy(nftTables(JSON.stringify({ nftables: [{ chain }] })), 'input', web)).toBeUndefined()
  })
})

/** Rules of ufw as it writes them, without its logging, after `ufw allow in on eth0 to any port 80 proto tcp`. */
const UFW = `# Generated by iptables-nft-save v1.8.9 (nf_tables)
*filter
:INPUT DROP [0:0]
:FORWARD DROP [0:0]
:OUTPUT ACCEPT [0:0]
:ufw-before-input - [0:0]
:ufw-not-local - [0:0]
:ufw-user-input - [0:0]
-A INPUT -j ufw-before-input
-A ufw-before-input -i lo -j ACCEPT
-A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-before-input -m conntrack --ctstate INVALID -j DROP
-A ufw-before-input -p icmp -m icmp --icmp-type 8 -j ACCEPT
-A ufw-before-input -p udp -m udp --sport 67 --dport 68 -j ACCEPT
-A ufw-before-input -j ufw-not-local
-A ufw-before-input -j ufw-user-input
-A ufw-not-local -m addrtype --dst-type LOCAL -j RETURN
-A ufw-not-local -m limit --limit 3/min --limit-burst 10 -j LOG --log-prefix "[UFW BLOCK] "
-A ufw-not-local -j DROP
-A ufw-user-input -i eth0 -p tcp -m tcp --dport 80 -m comment --comment "the -j web" -j ACCEPT
-A ufw-user-input -s 10.1.0.0/24 -p tcp -m multiport --dports 7000:7700,9000 -j ACCEPT
COMMIT
`

/** Rules of a host with `docker run -p 80:80`. */
const DOCKER = `*nat
:PREROUTING ACCEPT [0:0]
:OUTPUT ACCEPT [0:0]
:DOCKER - [0:0]
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A DOCKER ! -i docker0 -p tcp -m tcp --dport 80 -j DNAT --to-destination 172.17.0.2:80
-A OUTPUT -p tcp -m tcp --dport 7600 -j DNAT --to-destination 172.17.0.3:7600
COMMIT
*filter
:FORWARD DROP [0:0]
:DOCKER-USER - [0:0]
-A FORWARD -j DOCKER-USER
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -i docker0 ! -o docker0 -j ACCEPT
-A DOCKER-USER -j RETURN
COMMIT
`

const rule = (text: string) =>
  `*filter\n:INPUT DROP [0:0]\n:OUTPUT ACCEPT [0:0]\n:FORWARD ACCEPT [0:0]\n${text}\nCOMMIT\n`

describe('iptables rules', () => {
  it.each<[string, string, Hook, FirewallPacket, string | undefined]>([
    ['ufw: a port that is open on this interface', UFW, 'input', web, undefined],
    ['ufw: the same port on the TUN device', UFW, 'input', fromDevice, 'table ip filter, chain INPUT'],
    ['ufw: ports open to a subnet that may contain peers', UFW, 'input', gossip, undefined],
    ['ufw: a closed port', UFW, 'input', dns, 'table ip filter, chain INPUT'],
    [
      'docker: frames between bridge ports',
      DOCKER,
      'forward',
      { ...web, iifname: 'br0', oifname: 'br0' },
      'table ip filter, chain FORWARD',
    ],
    ['an interface name wildcard', rule('-A INPUT -i dpr+ -j ACCEPT'), 'input', fromDevice, undefined],
    ['protocol 4', rule('-A OUTPUT -p ipencap -j DROP'), 'output', tunnel, 'table ip filter, chain OUTPUT'],
    ['any protocol but 4', rule('-A OUTPUT ! -p ipencap -j DROP'), 'output', tunnel, undefined],
    ['an unknown target', rule('-A INPUT -j NFQUEUE --queue-num 1'), 'input', web, undefined],
    ['an unknown match', rule('-A INPUT -m set --match-set friends src -j ACCEPT'), 'input', web, undefined],
  ])('%s', (_name, saved, hook, packet, chain) => {
    expect(droppedBy(iptablesTables(saved, 'table ip'), hook, packet)).toBe(chain)
  })

  it('detects ports that are DNATed to a container', () => {
    const tables = iptablesTables(DOCKER, 'table ip')
    expect([web, fromDevice, gossip].map((packet) => mayBeTranslated(tables, packet))).toEqual([true, true, false])
  })
})

describe('DNAT targets that a probe misses', () => {
  const { iifname: _iifname, ...client } = web
  const probe = { ...client, saddr: '169.254.77.94', iifname: 'dprcheck0' }
  const [local, container] = ['local', '172.17.0.2'].map((address) => [{ address, port: 8080 }])

  it.each<[string, unknown]>([
    ['-s 10.9.0.0/24 -p tcp --dport 80 -j REDIRECT --to-ports 8080', local],
    ['-i eth0 -p tcp --dport 80 -j REDIRECT --to-ports 8080', local],
    ['-m set --match-set cdn src -j REDIRECT --to-ports 8080', local],
    ['-s 10.9.0.0/24 -j REDIRECT', [{ address: 'local', port: undefined }]],
    ['-s 10.9.0.0/24 -j DNAT --to-destination 172.17.0.2:8080', container],
    ['-s 10.9.0.0/24 -j DNAT --to-destination 172.17.0.2', [{ address: '172.17.0.2', port: undefined }]],
    ['-s 10.9.0.0/24 -j DNAT --to-destination :8080', [{ address: undefined, port: 8080 }]],
    ['-i eth0 -j DNAT --to-destination [2001:db8::2]:8080', [{ address: '2001:db8::2', port: 8080 }]],
    ['-i eth0 -j DNAT --to-destination 2001:db8::2', [{ address: '2001:db8::2', port: undefined }]],
    ['-s 10.9.0.0/24 -j REDIRECT --to-ports 8080-8089', ['unknown']],
    ['-s 10.9.0.0/24 -j DNAT --to-destination 172.17.0.2-172.17.0.9', ['unknown']],
    ['-s 10.9.0.0/24 -p tcp --dport 443 -j REDIRECT --to-ports 8080', []],
    ['! -i docker0 -p tcp --dport 80 -j DNAT --to-destination 172.17.0.2:8080', []],
  ])('iptables %s', (text, targets) => {
    const tables = iptablesTables(`*nat\n:PREROUTING ACCEPT [0:0]\n-A PREROUTING ${text}\nCOMMIT\n`, 'table ip')
    expect(targetsMissedBy(tables, client, probe)).toEqual(targets)
  })

  const source = payload('ip', 'saddr')
  const fromSite = match(source, { prefix: { addr: '10.9.0.0', len: 24 } })
  const redirect = { redirect: { port: 8080 } }
  it.each<[string, unknown[][], unknown]>([
    ['a redirect for a source network', [[fromSite, redirect]], local],
    ['a redirect for a dynamic set', [[match(source, '@cdn'), redirect]], local],
    [
      'a redirect after other sources have returned',
      [[match(source, '10.9.0.9', '!='), { return: null }], [redirect]],
      local,
    ],
    ['DNAT to a container', [[fromSite, { dnat: { addr: '172.17.0.2', port: 8080 } }]], container],
    [
      'DNAT of the other address family',
      [[match(meta('iifname'), 'eth0'), { dnat: { family: 'ip6', addr: '2001:db8::2' } }]],
      [],
    ],
    ['DNAT by a map', [[fromSite, { dnat: { addr: { map: {} } } }]], ['unknown']],
    ['a redirect for all', [[redirect]], []],
  ])('nftables: %s', (_name, rules, targets) => {
    expect(targetsMissedBy(nft('prerouting', 'accept', rules), client, probe)).toEqual(targets)
  })
})
