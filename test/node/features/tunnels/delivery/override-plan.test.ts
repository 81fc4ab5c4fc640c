/** The clients whose firewall rules a translation would hide. */
import { expect, it } from 'vitest'
import { OverridePlanner, type OverridePlan } from '../../../../../node/features/tunnels/delivery/override-plan.ts'
import type { Translation } from '../../../../../node/features/tunnels/delivery/translations.ts'
import { parseIpsets } from '../../../../../node/host/firewall/ipsets.ts'
import type { FirewallTable } from '../../../../../node/host/firewall/rules.ts'
import { iptablesTables } from '../../../../../node/host/firewall/iptables-rules.ts'

const [VIP, LOCAL, BAD, NET, ALL] = ['203.0.113.10', '10.19.0.5', '192.0.2.0/32', '192.0.2.0/24', '0.0.0.0/0']
const UNREAD = '-m set --match-set unread src'
const LIMIT = '-m limit --limit 5/sec'
const IPSETS = parseIpsets(`create bad hash:net family inet timeout 60
add bad ${NET} timeout 7 comment "nomatch"
create holes hash:net family inet
add holes ${BAD} nomatch
create both list:set size 8
add both bad
create pairs hash:net,port family inet
add pairs ${NET},tcp:80
create KUBE-CLUSTER-IP hash:ip,port family inet
add KUBE-CLUSTER-IP 10.96.0.1,tcp:80`)
const at = (address: string, port = 80) => ({ address, port })
const SAME: Translation = {
  kind: 'target',
  protocol: 'tcp',
  iifname: 'eth0',
  hasClients: true,
  service: at(VIP),
  lastPort: 80,
  local: at(LOCAL),
}
const ANCHOR: Translation = { ...SAME, kind: 'anchor' }
const OTHER: Translation = { ...SAME, local: at(LOCAL, 8_080) }
const RANGE: Translation = { ...ANCHOR, lastPort: 90 }
const IPV6: Translation = { ...SAME, service: at('2001:db8::10'), local: at('2001:db8::1') }
const BANS = Array.from({ length: 2_000 }, (_, i) => `-s 198.18.${i >> 8}.${i & 255}/32 -j DROP`)

function planOf(tables: FirewallTable[], translation: Translation): OverridePlan {
  const steps = new OverridePlanner(tables).plan(translation)
  for (;;) {
    const { done, value } = steps.next()
    if (done) return value
  }
}

/** Describes the overrides, and each lost rule by its position among the rules. */
function plan(translation: Translation, lines: string[]): string {
  const { overrides, lost } = planOf(iptablesTables(lines.join('\n'), 'table', 'inet', IPSETS), translation)
  const rules = lines
    .filter((line) => line.startsWith('-A'))
    .map((line) => line.replace(/^-A (\S+) (.*)$/u, 'chain $1, rule "$2"'))
  return [
    ...overrides.map(({ clients, action }) => `${clients} ${action}`),
    ...lost.map(
      ({ rule, kind, ifBoundTo }) =>
        `lost ${kind} ${rules.findIndex((one) => rule.endsWith(one))}${ifBoundTo ? ` if ${ifBoundTo}` : ''}`,
    ),
  ].join(', ')
}

