/**
 * Local TCP flows that had closed before the worker read their first event. They stay in the `known` map for late
 * packets, and enter the flow table only if something looks for them (docs/design/flow-table.md). This class records
 * which slots of the map hold such flows, oldest first.
 */
import { isIpv6Number } from '../../../system/ip/ipv6-number.ts'
import type { Ipv6Addresses } from '../../rules/ipv6-addresses.ts'
import { KNOWN } from './layout.ts'

/** A record is a slot's byte offset, the sequence number of the flow's SYN, and the time in seconds. */
const RECORD_WORDS = 3
const CHUNK_RECORDS = 1_024

export class ShortFlows {
  count = 0
  /** Length of the queue, which includes the records of deleted flows. */
  queued = 0
  readonly #view: DataView
  /** One bit per slot. */
  readonly #isShort: Uint8Array
  readonly #chunks: Uint32Array[] = []
  /** Position of the oldest record in the first chunk. */
  #first = 0
  #addresses: Pick<Ipv6Addresses, 'use'> | undefined

  /** @param view the `known` map */
  constructor(view: DataView) {
    this.#view = view
    this.#isShort = new Uint8Array(Math.ceil(view.byteLength / KNOWN.bytes / 8))
  }

  has(at: number): boolean {
    const slot = at / KNOWN.bytes
    return (this.#isShort[slot >>> 3]! & (1 << (slot & 7))) !== 0
  }

  /** @param addresses keeps the full address of an IPv6 client until the flow is deleted */
  add(at: number, initialSequence: number, addresses: Pick<Ipv6Addresses, 'use'>, nowMs: number): void {
    this.#addresses = addresses
    this.#set(at, true)
    const word = ((this.#first + this.queued++) % CHUNK_RECORDS) * RECORD_WORDS
    if (word === 0) this.#chunks.push(new Uint32Array(CHUNK_RECORDS * RECORD_WORDS))
    const chunk = this.#chunks.at(-1)!
    chunk[word] = at
    chunk[word + 1] = initialSequence
    chunk[word + 2] = Math.ceil(nowMs / 1_000)
  }

  delete(at: number): void {
    this.#set(at, false)
  }

  /** Time of the oldest record, or Infinity. */
  get oldestMs(): number {
    return this.queued === 0 ? Infinity : this.#chunks[0]![this.#first * RECORD_WORDS + 2]! * 1_000
  }

  /** Dequeues the oldest record. Returns its flow's offset, or −1 if the flow was deleted or its port reused. */
  shift(): number {
    const at = this.#offsetOf(this.#first)
    this.queued--
    this.#first = (this.#first + 1) % CHUNK_RECORDS
    if (this.#first === 0) this.#chunks.shift()
    return at
  }

  forEach(each: (at: number) => void): void {
    for (let i = 0; i < this.queued; i++) {
      const at = this.#offsetOf(this.#first + i)
      if (at >= 0) each(at)
    }
  }

  #offsetOf(position: number): number {
    const chunk = this.#chunks[Math.floor(position / CHUNK_RECORDS)]!
    const word = (position % CHUNK_RECORDS) * RECORD_WORDS
    const at = chunk[word]!
    return this.has(at) && this.#view.getUint32(at + KNOWN.initial, true) === chunk[word + 1] ? at : -1
  }

  #set(at: number, isShort: boolean): void {
    if (this.has(at) === isShort) return
    const slot = at / KNOWN.bytes
    this.#isShort[slot >>> 3]! ^= 1 << (slot & 7)
    this.count += isShort ? 1 : -1
    const client = this.#view.getUint32(at + KNOWN.client)
    if (isIpv6Number(client)) this.#addresses!.use(client, isShort)
  }
}
