/**
 * Maglev consistent hashing. All nodes with the same view build the same lookup table. Each node gets slots in
 * proportion to its capacity, and a membership change remaps few slots beyond the necessary ones.
 *
 * D. Eisenbud et al., "Maglev: A Fast and Reliable Software Network Load Balancer" (NSDI 2016), section 3.4: each node
 * has its own permutation of the slots, (offset + j·skip) mod slots, and the nodes take turns claiming their next free
 * slot. Weights set the frequency of turns: a node with half the largest capacity gets a turn in every other round.
 */
import { PolicyError } from './errors.ts'
import type { Reading } from './readings.ts'

/**
 * Returns the member index for each slot, or an empty array if there are no members.
 * @param members sorted by id, as returned by readView
 * @param slots table size; must be prime, so that every skip value visits all slots
 * @throws PolicyError `E_POLICY_SETTINGS` if slots is not prime, which would cause an endless loop
 */
export function maglevTable(members: readonly Reading[], slots: number): number[] {
  if (!isPrime(slots)) {
    throw new PolicyError('E_POLICY_SETTINGS', `invalid Maglev table size: ${slots}`, 'Use a prime number.')
  }
  if (members.length === 0) return []
  const largest = members.reduce((most, { capacity }) => Math.max(most, capacity), 0)
  const pace = new Float64Array(members.length)
  const skip = new Uint32Array(members.length)
  const next = new Uint32Array(members.length)
  members.forEach(({ member, capacity }, m) => {
    pace[m] = capacity / largest
    skip[m] = ((member.hash[1] >>> 0) % (slots - 1)) + 1
    next[m] = (member.hash[0] >>> 0) % slots
  })

  const owners = new Int32Array(slots).fill(-1)
  for (let filled = 0, round = 0; ; round++) {
    for (let m = 0; m < members.length; m++) {
      if (!hasTurn(pace[m]!, round)) continue
      let slot = next[m]!
      while (owners[slot] !== -1) slot = step(slot, skip[m]!, slots)
      owners[slot] = m
      next[m] = step(slot, skip[m]!, slots)
      if (++filled === slots) return Array.from(owners, (owner) => members[owner]!.member.index)
    }
  }
}

/**
 * Whether a node may claim a slot in this round of table filling. It may whenever pace × round, rounded to the nearest
 * integer, increases. Rounding to the nearest integer places each turn in the middle of its interval.
 */
function hasTurn(pace: number, round: number): boolean {
  return Math.floor(pace * (round + 1) + 0.5) > Math.floor(pace * round + 0.5)
}

function step(slot: number, skip: number, slots: number): number {
  const sum = slot + skip
  return sum < slots ? sum : sum - slots
}

function isPrime(n: number): boolean {
  if (!Number.isInteger(n) || n < 2) return false
  for (let divisor = 2; divisor * divisor <= n; divisor++) if (n % divisor === 0) return false
  return true
}
