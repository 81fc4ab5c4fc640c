import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { put16, put32, u16 } from '../../../system/ip/bytes.ts'
import { addWords, fold } from '../../../datapath/packet/checksum.ts'
import { readTooBig } from '../../../datapath/packet/icmp.ts'
import { TEST_PROBE_ID } from '../../../datapath/packet/path-probe.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'

const NODE = parseIpv4('10.1.0.1')
const MEMBER = parseIpv4('10.2.0.1')

/** ICMP error of a router at 10.1.0.254 about a tunnelled packet of 1,500 bytes from 10.1.0.1 to 10.2.0.1. */
function message(change: (bytes: Uint8Array) => void = () => undefined, quoted = 28): Uint8Array {
  const bytes = new Uint8Array(20 + 8 + quoted)
  bytes[0] = 0x45
  put16(bytes, 2, bytes.length)
  bytes[8] = 64
  bytes[9] = 1
  put32(bytes, 12, parseIpv4('10.1.0.254'))
  put32(bytes, 16, NODE)
  bytes[20] = 3
  bytes[21] = 4
  put16(bytes, 26, 1_400)
  bytes[28] = 0x45
  put16(bytes, 30, 1_500)
  put16(bytes, 34, 0x4000)
  bytes[36] = 63
  bytes[37] = 4
  put32(bytes, 40, NODE)
  put32(bytes, 44, MEMBER)
  bytes[48] = 0x45
  change(bytes)
  put16(bytes, 22, 0)
  put16(bytes, 22, ~fold(addWords(0, bytes, 20, bytes.length - 20)) & 0xffff)
  return bytes
}

describe('ICMP "fragmentation needed" for a tunnel packet', () => {
  it('gives the destination and the MTU', () => {
    expect(readTooBig(message(), NODE)).toEqual({ destination: MEMBER, mtu: 1_400 })
    expect(readTooBig(message(undefined, 500), NODE)).toEqual({ destination: MEMBER, mtu: 1_400 })
  })

  it('may quote a NAT mode path probe', () => {
    const probe = message((b) => void (b[37] = 253))
    expect(readTooBig(probe, NODE)).toEqual({ destination: MEMBER, mtu: 1_400 })
  })

  it('may quote a UDP tunnel packet: gives the port, and the MTU minus the UDP header', () => {
    const udp = (mtu: number) =>
      message((b) => {
        b[37] = 17
        put16(b, 26, mtu)
        put16(b, 48, 49_152)
        put16(b, 50, 7_600)
      })
    expect(readTooBig(udp(1_400), NODE)).toEqual({ destination: MEMBER, mtu: 1_392, port: 7_600 })
    expect(readTooBig(udp(0), NODE)).toEqual({ destination: MEMBER, mtu: 0, port: 7_600 })
  })

  it.each<[string, Uint8Array]>([
    ['another code', message((b) => void (b[21] = 3))],
    ['another type', message((b) => void (b[20] = 11))],
    ['no ICMP', message((b) => void (b[9] = 17))],
    ['no IPv4', message((b) => void (b[0] = 0x65))],
    ['a header length beyond the packet', message((b) => void (b[0] = 0x4f))],
    ['an invalid header length', message((b) => void (b[0] = 0x41))],
    ['a quoted TCP packet', message((b) => void (b[37] = 6))],
    ['a quoted packet from another host', message((b) => put32(b, 40, MEMBER))],
    ['a quoted fragment', message((b) => put16(b, 34, 0x2000))],
    ['a quoted header with options', message((b) => void (b[28] = 0x46))],
    ['a tunnel that does not carry IPv4', message((b) => void (b[48] = 0x60))],
    ['an MTU that the packet does not exceed', message((b) => put16(b, 26, 1_500))],
    ['a quoted test probe', message((b) => put16(b, 32, TEST_PROBE_ID))],
    ['a truncated quote', message().subarray(0, 55)],
    ['nothing', new Uint8Array(0)],
  ])('%s is ignored', (_name, bytes) => {
    expect(readTooBig(bytes, NODE)).toBeUndefined()
  })

  it('a wrong checksum is ignored', () => {
    const bytes = message()
    put16(bytes, 22, u16(bytes, 22) ^ 1)
    expect(readTooBig(bytes, NODE)).toBeUndefined()
  })

  it('does not throw on random bytes', async () => {
    await fc.assert(
      fc.property(fc.uint8Array({ maxLength: 80 }), fc.nat(79), fc.nat(255), (noise, at, value) => {
        readTooBig(noise, NODE)
        const bytes = message((b) => void (b[at] = value))
        const read = readTooBig(bytes, NODE)
        if (read !== undefined) expect(read.mtu).toBeLessThan(65_535)
      }),
    )
  })
})
