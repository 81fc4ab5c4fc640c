/** Neighbor discovery frames from Linux 6.18, captured between two network namespaces. */
import { describe, expect, it } from 'vitest'
import { formatMac, parseMac, put16, u16 } from '../../../system/ip/bytes.ts'
import { formatIpv6, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { addWords, fold, pseudoHeaderSum } from '../../../datapath/packet/checksum.ts'
import {
  advertisementTo,
  parseNd,
  solicitation,
  solicitedNode,
  unsolicitedAdvertisement,
} from '../../../datapath/packet/nd.ts'

const bytes = (hex: string): Uint8Array => Uint8Array.from(Buffer.from(hex.replaceAll(/\s/g, ''), 'hex'))
const ASKER = parseMac('02:00:00:00:00:01')
const OWNER = parseMac('02:00:00:00:00:02')
const OF_ASKER = parseIpv6('2001:db8::1')!
const P = parseIpv6('2001:db8::65')!

const QUESTION = bytes(`3333ff000065 020000000001 86dd 6000 0000 0020 3aff 20010db8000000000000000000000001
  ff0200000000000000000001ff000065 8700 1b61 00000000 20010db8000000000000000000000065 0101 020000000001`)
const ANSWER = bytes(`020000000001 020000000002 86dd 6000 0000 0020 3aff 20010db8000000000000000000000065
  20010db8000000000000000000000001 8800 89ab 60000000 20010db8000000000000000000000065 0201 020000000002`)
const ANNOUNCEMENT = bytes(`333300000001 020000000002 86dd 6000 0000 0020 3aff fe80000000000000000000fffe000002
  ff020000000000000000000000000001 8800 5998 20000000 fe80000000000000000000fffe000002 0201 020000000002`)
/** A question from nobody, with a nonce (RFC 7527). */
const PROBE = bytes(`3333ff000065 020000000002 86dd 6000 0000 0020 3aff 00000000000000000000000000000000
  ff0200000000000000000001ff000065 8700 cbcf 00000000 20010db8000000000000000000000065 0e01 6fcac6363c4b`)

/** Gives a frame the checksum that it should have, by the length that it tells. */
function summed(frame: Uint8Array): Uint8Array {
  const length = u16(frame, 18)
  put16(frame, 56, 0)
  const sum = addWords(pseudoHeaderSum(frame, 14, 58, length), frame, 54, Math.min(length, frame.length - 54))
  put16(frame, 56, ~fold(sum) & 0xffff)
  return frame
}

describe('frames', () => {
  it('are built exactly as the kernel builds them', () => {
    expect(solicitation(ASKER, OF_ASKER, P)).toEqual(QUESTION)
    expect(advertisementTo(parseNd(QUESTION)!, OWNER, P)).toEqual(ANSWER)
    expect(unsolicitedAdvertisement(OWNER, parseIpv6('fe80::ff:fe00:2')!)).toEqual(ANNOUNCEMENT)
  })

  it('are parsed', () => {
    expect(parseNd(QUESTION)).toEqual({ type: 135, source: OF_ASKER, target: P, mac: ASKER })
    expect(parseNd(ANSWER)).toEqual({ type: 136, source: P, target: P, mac: OWNER })
    expect(parseNd(PROBE)).toEqual({ type: 135, source: undefined, target: P, mac: OWNER })
    expect(parseNd(solicitation(OWNER, undefined, P))).toEqual(parseNd(PROBE))
    // Ethernet fills up short frames.
    expect(parseNd(Uint8Array.from([...QUESTION, 0, 0, 0, 0]))).toEqual(parseNd(QUESTION))
  })

  it('a solicitation from the unspecified address gets a multicast reply', () => {
    expect(advertisementTo(parseNd(PROBE)!, OWNER, P)).toEqual(unsolicitedAdvertisement(OWNER, P))
  })

  it("a solicitation without a link-layer option uses the frame's source MAC", () => {
    const bare = solicitation(ASKER, undefined, P)
    bare.set(OF_ASKER, 22)
    expect(parseNd(summed(bare))).toMatchObject({ source: OF_ASKER, mac: ASKER })
  })

  it.each<[string, number, number]>([
    ['a hop limit below 255', 21, 254],
    ['another ICMPv6 type', 54, 134],
    ['a code', 55, 1],
    ['an option of length 0', 79, 0],
    ['an option that extends past the packet', 79, 2],
    ['a length that ends inside an option', 19, 30],
    ['a length beyond the frame', 19, 40],
    ['a length too short for the target', 19, 8],
    ['another next header', 20, 17],
    ['a multicast target', 62, 0xff],
    ['another EtherType', 12, 8],
  ])('%s: rejected', (_name, at, value) => {
    const damaged = QUESTION.slice()
    damaged[at] = value
    expect(parseNd(summed(damaged))).toBeUndefined()
  })

  it('truncated, corrupt, or a link-layer option with an unspecified source: rejected', () => {
    const damaged = QUESTION.slice()
    damaged[70]! ^= 1
    const fromNobody = summed(QUESTION.slice().fill(0, 22, 38))
    for (const frame of [QUESTION.subarray(0, 77), damaged, fromNobody]) expect(parseNd(frame)).toBeUndefined()
  })
})

it("the solicited-node group uses the address's last three bytes", () => {
  expect(formatIpv6(solicitedNode(parseIpv6('2001:db8::aa:12:3456')!))).toBe('ff02::1:ff12:3456')
  expect(formatMac(solicitation(ASKER, undefined, P).subarray(0, 6))).toBe('33:33:ff:00:00:65')
})
