/** User-space side of the load push (../kernel/programs/include/load-push.h), in the request meter's memory. */
import {
  FRESH_COUNTS,
  LOAD_PUSH,
  METER,
  PUSH_COUNT_MAX,
  PUSH_KEYS,
  PUSH_NODES,
  PUSH_PEER,
  PUSH_SET,
  SCORE_SETS,
} from './layout.generated.ts'

export interface PushPeer {
  readonly member: number
  /** 16 hex digits. */
  readonly nonce: string
}

/** See `struct push_set`. */
export interface PushSettings {
  isSending: boolean
  openBase: number
  liveSlack: number
  openRest: number
  openSlack: number
}

/** Packets, including clock messages. */
export type PushCounters = Record<'sent' | 'received' | 'rejected', number>

/** Clocks that differ by 1,000 ppm drift by a quarter of the allowed delay in this time. */
const CLOCK_REFRESH_MS = 60_000
/** While a node lacks the other's clock, the gap between clock messages doubles within these limits. */
const CLOCK_RETRY_MS = 250
const CLOCK_RETRY_MS_MAX = 8_000
const KEY_BYTES = 16

export class PushTable {
  /** Random for each daemon, so that pushes from or to an earlier one are invalid. */
  readonly nonce: string
  /** Pushes the counts of a score set now, within the rate limit. */
  readonly send: (set: number) => void
  readonly #view: DataView
  readonly #bytes: Uint8Array
  /** By peer number. */
  readonly #peers = new Map<number, PushPeer & { retryMs: number; gapMs: number }>()
  #refreshMs = 0

  /** @param words the request meter's memory */
  constructor(words: Int32Array, nonce: string, send: (set: number) => void) {
    this.nonce = nonce
    this.send = send
    this.#view = new DataView(words.buffer, METER.push, LOAD_PUSH.bytes)
    this.#bytes = new Uint8Array(words.buffer, METER.push, LOAD_PUSH.bytes)
    this.#view.setBigUint64(LOAD_PUSH.nonce, BigInt(`0x${nonce}`))
  }

  get counters(): PushCounters {
    const read = (at: number) => Number(this.#view.getBigUint64(at, true))
    return { sent: read(LOAD_PUSH.sent), received: read(LOAD_PUSH.received), rejected: read(LOAD_PUSH.rejected) }
  }

  /** The first key signs, and all are accepted. */
  setKeys(keys: readonly Uint8Array[]): void {
    const used = keys.slice(0, PUSH_KEYS)
    for (const [i, key] of used.entries()) this.#bytes.set(key, LOAD_PUSH.keys + i * KEY_BYTES)
    this.#view.setUint32(LOAD_PUSH.keyCount, used.length, true)
  }

  /** A peer that remains keeps its counts. @param peers fewer than `PUSH_NODES` */
  setPeers(peers: readonly PushPeer[]): void {
    const added = new Map(peers.map(({ member, nonce }) => [member, nonce]))
    for (const [number, { member, nonce }] of this.#peers) {
      if (added.get(member) === nonce) added.delete(member)
      else {
        this.#peers.delete(number)
        this.#bytes[LOAD_PUSH.peerOf + member] = 0
        this.#clearPeer(number)
      }
    }
    let number = 1
    for (const [member, nonce] of added) {
      while (this.#peers.has(number)) number++
      this.#peers.set(number, { member, nonce, retryMs: 0, gapMs: CLOCK_RETRY_MS })
      this.#clearPeer(number)
      this.#view.setUint32(peerAt(number) + PUSH_PEER.member, member, true)
      this.#view.setBigUint64(peerAt(number) + PUSH_PEER.nonce, BigInt(`0x${nonce}`))
      this.#bytes[LOAD_PUSH.peerOf + member] = number
    }
  }

  /** Gives a score set to the service with this key, or to none (0), and forgets its counts. */
  setService(set: number, key: number): void {
    this.#bytes.fill(0, setAt(set), setAt(set + 1))
    this.#bytes.fill(0, countsAt(set, 0), countsAt(set + 1, 0))
    this.#view.setUint32(setAt(set) + PUSH_SET.key, key, true)
  }

  configure(set: number, { isSending, openBase, liveSlack, openRest, openSlack }: PushSettings): void {
    this.#view.setInt32(setAt(set) + PUSH_SET.openBase, openBase, true)
    this.#view.setUint32(setAt(set) + PUSH_SET.liveSlack, Math.min(PUSH_COUNT_MAX, liveSlack), true)
    this.#view.setUint32(setAt(set) + PUSH_SET.openRest, openRest, true)
    this.#view.setUint32(setAt(set) + PUSH_SET.openSlack, Math.min(PUSH_COUNT_MAX, openSlack), true)
    this.#view.setUint32(setAt(set) + PUSH_SET.isSending, Number(isSending), true)
  }

  /** Returns the counts in this node's latest push. */
  pushed(set: number): { live: number; open: number } {
    const read = (at: number) => this.#view.getUint32(setAt(set) + at, true)
    return { live: read(PUSH_SET.live), open: read(PUSH_SET.open) }
  }

  /** Sends the clock messages that are due. */
  exchangeClocks(nowMs: number): void {
    const view = this.#view
    const isRefresh = nowMs >= this.#refreshMs
    if (isRefresh) this.#refreshMs = nowMs + CLOCK_REFRESH_MS
    let isDue = false
    for (const [number, peer] of this.#peers) {
      const at = peerAt(number)
      const isSynced = view.getUint32(at + PUSH_PEER.needsClock) === 0 && view.getBigUint64(at + PUSH_PEER.clock) !== 0n
      if (!isRefresh && (isSynced || nowMs < peer.retryMs)) continue
      peer.gapMs = isSynced ? CLOCK_RETRY_MS : Math.min(CLOCK_RETRY_MS_MAX, 2 * peer.gapMs)
      peer.retryMs = nowMs + peer.gapMs
      view.setUint32(at + PUSH_PEER.needsClock, 1, true)
      isDue = true
    }
    if (isDue) this.send(0)
  }

  #clearPeer(number: number): void {
    this.#bytes.fill(0, peerAt(number), peerAt(number + 1))
    for (let set = 0; set < SCORE_SETS; set++) this.#bytes.fill(0, countsAt(set, number), countsAt(set, number + 1))
  }
}

const peerAt = (number: number) => LOAD_PUSH.peers + number * PUSH_PEER.bytes
const setAt = (set: number) => LOAD_PUSH.sets + set * PUSH_SET.bytes
const countsAt = (set: number, number: number) => LOAD_PUSH.counts + (set * PUSH_NODES + number) * FRESH_COUNTS.bytes
