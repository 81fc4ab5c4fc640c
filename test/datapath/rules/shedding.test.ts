/** Simulates the worker's input queue in virtual time, to test which packets are lost under overload. */
import { describe, expect, it } from 'vitest'
import { Shedding, SHEDDING_WINDOW_MS } from '../../../datapath/rules/shedding.ts'
import { Harness } from '../../../lab/harness/core-harness.ts'
import { tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'

const QUEUE_FRAMES = 4_096
/** Measured time that the engine spends on a served stranger, a refused one, and a packet of a known flow, µs. */
const SERVED_US = 9
const REFUSED_US = 1.5
const KNOWN_US = 5

interface Second {
  share: number
  /** Share of the packets of known flows that is lost. */
  lostShare: number
  refused: number
}

/** Runs the queue for some seconds: packets come evenly spread, and are served in order. */
function run(shedding: Shedding, seconds: number, outsidersPerMs: number, knownPerMs: number): Second[] {
  const out: Second[] = []
  let outsider = 0
  let backlogUs = 0
  let waiting: boolean[] = []
  let handled = 0
  let dropped = 0
  for (let second = 0; second < seconds; second++) {
    let lost = 0
    let known = 0
    let refused = 0
    for (let ms = 0; ms < 1_000; ms++) {
      for (let i = 0; i < outsidersPerMs + knownPerMs; i++) {
        const isOutsider =
          Math.imul(i + ms, 0x9e37_79b1) >>> 0 < (2 ** 32 * outsidersPerMs) / (outsidersPerMs + knownPerMs)
        if (!isOutsider) known++
        if (waiting.length < QUEUE_FRAMES) waiting.push(isOutsider)
        else {
          dropped++
          if (!isOutsider) lost++
        }
      }
      backlogUs += 1_000
      let taken = 0
      for (; taken < waiting.length && backlogUs > 0; taken++) {
        handled++
        if (!waiting[taken]) backlogUs -= KNOWN_US
        else if (shedding.admits(Math.imul(++outsider, 0x9e37_79b1), outsider)) backlogUs -= SERVED_US
        else {
          backlogUs -= REFUSED_US
          refused++
        }
      }
      waiting = waiting.slice(taken)
      if (waiting.length === 0) backlogUs = Math.min(0, backlogUs)
      if (ms % SHEDDING_WINDOW_MS === 0) {
        shedding.adapt(handled, dropped)
        handled = 0
        dropped = 0
      }
    }
    out.push({ share: shedding.share, lostShare: known === 0 ? 0 : lost / known, refused })
  }
  return out
}

describe('shedding', () => {
  it.each([150, 300, 500])(
    '%d new flows per ms: after the first second, known flows lose almost no packets',
    (outsiders) => {
      const seconds = run(new Shedding(), 5, outsiders, 20)
      for (const { lostShare } of seconds.slice(1)) expect(lostShare).toBeLessThan(0.06)
      expect(seconds.at(-1)!.share).toBeLessThan(1)
    },
  )

  it('without shedding, known flows lose packets at the same rate as the flood', () => {
    const blind = new Shedding()
    blind.adapt = () => undefined
    expect(run(blind, 3, 300, 20).at(-1)!.lostShare).toBeGreaterThan(0.5)
  })

  it('sheds nothing while the queue does not overflow', () => {
    for (const { share, refused } of run(new Shedding(), 3, 80, 20)) expect([share, refused]).toEqual([1, 0])
  })

  it('sheds nothing if known flows overflow the queue', () => {
    const seconds = run(new Shedding(), 5, 10, 300)
    for (const { share, refused } of seconds) expect([share, refused]).toEqual([1, 0])
  })

  it('stops automatically after the flood', () => {
    const shedding = new Shedding()
    run(shedding, 5, 500, 20)
    expect(shedding.isActive).toBe(true)
    run(shedding, 13, 10, 20)
    expect(shedding.isActive).toBe(false)
  })

  it('admits a quarter of new flows again within a second of a brief overload', () => {
    const shedding = new Shedding()
    for (let window = 0; window < 5; window++) shedding.adapt(0, 1_000)
    expect(shedding.share).toBeLessThan(0.01)
    for (let window = 0; window < 10; window++) shedding.adapt(750, 0)
    expect(shedding.share).toBeGreaterThan(0.25)
  })

  it('returns slowly to the rate at which packets were lost', () => {
    const shedding = new Shedding()
    for (let i = 0; i < 1_000; i++) shedding.admits(i, i)
    shedding.adapt(1_000, 1)
    expect(shedding.share).toBe(0.5)
    for (let window = 0; window < 10; window++) shedding.adapt(750, 0)
    expect(shedding.share).toBeLessThan(0.9)
  })

  it('admits a retransmission one second later, among 100,000 other packets', () => {
    const shedding = new Shedding()
    shedding.adapt(0, 1_000_000)
    for (let i = 0; i < 10; i++) shedding.adapt(0, 1)
    let again = 0
    const hashOf = (i: number): number => Math.imul(i ^ 0x5bd1_e995, 0x9e37_79b1) ^ (i >>> 3)
    for (let good = 0; good < 200; good++) shedding.admits(hashOf(-good), good + 7)
    for (let i = 1; i < 100_000; i++) shedding.admits(hashOf(i), i)
    for (let good = 0; good < 200; good++) if (shedding.admits(hashOf(-good), good + 7)) again++
    expect(again).toBeGreaterThan(150)
  })
})

describe('the core sheds', () => {
  function overloaded(): Harness {
    const h = new Harness()
    for (let i = 0; i < 20; i++) h.core.shedding.adapt(0, 1)
    return h
  }
  const rows: [name: string, packet: Uint8Array, first: string, again: string][] = [
    ['a SYN', tcpPacket({}), 'drop overload', 'mac b'],
    ['a flow miss', tcpPacket({ flags: 'A' }), 'drop overload', 'local'],
    ['a datagram', udpPacket({}), 'drop overload', 'mac b'],
    ['no packet outside a service', tcpPacket({ destinationPort: 81 }), 'local', 'local'],
  ]
  it.each(rows)('%s', (_name, packet, first, again) => {
    const h = overloaded()
    expect([h.send(packet), h.send(packet)]).toEqual([first, again])
  })

  it('no packet of a known flow, not even its SYN', () => {
    const h = new Harness()
    h.send(tcpPacket())
    h.send(udpPacket())
    for (let i = 0; i < 20; i++) h.core.shedding.adapt(0, 1)
    for (const packet of [tcpPacket(), tcpPacket({ flags: 'A' }), udpPacket()]) {
      expect(h.send(packet)).toMatch(/^(mac b|ipip c)$/)
    }
  })

  it('a SYN with a new sequence number, and keeps the handshake that it would replace', () => {
    const h = new Harness()
    expect(h.send(tcpPacket())).toBe('mac b')
    for (let i = 0; i < 20; i++) h.core.shedding.adapt(0, 1)
    expect(h.send(tcpPacket({ sequence: 77 }))).toBe('drop overload')
    expect(h.send(tcpPacket({ flags: 'A', sequence: 1_001 }))).toBe('mac b')
  })
})
