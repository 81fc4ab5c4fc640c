import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { put16, put32, u32 } from '../../../system/ip/bytes.ts'
import { COUNTER } from '../../../datapath/counters.ts'
import { setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import { IpView } from '../../../datapath/packet/ip-view.ts'
import { PROBE_REPLY, PROBE_SIZE } from '../../../datapath/packet/path-probe.ts'
import { BY_IPIP, BY_MAC, BY_NAT, DIRECT, readPaths } from '../../../datapath/paths/path-states.ts'
import { choosePath } from '../../../node/state/path-choice.ts'
import { sipKey } from '../../../system/siphash.ts'
import { addressOf, cut, Host, Net, net, type Flight } from './prober-pair.ts'

const A = 0
const B = 1
const isAnswer = ({ packet }: Flight): boolean => (packet[23]! & PROBE_REPLY) !== 0
const isSize = ({ packet }: Flight): boolean => (packet[23]! & PROBE_SIZE) !== 0

/** Time until `isSo` holds, ms of virtual time. */
function until(n: Net, isSo: () => boolean, maxMs = 60_000): number {
  const start = n.nowMs
  while (!isSo() && n.nowMs - start < maxMs) n.run(50)
  expect(isSo(), `within ${maxMs} ms`).toBe(true)
  return n.nowMs - start
}

it.each([
  ['stays up in the other direction with DSR', false, 'unknown up'],
  ['is down in both directions in node-IP mode', true, 'unknown down'],
])('a tunnel that is blocked in one direction %s', (_, isNodeIp, fromA) => {
  const n = net(2, { probe: { mac: false }, isNodeIp })
  n.run(2_000)
  n.loses = cut(B, A, BY_IPIP)
  n.run(4_000)
  expect([n.hosts[A]!.sees(B), n.hosts[B]!.sees(A)]).toEqual([fromA, 'unknown down'])
  n.loses = () => false
  until(n, () => n.hosts[A]!.sees(B) === 'unknown up' && n.hosts[B]!.sees(A) === 'unknown up')
})

it('a peer whose tunnel is refused sees only the mac path up', () => {
  const n = net()
  n.hosts[B]!.change(A, { probe: { ...n.hosts[B]!.members[A]!.probe!, ipip: false, refusesTunnel: true } }, n.nowMs)
  n.run(4_000)
  expect(n.hosts[A]!.sees(B)).toBe('up down')
})

describe('a new peer', () => {
  it('starts unknown, is probed immediately on both paths, and is up after the first reply', () => {
    const n = net()
    expect(n.hosts[A]!.sees(B)).toBe('unknown unknown')
    n.run(50)
    expect(n.sent.filter(({ from }) => from === A).map(({ way }) => way)).toEqual([BY_MAC, BY_IPIP])
    n.run(50)
    expect([n.hosts[A]!.sees(B), n.hosts[B]!.sees(A)]).toEqual(['up up', 'up up'])
  })

  it('that never replies is down after three timeouts, and up after its first reply', () => {
    const n = net()
    n.loses = () => true
    expect(until(n, () => n.hosts[A]!.sees(B) === 'down down')).toBeLessThanOrEqual(1_600)
    n.loses = () => false
    expect(until(n, () => n.hosts[A]!.sees(B) === 'up up')).toBeLessThanOrEqual(1_200)
  })

  it('whose datapath starts later is detected by its first probe', () => {
    const n = net()
    n.loses = () => true
    n.run(10_030)
    n.loses = () => false
    n.hosts[B]!.change(A, { generation: 2 }, n.nowMs)
    expect(until(n, () => n.hosts[A]!.sees(B) === 'up up')).toBeLessThanOrEqual(600)
  })

  it('inherits no state from a reused index', () => {
    const n = net()
    n.run(2_000)
    n.hosts[A]!.prober.tooBig(addressOf(B), 1_000, n.nowMs)
    expect(n.hosts[A]!.prober.tunnelMtu[B]).toBe(1_000)
    n.loses = () => true
    n.hosts[A]!.change(B, { generation: 2 }, n.nowMs)
    expect(n.hosts[A]!.sees(B)).toBe('unknown unknown')
    expect(n.hosts[A]!.prober.tunnelMtu[B]).toBe(1_500)
    const { probe: _, ...gone } = n.hosts[A]!.members[B]!
    n.hosts[A]!.members = [n.hosts[A]!.members[A]!, gone]
    n.hosts[A]!.prober.update(n.hosts[A]!.snapshot(), n.nowMs)
    expect([n.hosts[A]!.sees(B), n.hosts[A]!.prober.tunnelMtu[B]]).toEqual(['nobody', 0xffff])
  })

  it.each([
    ['another MAC', { mac: new Uint8Array(6).fill(2) }, 'unknown up'],
    ['another interface', { ifindex: 9 }, 'unknown up'],
    ['another address', { address: addressOf(7) }, 'unknown unknown'],
    ['another MTU, another state', { mtu: 1_400, eligible: false }, 'up up'],
  ])('with %s: changed paths become unknown', (_name, change, sees) => {
    const n = net()
    n.run(500)
    n.loses = () => true
    n.hosts[A]!.change(B, change, n.nowMs)
    expect(n.hosts[A]!.sees(B)).toBe(sees)
    n.run(50)
    const probes = n.sent.filter(({ from, atMs }) => from === A && atMs === n.nowMs).map(({ way }) => way)
    const asked = [sees.startsWith('unknown') && BY_MAC, sees.endsWith('unknown') && BY_IPIP]
    for (const way of asked) if (way !== false) expect(probes).toContain(way)
  })
})

describe('a failing path', () => {
  it.each([
    ['by mac', [BY_MAC], 'down up', 'up up', 2_700],
    // A spare way is asked about only every ten seconds, but at once when the other one is in doubt.
    ['by ipip', [BY_IPIP], 'up down', 'up up', 12_700],
    ['by both', [BY_MAC, BY_IPIP], 'down down', 'up up', 3_200],
  ] as const)('from A to B only (%s) is detected quickly and attributed to A', (_name, ways, atA, atB, maxMs) => {
    for (let phaseMs = 0; phaseMs < 1_000; phaseMs += 100) {
      const n = net()
      n.run(12_000 + phaseMs)
      n.loses = cut(A, B, ...ways)
      const statesAtB = new Set<string>()
      const ms = until(n, () => {
        statesAtB.add(n.hosts[B]!.sees(A))
        return n.hosts[A]!.sees(B) === atA
      })
      expect(ms).toBeLessThanOrEqual(maxMs)
      n.run(30_000, () => statesAtB.add(n.hosts[B]!.sees(A)))
      expect([n.hosts[A]!.sees(B), ...statesAtB]).toEqual([atA, atB])
    }
  })

  it('stays up through a stall shorter than 1.5 s', () => {
    const n = net()
    n.run(5_000)
    const states = new Set<string>()
    const note = (): void => void states.add(`${n.hosts[A]!.sees(B)}, ${n.hosts[B]!.sees(A)}`)
    for (let i = 0; i < 20; i++) {
      // B stands still: packets that arrive meanwhile are handled when it goes on.
      n.delayMs = 1_300
      n.run(1_300, note)
      n.delayMs = 1
      n.run(2_700, note)
    }
    expect([...states]).toEqual(['up up, up up'])
  })

  it('recovers after two consecutive replies, and more slowly if it flaps', () => {
    const n = net()
    n.run(3_000)
    const waits: number[] = []
    for (let i = 0; i < 6; i++) {
      n.loses = () => true
      until(n, () => n.hosts[A]!.sees(B) === 'down down')
      n.loses = () => false
      waits.push(until(n, () => n.hosts[A]!.sees(B).startsWith('up')))
    }
    expect(waits[0]).toBeGreaterThanOrEqual(400)
    expect(waits[0]).toBeLessThanOrEqual(1_700)
    expect(waits.at(-1)).toBeGreaterThan(5_000)
    expect(waits.at(-1)).toBeLessThanOrEqual(10_000)
    n.run(120_000)
    n.loses = () => true
    until(n, () => n.hosts[A]!.sees(B) === 'down down')
    n.loses = () => false
    expect(until(n, () => n.hosts[A]!.sees(B).startsWith('up'))).toBeLessThanOrEqual(1_700)
  })

  it('that loses one packet in ten stays up', () => {
    const n = net()
    let seed = 1
    n.loses = () => (seed = (seed * 48_271) % 2_147_483_647) / 2_147_483_647 < 0.1
    n.run(1_000)
    let down = 0
    n.run(600_000, () => (down += n.hosts[A]!.sees(B).startsWith('up') ? 0 : 1))
    expect(down * 50).toBeLessThan(30_000)
  })

  it('is probed immediately after three SYNs are unacknowledged for 300 ms, at most once per second', () => {
    const n = net()
    n.run(5_000)
    const { silent } = n.hosts[A]!
    const hints = (syns: number, sinceMs: number, ms: number): number => {
      const before = n.hosts[A]!.count('pathHints')
      silent.count[B] = syns
      silent.sinceMs[B] = n.nowMs - sinceMs
      n.run(ms)
      return n.hosts[A]!.count('pathHints') - before
    }
    expect(hints(2, 900, 100), 'too few').toBe(0)
    expect(hints(9, 100, 150), 'their ACKs may be on the way').toBe(0)
    const left = n.sent.length
    expect(hints(3, 300, 50)).toBe(1)
    n.run(450)
    const asked = n.sent.slice(left).filter((f) => f.from === A && !isAnswer(f))
    expect(asked.map(({ way }) => way)).toEqual(expect.arrayContaining([BY_MAC, BY_IPIP]))
    expect(silent.count[B]).toBe(0)
    expect(hints(3, 500, 400), 'too soon').toBe(0)
    expect(hints(3, 500, 700), 'a second is over').toBe(1)
  })
})

describe('probe overhead', () => {
  it.each([
    ['all on one segment', 5, {}, 600],
    ['all routed', 5, { mac: false }, 700],
  ])(
    'a five-node cluster at the full rate, %s: bytes per second per node, including Ethernet headers',
    (_name, hosts, probe, max) => {
      const n = net(hosts, { probe })
      for (const { prober } of n.hosts) prober.needsPeers = true
      n.run(10_000)
      const before = n.sent.length
      n.run(600_000)
      const bytes = n.sent.slice(before).filter(({ from }) => from === A)
      const rate = bytes.reduce((sum, flight) => sum + flight.bytes + 14, 0) / 600
      expect(rate).toBeGreaterThan(0.7 * max)
      expect(rate).toBeLessThan(max)
    },
  )

  it('a node probes all peers in one batch, and nodes do not synchronize', () => {
    const n = net(5)
    for (const { prober } of n.hosts) prober.needsPeers = true
    n.run(60_000)
    const asked = new Map([A, B].map((host) => [host, new Set<number>()]))
    n.run(60_000)
    for (const f of n.sent) if (!isAnswer(f) && f.atMs > 60_000) asked.get(f.from)?.add(f.atMs)
    const [a, b] = [asked.get(A)!, asked.get(B)!]
    expect(a.size).toBeGreaterThan(50)
    expect(a.size).toBeLessThan(75)
    expect([...a].filter((atMs) => b.has(atMs)).length).toBeLessThan(a.size / 4)
  })
})

describe('an idle node', () => {
  function idle(phaseMs = 0): Net {
    const n = net(3, { probe: { mac: false } })
    n.run(25_000 + phaseMs)
    return n
  }

  it('probes each peer 30 times a minute, and has a deadline only for the probes and their timeout', () => {
    const n = idle()
    const [before, deadlines] = [n.sent.length, new Set<number>()]
    n.run(60_000, () => deadlines.add(n.hosts[A]!.prober.nextMs))
    expect(n.sent.slice(before).filter((f) => f.from === A && f.to === B && !isAnswer(f))).toHaveLength(30)
    expect(deadlines.size).toBeLessThanOrEqual(61)
  })

  it('probes together with its peers', () => {
    const n = idle(10_000)
    const before = n.sent.length
    n.run(20_000)
    const times = n.sent.slice(before).map(({ atMs }) => atMs)
    expect(times.filter((atMs, i) => atMs - times[i - 1]! > 50).length).toBeLessThanOrEqual(10)
  })

  it('reports a path as distant within 2.5 s, but a short outage does not close it', () => {
    for (const phaseMs of [0, 500, 1_000, 1_500]) {
      const n = idle(phaseMs)
      const host = n.hosts[A]!
      const path = () => readPaths(host.shared).member(B, host.members[B]!.generation)!.ipip
      const { version } = readPaths(host.shared)
      n.loses = (flight) => flight.from === B && flight.to === A
      until(n, () => path().leastRttMicros === 500_000, 2_550)
      n.loses = () => false
      until(n, () => path().leastRttMicros < 100_000, 600)
      expect([path().state, readPaths(host.shared).version]).toEqual(['up', version + 2])
    }
  })

  it('falls back to the tunnel at once if it works, but not because it answered between two probes', () => {
    const allowed = { link: undefined, modes: ['mac', 'ipip'], addressing: 'auto', encryption: 'none' } as const
    for (let phaseMs = 0; phaseMs < 10_000; phaseMs += 1_000) {
      for (const mode of ['mac', 'ipip']) {
        const n = net(2)
        const host = n.hosts[A]!
        // This shifts the idle probes against those of the standby tunnel.
        n.run(2_500)
        host.change(B, {}, n.nowMs)
        n.run(25_000 + phaseMs)
        n.loses = mode === 'mac' ? () => true : cut(A, B, BY_MAC)
        until(n, () => host.sees(B).startsWith('down'))
        const peer = { index: B, generation: host.members[B]!.generation }
        expect(choosePath(allowed, readPaths(host.shared), true, peer, 'mac').mode).toBe(mode)
      }
    }
  })

  it('finds a failed path within 3.5 s, and its recovery as fast as a busy node', () => {
    const n = idle()
    n.run(60_000)
    n.loses = () => true
    until(n, () => n.hosts[A]!.sees(B) === 'unknown down', 3_550)
    n.run(6_000)
    n.loses = () => false
    until(n, () => n.hosts[A]!.sees(B) === 'unknown up', 1_700)
  })

  it.each<[string, (host: Host, nowMs: number) => unknown]>([
    ['a flow to any peer', ({ counters }) => counters.flowsByMember[2]!++],
    ['a half-open flow', ({ counters }) => counters.values[COUNTER.flowsRedirected]!++],
    ['one tunneled packet', ({ counters }) => counters.values[COUNTER.packetsIpip]!++],
    ['one forwarded frame', ({ counters }) => counters.values[COUNTER.packetsMac]!++],
    ['the failure of its own server', ({ prober }) => (prober.needsPeers = true)],
    ['a change of the cluster', (host, nowMs) => host.change(2, { eligible: false }, nowMs)],
  ])('probes immediately after %s', (_name, act) => {
    for (const phaseMs of [0, 1_700, 3_400]) {
      const n = idle(phaseMs)
      n.loses = cut(A, B, BY_IPIP)
      act(n.hosts[A]!, n.nowMs)
      until(n, () => n.hosts[A]!.sees(B) === 'unknown down', 1_550)
    }
  })
})

describe('a node in a 30-node cluster', () => {
  const asked = (n: Net, sinceMs: number): Flight[] =>
    n.sent.filter((f) => f.from === A && f.way === BY_MAC && !isAnswer(f) && f.atMs > sinceMs)

  it('probes at a low rate while it redirects nothing, and still covers every peer', () => {
    const n = net(30)
    n.run(20_000)
    const sinceMs = n.nowMs
    n.run(60_000)
    expect(asked(n, sinceMs).length / 60).toBeLessThan(6)
    n.run(1_000)
    expect(new Set(asked(n, n.nowMs - 7_500).map(({ to }) => to)).size).toBe(29)
  })

  it('probes all peers every second once it redirects a flow', () => {
    const n = net(30)
    n.run(20_000)
    n.hosts[A]!.counters.flowsByMember[B] = 1
    n.run(1_200)
    expect(new Set(asked(n, n.nowMs - 1_200).map(({ to }) => to)).size).toBe(29)
    const sinceMs = n.nowMs
    n.run(20_000)
    expect(asked(n, sinceMs).length / 20).toBeGreaterThan(25)
  })

  it('probes a dead peer every second while it replies, rarely after that, and at once when it returns', () => {
    const n = net(30)
    n.run(10_000)
    const { probe } = n.hosts[A]!.members[B]!
    const probesIn = (ms: number): number => {
      n.run(ms)
      return asked(n, n.nowMs - ms).filter(({ to }) => to === B).length
    }
    n.hosts[A]!.change(B, { probe: { ...probe!, status: 'dead' } }, n.nowMs)
    expect(probesIn(600)).toBe(1)
    expect(probesIn(10_000)).toBeGreaterThanOrEqual(9)
    n.loses = ({ from, to }) => from === B || to === B
    n.run(61_000)
    expect(probesIn(20_000)).toBeLessThanOrEqual(3)
    n.loses = () => false
    n.hosts[A]!.change(B, { probe: probe! }, n.nowMs)
    n.run(100)
    expect(n.hosts[A]!.sees(B)).toBe('up up')
  })
})

describe('unauthenticated and forged probes', () => {
  /** Delivers to A a packet from B that claims to be what it is not. */
  function deliver(n: Net, flight: Flight, change: (packet: Uint8Array) => void, came = flight.way) {
    const packet = flight.packet.slice()
    change(packet)
    setIpv4Checksum(packet, 0, 20)
    const view = new IpView()
    expect(view.parse(packet, 0, packet.length)).toBe(0)
    const before = n.hosts[A]!.count('pathProbesRefused')
    const answers = n.hosts[A]!.prober.receive(packet, view, came, n.nowMs)
    return { answers: answers.length, refused: n.hosts[A]!.count('pathProbesRefused') - before }
  }
  const lastFrom = (n: Net, isWanted: (flight: Flight) => boolean): Flight =>
    n.sent.findLast((flight) => flight.from === B && isWanted(flight))!

  const rows: [string, (packet: Uint8Array) => void][] = [
    ['another sequence', (p) => put32(p, 28, 77)],
    ['another nonce', (p) => put32(p, 24, 77)],
    ['the reply flag added', (p) => void (p[23]! ^= PROBE_REPLY)],
    ['another path', (p) => void (p[23]! ^= 2)],
    ['another size', (p) => put16(p, 32, 1_501)],
    ['an unknown flag', (p) => void (p[23]! |= 128)],
    ['an unknown version', (p) => void (p[22] = 2)],
    ['another magic', (p) => void p[20]!++],
    ['a tag of zeros', (p) => p.fill(0, 36, 44)],
    ['half a tag', (p) => p.fill(0, 40, 44)],
    ['a source that is not a peer', (p) => put32(p, 12, addressOf(9))],
    ["another peer's source address", (p) => put32(p, 12, addressOf(2))],
    ['our own source', (p) => put32(p, 12, addressOf(A))],
    ['a first fragment', (p) => put16(p, 6, 0x2000)],
  ]
  it.each(rows)('a probe with %s is rejected', (_name, change) => {
    const n = net(3)
    n.run(1_000)
    const probe = lastFrom(n, (f) => f.to === A && !isAnswer(f))
    expect(deliver(n, probe, () => undefined)).toEqual({ answers: 1, refused: 0 })
    expect(deliver(n, probe, change)).toEqual({ answers: 0, refused: 1 })
  })

  it('rejects a truncated probe, a probe on the wrong path and a probe for another node', () => {
    const n = net(3)
    n.run(1_000)
    const probe = lastFrom(n, (f) => f.to === A && !isAnswer(f))
    expect(deliver(n, { ...probe, packet: probe.packet.subarray(0, 43) }, (p) => put16(p, 2, 43)).refused).toBe(1)
    const otherWay = probe.way === BY_MAC ? BY_IPIP : BY_MAC
    expect(deliver(n, probe, () => undefined, otherWay).refused).toBe(1)
    const byMac = lastFrom(n, (f) => f.to === A && !isAnswer(f) && f.way === BY_MAC)
    expect(deliver(n, byMac, () => undefined, DIRECT).refused, 'only answers come past all ways').toBe(1)
    const padded = lastFrom(n, (f) => f.to === A && !isAnswer(f) && isSize(f))
    expect(deliver(n, { ...padded, packet: padded.packet.subarray(0, 900) }, (p) => put16(p, 2, 900)).refused).toBe(1)
    const forC = lastFrom(n, (f) => f.to === 2 && !isAnswer(f))
    expect(deliver(n, forC, () => undefined).refused).toBe(1)
  })

  it('a reply counts once, and not for an old probe or a probe from before a restart', () => {
    const n = net()
    n.run(1_000)
    const answer = lastFrom(n, (f) => isAnswer(f) && !isSize(f))
    expect(
      deliver(n, answer, () => undefined),
      'a replay',
    ).toEqual({ answers: 0, refused: 1 })
    n.loses = (f) => f.from === B
    n.run(50_000)
    expect(n.hosts[A]!.sees(B)).toBe('down down')
    const old = n.sent.find((f) => f.from === B && isAnswer(f) && f.atMs > 3_000)!
    expect(deliver(n, old, () => undefined).refused).toBe(1)
    const reborn = new Net([new Host(A, 2, { nonce: 7 }), n.hosts[B]!])
    expect(deliver(reborn, answer, () => undefined).refused, 'nothing was asked yet').toBe(1)
    reborn.loses = () => true
    reborn.run(50)
    const first = n.sent.find((f) => f.from === B && isAnswer(f) && !isSize(f))!
    expect(deliver(reborn, first, () => undefined).refused, 'the same sequence, asked before').toBe(1)
    expect(reborn.hosts[A]!.sees(B)).toBe('unknown unknown')
  })

  it('probes and replies with another key are rejected', () => {
    const n = new Net([new Host(A, 2), new Host(B, 2, { key: new Uint8Array(16).fill(1) })])
    n.run(10_000)
    expect([n.hosts[A]!.sees(B), n.hosts[B]!.sees(A)]).toEqual(['down down', 'down down'])
    expect(n.sent.filter(isAnswer)).toEqual([])
  })

  it('paths stay up during a key rotation', () => {
    const [old, next] = [1, 2].map((byte) => new Uint8Array(16).fill(byte)) as [Uint8Array, Uint8Array]
    const n = new Net([new Host(A, 2, { key: old }), new Host(B, 2, { key: next, otherKey: old })])
    n.run(3_000)
    expect(n.hosts[A]!.sees(B), 'it knows one of the two keys').not.toContain('mac up')
    n.hosts[A]!.prober.setKeys([old, next].map(sipKey))
    n.run(10_000)
    const open = new Net([new Host(A, 2, { key: next }), new Host(B, 2, { key: next })])
    open.run(10_000)
    expect([n.hosts[A]!.sees(B), n.hosts[B]!.sees(A)]).toEqual([open.hosts[A]!.sees(B), open.hosts[B]!.sees(A)])
  })

  it('a probe replayed 10,000 times in a second gets at most 24 replies', () => {
    const n = net()
    n.run(10_000)
    const probe = lastFrom(n, (f) => !isAnswer(f))
    let answers = 0
    for (let i = 0; i < 10_000; i++) {
      n.nowMs += 0.1
      answers += deliver(n, probe, () => undefined).answers
    }
    expect(answers).toBeLessThanOrEqual(24)
    expect(answers).toBeGreaterThanOrEqual(16)
  })

  it('random bytes are rejected without throwing', async () => {
    const n = net()
    n.run(1_000)
    const probe = lastFrom(n, (f) => !isAnswer(f))
    const refused = n.hosts[A]!.count('pathProbesRefused')
    let given = 0
    await fc.assert(
      fc.property(
        fc.uint8Array({ minLength: 0, maxLength: 60 }),
        fc.constantFrom(BY_MAC, BY_IPIP, DIRECT),
        (payload, came) => {
          const packet = new Uint8Array(20 + payload.length)
          packet.set(probe.packet.subarray(0, 20))
          packet.set(payload, 20)
          put16(packet, 2, packet.length)
          setIpv4Checksum(packet, 0, 20)
          const view = new IpView()
          if (view.parse(packet, 0, packet.length) !== 0) return
          given++
          expect(n.hosts[A]!.prober.receive(packet, view, came, n.nowMs)).toHaveLength(0)
        },
      ),
      { numRuns: 500 },
    )
    expect(n.hosts[A]!.count('pathProbesRefused') - refused).toBe(given)
  })
})

describe('NAT mode', () => {
  const NAT = { mac: false, ipip: false, nat: true }
  /** Two hosts with a router between them. */
  function routed(): Net {
    const n = net(2, { probe: NAT })
    for (const [i, host] of n.hosts.entries()) host.change(1 - i, { ifindex: 0, mac: new Uint8Array(6) }, n.nowMs)
    return n
  }

  it('probes and replies are sent between node IPs, and only on that path while it is up', () => {
    const n = net(2, { probe: NAT })
    n.run(10_000)
    expect([n.hosts[A]!.sees(B), n.hosts[A]!.seesByNat(B)]).toEqual(['unknown unknown', 'up'])
    for (const { packet, from, to } of n.sent)
      expect([u32(packet, 12), u32(packet, 16)]).toEqual([addressOf(from), addressOf(to)])
    const later = n.sent.filter(({ atMs }) => atMs > 2_000)
    expect(new Set(later.map(({ way }) => way))).toEqual(new Set([BY_NAT]))
    expect(later.length, 'a probe and an answer a second each').toBeLessThan(2 * 2 * 10)
    expect(n.hosts.map((host) => host.count('pathProbesRefused')).every((count) => count <= 4)).toBe(true)
  })

  it('the path is down after three timeouts, and up again when replies arrive', () => {
    const n = net(2, { probe: NAT })
    n.run(3_000)
    n.loses = cut(A, B, BY_NAT)
    expect(until(n, () => n.hosts[A]!.seesByNat(B) === 'down')).toBeLessThanOrEqual(2_700)
    n.loses = () => false
    expect(until(n, () => n.hosts[A]!.seesByNat(B) === 'up')).toBeLessThanOrEqual(2_200)
  })

  it('a changed MAC resets the path on a shared L2 segment', () => {
    const n = net(2, { probe: NAT })
    n.run(2_000)
    n.hosts[A]!.change(B, { mac: Uint8Array.from([2, 0, 0, 0, 0, 9]) }, n.nowMs)
    expect(n.hosts[A]!.seesByNat(B)).toBe('unknown')
  })

  it('no MTU probes on a shared L2 segment; a routed path detects black holes and accepts ICMP errors', () => {
    const linked = net(2, { probe: NAT })
    linked.run(3_000)
    expect(linked.sent.every(({ bytes }) => bytes < 100)).toBe(true)
    const n = routed()
    n.loses = ({ bytes }) => bytes > 1_400
    n.run(3_000)
    expect([n.hosts[A]!.seesByNat(B), n.hosts[A]!.mtuTo(B)]).toEqual(['up', 1_400])
    n.hosts[A]!.prober.tooBig(addressOf(B), 1_300, n.nowMs)
    expect(n.hosts[A]!.prober.tunnelMtu[B]).toBe(1_300)
  })

  it('a probe that arrives on the wrong path is rejected', () => {
    const n = net(2, { probe: NAT })
    n.run(2_000)
    const [refused, answered] = (['pathProbesRefused', 'pathAnswersSent'] as const).map((name) =>
      n.hosts[B]!.count(name),
    )
    const probe = n.sent.findLast(({ from, packet }) => from === A && (packet[23]! & 1) === 0)!
    n.deliver({ ...probe, way: BY_MAC })
    expect(n.hosts[B]!.count('pathProbesRefused')).toBe(refused! + 1)
    n.deliver(probe)
    expect(n.hosts[B]!.count('pathAnswersSent')).toBe(answered! + 1)
  })
})

describe('tunnel MTU', () => {
  const blackHole = (mtu: number) => (f: Flight) => f.way === BY_IPIP && f.bytes > mtu

  it.each([
    [1_400, 1_400],
    [1_399, 1_300],
    [1_299, 1_280],
    [1_499, 1_450],
    [1_000, 576],
    [1_500, 1_500],
  ])('a black hole above %i bytes is detected at startup: %i', (mtu, found) => {
    const n = net()
    n.loses = blackHole(mtu)
    n.run(3_000)
    expect([n.hosts[A]!.mtuTo(B), n.hosts[A]!.prober.tunnelMtu[B]]).toEqual([found, found])
    expect(n.hosts[A]!.sees(B)).toBe('up up')
  })

  it('a later black hole is detected within seven seconds if the tunnel is in use, otherwise within minutes', () => {
    const n = net(2, { probe: { mac: false } })
    n.run(60_000)
    n.loses = blackHole(1_400)
    n.hosts[A]!.counters.flowsByMember[B] = 1
    expect(until(n, () => n.hosts[A]!.mtuTo(B) === 1_400)).toBeLessThanOrEqual(7_000)
    expect(n.hosts[B]!.mtuTo(A)).toBe(1_500)
    expect(until(n, () => n.hosts[B]!.mtuTo(A) === 1_400, 130_000)).toBeLessThanOrEqual(125_000)
  })

  it('rises again when the black hole is gone', () => {
    const n = net()
    n.loses = blackHole(1_400)
    n.run(3_000)
    n.loses = () => false
    n.run(20_000)
    expect(n.hosts[A]!.mtuTo(B)).toBe(1_500)
  })

  it('stays low while the black hole persists, and can rise to an intermediate size', () => {
    const n = net()
    n.loses = blackHole(1_299)
    n.run(3_000)
    expect(n.hosts[A]!.mtuTo(B)).toBe(1_280)
    n.run(2_000_000)
    expect(n.hosts[A]!.mtuTo(B)).toBe(1_280)
    n.loses = blackHole(1_460)
    n.run(620_000)
    expect(n.hosts[A]!.mtuTo(B)).toBe(1_450)
  })

  it.each([
    ['1,430', 1_430, 1_430],
    ['less than the minimum MTU', 68, 576],
    ['0, from an old router', 0, 576],
    ['more than the current MTU', 9_000, 1_500],
  ])('ICMP reports %s', (_name, said, mtu) => {
    const n = net()
    n.run(1_000)
    n.hosts[A]!.prober.tooBig(addressOf(B), said, n.nowMs)
    expect(n.hosts[A]!.mtuTo(B)).toBe(mtu)
    n.run(500_000)
    expect(n.hosts[A]!.mtuTo(B)).toBe(mtu)
    n.run(120_000)
    expect(n.hosts[A]!.mtuTo(B), 'a lie lasts ten minutes').toBe(1_500)
  })

  it('ICMP about another host changes nothing', () => {
    const n = net()
    n.run(1_000)
    n.hosts[A]!.prober.tooBig(addressOf(9), 700, n.nowMs)
    expect([n.hosts[A]!.mtuTo(B), n.hosts[A]!.count('pathTooBig')]).toEqual([1_500, 0])
  })

  it("ICMP about a UDP packet counts only for the peer's tunnel port", () => {
    const n = net()
    n.run(1_000)
    const { prober } = n.hosts[A]!
    prober.tooBig(addressOf(B), 1_300, n.nowMs, 7_600)
    expect(n.hosts[A]!.mtuTo(B)).toBe(1_500)
    n.hosts[A]!.change(B, { tunnelPort: 7_600 }, n.nowMs)
    prober.tooBig(addressOf(B), 1_300, n.nowMs, 53)
    expect(n.hosts[A]!.mtuTo(B)).toBe(1_492)
    prober.tooBig(addressOf(B), 1_392, n.nowMs, 7_600)
    expect(n.hosts[A]!.mtuTo(B)).toBe(1_392)
  })

  it('a tunnel that is completely down keeps its MTU', () => {
    for (let phaseMs = 0; phaseMs < 5_000; phaseMs += 200) {
      const n = net(2, { probe: { mac: false } })
      n.hosts[A]!.counters.flowsByMember[B] = 1
      n.run(20_000 + phaseMs)
      n.loses = () => true
      n.run(10_000)
      expect([n.hosts[A]!.sees(B), n.hosts[A]!.mtuTo(B)]).toEqual(['unknown down', 1_500])
      n.loses = () => false
      n.run(5_000)
      expect([n.hosts[A]!.sees(B), n.hosts[A]!.mtuTo(B)]).toEqual(['unknown up', 1_500])
    }
  })

  it('replies are small regardless of the probe size', () => {
    const n = net()
    n.loses = blackHole(1_400)
    n.run(200_000)
    expect(Math.max(...n.sent.filter(isAnswer).map(({ packet }) => packet.length))).toBe(44)
  })
})
