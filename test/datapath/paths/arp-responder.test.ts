import { describe, expect, it } from 'vitest'
import { Pacer } from '../../../datapath/paths/pacer.ts'
import { ArpResponder, type ResponderLink } from '../../../datapath/paths/arp-responder.ts'
import { ARP_REPLY, ARP_REQUEST, parseArp } from '../../../datapath/packet/arp.ts'
import { parseMac, put16, put32 } from '../../../system/ip/bytes.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'

const MAC = parseMac('02:00:00:00:00:01')
const CLIENT = parseMac('02:00:00:00:00:09')
const P = parseIpv4('10.1.0.101')
const GATEWAY = parseIpv4('10.1.0.254')
const SCHEDULE = { scheduleMs: [0, 200, 1_000, 3_000], everyMs: 5_000 }
const OTHER = parseMac('02:00:00:00:00:02')
const LINK: ResponderLink = { mac: MAC, otherMacs: [OTHER] }

/** A pacer with its responder. */
function speaker(link = LINK): Pacer & Pick<ArpResponder, 'receive'> {
  const pacer = new Pacer(SCHEDULE, (vip, asks) => responder.announcement(vip, asks ? [GATEWAY] : []))
  const responder: ArpResponder = new ArpResponder(link, pacer)
  return Object.assign(pacer, { receive: responder.receive.bind(responder) })
}

function arp(operation: number, sender: string, senderMac: Uint8Array, target: string): Uint8Array {
  const frame = new Uint8Array(60)
  frame.fill(255, 0, 6)
  frame.set(senderMac, 6)
  put16(frame, 12, 0x0806)
  put16(frame, 14, 1)
  put16(frame, 16, 0x0800)
  frame[18] = 6
  frame[19] = 4
  put16(frame, 20, operation)
  frame.set(senderMac, 22)
  put32(frame, 28, parseIpv4(sender))
  put32(frame, 38, parseIpv4(target))
  return frame
}

describe('a quiet VIP', () => {
  const LOST = '02:00:00:00:00:03'

  function quietSpeaker() {
    const responder = speaker()
    responder.update(new Set([P]), 0)
    responder.setQuiet({ addresses: [P], elsewhere: [], macs: [LOST] }, 0)
    return responder
  }

  /** Returns the seconds at which the VIP is announced. */
  function announcements(responder: Pacer, untilS: number): number[] {
    const times = []
    for (let ms = responder.nextMs; ms < untilS * 1_000; ms = responder.nextMs)
      if (responder.due(ms).length > 0) times.push(ms / 1_000)
    return times
  }

  it('gets only its initial announcements, and the next one as soon as it is no longer quiet', () => {
    const responder = quietSpeaker()
    expect(announcements(responder, 200)).toEqual([0, 0.2, 1, 3])
    responder.setQuiet(undefined, 200_000)
    expect(announcements(responder, 210)).toEqual([200, 205])
  })

  it('gets one withheld announcement when the gateway is confirmed to point here', () => {
    const responder = quietSpeaker()
    const released = [5, 10, 11, 60, 61].map((untilS) => {
      announcements(responder, untilS)
      return responder.release(P).length
    })
    expect(released).toEqual([0, 2, 0, 2, 0])
  })

  it('is announced at the paced rate among 256, and none is left out', () => {
    const vips = Array.from({ length: 256 }, (_, i) => P + i)
    const responder = speaker()
    responder.update(new Set(vips), 0)
    responder.setQuiet({ addresses: vips, elsewhere: [], macs: [LOST] }, 0)
    const announced: number[] = []
    // The probes take turns, 20 a second.
    for (let turn = 0; turn < 3_000; turn++) {
      responder.due(50 * turn)
      const frames = responder.release(vips[turn % vips.length]!)
      if (turn >= 1_800) announced.push(...frames.map((frame) => parseArp(frame)!.sender))
    }
    expect(new Set(announced)).toEqual(new Set(vips))
    expect(announced.length / 60).toBeLessThan(9)
  })

  it.each([
    ['is not defended against a lost peer', parseMac(LOST), false, []],
    ['is defended against another host, and announced again', CLIENT, true, [13]],
  ])('%s', (_, mac, isDefended, times) => {
    const responder = quietSpeaker()
    announcements(responder, 10)
    const { answer } = responder.receive(arp(ARP_REQUEST, '10.1.0.101', mac, '10.1.0.101'), 10_000)
    expect([answer !== undefined, announcements(responder, 60)]).toEqual([isDefended, times])
  })
})

