/**
 * Counts distinct key sequences in untrusted input before it is decoded. V8 creates a hidden class for each sequence of
 * object keys, at 2 µs each, so a frame full of unique keys could block the event loop for longer than a probe timeout.
 * Legitimate messages reuse a few sequences. The hash is seeded per process, so attackers cannot craft collisions.
 */

/** Maximum distinct sequences of map keys per message, record or response. DPR's own messages have about 60. */
const ORDERS_MAX = 512

/** Hash of the empty key sequence, random per process. All sequence hashes are odd. */
export const NO_KEYS = Math.floor(Math.random() * 2 ** 31) | 1

export class KeySequences {
  readonly #seen = new Set<number>()

  /**
   * Extends a sequence hash by the key in `bytes[from, to)`. Returns undefined if there are too many distinct
   * sequences.
   */
  after(order: number, bytes: Uint8Array, from: number, to: number): number | undefined {
    let hash = order
    for (let at = from; at < to; at++) {
      hash = Math.imul(hash ^ bytes[at]!, NO_KEYS)
      hash ^= hash >>> 15
    }
    // Hash the end of the key too, so that `ab` differs from `a` followed by `b`.
    hash = Math.imul(hash ^ 0x100, NO_KEYS) | 1
    return this.#seen.add(hash).size > ORDERS_MAX ? undefined : hash
  }
}