it.each<[string, Translation, string[], string]>([
  ['rules by source and interface', SAME, [`-s ${BAD} -j DROP`, '-i eth0 --dport 80 -j ACCEPT', '-j DROP'], ''],
  ['a ban at the VIP', SAME, [`-s ${BAD} -d ${VIP} -j DROP`], `${BAD} keep-blocked`],
  ['the same behind a long ban list', SAME, [...BANS, `-s ${NET} -d ${VIP} -j DROP`], `${NET} keep-blocked`],
  ['a ban at an IPv6 VIP', IPV6, ['-s 2001:db8:9::/64 -d 2001:db8::10/128 -j DROP'], '2001:db8:9::/64 keep-blocked'],
  [
    'a ban with an exception',
    SAME,
    ['-s 192.0.2.0/25 -j ACCEPT', `-s ${NET} -d ${VIP} -j DROP`],
    '192.0.2.128/25 keep-blocked',
  ],
  ['a closed VIP', SAME, [`-i eth0 -d ${VIP} -j REJECT`], `${ALL} keep-blocked`],
  ['a VIP that is closed on another interface', SAME, [`-i eth1 -d ${VIP} -j DROP`], ''],
  ['a ban at the node IP', SAME, [`-s ${BAD} -d ${LOCAL} -j DROP`], ''],
  ['only an open node IP', SAME, [`-d ${LOCAL} -j ACCEPT`, '-j DROP'], ''],
  ['only an open VIP', SAME, [`-d ${VIP} -j ACCEPT`, '-j DROP'], 'lost accept 0'],
  [
    'an allow list at the VIP',
    SAME,
    [`-s ${NET} -d ${VIP} -j ACCEPT`, `-d ${LOCAL} -j ACCEPT`, '-j DROP'],
    `${ALL} keep-blocked, ${NET} none`,
  ],
  [
    'an address range',
    SAME,
    [`-d ${VIP} -m iprange --src-range 192.0.2.1-192.0.2.3 -j DROP`],
    '192.0.2.1/32 keep-blocked, 192.0.2.2/31 keep-blocked',
  ],
  ['an IPv6 range', IPV6, ['-d 2001:db8::10 -m iprange --src-range ::2-::3 -j DROP'], '::2/127 keep-blocked'],
  [
    'a long ban list at the VIP',
    SAME,
    BANS.slice(0, 1_024).map((ban) => `-d ${VIP} ${ban}`),
    '198.18.0.0/22 keep-blocked',
  ],
  ['a ban of SYNs', SAME, [`-s ${BAD} -d ${VIP} -m tcp --tcp-flags SYN,ACK SYN -j DROP`], `${BAD} keep-blocked`],
  ['an ipset at the VIP', SAME, [`-m set --match-set bad src -d ${VIP} -j DROP`], `${NET} keep-blocked`],
  [
    'a negated list of ipsets',
    SAME,
    [`-m set ! --match-set both src -d ${VIP} -j DROP`],
    `${ALL} keep-blocked, ${NET} none`,
  ],
  ['an ipset of clients and ports', OTHER, ['-m set --match-set pairs src,dst -j DROP'], `${NET} keep-blocked`],
  ['an ipset with exceptions', SAME, [`-m set --match-set holes src -d ${VIP} -j DROP`], 'lost block 0'],
  ['an ipset that cannot be read', SAME, [`${UNREAD} -d ${VIP} -j DROP`], 'lost block 0'],
  ['the same for all addresses', SAME, [`${UNREAD} -j DROP`], ''],
  ['an unread ipset of destinations', SAME, ['-m set --match-set unread dst -j DROP'], 'lost block 0'],
  ["kube-proxy's ipset", SAME, ['-m set --match-set KUBE-CLUSTER-IP dst,dst -j DROP'], ''],
  ['a rate limit at the VIP', SAME, [`-d ${VIP} ${LIMIT} -j ACCEPT`, `-d ${VIP} -j DROP`], 'lost block 0'],
  [
    'a rate limit before a general drop',
    SAME,
    [`-d ${VIP} ${LIMIT} -j ACCEPT`, `-d ${LOCAL} -j ACCEPT`, '-j DROP'],
    'lost block 0',
  ],
  ['a rate limit for all addresses', SAME, [`--dport 80 ${LIMIT} -j ACCEPT`, '-j DROP'], ''],
  [
    'a rate limit at the service port',
    OTHER,
    [`--dport 80 ${LIMIT} -j ACCEPT`, '--dport 8080 -j ACCEPT', '-j DROP'],
    'lost block 0',
  ],
  [
    'the same rate limit at both ports',
    OTHER,
    [`--dport 80 ${LIMIT} -j ACCEPT`, `--dport 8080 ${LIMIT} -j ACCEPT`, '-j DROP'],
    '',
  ],
  [
    'a general rate limit before a ban',
    SAME,
    [`${LIMIT} -j DROP`, `-s ${BAD} -d ${VIP} -j DROP`],
    `${BAD} keep-blocked`,
  ],
  ['a limit on the log', SAME, [`-d ${VIP} ${LIMIT} -j LOG`], ''],
  ['a limit on open connections', SAME, [`-d ${VIP} --ctstate ESTABLISHED ${LIMIT} -j DROP`], 'lost block 0'],
  [
    'a mark that a later rule drops',
    SAME,
    [`-s ${BAD} -d ${VIP} -j MARK --set-xmark 0x1`, '-m mark --mark 0x1 -j DROP'],
    'lost block 0',
  ],
  [
    'a list that only the VIP fills',
    SAME,
    ['-m recent --rcheck --name L -j DROP', `-d ${VIP} -m recent --set --name L`],
    'lost block 1',
  ],
  ['a queue to user space', SAME, [`-d ${VIP} -j NFQUEUE --queue-num 1`], 'lost block 0'],
  ['an unknown match on the packet', SAME, ['-m u32 --u32 "16=0xcb00710a" -j DROP'], 'lost block 0'],
  [
    'an allow list at the service port',
    OTHER,
    [`-s ${NET} --dport 80 -j ACCEPT`, '--dport 8080 -j ACCEPT', '-j DROP'],
    `${ALL} keep-blocked, ${NET} none`,
  ],
  [
    'the same with its own drop',
    OTHER,
    [`-s ${NET} --dport 80 -j ACCEPT`, '--dport 80 -j DROP', '--dport 8080 -j ACCEPT'],
    `${ALL} keep-blocked, ${NET} none`,
  ],
  ['the same with a closed target port', OTHER, [`-s ${NET} --dport 80 -j ACCEPT`, '-j DROP'], 'lost accept 0'],
  [
    'a host that may reach all ports of the VIP',
    OTHER,
    [`-s ${BAD} -d ${VIP} -j ACCEPT`, '--dport 8080 -j ACCEPT', '-j DROP'],
    'lost block 0',
  ],
  ['a trusted network', OTHER, [`-s ${NET} -d 0.0.0.0/0 -j ACCEPT`, '--dport 8080 -j ACCEPT', '-j DROP'], ''],
  [
    'an allow list at the target port',
    OTHER,
    ['--dport 80 -j ACCEPT', `-s ${NET} --dport 8080 -j ACCEPT`, '-j DROP'],
    '',
  ],
  [
    'a service port that only another NIC has',
    OTHER,
    ['-i eth1 --dport 80 -j ACCEPT', '--dport 8080 -j ACCEPT', '-j DROP'],
    'lost block 0',
  ],
  ['the same for dpr0', OTHER, ['-i dpr0 --dport 80 -j ACCEPT', '--dport 8080 -j ACCEPT', '-j DROP'], ''],
  [
    'low ports that are open to one network',
    OTHER,
    [`! -s ${NET} --dport 1:1023 -j DROP`, '--dport 8080 -j ACCEPT'],
    'lost block 0',
  ],
  ['closed low ports', OTHER, ['--dport 8080 -j ACCEPT', '--dport 1:1023 -j DROP'], ''],
  ['only an open target port', OTHER, ['--dport 8080 -j ACCEPT', '-j DROP'], ''],
  ['an open target port and a closed VIP', OTHER, ['--dport 8080 -j ACCEPT', `-d ${VIP} -j DROP`], 'lost block 1'],
  [
    'a ban at the service port',
    OTHER,
    ['--dport 8080 -j ACCEPT', `-s ${BAD} --dport 80 -j DROP`],
    `${BAD} keep-blocked`,
  ],
  ['a ban at the anchor', ANCHOR, [`-s ${BAD} -d ${LOCAL} -j DROP`], `${BAD} anchor-blocked`],
  ['a ban at the floating IP', ANCHOR, [`-s ${BAD} -d ${VIP} -j DROP`], `${BAD} keep-blocked`],
  ['only an open anchor', ANCHOR, [`! -d ${LOCAL} -j DROP`], `${ALL} anchor`],
  ['an allow list at the anchor', ANCHOR, [`-s ${NET} -d ${LOCAL} -j ACCEPT`, '-j DROP'], `${NET} anchor`],
  ['only an open floating IP', ANCHOR, [`-d ${VIP} -j ACCEPT`, '-d 10.0.0.0/8 -j DROP'], ''],
  ['a rate limit at the anchor', ANCHOR, [`-d ${LOCAL} ${LIMIT} -j DROP`], `${ALL} anchor, lost block 0 if service`],
  ['a rate limit at the floating IP', ANCHOR, [`-d ${VIP} ${LIMIT} -j DROP`], 'lost block 0 if local'],
  [
    'an allow list at the floating IP',
    ANCHOR,
    [`-s ${NET} -d ${VIP} -j ACCEPT`, `-d ${LOCAL} -j ACCEPT`, '-j DROP'],
    `${ALL} keep-blocked, ${NET} none`,
  ],
  ['a ban on a whole port range', RANGE, [`-s ${BAD} -d ${VIP} --dport 70:95 -j DROP`], `${BAD} keep-blocked`],
  ['a ban on a later port of a range', RANGE, [`-s ${BAD} -d ${VIP} --dport 85 -j DROP`], 'lost block 0 if local'],
  [
    'the same at the anchor',
    RANGE,
    [`-s ${BAD} -d ${LOCAL} --dport 85 -j DROP`],
    `${BAD} anchor, lost block 0 if service`,
  ],
])('%s', (_, translation, rules, expected) => {
  expect(plan(translation, ['*filter', ':INPUT ACCEPT', ...rules.map((rule) => `-A INPUT ${rule}`)])).toBe(expected)
})

