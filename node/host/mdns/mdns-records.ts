/**
 * Peer discovery on an L2 segment with multicast DNS (RFC 6762) and DNS service discovery (RFC 6763). This module does
 * no I/O: it takes packets and the time, and returns packets and discovered addresses (hints).
 *
 *   question  <tag>._sub._dpr._tcp.local  PTR ?
 *   answer    <tag>._sub._dpr._tcp.local  PTR  <id>._dpr._tcp.local          one for each tag
 *             <id>._dpr._tcp.local        SRV  <port> dpr-<short>.local
 *             dpr-<short>.local           A    <node address>
 *
 * The tag is derived from the cluster key (HKDF), so clusters on the same segment do not discover each other, and the
 * tag reveals nothing about the key. A hint is only an address to dial. The peer must still authenticate with the
 * cluster key.
 */
import { createHash, hkdfSync } from 'node:crypto'
import type { QueryOutgoingPacket, QueryPacket, ResponseOutgoingPacket, ResponsePacket } from 'multicast-dns'
import { TokenBucket } from '../../../system/token-bucket.ts'
import { isUnicast, parseIpv4Address } from '../../base/config/ip.ts'

type Question = QueryOutgoingPacket['questions'][number]
type Answer = ResponseOutgoingPacket['answers'][number]

/** The mDNS port. Queries from other source ports expect a unicast response and are ignored. */
const MDNS_PORT = 5353
const SERVICE = '_dpr._tcp.local'
const TAG_BYTES = 8
const TTL_SECONDS = 120
/** Minimum interval between responses: a record must not be multicast again within a second (RFC 6762, section 6). */
const ANSWER_GAP_MS = 1_000
/** Range of the random response delay that avoids collisions for shared records (RFC 6762, section 6), ms. */
const ANSWER_DELAY_MS = [20, 120] as const
/** Times of the first queries after startup, ms. Later queries are periodic. */
const FIRST_QUERIES_MS: readonly number[] = [0, 1_000, 3_000]
const QUERY_EVERY_MS = 20_000
/** Maximum discovered addresses accepted per packet and per second. */
const HINTS_PER_PACKET_MAX = 32
const HINTS_PER_SECOND_MAX = 64
const HEADER_BYTES = 12
/**
 * Maximum datagram size: one Ethernet frame. A response with the maximum number of cluster keys is under 1,000 bytes.
 */
const DATAGRAM_BYTES_MAX = 1_472
/**
 * Maximum DNS records per datagram. A node sends one record per cluster key, plus two. The count is limited in addition
 * to the size, because with name compression a short record can cost as much to decode as two long names.
 */
const RECORDS_MAX = 16
/** Rate limit and burst for decoded records. The burst allows about 300 nodes to respond within 0.1 s. */
const RECORDS_PER_SECOND_MAX = 512
const RECORDS_BURST = 1_024

/** @param secret the 32 bytes of a cluster key */
export function mdnsTag(secret: Uint8Array): string {
  return Buffer.from(hkdfSync('sha256', secret, '', 'dpr mdns name', TAG_BYTES)).toString('hex')
}

export interface MdnsIdentity {
  id: string
  /** Node IP. */
  address: string
  port: number
}

export class MdnsRecords {
  readonly #self: MdnsIdentity
  readonly #random: () => number
  #names: readonly string[] = []
  #startedMs: number
  #asked = 0
  #nextQueryMs: number
  /** Send time of the pending response, or Infinity if there is none. */
  #answerAtMs = Infinity
  #answeredMs = -Infinity
  #hintSecond = 0
  #hints = 0
  readonly #decoded: TokenBucket

  /** @param tags the tags of all cluster keys that this node accepts */
  constructor(self: MdnsIdentity, tags: readonly string[], nowMs: number, random: () => number) {
    this.#self = self
    this.#random = random
    this.#startedMs = nowMs
    this.#nextQueryMs = nowMs
    this.#decoded = new TokenBucket(RECORDS_PER_SECOND_MAX, RECORDS_BURST)
    this.setTags(tags, nowMs)
  }

