/**
 * A ring with copies of the latest reply fragments. Conntrack reassembles a datagram before the firewall sees it, so a
 * drop shows only at the last fragment, and a second attempt (../host/relay-zone.ts) needs the others again.
 */
import type { NativeMemory, PacketCalls } from '../../system/linux/libc.ts'

/** Enough for two datagrams of the maximum size. A copy may extend past the end of the ring. */
const COPIES_MAX = 128
const RING_BYTES = 0x2_0000
const FRAGMENT_BYTES_MAX = 0xffff

export class FragmentCopies {
  readonly memory: NativeMemory
  readonly #copies: { client: number; id: number; start: number; at: number; bytes: number }[] = []
  #end = 0

  constructor(calls: Pick<PacketCalls, 'allocate'>) {
    this.memory = calls.allocate(RING_BYTES + FRAGMENT_BYTES_MAX)
  }

  /** @returns the copy's place in `memory` */
  add(client: number, id: number, head: Uint8Array, tail?: Uint8Array): { at: number; bytes: number } {
    const copy = { client, id, start: this.#end, at: this.#end % RING_BYTES, bytes: head.length + (tail?.length ?? 0) }
    this.memory.bytes.set(head, copy.at)
    if (tail !== undefined) this.memory.bytes.set(tail, copy.at + head.length)
    this.#end += copy.bytes
    this.#copies.push(copy)
    while (this.#copies.length > COPIES_MAX || this.#end - this.#copies[0]!.start > RING_BYTES) this.#copies.shift()
    return copy
  }

  /** Returns a datagram's fragments before the latest one. */
  earlier(client: number, id: number): { at: number; bytes: number }[] {
    return this.#copies.filter((one) => one.id === id && one.client === client).slice(0, -1)
  }
}