it.each([
  [80, `${BAD} keep-blocked`],
  [22, ''],
])("fail2ban's chain for port %i", (port, expected) => {
  const rules = [`-A INPUT -m multiport --dports ${port} -j f2b`, `-A f2b -s ${BAD} -j REJECT`, '-A f2b -j RETURN']
  expect(plan(OTHER, ['*filter', ':INPUT DROP', ':f2b -', ...rules, '-A INPUT --dport 8080 -j ACCEPT'])).toBe(expected)
})

it('an IPv4 allow list for the service port also excludes IPv6 clients', () => {
  const open = '*filter\n:INPUT DROP\n-A INPUT --dport 8080 -j ACCEPT'
  const tables = [
    ...iptablesTables(`${open}\n-A INPUT -s ${NET} --dport 80 -j ACCEPT`, 'table ip', 'ip'),
    ...iptablesTables(open, 'table ip6', 'ip6'),
  ]
  const { overrides, lost } = planOf(tables, { ...IPV6, local: { ...IPV6.local, port: 8_080 } })
  expect([overrides, lost]).toEqual([[{ clients: '::/0', action: 'keep-blocked' }], []])
})

const DOCKER = [
  '*filter',
  ':FORWARD DROP',
  ':DOCKER-USER -',
  ':DOCKER -',
  '-A FORWARD -j DOCKER-USER',
  '-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT',
  '-A FORWARD -o docker0 -j DOCKER',
  '-A DOCKER -d 172.17.0.2/32 ! -i docker0 -o docker0 -p tcp -m tcp --dport 80 -j ACCEPT',
  '-A DOCKER ! -i docker0 -o docker0 -j DROP',
]
const published = (match: string) => [
  '*nat',
  ':PREROUTING ACCEPT',
  `-A PREROUTING ${match} -j DNAT --to-destination 172.17.0.2:80`,
]

