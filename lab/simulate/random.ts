/**
 * Seeded random numbers, which make a run deterministic. Each component (network, arrivals, each member) uses a
 * separate labeled stream, so different policies get the same arrivals and the same packet loss.
 */

/** Returns numbers that are uniform in [0, 1). */
export type Random = () => number

/**
 * Stream of random numbers, by sfc32 (C. Doty-Humphrey, PractRand): 128 bits of state, passes BigCrush, a few additions a
 * number.
 */
export function randomStream(seed: number, label: string): Random {
  let a = hash32(label, seed)
  let b = hash32(label, a ^ 0x9e3779b9)
  let c = hash32(label, b ^ 0x85ebca6b)
  let counter = 1
  const next = (): number => {
    const sum = (((a + b) | 0) + counter) | 0
    counter = (counter + 1) | 0
    a = b ^ (b >>> 9)
    b = (c + (c << 3)) | 0
    c = (((c << 21) | (c >>> 11)) + sum) | 0
    return (sum >>> 0) / 2 ** 32
  }
  for (let i = 0; i < WARM_UP_ROUNDS; i++) next()
  return next
}

/** Numbers that are thrown away first, so that seeds which differ by one bit give streams that have nothing in common. */
const WARM_UP_ROUNDS = 15

/** Hash of a text: FNV-1a over it, then MurmurHash3's finaliser. Unsigned 32 bits. */
export function hash32(text: string, seed = 0): number {
  let h = (0x811c9dc5 ^ seed) | 0
  for (let i = 0; i < text.length; i++) h = Math.imul(h ^ text.charCodeAt(i), 0x01000193)
  h = Math.imul(h ^ (h >>> 16), 0x85ebca6b)
  h = Math.imul(h ^ (h >>> 13), 0xc2b2ae35)
  return (h ^ (h >>> 16)) >>> 0
}

export function exponential(random: Random, mean: number): number {
  return -mean * Math.log(1 - random())
}

/** Draws from a Pareto distribution with the given shape, least value and cut-off: heavy-tailed, with a mean that exists. */
export function boundedPareto(random: Random, shape: number, least: number, most: number): number {
  const tail = 1 - random() * (1 - (least / most) ** shape)
  return least / tail ** (1 / shape)
}

/** Mean of `boundedPareto`, for shapes other than 1. */
export function boundedParetoMean(shape: number, least: number, most: number): number {
  const kept = 1 - (least / most) ** shape
  return ((shape / (shape - 1)) * least * (1 - (least / most) ** (shape - 1))) / kept
}

/** Shares of n ranks by Zipf's law, the first the largest; they sum to one. */
export function zipfShares(n: number, exponent: number): number[] {
  const weights = Array.from({ length: n }, (_, rank) => (rank + 1) ** -exponent)
  const whole = weights.reduce((sum, weight) => sum + weight, 0)
  return weights.map((weight) => weight / whole)
}

/** Draws an index, each as often as its share says. Quickest if the largest shares come first. */
export function indexByShare(random: Random, shares: readonly number[]): number {
  let left = random()
  for (const [index, share] of shares.entries()) {
    left -= share
    if (left < 0) return index
  }
  // The shares sum to a little less than one.
  return 0
}

/** Shuffles in place (Fisher-Yates). */
export function shuffle<T>(random: Random, items: T[]): T[] {
  for (let i = items.length - 1; i > 0; i--) {
    const j = Math.floor(random() * (i + 1))
    ;[items[i], items[j]] = [items[j]!, items[i]!]
  }
  return items
}
