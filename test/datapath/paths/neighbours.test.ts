import { describe, expect, it } from 'vitest'
import { PendingQueries, QUERIES_MAX, type Unanswered } from '../../../datapath/paths/neighbours.ts'
import { ARP_REPLY, ARP_REQUEST, parseArp, whoHas } from '../../../datapath/packet/arp.ts'
import { parseMac, put16, put32 } from '../../../system/ip/bytes.ts'
import { formatIpv4, parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { solicitation, unsolicitedAdvertisement } from '../../../datapath/packet/nd.ts'

const OURS = parseMac('02:00:00:00:00:01')
const THEIRS = '02:00:00:00:00:02'
const TARGET = '10.1.0.2'
const OWN = '10.1.0.1'

interface Frame {
  operation?: number
  from?: string
  /** MAC to which the frame is sent; by default ours. */
  to?: string
  sender?: string
  target?: string
  ethertype?: number
  bytes?: number
}

function arp(change: Frame): Uint8Array {
  const { operation = ARP_REPLY, from = THEIRS, sender = TARGET, target = OWN, ethertype = 0x0806 } = change
  const frame = new Uint8Array(change.bytes ?? 60)
  const whole = new Uint8Array(60)
  whole.set(change.to === undefined ? OURS : parseMac(change.to), 0)
  whole.set(parseMac(from), 6)
  put16(whole, 12, ethertype)
  put16(whole, 14, 1)
  put16(whole, 16, 0x0800)
  whole[18] = 6
  whole[19] = 4
  put16(whole, 20, operation)
  whole.set(parseMac(from), 22)
  put32(whole, 28, parseIpv4(sender))
  put32(whole, 38, parseIpv4(target))
  frame.set(whole.subarray(0, frame.length))
  return frame
}

/** Asks an ordinary question and a probe for the same address, and tells which of them the frame answers. */
function answeredBy(frame: Uint8Array): { question: boolean; probe: boolean; ignored: number } {
  const questions = new PendingQueries()
  const answered = { question: false, probe: false }
  const ask = (sender: string, what: 'question' | 'probe'): void => {
    const question = { mac: OURS, sender: parseIpv4(sender), target: parseIpv4(TARGET) }
    questions.ask(question, 1_000, (answer) => {
      expect(answer).toEqual(parseMac(THEIRS))
      answered[what] = true
    })
  }
  ask(OWN, 'question')
  ask('0.0.0.0', 'probe')
  questions.receive(frame)
  questions.receive(frame)
  return { ...answered, ignored: questions.ignored }
}

it("a query that ignores other hosts' probes is still answered by their announcements", () => {
  const questions = new PendingQueries()
  const answers: unknown[] = []
  const probe = { mac: OURS, sender: 0, target: parseIpv4(TARGET), heedless: true }
  questions.ask(probe, 1_000, (answer) => answers.push(answer))
  questions.receive(arp({ operation: ARP_REQUEST, sender: '0.0.0.0', target: TARGET }))
  expect(answers).toEqual([])
  questions.receive(arp({ operation: ARP_REQUEST, sender: TARGET, target: TARGET }))
  expect(answers).toEqual([parseMac(THEIRS)])
})

describe('that a neighbor receives our frames is proven', () => {
  const everybody = 'ff:ff:ff:ff:ff:ff'
  it.each<[string, Frame, boolean]>([
    ['by its reply to us', {}, true],
    ['not by a reply to another address', { target: '10.1.0.77' }, false],
    ['not by a gratuitous reply', { to: everybody, target: TARGET }, false],
    ['not by a broadcast reply', { to: everybody }, false],
    ['not by its request for another host', { to: everybody, operation: ARP_REQUEST, target: '10.1.0.9' }, false],
    ['not by its request for our address', { operation: ARP_REQUEST }, false],
  ])('%s', (_name, frame, isProof) => {
    const questions = new PendingQueries()
    const answers: unknown[] = []
    const question = { mac: OURS, sender: parseIpv4(OWN), target: parseIpv4(TARGET), isTwoWay: true }
    questions.ask(question, 1_000, (answer) => answers.push(answer))
    questions.receive(arp(frame))
    questions.expire(1_000)
    expect(answers).toEqual([isProof ? parseMac(THEIRS) : 'silent'])
  })
})

describe('an IPv6 probe is answered by', () => {
  const [has, other] = ['2001:db8::65', '2001:db8::66'].map((text) => parseIpv6(text)!) as [Uint8Array, Uint8Array]
  const theirs = parseMac(THEIRS)
  it.each<[string, Uint8Array, boolean]>([
    ['a multicast advertisement', unsolicitedAdvertisement(theirs, has), true],
    ['a solicitation from the target', solicitation(theirs, has, other), true],
    ["somebody else's probe", solicitation(theirs, undefined, has), false],
    ['an advertisement for another address', unsolicitedAdvertisement(theirs, other), false],
    ['an advertisement with our own MAC', unsolicitedAdvertisement(OURS, has), false],
    ['an advertisement with a multicast MAC', unsolicitedAdvertisement(parseMac('33:33:00:00:00:01'), has), false],
  ])('%s: %3$s', (_name, frame, isAnswer) => {
    const questions = new PendingQueries()
    const heard: unknown[] = []
    questions.ask({ mac: OURS, sender: 0, target: has }, 1_000, (answer) => heard.push(answer))
    questions.receive(frame)
    expect(heard).toEqual(isAnswer ? [theirs] : [])
    questions.expire(1_000)
    expect(heard).toEqual([isAnswer ? theirs : 'silent'])
  })
})

describe('a frame', () => {
  const rows: [string, Frame, 'both' | 'probe' | 'none'][] = [
    ['the reply', {}, 'both'],
    ["a reply from the target to another address", { target: '10.1.0.77' }, 'both'],
    ['a gratuitous reply', { target: TARGET }, 'both'],
    ["a request from the target", { operation: ARP_REQUEST, target: '10.1.0.9' }, 'both'],
    ['an announcement, RFC 5227', { operation: ARP_REQUEST, target: TARGET }, 'both'],
    ["somebody else's probe", { operation: ARP_REQUEST, sender: '0.0.0.0', target: TARGET }, 'probe'],
    ["another host's probe for another address", { operation: ARP_REQUEST, sender: '0.0.0.0', target: OWN }, 'none'],
    ["our own probe, looped back", { operation: ARP_REQUEST, sender: '0.0.0.0', target: TARGET, from: '02:00:00:00:00:01' }, 'none'],
    ['a reply with our own MAC', { from: '02:00:00:00:00:01' }, 'none'],
    ["another host's request for the target", { operation: ARP_REQUEST, sender: '10.1.0.9', target: TARGET }, 'none'],
    ['a reply about another address', { sender: '10.1.0.3' }, 'none'],
    ['a reply from 0.0.0.0 that looks like a probe', { sender: '0.0.0.0', target: TARGET }, 'none'],
    ["an unknown operation", { operation: 3 }, 'none'],
    ["a group's MAC", { from: '03:00:00:00:00:02' }, 'none'],
    ['the broadcast MAC', { from: 'ff:ff:ff:ff:ff:ff' }, 'none'],
    ['no MAC', { from: '00:00:00:00:00:00' }, 'none'],
    ['no ARP', { ethertype: 0x0800 }, 'none'],
    ['cut short', { bytes: 41 }, 'none'],
    ['nothing', { bytes: 0 }, 'none'],
  ] // prettier-ignore
  it.each(rows)('%s', (_, frame, answers) => {
    expect(answeredBy(arp(frame))).toEqual({
      question: answers === 'both',
      probe: answers !== 'none',
      // The second copy of a frame has nothing left to answer.
      ignored: answers === 'none' ? 2 : 1,
    })
  })
})

describe('queries', () => {
  it('are settled once each, and only by their own target', () => {
    const questions = new PendingQueries()
    const heard: string[] = []
    for (const [i, target] of [TARGET, TARGET, '10.1.0.3'].entries()) {
      const asked = { mac: OURS, sender: parseIpv4(OWN), target: parseIpv4(target) }
      questions.ask(asked, 1_000, (answer) => heard.push(`${i} ${formatIpv4(asked.target)} ${answer.length}`))
    }
    expect(questions.count).toBe(3)
    questions.receive(arp({}))
    questions.receive(arp({}))
    expect(heard).toEqual(['0 10.1.0.2 6', '1 10.1.0.2 6'])
    expect(questions.count).toBe(1)
  })

  it('time out individually, or all fail if the link was down', () => {
    const questions = new PendingQueries()
    const heard: (Uint8Array | Unanswered)[] = []
    const asked = { mac: OURS, sender: 0, target: parseIpv4(TARGET) }
    for (const untilMs of [100, 200, 300]) questions.ask(asked, untilMs, (answer) => heard.push(answer))
    questions.expire(99)
    expect(heard).toEqual([])
    questions.expire(200)
    expect(heard).toEqual(['silent', 'silent'])
    questions.failAll()
    expect(heard).toEqual(['silent', 'silent', 'deaf'])
    expect(questions.count).toBe(0)
  })

  it('are limited in number', () => {
    const questions = new PendingQueries()
    const ask = (i: number): boolean => questions.ask({ mac: OURS, sender: 0, target: i }, 1_000, () => undefined)
    for (let i = 1; i <= QUERIES_MAX; i++) expect(ask(i)).toBe(true)
    expect(ask(1)).toBe(false)
    questions.expire(1_000)
    expect([questions.count, ask(1)]).toEqual([0, true])
  })

  it('are broadcast in RFC 826 format', () => {
    const message = parseArp(whoHas(OURS, 0, parseIpv4(TARGET)))!
    expect(message).toMatchObject({ operation: ARP_REQUEST, sender: 0, target: parseIpv4(TARGET), senderMac: OURS })
    expect([...message.frameDestination]).toEqual(Array(6).fill(255))
  })
})
