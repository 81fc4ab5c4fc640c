/**
 * Builds a ring of slots in smooth weighted round-robin order. Each member gets slots in proportion to its weight. Its
 * slots are spread as evenly as possible, so that a burst of new flows does not all go to one member.
 *
 * The order follows R. Tijdeman, "The chairman assignment problem" (Discrete Mathematics 32, 1980), implemented as
 * integer earliest-deadline-first scheduling. If a member has k of n slots, its occurrence c (from 0) must fall in the
 * window
 *
 *     floor(c·n ÷ k)  ≤  slot  <  ceil((c + 1)·n ÷ k)
 *
 * Giving each slot to the open window that ends first satisfies all windows. After t slots, a member has had t·k/n ± 1
 * of them. In any section of the rotated ring, it has its share ± 2. With the usual greedy rule ("largest credit
 * next"), the error grows with the number of members.
 */
import { MinHeap } from './min-heap.ts'

export interface WeightedMember {
  index: number
  /** Weight ≥ 0, finite; 0 gets no slot. Only the ratios matter. */
  weight: number
}

/**
 * A slot count within this distance of an integer is treated as that integer. The tolerance is much larger than
 * floating-point errors and much smaller than one slot.
 */
const EXACT_SLOTS = 1e-6
/**
 * A member whose share of the total weight is below this value gets no slot, because such a share is a rounding error.
 */
const SHARE_MIN = 1e-9

/**
 * Returns member indices in ring order, rotated by the seed. The ring has the fewest slots (≤ slotsMax) that give every
 * member its exact share. If no such size exists, it has slotsMax slots and shares are accurate to one slot. Empty if
 * no weight is positive.
 */
export function weightedRing(members: readonly WeightedMember[], slotsMax: number, seed: number): number[] {
  const whole = members.reduce((sum, { weight }) => sum + weight, 0)
  const weighted = members.filter(({ weight }) => weight > whole * SHARE_MIN)
  if (weighted.length === 0) return []
  const spin = mix32(seed)
  const counts = slotCounts(
    weighted.map(({ weight }) => weight),
    slotsMax,
    spin,
  )
  const order = smoothOrder(counts)
  const first = spin % order.length
  return order.map((_, slot) => weighted[order[(slot + first) % order.length]!]!.index)
}

/** Returns the number of slots for each weight. Requires at least one weight, and all weights must be positive. */
function slotCounts(weights: readonly number[], slotsMax: number, spin: number): number[] {
  const total = weights.reduce((sum, weight) => sum + weight, 0)
  for (let slots = weights.length; slots <= slotsMax; slots++) {
    if (weights.every((weight) => isWhole((weight / total) * slots))) {
      return weights.map((weight) => Math.round((weight / total) * slots))
    }
  }
  return sampledRemainders(
    weights.map((weight) => (weight / total) * slotsMax),
    slotsMax,
    spin,
  )
}

function isWhole(slots: number): boolean {
  const whole = Math.round(slots)
  return whole > 0 && Math.abs(slots - whole) < EXACT_SLOTS
}

/**
 * Rounds the quotas down and assigns the leftover slots by systematic sampling, starting at a seeded offset. Averaged
 * over nodes and time, each member gets its share, even if that is a thousandth of a slot. The largest remainder method
 * would always favor the same members and starve small nodes.
 */
function sampledRemainders(quotas: readonly number[], slots: number, spin: number): number[] {
  const counts = quotas.map((quota) => Math.floor(quota))
  let left = slots - counts.reduce((sum, count) => sum + count, 0)
  let passed = spin / 2 ** 32
  quotas.forEach((quota, position) => {
    const next = passed + quota - counts[position]!
    if (left > 0 && Math.floor(next) > Math.floor(passed)) {
      counts[position]!++
      left--
    }
    passed = next
  })
  // Rounding errors may leave a slot unassigned.
  for (let position = 0; left > 0; position++, left--) counts[position]!++
  return counts
}

/**
 * Returns the order of the ring's slots, as indices into `counts`. Index p appears counts[p] times. Each slot goes to
 * the index whose open window (see the top of this file) ends first; ties go to the lowest index. A window waits in a
 * per-slot list until it opens, and is kept in a heap from then on.
 */
export function smoothOrder(counts: readonly number[]): number[] {
  const slots = counts.reduce((sum, count) => sum + count, 0)
  const seen = new Uint32Array(counts.length)
  /**
   * Per-slot linked lists of the indices whose next window opens at that slot. `firstAt` holds the head of each list,
   * and `nextOf` holds the links.
   */
  const firstAt = new Int32Array(slots + 1).fill(NOBODY)
  const nextOf = new Int32Array(counts.length).fill(NOBODY)
  const open = new MinHeap(counts.length)
  counts.forEach((count, position) => {
    if (count > 0) open.push(deadline(Math.ceil(slots / count), position, counts.length))
  })
  const order: number[] = []
  for (let slot = 0; slot < slots; slot++) {
    for (let position = firstAt[slot]!; position !== NOBODY; position = nextOf[position]!) {
      const closes = Math.ceil(((seen[position]! + 1) * slots) / counts[position]!)
      open.push(deadline(closes, position, counts.length))
    }
    const next = open.take()! % counts.length
    order.push(next)
    const opens = Math.max(slot + 1, Math.floor((++seen[next]! * slots) / counts[next]!))
    nextOf[next] = firstAt[opens]!
    firstAt[opens] = next
  }
  return order
}

const NOBODY = -1

/** Heap key that orders windows by end slot and then by position. Both values can be recovered from the key. */
function deadline(closes: number, position: number, positions: number): number {
  return closes * positions + position
}

/** The MurmurHash3 finalizer, which maps consecutive seeds to unrelated unsigned 32-bit values. */
export function mix32(seed: number): number {
  let h = seed | 0
  h = Math.imul(h ^ (h >>> 16), 0x85ebca6b)
  h = Math.imul(h ^ (h >>> 13), 0xc2b2ae35)
  return (h ^ (h >>> 16)) >>> 0
}
