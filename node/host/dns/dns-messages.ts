/**
 * Builds and parses DNS queries (RFC 1035) and dynamic updates (RFC 2136) for address records, signed with TSIG (RFC
 * 8945). Pure: the time and the message id are arguments. The dns-packet package handles queries and responses; this file adds
 * updates and TSIG, which the package lacks.
 */
import { createHmac, timingSafeEqual } from 'node:crypto'
import { AUTHORITATIVE_ANSWER, decode, encode, type Answer, type DecodedPacket } from 'dns-packet'
import { parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { canonicalIp, parseIp } from '../../base/config/ip.ts'
import type { AddressSet, AddressType } from './provider.ts'

/** Hash function for each TSIG algorithm name (RFC 8945, section 6). MD5, GSS and truncated MACs are not supported. */
export const TSIG_ALGORITHMS = {
  'hmac-sha1': 'sha1',
  'hmac-sha224': 'sha224',
  'hmac-sha256': 'sha256',
  'hmac-sha384': 'sha384',
  'hmac-sha512': 'sha512',
} as const
export type TsigAlgorithm = keyof typeof TSIG_ALGORITHMS

export interface TsigKey {
  /** Key name, without a trailing dot. */
  name: string
  algorithm: TsigAlgorithm
  secret: Uint8Array
}

const OPCODE_UPDATE = 5 << 11
const TYPE_NUMBERS = { A: 1, CNAME: 5, AAAA: 28, ANY: 255 } as const
const CLASS_IN = 1
const CLASS_NONE = 254
const TYPE_TSIG = 250
const CLASS_ANY = 255
const HEADER_BYTES = 12
/** Offsets of the record counts in the header: prerequisites, updates and additional records. */
const PRCOUNT_AT = 6
const UPCOUNT_AT = 8
const ARCOUNT_AT = 10
/** Permitted clock skew in seconds, as recommended by RFC 8945, section 10. */
const FUDGE_SECONDS = 300

export function queryFor(id: number, name: string, type: AddressType | 'SOA'): Buffer {
  return encode({ type: 'query', id, flags: 0, questions: [{ name, type }] })
}

/** Builds an update from encoded records. The server applies the changes only if all prerequisites hold. */
export function updateOf(
  id: number,
  zone: string,
  prerequisites: readonly Buffer[],
  changes: readonly Buffer[],
): Buffer {
  const header = encode({ type: 'query', id, flags: OPCODE_UPDATE, questions: [{ name: zone, type: 'SOA' }] })
  header.writeUInt16BE(prerequisites.length, PRCOUNT_AT)
  header.writeUInt16BE(changes.length, UPCOUNT_AT)
  return Buffer.concat([header, ...prerequisites, ...changes])
}

/** Prerequisite: the RRset has exactly these addresses, or does not exist (RFC 2136, sections 2.4.2 and 2.4.3). */
export function requireSet({ name, type, addresses }: AddressSet): Buffer[] {
  if (addresses.length === 0) return [requireNo(name, type)]
  return addresses.map((address) => recordOf(name, type, CLASS_IN, 0, address))
}

export function requireNo(name: string, type: AddressType | 'CNAME'): Buffer {
  return recordOf(name, type, CLASS_NONE)
}

/** Prerequisite: the name has records of its own. Unlike a query, it ignores wildcards (section 2.4.4). */
export function requireName(name: string): Buffer {
  return recordOf(name, 'ANY', CLASS_ANY)
}

/** Change: replace an RRset (sections 2.5.2 and 2.5.1). */
export function replaceSet({ name, type, ttlSeconds, addresses }: AddressSet): Buffer[] {
  const added = addresses.map((address) => recordOf(name, type, CLASS_IN, ttlSeconds, address))
  return [recordOf(name, type, CLASS_ANY), ...added]
}

/** Change: delete one address, if the name has it (section 2.5.4). */
export function deleteAddress(name: string, type: AddressType, address: string): Buffer {
  return recordOf(name, type, CLASS_NONE, 0, address)
}

function recordOf(name: string, type: keyof typeof TYPE_NUMBERS, dnsClass: number, ttl = 0, address?: string): Buffer {
  const data = address === undefined ? Buffer.alloc(0) : (parseIpv6(address) ?? uint32(parseIpv4(address)))
  const fields = [uint16(TYPE_NUMBERS[type]), uint16(dnsClass), uint32(ttl), uint16(data.length)]
  return Buffer.concat([wireName(name), ...fields, data])
}

// -- TSIG ------------------------------------------------------------------------------------------------------------

export interface Signed {
  bytes: Buffer
  /** MAC of the request, which is an input to the MAC of the response. */
  mac: Buffer
}

/** @param nowSeconds Unix time */
export function sign(message: Buffer, key: TsigKey, nowSeconds: number): Signed {
  const times = timesOf(nowSeconds, FUDGE_SECONDS)
  const mac = macOf([message], key, times, NO_ERROR)
  const id = message.subarray(0, 2)
  const data = Buffer.concat([wireName(key.algorithm), times, uint16(mac.length), mac, id, NO_ERROR])
  const record = [wireName(key.name), uint16(TYPE_TSIG), uint16(CLASS_ANY), uint32(0), uint16(data.length), data]
  const bytes = Buffer.concat([message, ...record])
  bytes.writeUInt16BE(message.readUInt16BE(ARCOUNT_AT) + 1, ARCOUNT_AT)
  return { bytes, mac }
}

/** TSIG error code 0 and an empty Other Data field. */
const NO_ERROR = Buffer.alloc(4)

/** Computes the MAC over `before` and the TSIG variables (RFC 8945, section 4.3.3). */
function macOf(before: readonly Uint8Array[], key: TsigKey, times: Uint8Array, errorAndOther: Uint8Array): Buffer {
  const hmac = createHmac(TSIG_ALGORITHMS[key.algorithm], key.secret)
  const variables = [wireName(key.name), uint16(CLASS_ANY), uint32(0), wireName(key.algorithm), times, errorAndOther]
  for (const part of [...before, ...variables]) hmac.update(part)
  return hmac.digest()
}

/** Encodes the Time Signed (48 bits) and Fudge fields. */
function timesOf(seconds: number, fudge: number): Buffer {
  const bytes = Buffer.alloc(8)
  bytes.writeUIntBE(seconds, 0, 6)
  bytes.writeUInt16BE(fudge, 6)
  return bytes
}

/** Encodes a name in canonical wire format: lower case and uncompressed. */
function wireName(name: string): Buffer {
  const labels = name.toLowerCase().split('.')
  return Buffer.concat([
    ...labels.map((label) => Buffer.from(`${String.fromCharCode(label.length)}${label}`, 'latin1')),
    Buffer.alloc(1),
  ])
}

function uint16(value: number): Buffer {
  const bytes = Buffer.alloc(2)
  bytes.writeUInt16BE(value)
  return bytes
}

function uint32(value: number): Buffer {
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32BE(value)
  return bytes
}

// -- responses -------------------------------------------------------------------------------------------------------

export interface DnsReply {
  /** Response code, such as `NOERROR`, `NXDOMAIN` or `REFUSED`. */
  code: string
  /** Whether the server is authoritative for the zone. */
  isAuthoritative: boolean
  answers: readonly Answer[]
  /**
   * TSIG verification result. `right`: the signature is valid. `wrong`: the signature does not match the key. `bad-…`:
   * the server rejected the request's signature.
   */
  signature: 'right' | 'none' | 'wrong' | 'bad-signature' | 'bad-key' | 'bad-time'
}

/** TSIG error codes (RFC 8945, section 3). */
const TSIG_ERRORS: Readonly<Record<number, DnsReply['signature']>> = {
  16: 'bad-signature',
  17: 'bad-key',
  18: 'bad-time',
}

/**
 * Parses a response and verifies its signature.
 * @returns undefined if the message is malformed or is not a response to `request`
 */
export function readReply(bytes: Buffer, request: Signed, key: TsigKey): DnsReply | undefined {
  let packet: DecodedPacket & { rcode?: string }
  let signature: DnsReply['signature']
  try {
    packet = decode(bytes)
    signature = signatureOf(bytes, packet, request, key)
  } catch {
    return undefined
  }
  if (!(packet.answers ?? []).every(isWhole)) return undefined
  if (packet.type !== 'response' || packet.id !== request.bytes.readUInt16BE(0)) return undefined
  return {
    code: packet.rcode ?? '',
    isAuthoritative: ((packet.flags ?? 0) & AUTHORITATIVE_ANSWER) !== 0,
    answers: packet.answers ?? [],
    signature,
  }
}

/**
 * Whether an address record is complete. dns-packet does not detect addresses that extend past the end of the message.
 */
function isWhole(answer: Answer): boolean {
  return (answer.type !== 'A' && answer.type !== 'AAAA') || parseIp(answer.data) !== undefined
}

/** @throws RangeError if a record is truncated */
function signatureOf(bytes: Buffer, packet: DecodedPacket, request: Signed, key: TsigKey): DnsReply['signature'] {
  const last = packet.additionals?.at(-1)
  if (last?.type !== 'TSIG') return 'none'
  const { data } = last
  const times = endOfName(data, 0)
  const macBytes = data.readUInt16BE(times + 8)
  const mac = data.subarray(times + 10, times + 10 + macBytes)
  const id = times + 10 + macBytes
  const error = TSIG_ERRORS[data.readUInt16BE(id + 2)]
  if (error !== undefined) return error
  const message = Buffer.from(bytes.subarray(0, startOfLast(bytes)))
  message.writeUInt16BE(message.readUInt16BE(ARCOUNT_AT) - 1, ARCOUNT_AT)
  data.copy(message, 0, id, id + 2)
  const before = [uint16(request.mac.length), request.mac, message]
  const right = macOf(before, key, data.subarray(times, times + 8), data.subarray(id + 2))
  return mac.length === right.length && timingSafeEqual(mac, right) ? 'right' : 'wrong'
}

/** Returns the offset of the last record in a message. */
function startOfLast(bytes: Buffer): number {
  const [questions, ...records] = [4, 6, 8, 10].map((at) => bytes.readUInt16BE(at)) as [number, ...number[]]
  let at = HEADER_BYTES
  for (let left = questions; left > 0; left--) at = endOfName(bytes, at) + 4
  let start = at
  for (let left = records.reduce((sum, count) => sum + count, 0); left > 0; left--) {
    start = at
    const type = endOfName(bytes, at)
    at = type + 10 + bytes.readUInt16BE(type + 8)
  }
  return start
}

/** Returns the offset after a name, which ends with an empty label or a compression pointer. */
function endOfName(bytes: Buffer, start: number): number {
  let at = start
  for (;;) {
    const length = bytes.readUInt8(at)
    if (length >= 0xc0) return at + 2
    at += length + 1
    if (length === 0) return at
  }
}

/** Extracts a name's addresses from a response. Returns `alias` if the name has a CNAME record. */
export function addressesIn(
  { answers }: DnsReply,
  name: string,
  type: AddressType,
): Omit<AddressSet, 'name' | 'type'> | 'alias' {
  const own = answers.filter((answer) => answer.name.toLowerCase() === name)
  if (own.some((answer) => answer.type === 'CNAME')) return 'alias'
  const records = own.flatMap((answer) => (answer.type === type ? [answer] : []))
  return {
    // All records in an RRset have the same TTL (RFC 2181, section 5.2).
    ttlSeconds: records[0]?.ttl ?? 0,
    addresses: records.map(({ data }) => canonicalIp(data)),
  }
}