  /**
   * Filters datagrams cheaply before they are decoded, because any host can send one and decoding a large one takes a
   * third of a second. Most datagrams come from printers and similar devices and lack the cluster's tag.
   */
  admits(datagram: Buffer, port: number, nowMs: number): 'yes' | 'foreign' | 'refused' {
    if (port !== MDNS_PORT || datagram.length < HEADER_BYTES) return 'foreign'
    const text = datagram.toString('latin1', HEADER_BYTES, DATAGRAM_BYTES_MAX).toLowerCase()
    if (!this.#names.some((name) => text.includes(name.slice(0, 2 * TAG_BYTES)))) return 'foreign'
    // The header counts of questions, answers, authority records and additional records (RFC 1035, section 4.1.1).
    const records = [4, 6, 8, 10].reduce((sum, offset) => sum + datagram.readUInt16BE(offset), 0)
    const isSmall = datagram.length <= DATAGRAM_BYTES_MAX && records <= RECORDS_MAX
    return isSmall && this.#decoded.take(nowMs, records) ? 'yes' : 'refused'
  }

  /** Replaces the tags after a key change and restarts the initial query sequence. */
  setTags(tags: readonly string[], nowMs: number): void {
    this.#names = [...new Set(tags)].map((tag) => `${tag}._sub.${SERVICE}`)
    this.#startedMs = nowMs
    this.#nextQueryMs = nowMs
    this.#asked = 0
  }

  /** Next time at which `due` has something to send. */
  get nextMs(): number {
    return Math.min(this.#nextQueryMs, this.#answerAtMs)
  }

  /** Returns the questions and answers to send now. */
  due(nowMs: number): { questions?: Question[]; answers?: Answer[] } {
    const packets: { questions?: Question[]; answers?: Answer[] } = {}
    if (nowMs >= this.#nextQueryMs) {
      packets.questions = this.#names.map((name) => ({ name, type: 'PTR' }))
      this.#asked++
      const next = FIRST_QUERIES_MS[this.#asked]
      this.#nextQueryMs = next === undefined ? this.#nextRegular(nowMs) : this.#startedMs + next
    }
    if (nowMs >= this.#answerAtMs) {
      packets.answers = this.answers(TTL_SECONDS)
      this.#answerAtMs = Infinity
      this.#answeredMs = nowMs
    }
    return packets
  }

  /** Returns all of this node's mDNS records. @param ttlSeconds 0 withdraws them (RFC 6762, section 10.1) */
  answers(ttlSeconds: number): Answer[] {
    const { id, address, port } = this.#self
    const instance = `${id}.${SERVICE}`
    const host = `dpr-${createHash('sha256').update(id).digest('hex').slice(0, 16)}.local`
    const ttl = ttlSeconds
    return [
      ...this.#names.map((name): Answer => ({ name, type: 'PTR', ttl, data: instance })),
      { name: instance, type: 'SRV', ttl, flush: true, data: { target: host, port, priority: 0, weight: 0 } },
      { name: host, type: 'A', ttl, flush: true, data: address },
    ]
  }

  question(packet: Partial<Pick<QueryPacket, 'questions'>>, nowMs: number): void {
    const questions = packet.questions ?? []
    if (!questions.some(({ name, type }) => isAsked(type) && this.#isOurs(name))) return
    // Postpone this node's next query, because it also receives the multicast responses to the other node's query (RFC
    // 6762, section 7.3).
    if (this.#asked >= FIRST_QUERIES_MS.length) this.#nextQueryMs = this.#nextRegular(nowMs)
    if (this.#answerAtMs !== Infinity) return
    const [least, most] = ANSWER_DELAY_MS
    const delayedMs = nowMs + least + this.#random() * (most - least)
    this.#answerAtMs = Math.max(delayedMs, this.#answeredMs + ANSWER_GAP_MS)
  }

  /** Extracts the addresses (`a.b.c.d:port`) of possible peers from a response. */
  response(packet: Partial<Pick<ResponsePacket, 'answers' | 'additionals'>>, nowMs: number): string[] {
    const records = [...(packet.answers ?? []), ...(packet.additionals ?? [])]
    const instances = new Set<string>()
    for (const record of records) {
      if (record.type === 'PTR' && this.#isOurs(record.name) && isText(record.data) && lives(record)) {
        instances.add(record.data.toLowerCase())
      }
    }
    const hints = new Set<string>()
    for (const record of records) {
      if (record.type !== 'SRV' || !instances.has(record.name.toLowerCase())) continue
      const { target, port } = record.data
      for (const other of records) {
        if (other.type !== 'A' || !isText(other.data) || !isText(target)) continue
        if (other.name.toLowerCase() !== target.toLowerCase()) continue
        const hint = this.#hint(other.data, port)
        if (hint !== undefined) hints.add(hint)
      }
    }
    return [...hints].slice(0, HINTS_PER_PACKET_MAX).filter(() => this.#mayHint(nowMs))
  }

  #hint(address: string, port: number): string | undefined {
    const { address: own, port: ownPort } = this.#self
    const value = parseIpv4Address(address)
    if (value === undefined || !isUnicast(value) || !Number.isInteger(port) || port < 1 || port > 65_535)
      return undefined
    return address === own && port === ownPort ? undefined : `${address}:${port}`
  }

  #mayHint(nowMs: number): boolean {
    const second = Math.floor(nowMs / 1_000)
    if (second !== this.#hintSecond) {
      this.#hintSecond = second
      this.#hints = 0
    }
    return ++this.#hints <= HINTS_PER_SECOND_MAX
  }

  #nextRegular(nowMs: number): number {
    return nowMs + QUERY_EVERY_MS * (1 + this.#random() / 4)
  }

  /** Whether a name has one of this node's tags. DNS names are case-insensitive. */
  #isOurs(name: unknown): boolean {
    return isText(name) && this.#names.includes(name.toLowerCase())
  }
}

function isAsked(type: string): boolean {
  return type === 'PTR' || type === 'ANY'
}

function isText(value: unknown): value is string {
  return typeof value === 'string'
}

function lives(record: { ttl?: number | undefined }): boolean {
  return record.ttl !== 0
}
