/** Builds IPIP frames with valid checksums for the fallback decapsulator tests. */
import { parseIpv6 } from '../../../system/ip/ip-text.ts'
import { checksum } from '../../integration/pcap.ts'

export interface FrameFields {
  destinationMac: number[]
  etherType: number
  outerVersionIhl: number
  outerTos: number
  outerFragment: number
  outerProtocol: number
  outerSource: string
  outerDestination: string
  /** Error that is added to the right checksum. */
  outerChecksumError: number
  innerVersionIhl: number
  innerTos: number
  innerSource: string
  innerDestination: string
  /** Number of bytes behind the inner header. */
  payloadBytes: number
}

/** Frame of a member that holds to all the rules; the addresses are those of the tests' hosts. */
export const GOOD: Readonly<FrameFields> = {
  destinationMac: [0, 0, 0, 0, 0, 0],
  etherType: 0x0800,
  outerVersionIhl: 0x45,
  outerTos: 0,
  outerFragment: 0x4000,
  outerProtocol: 4,
  outerSource: '10.1.0.1',
  outerDestination: '10.1.0.2',
  outerChecksumError: 0,
  innerVersionIhl: 0x45,
  innerTos: 0,
  innerSource: '192.0.2.9',
  innerDestination: '10.1.0.101',
  payloadBytes: 20,
}

export function frame(fields: FrameFields): Buffer {
  const inner = ipv4({
    versionIhl: fields.innerVersionIhl,
    tos: fields.innerTos,
    fragment: 0x4000,
    protocol: 6,
    source: fields.innerSource,
    destination: fields.innerDestination,
    bytes: 20 + fields.payloadBytes,
  })
  return tunnel(fields, Buffer.concat([inner, payload(fields.payloadBytes)]))
}

/** Makes a frame whose outer header has these fields, around any packet. */
export function tunnel(fields: FrameFields, inner: Uint8Array): Buffer {
  const outer = ipv4({
    versionIhl: fields.outerVersionIhl,
    tos: fields.outerTos,
    fragment: fields.outerFragment,
    protocol: fields.outerProtocol,
    source: fields.outerSource,
    destination: fields.outerDestination,
    bytes: 20 + inner.length,
  })
  outer.writeUInt16BE((outer.readUInt16BE(10) + fields.outerChecksumError) & 0xffff, 10)
  return Buffer.concat([ethernet(fields), outer, inner])
}

/** Makes an IPv6 packet that a member would send to the tests' host. */
export function ipv6Packet({
  trafficClass = 0,
  source = '2001:db8:9::9',
  destination = '2001:db8:1::101',
}: {
  trafficClass?: number
  source?: string
  destination?: string
}): Buffer {
  const header = Buffer.alloc(40)
  header.writeUInt32BE(((6 << 28) | (trafficClass << 20)) >>> 0, 0)
  header.writeUInt16BE(20, 4)
  header.set([6, 64], 6)
  header.set(parseIpv6(source)!, 8)
  header.set(parseIpv6(destination)!, 24)
  return Buffer.concat([header, payload(20)])
}

/** The destination port in the payload of all these packets. */
export const PAYLOAD_PORT = 0x0203

function payload(bytes: number): Buffer {
  return Buffer.from(Array.from({ length: bytes }, (_, i) => i & 0xff))
}

/** Packet that is left of a frame when the outer header is gone; the inner TOS may have been marked on the way. */
export function stripped(fields: FrameFields, innerTos = fields.innerTos): Buffer {
  const whole = frame({ ...fields, innerTos })
  return Buffer.concat([whole.subarray(0, 14), whole.subarray(34)])
}

function ethernet({ destinationMac, etherType }: FrameFields): Buffer {
  return Buffer.from([...destinationMac, 2, 0, 0, 0, 0, 1, etherType >> 8, etherType & 0xff])
}

function ipv4(header: {
  versionIhl: number
  tos: number
  fragment: number
  protocol: number
  source: string
  destination: string
  bytes: number
}): Buffer {
  const bytes = Buffer.alloc(20)
  bytes[0] = header.versionIhl
  bytes[1] = header.tos
  bytes.writeUInt16BE(header.bytes, 2)
  bytes.writeUInt16BE(0x1234, 4)
  bytes.writeUInt16BE(header.fragment, 6)
  bytes[8] = 64
  bytes[9] = header.protocol
  bytes.set(header.source.split('.').map(Number), 12)
  bytes.set(header.destination.split('.').map(Number), 16)
  bytes.writeUInt16BE(checksum(bytes), 10)
  return bytes
}
