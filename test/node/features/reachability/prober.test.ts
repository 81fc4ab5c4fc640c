/** The prober's queries and rate limits, and that its callers never take a failed probe for a timeout. */
import { expect, it } from 'vitest'
import { QUERIES_MAX, type NeighbourQuery } from '../../../../datapath/paths/neighbours.ts'
import { PROBES_PER_SECOND } from '../../../../node/features/reachability/prober.ts'
import { PortProbes } from '../../../../node/features/reachability/port-probes.ts'
import { parseMac } from '../../../../system/ip/bytes.ts'
import { formatIpv4, parseIpv4 } from '../../../../system/ip/ip-text.ts'
import { fakeProber } from '../../fake-prober.ts'
import { memberOf } from '../../members.ts'

const LINK = { ifindex: 7, mac: '02:00:00:00:00:01', address: '10.1.0.1' }
const PEER = '10.1.0.2'
const ROUTER = '10.1.0.14'
const MAC = '02:00:00:00:00:0e'

/** A network on which only the router replies. */
function network() {
  const clock = { nowMs: 0 }
  const sent: NeighbourQuery[] = []
  const ask = async (query: NeighbourQuery) => {
    sent.push(query)
    return query.target === parseIpv4(ROUTER) ? parseMac(MAC) : undefined
  }
  return { clock, sent, prober: fakeProber(ask, () => clock.nowMs) }
}

const addresses = (length: number): string[] => Array.from({ length }, (_, i) => formatIpv4(0x0a02_0000 + i))

it.each([
  [undefined, { sender: parseIpv4(LINK.address), isTwoWay: true }],
  ['is-up', { sender: parseIpv4(LINK.address), isTwoWay: false }],
  ['in-use', { sender: 0, isTwoWay: false, heedless: true }],
] as const)('builds the query for the test %s', async (test, query) => {
  const { prober, sent } = network()
  expect(await prober.neighbour('client-path', LINK, ROUTER, 100, test)).toEqual({ is: 'answers', mac: MAC })
  expect(sent).toMatchObject([query])
})

it('a send error is a failed probe', async () => {
  const prober = fakeProber(() => Promise.reject(new Error('down')))
  expect(await prober.neighbour('witness', LINK, PEER, 100)).toEqual({ is: 'failed' })
})

it('a probe over the limit fails, and other purposes continue', async () => {
  const limit = PROBES_PER_SECOND['client-path']
  const { prober, sent, clock } = network()
  for (; clock.nowMs <= 1_000; clock.nowMs += 1_000) {
    const results = await Promise.all(
      addresses(limit + 1).map((target) => prober.neighbour('client-path', LINK, target, 100)),
    )
    expect(results.slice(-2)).toEqual([{ is: 'silent' }, { is: 'failed' }])
    expect(sent.splice(0)).toHaveLength(limit)
    expect(await prober.ports([PEER], [80], 100)).toEqual({ is: 'silent' })
  }
})

it('all purposes together cannot fill the query table of an interface, with timeouts of half a second', () => {
  expect(1.5 * Object.values<number>(PROBES_PER_SECOND).reduce((a, b) => a + b)).toBeLessThan(QUERIES_MAX)
})

it('admits the duplicate address detection of 1,024 VIPs at its highest rate', async () => {
  const { prober, sent, clock } = network()
  for (clock.nowMs of [0, 200, 400, 600, 800, 1_000, 1_200, 1_260])
    await Promise.all(addresses(1_024).map((vip) => prober.neighbour('vip-in-use', LINK, vip, 60, 'in-use')))
  expect(sent).toHaveLength(8 * 1_024)
})

it('a host probe fails as a whole over the limit', async () => {
  const { prober } = network()
  const results = await Promise.all(addresses(1_025).map((target) => prober.host({ link: LINK, target }, undefined)))
  expect(results.slice(-2)).toEqual([{ onLink: 'silent' }, { onLink: 'failed', routed: 'failed' }])
})

it('a retransmission gets its own frame', () => {
  const { prober, sent, clock } = network()
  for (clock.nowMs of [0, 0, 50]) void prober.neighbour('witness', LINK, PEER, 250)
  expect(sent).toHaveLength(2)
})

it.each(['silent', 'failed'] as const)('only timeouts count against a node in DNS: %s', async (is) => {
  const state = { self: { member: memberOf('h1') }, stored: { table: { listing: () => [{ port: 80 }] } } } as never
  const ports = new PortProbes({ prober: { ports: async () => ({ is }) }, clusterState: () => state, nowMs: () => 0 })
  ports.silentMs([PEER])
  await new Promise(setImmediate)
  expect(ports.silentMs([PEER])).toBe(is === 'silent' ? 0 : undefined)
})
