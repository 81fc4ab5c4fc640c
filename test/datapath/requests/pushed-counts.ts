/** Writes load pushes into a request meter's memory, for tests of the scores. */
import { FRESH_COUNTS, LOAD_PUSH, METER, PUSH_NODES, PUSH_SET } from '../../../datapath/requests/layout.generated.ts'
import { LiveChoice } from '../../../datapath/requests/live-choice.ts'

export class PushedCounts {
  readonly #words: Int32Array
  readonly #set: number
  readonly #peers: readonly number[]

  constructor(words: Int32Array, set: number, peers: readonly number[]) {
    this.#words = words
    this.#set = set
    this.#peers = peers
    const bytes = new Uint8Array(words.buffer, METER.push, LOAD_PUSH.bytes).fill(0)
    bytes[LOAD_PUSH.sets + set * PUSH_SET.bytes + PUSH_SET.key] = Number(peers.length > 0)
    for (const [i, member] of peers.entries()) bytes[LOAD_PUSH.peerOf + member] = i + 1
  }

  store(member: number, { live = 0, open = 0 }): void {
    if (!this.#peers.includes(member)) return
    const entry = this.#set * PUSH_NODES + this.#peers.indexOf(member) + 1
    const counts = this.#words.subarray((METER.push + LOAD_PUSH.counts + entry * FRESH_COUNTS.bytes) / 4)
    counts[FRESH_COUNTS.arrived / 4]!++
    counts[FRESH_COUNTS.live / 4] = live
    counts[FRESH_COUNTS.open / 4] = open
    counts[FRESH_COUNTS.openMark / 4] = new LiveChoice(this.#words, this.#set).opened(member)
  }
}