describe('ARP announcements', () => {
  it('sends a unicast ARP reply for announced VIPs only', () => {
    const arpResponder = speaker()
    arpResponder.update(new Set([P]), 0)
    const { answer } = arpResponder.receive(arp(ARP_REQUEST, '10.1.0.9', CLIENT, '10.1.0.101'), 0)
    const message = parseArp(answer!)!
    expect(message.operation).toBe(ARP_REPLY)
    expect([...message.frameDestination]).toEqual([...CLIENT])
    expect([message.sender, [...message.senderMac]]).toEqual([P, [...MAC]])
    expect(arpResponder.receive(arp(ARP_REQUEST, '10.1.0.9', CLIENT, '10.1.0.102'), 0)).toEqual({})
    expect(arpResponder.receive(arp(ARP_REPLY, '10.1.0.9', CLIENT, '10.1.0.101'), 0)).toEqual({})
  })

  it('announces at 0, 0.2, 1 and 3 s, then every 5 s; the initial announcements also query the gateways', () => {
    const arpResponder = speaker()
    arpResponder.update(new Set([P]), 1_000)
    const times: number[] = []
    const asked: number[] = []
    for (let now = 1_000; now <= 20_000; now += 50) {
      const dueMs = arpResponder.nextMs
      const frames = arpResponder.due(now).map((frame) => parseArp(frame)!)
      expect(dueMs <= now, 'the engine sleeps until then').toBe(frames.length > 0)
      if (frames.length === 0) continue
      times.push(now - 1_000)
      if (frames.some(({ target }) => target === GATEWAY)) asked.push(now - 1_000)
      expect(frames.every(({ sender }) => sender === P)).toBe(true)
    }
    expect(times).toEqual([0, 200, 1_000, 3_000, 8_000, 13_000, 18_000])
    expect(asked).toEqual([0, 200, 1_000, 3_000])
  })

  it('uses its own MAC as the target of a gratuitous reply, because Linux ignores others for a second', () => {
    const arpResponder = speaker()
    arpResponder.update(new Set([P]), 0)
    const reply = arpResponder.due(0).find((frame) => parseArp(frame)!.operation === ARP_REPLY)!
    expect(reply.slice(32, 38)).toEqual(MAC)
  })

  it('does not answer for a VIP that it no longer announces', () => {
    const arpResponder = speaker()
    arpResponder.update(new Set([P]), 0)
    arpResponder.update(new Set(), 10)
    expect(arpResponder.due(10_000)).toEqual([])
    expect(arpResponder.nextMs).toBe(Infinity)
    expect(arpResponder.receive(arp(ARP_REQUEST, '10.1.0.9', CLIENT, '10.1.0.101'), 0).answer).toBeUndefined()
  })

  it('defends a VIP at most once per ten seconds (RFC 5227, 2.4), and reports every conflict', () => {
    const arpResponder = speaker()
    arpResponder.update(new Set([P]), 0)
    const outsider = arp(ARP_REPLY, '10.1.0.101', CLIENT, '10.1.0.9')
    const defended: number[] = []
    for (let now = 0; now <= 35_000; now += 500) {
      const { answer, conflict } = arpResponder.receive(outsider, now)
      expect(conflict).toEqual({ address: P, mac: CLIENT })
      if (answer === undefined) continue
      defended.push(now)
      expect(parseArp(answer)).toMatchObject({ operation: ARP_REQUEST, sender: P, target: P, senderMac: MAC })
    }
    expect(defended).toEqual([0, 10_000, 20_000, 30_000])
  })

  it('the defend interval does not delay failover announcements after a late frame from the previous owner', () => {
    const arpResponder = speaker()
    arpResponder.update(new Set([P]), 0)
    const former = arp(ARP_REQUEST, '10.1.0.101', CLIENT, '10.1.0.101')
    const sent: number[] = []
    for (let now = 0; now <= 3_000; now += 100) {
      arpResponder.receive(former, now)
      if (arpResponder.due(now).length > 0) sent.push(now)
    }
    expect(sent).toEqual([0, 200, 1_000, 3_000])
  })

  it.each([MAC, OTHER])("does not treat this host's own frames as a conflict: %s", (mac) => {
    const arpResponder = speaker()
    arpResponder.update(new Set([P]), 0)
    expect(arpResponder.receive(arp(ARP_REPLY, '10.1.0.101', mac, '10.1.0.9'), 0)).toEqual({})
  })

  it.each([
    ['too short', new Uint8Array(41)],
    ['no ARP', new Uint8Array(60)],
  ])('ignores a frame that is %s', (_name, frame) => {
    expect(speaker().receive(frame, 0)).toEqual({})
  })
})

it("answers for another interface's VIP only until that interface is seen on the same segment", () => {
  const responder = speaker({ ...LINK, isForeign: () => true })
  responder.update(new Set([parseIpv4('10.2.0.101')]), 0)
  const request = arp(1, '10.2.0.9', parseMac('02:00:00:00:00:99'), '10.2.0.101')
  expect(responder.receive(request, 0).answer).toBeDefined()
  responder.receive(arp(1, '10.2.0.101', OTHER, '10.2.0.101'), 0)
  expect(responder.receive(request, 0)).toEqual({})
})