it.each<[string, Translation, string, string[], string]>([
  ['at the service port', OTHER, '--dst-type LOCAL --dport 80', [], ''],
  ['at the target port', OTHER, `-d ${LOCAL} --dport 8080`, [], ''],
  [
    'with a ban at the service port',
    OTHER,
    `-d ${LOCAL} --dport 8080`,
    [`-s ${BAD} --ctorigdstport 80 -j DROP`],
    `${BAD} keep-blocked`,
  ],
  [
    'with a ban at the floating IP',
    ANCHOR,
    `-d ${LOCAL}`,
    [`-s ${BAD} --ctorigdst ${VIP} -j DROP`],
    `${ALL} anchor, ${BAD} keep-blocked`,
  ],
  [
    'with an allow list there',
    ANCHOR,
    `-d ${LOCAL}`,
    [`! -s ${NET} --ctorigdst ${VIP} -j DROP`],
    `${ALL} keep-blocked, ${NET} anchor`,
  ],
  [
    'with a rate limit there',
    ANCHOR,
    `-d ${LOCAL}`,
    [`--ctorigdst ${VIP} ${LIMIT} -j DROP`],
    `${ALL} anchor, lost block 5`,
  ],
])("Docker's rules for a container %s", (_, translation, match, own, expected) => {
  expect(plan(translation, [...DOCKER, ...own.map((rule) => `-A DOCKER-USER ${rule}`), ...published(match)])).toBe(
    expected,
  )
})

it.each([
  [`-d ${LOCAL}`, `${ALL} anchor, ${BAD} anchor-blocked`],
  [`-d ${VIP}`, `${ALL} keep`],
  ['--dst-type LOCAL', `${BAD} anchor-blocked`],
])('a container that is published with %s', (match, expected) => {
  const nat = ['*nat', ':PREROUTING ACCEPT', `-A PREROUTING ${match} -j DNAT --to-destination 172.17.0.2:81`]
  const filter = ['*filter', ':FORWARD ACCEPT', `-A FORWARD -s ${BAD} -m conntrack --ctorigdst ${LOCAL} -j DROP`]
  expect(plan(ANCHOR, [...nat, ...filter])).toBe(expected)
})
