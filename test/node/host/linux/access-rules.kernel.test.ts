/** Tests the table `dpr_access` with real packets from the network, on eth0, and from a routed client, on guest0. */
import { execFileSync } from 'node:child_process'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { enterOwnNetworkNamespace } from '../../../../lab/harness/own-namespace.ts'
import type { AccessPlan } from '../../../../node/host/boot/access-plan.ts'
import { accessScript } from '../../../../node/host/linux/access-rules.ts'
import { eventually } from '../../../patience.ts'

const CLIENTS = `guests${process.pid}`
const HOUR_MS = 3_600_000
const V4 = { net: '10.1.0.', guests: '172.17.0.', bits: 32 }
const V6 = { net: 'fd01::', guests: 'fd17::', bits: 128 }
/** The last digits of the addresses. */
const [NODE, PEER, VIP, ADMITTED, UNLISTED, BANNED] = [1, 2, 101, 4, 9, 5]
const [LISTED_PORT, OPEN_PORT, OTHER_PORT] = [80, 81, 22]
/** Sends one SYN or datagram from port 999. */
const SEND = `use IO::Socket::IP; ($proto, $from, $to, $port) = @ARGV;
  $s = IO::Socket::IP->new(Proto => $proto, LocalHost => $from, LocalPort => 999, PeerHost => $to, PeerPort => $port,
    Blocking => 0) or die $@; $s->send("x") if $proto eq "udp"`

const sh = (script: string, input?: string): string => execFileSync('sh', ['-ec', script], { encoding: 'utf8', input })
const both = (make: (family: typeof V4) => string[]): string[] => [V4, V6].flatMap(make)

const PLAN: AccessPlan = {
  interfaces: ['eth0'],
  vips: both(({ net }) => [net + VIP]),
  nodeIps: both(({ net }) => [net + NODE]),
  clusterIps: both(({ net }) => [net + PEER]),
  anchors: [],
  elsewhere: [],
  lists: [{ allow: both(({ net, guests, bits }) => [`${net}${NODE}/${bits}`, `${guests}${ADMITTED}/${bits - 1}`]) }],
  services: (['tcp', 'udp'] as const).flatMap((protocol) => [
    { protocol, ports: [{ first: LISTED_PORT, last: LISTED_PORT }], list: 0 },
    { protocol, ports: [{ first: OPEN_PORT, last: OPEN_PORT }] },
  ]),
  bans: both(({ net, guests, bits }) => [net, guests].map((prefix) => `${prefix}${BANNED}/${bits}`)).map((block) => [
    block,
    Date.now() + HOUR_MS,
  ]),
}

const install = (plan = PLAN) => sh('nft -f -', accessScript(plan, false))

beforeAll(() => {
  enterOwnNetworkNamespace()
  sh(`ip netns add ${CLIENTS}; ip link set lo up; ip -n ${CLIENTS} link set lo up`)
  for (const [device, side] of [
    ['eth0', 'net'],
    ['guest0', 'guests'],
  ] as const) {
    sh(`ip link add ${device} up address 02:00:00:00:00:01 type veth peer name ${device} netns ${CLIENTS}
      ip -n ${CLIENTS} link set ${device} up`)
    for (const family of [V4, V6]) {
      const ip = `ip -n ${CLIENTS} ${family === V4 ? '-4' : '-6'}`
      const [prefix, table, nodad] = [family[side], device === 'eth0' ? 1 : 2, family === V4 ? '' : 'nodad']
      sh(`ip address add ${prefix}${NODE}/${family.bits - 8} dev ${device} ${nodad}
        for last in ${ADMITTED} ${UNLISTED} ${BANNED}; do ${ip} address add ${prefix}$last dev ${device} ${nodad}; done
        ${ip} neighbour add ${prefix}254 dev ${device} lladdr 02:00:00:00:00:01
        ${ip} rule add from ${prefix}0/${family.bits - 8} table ${table}
        ${ip} route add default via ${prefix}254 dev ${device} onlink table ${table}`)
    }
  }
})
afterAll(() => void sh(`ip netns delete ${CLIENTS}`))

/** Counts a packet before and after the table, so that a drop needs no timeout. */
async function passes(protocol: string, from: string, to: string, port: number): Promise<boolean> {
  const counter = (priority: number) =>
    `chain c${-priority} { type filter hook prerouting priority ${priority}; ${protocol} sport 999 counter; };`
  sh(`nft 'add table inet seen; delete table inet seen; table inet seen { ${counter(-500)} ${counter(-300)} }'`)
  execFileSync('ip', ['netns', 'exec', CLIENTS, 'perl', '-e', SEND, protocol, from, to, String(port)])
  const hasCounted = (chain: string) => !sh(`nft list chain inet seen ${chain}`).includes('packets 0 ')
  await eventually('the packet', () => hasCounted('c500'), Boolean)
  return hasCounted('c300')
}

describe.each([V4, V6])('at $net', ({ net, guests, bits }) => {
  it.each<[string, string, number, number, boolean]>([
    ['an admitted routed client', guests + ADMITTED, VIP, LISTED_PORT, true],
    ['an unlisted routed client, although the list has the node IP', guests + UNLISTED, VIP, LISTED_PORT, false],
    ['that client at the node IP', guests + UNLISTED, NODE, LISTED_PORT, false],
    ["that client at a peer's node IP", guests + UNLISTED, PEER, LISTED_PORT, false],
    ['that client at a service without a list', guests + UNLISTED, VIP, OPEN_PORT, true],
    ['a banned routed client that the list admits', guests + BANNED, VIP, LISTED_PORT, false],
    ['that client at a service without a list', guests + BANNED, VIP, OPEN_PORT, false],
    ['that client at a port that is no service', guests + BANNED, VIP, OTHER_PORT, true],
    ['a banned client on the network', net + BANNED, NODE, OPEN_PORT, false],
    ["the network's traffic to a peer", net + UNLISTED, PEER, LISTED_PORT, true],
  ])('%s', async (_name, from, to, port, expected) => {
    install()
    for (const protocol of ['tcp', 'udp']) expect(await passes(protocol, from, net + to, port), protocol).toBe(expected)
  })

  it('overlapping bans end separately without a daemon', async () => {
    const [client, subnet] = [`${guests}${BANNED}/${bits}`, `${guests}0/${bits - 8}`]
    const isServed = (last: number) => passes('udp', guests + last, net + VIP, OPEN_PORT)
    const banFor = (subnetMs: number) =>
      install({
        ...PLAN,
        bans: [
          [client, Date.now() + HOUR_MS],
          [subnet, Date.now() + subnetMs],
        ],
      })
    banFor(HOUR_MS)
    expect(await isServed(UNLISTED)).toBe(false)
    banFor(1_000)
    await eventually('the end of the ban', () => isServed(UNLISTED), Boolean)
    expect(await isServed(BANNED)).toBe(false)
  })
})

it('the largest ban list fits', async () => {
  const untilMs = Date.now() + 30 * 24 * HOUR_MS
  const bans = Array.from({ length: 9_996 }, (_, i) => [`11.${i >> 8}.${i & 255}.0/${24 + (i % 9)}`, untilMs] as const)
  install({ ...PLAN, bans: [...bans, ...PLAN.bans!] })
  expect(await passes('tcp', V4.guests + BANNED, V4.net + VIP, OPEN_PORT)).toBe(false)
})
