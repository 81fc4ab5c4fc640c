import { describe, expect, it } from 'vitest'
import { addWords, fold } from '../../../datapath/packet/checksum.ts'
import { ipPacket, tcpPacket } from '../../../lab/harness/packets.ts'
import { ECHO_BYTES, readIcmpLiveness, writeEcho } from '../../../datapath/packet/icmp.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'

const HOST = '10.2.0.2'
const ID = 0x4711
const icmp = (...bytes: number[]): Uint8Array =>
  ipPacket({ source: HOST, destination: '10.1.0.1', protocol: 1 }, Uint8Array.from([...bytes, ...Array(28).fill(0)]))
const lives = (sign: string) => ({ address: parseIpv4(HOST), sign })

describe('ICMP as evidence that a host is up', () => {
  it.each<[name: string, packet: Uint8Array, sign: ReturnType<typeof lives> | undefined]>([
    ['an echo reply to us', icmp(0, 0, 0, 0, 0x47, 0x11, 0, 1), lives('answers')],
    ['an echo reply to another process', icmp(0, 0, 0, 0, 0x47, 0x12, 0, 1), undefined],
    ['protocol unreachable, from the host itself', icmp(3, 2, 0, 0), lives('refuses')],
    ['port unreachable', icmp(3, 3, 0, 0), lives('refuses')],
    ['host unreachable, from a router', icmp(3, 1, 0, 0), undefined],
    ['administratively prohibited', icmp(3, 13, 0, 0), undefined],
    ['time exceeded', icmp(11, 0, 0, 0), undefined],
    ['an echo request', icmp(8, 0, 0, 0, 0x47, 0x11, 0, 1), undefined],
    ['another protocol', tcpPacket({ source: HOST }), undefined],
    ['cut short', icmp(0, 0, 0, 0, 0x47, 0x11, 0, 1).subarray(0, 27), undefined],
    ['an invalid header length', icmp(0, 0).fill(0x41, 0, 1), undefined],
    ['a header longer than the packet', icmp(0, 0).subarray(0, 40).fill(0x4f, 0, 1), undefined],
    ['nothing', new Uint8Array(0), undefined],
  ])('%s', (_, packet, sign) => {
    expect(readIcmpLiveness(packet, ID)).toEqual(sign)
  })

  it('sends a valid echo request', () => {
    const bytes = new Uint8Array(ECHO_BYTES + 2).fill(0xee)
    writeEcho(bytes, 1, ID, 0x0102)
    expect(Buffer.from(bytes.subarray(1, -1)).toString('hex')).toBe('0800afec47110102')
    expect(fold(addWords(0, bytes, 1, ECHO_BYTES))).toBe(0xffff)
    expect([bytes[0], bytes.at(-1)]).toEqual([0xee, 0xee])
  })
})
