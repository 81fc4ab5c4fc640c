/** Test probes between path probers in virtual time. */
import { expect, it } from 'vitest'
import { BY_IPIP, BY_MAC, BY_NAT, type TestProbe } from '../../../datapath/paths/path-states.ts'
import { addressOf, Host, Net, net } from './prober-pair.ts'

const RUN = 0xfeed_0001
const PROBES: TestProbe[] = [
  { pathType: BY_MAC, bytes: 64 },
  { pathType: BY_MAC, bytes: 1_500 },
  { pathType: BY_IPIP, bytes: 1_500 },
]

/** Sends test probes from host 0 to host 1. */
function send(n: Net, run = RUN, probes = PROBES, lostPosition = -1): void {
  for (const [position, probe] of n.hosts[0]!.prober.test(run, { address: addressOf(1), probes }).entries()) {
    if (position !== lostPosition) n.deliver({ ...probe, from: 0, to: 1, atMs: n.nowMs, bytes: 0 })
  }
}
const arrivals = (n: Net, run = RUN, from = 0) => n.hosts[1]!.prober.arrivals(run, addressOf(from))

it('the receiver records which probes have arrived, by run and sender', () => {
  const n = net(3)
  send(n, RUN, PROBES, 1)
  expect([arrivals(n), arrivals(n, RUN + 1), arrivals(n, RUN, 2), arrivals(n, RUN, 9)]).toEqual([0b101, 0, 0, null])
})

it('probes have the requested size on the wire', () => {
  const packets = net().hosts[0]!.prober.test(RUN, { address: addressOf(1), probes: PROBES })
  expect(packets.map(({ packet }) => packet.length)).toEqual([64, 1_500, 1_480])
})

it('a flood of test probes changes no other packet and no path state', () => {
  const history = (each: (n: Net) => void) => {
    const n = net()
    n.loses = ({ from, way, bytes }) => (from === 1 && way === BY_MAC) || bytes > 1_400
    n.run(10_000, () => each(n))
    return { sent: n.sent, states: n.hosts.map((host, i) => [host.sees(1 - i), host.mtuTo(1 - i)]) }
  }
  const quiet = history(() => undefined)
  expect(quiet.states).toEqual([
    ['up up', 1_400],
    ['down up', 1_400],
  ])
  expect(history(send)).toEqual(quiet)
})

it.each([
  ['an address that is no peer', { address: addressOf(9), probes: PROBES }],
  ['a path that is not allowed', { address: addressOf(1), probes: [{ pathType: BY_NAT, bytes: 64 } as const] }],
])('nothing is sent to %s', (_name, target) => {
  expect(net().hosts[0]!.prober.test(RUN, target)).toEqual([])
})

it('probes with another key are not recorded', () => {
  const n = new Net([new Host(0, 2, { key: new Uint8Array(16) }), new Host(1, 2)])
  send(n)
  expect(arrivals(n)).toBe(0)
})

it('the receiver keeps a limited number of runs and positions', () => {
  const n = net()
  for (let run = 0; run <= 16; run++) send(n, run, Array<TestProbe>(40).fill(PROBES[0]!))
  expect([arrivals(n, 0), arrivals(n, 1)]).toEqual([0, 0b11_1111_1111])
})
