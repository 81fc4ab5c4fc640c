/** The clients whose firewall rules a translation would hide. */
import { expect, it } from 'vitest'
import { planOverrides, type Translation } from '../../../../../node/features/tunnels/delivery/override-plan.ts'
import { iptablesTables } from '../../../../../node/host/firewall/iptables-rules.ts'
import { nftTables } from '../../../../../node/host/firewall/nft-rules.ts'

const [VIP, LOCAL, BAD, NET, ALL] = ['203.0.113.10', '10.19.0.5', '192.0.2.0/32', '192.0.2.0/24', '0.0.0.0/0']
const IPSET = '-m set --match-set some src'
const at = (address: string, port = 80) => ({ address, port })
const SAME: Translation = { kind: 'target', protocol: 'tcp', iifname: 'eth0', service: at(VIP), local: at(LOCAL) }
const ANCHOR: Translation = { ...SAME, kind: 'anchor' }
const OTHER: Translation = { ...SAME, local: at(LOCAL, 8_080) }
const IPV6: Translation = { ...SAME, service: at('2001:db8::10'), local: at('2001:db8::1') }
const BANS = Array.from({ length: 2_000 }, (_, i) => `-s 198.18.${i >> 8}.${i & 255}/32 -j DROP`)

async function plan(translation: Translation, lines: string[]): Promise<string> {
  const tables = iptablesTables(lines.join('\n'), 'table', 'inet')
  const { overrides, lost } = await planOverrides(tables, translation, () => Promise.resolve())
  return [...overrides.map(({ clients, action }) => `${clients} ${action}`), ...(lost ? [`lost ${lost}`] : [])].join(
    ', ',
  )
}

it.each<[string, Translation, string[], string]>([
  ['rules by source and interface', SAME, [`-s ${BAD} -j DROP`, '-i eth0 --dport 80 -j ACCEPT', '-j DROP'], ''],
  ['a ban at the VIP', SAME, [`-s ${BAD} -d ${VIP} -j DROP`], `${BAD} keep-blocked`],
  ['the same behind a long ban list', SAME, [...BANS, `-s ${NET} -d ${VIP} -j DROP`], `${NET} keep-blocked`],
  ['a ban at an IPv6 VIP', IPV6, ['-s 2001:db8:9::/64 -d 2001:db8::10/128 -j DROP'], '2001:db8:9::/64 keep-blocked'],
  [
    'a ban with an exception',
    SAME,
    [`-s ${BAD} -j ACCEPT`, `-s ${NET} -d ${VIP} -j DROP`],
    `${NET} keep-blocked, ${BAD} none`,
  ],
  ['a closed VIP', SAME, [`-i eth0 -d ${VIP} -j REJECT`], `${ALL} keep-blocked`],
  ['a VIP that is closed on another interface', SAME, [`-i eth1 -d ${VIP} -j DROP`], ''],
  ['a ban at the node IP', SAME, [`-s ${BAD} -d ${LOCAL} -j DROP`], ''],
  ['only an open node IP', SAME, [`-d ${LOCAL} -j ACCEPT`, '-j DROP'], ''],
  ['only an open VIP', SAME, [`-d ${VIP} -j ACCEPT`, '-j DROP'], 'lost allow'],
  [
    'an allow list at the VIP',
    SAME,
    [`-s ${NET} -d ${VIP} -j ACCEPT`, `-d ${LOCAL} -j ACCEPT`, '-j DROP'],
    `${ALL} keep-blocked, ${NET} none`,
  ],
  ['an ipset at the VIP', SAME, [`${IPSET} -d ${VIP} -j DROP`], 'lost block'],
  ['only an open target port', OTHER, ['--dport 8080 -j ACCEPT', '-j DROP'], ''],
  ['an open target port and a closed VIP', OTHER, ['--dport 8080 -j ACCEPT', `-d ${VIP} -j DROP`], 'lost block'],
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
  ['an ipset at the anchor', ANCHOR, [`${IPSET} -d ${LOCAL} -j DROP`], `${ALL} anchor`],
])('%s', async (_, translation, rules, expected) => {
  expect(await plan(translation, ['*filter', ':INPUT ACCEPT', ...rules.map((rule) => `-A INPUT ${rule}`)])).toBe(
    expected,
  )
})

it('blocks the current elements of a set with timeouts', async () => {
  const table = { family: 'inet', table: 'f' }
  const match = (field: string, right: string) => ({
    match: { op: '==', left: { payload: { protocol: 'ip', field } }, right },
  })
  const nftables = [
    { set: { ...table, name: 'bans', type: 'ipv4_addr', flags: ['timeout'], elem: [{ elem: { val: '192.0.2.0' } }] } },
    { chain: { ...table, name: 'in', hook: 'input' } },
    { rule: { ...table, chain: 'in', expr: [match('saddr', '@bans'), match('daddr', VIP), { drop: null }] } },
  ]
  expect(await planOverrides(nftTables(JSON.stringify({ nftables })), SAME, () => Promise.resolve())).toEqual({
    overrides: [{ clients: BAD, action: 'keep-blocked' }],
    isUncertain: true,
    lost: 'block',
  })
})

it.each([
  [`-d ${LOCAL}`, `${ALL} anchor, ${BAD} anchor-blocked`],
  [`-d ${VIP}`, `${ALL} keep`],
  ['--dst-type LOCAL', `${BAD} anchor-blocked`],
])('a container that is published with %s', async (match, expected) => {
  const nat = ['*nat', ':PREROUTING ACCEPT', `-A PREROUTING ${match} -j DNAT --to-destination 172.17.0.2:81`]
  const filter = ['*filter', ':FORWARD ACCEPT', `-A FORWARD -s ${BAD} -m conntrack --ctorigdst ${LOCAL} -j DROP`]
  expect(await plan(ANCHOR, [...nat, ...filter])).toBe(expected)
})
