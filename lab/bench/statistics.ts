/**
 * Statistics for small samples. Benchmark noise on a shared machine is skewed and has outliers, so all methods are
 * distribution-free: medians, ratios of paired runs, and the confidence interval of the median from order statistics
 * (Thompson 1936; David and Nagaraja, "Order Statistics", 7.1).
 */

export interface Interval {
  low: number
  high: number
  /** Probability with which such an interval holds the true median, whatever the distribution: at least what was asked. */
  coverage: number
}

export type Target = { atLeast: number } | { atMost: number }

const CONFIDENCE = 0.95

/** @throws RangeError without values, or with one that is no finite number: such a run is no measurement. */
export function median(values: readonly number[]): number {
  const sorted = ascending(values)
  const middle = sorted.length >> 1
  return sorted.length % 2 === 1 ? sorted[middle]! : (sorted[middle - 1]! + sorted[middle]!) / 2
}

/**
 * The interval [x₍ₖ₎, x₍ₙ₊₁₋ₖ₎] with the largest k whose coverage is still enough. Each value lies below the median with
 * probability ½, so the interval misses it when fewer than k values lie on one side:
 *
 *     coverage = 1 − 2 · P(Binomial(n, ½) < k)
 *
 * @returns undefined for fewer than 6 values, where even the full range has too little coverage
 */
export function medianInterval(values: readonly number[]): Interval | undefined {
  const sorted = ascending(values)
  const n = sorted.length
  let best: Interval | undefined
  /** P(Binomial(n, ½) = k − 1), and the sum of all up to there. */
  let mass = 0.5 ** n
  let tail = 0
  for (let k = 1; k <= n / 2; k++) {
    tail += mass
    const coverage = 1 - 2 * tail
    if (coverage < CONFIDENCE) break
    best = { low: sorted[k - 1]!, high: sorted[n - k]!, coverage }
    mass *= (n - k + 1) / k
  }
  return best
}

/** Ratios pair by pair: what disturbs both halves of a pair alike cancels. */
export function pairedRatios(ours: readonly number[], reference: readonly number[]): number[] {
  if (ours.length !== reference.length)
    throw new RangeError(`cannot pair ${ours.length} runs with ${reference.length} reference runs`)
  return ours.map((value, i) => value / reference[i]!)
}

/**
 * Judges a target: it is met if the median reaches it, and missed if the whole interval falls short. In between, and
 * without an interval, nothing is claimed.
 */
export function judge(target: Target, values: readonly number[]): 'met' | 'missed' | 'open' {
  const interval = medianInterval(values)
  if (interval === undefined) return 'open'
  const reaches = (value: number) => ('atLeast' in target ? value >= target.atLeast : value <= target.atMost)
  if (reaches(median(values))) return 'met'
  return reaches(interval.low) || reaches(interval.high) ? 'open' : 'missed'
}

export function sum<T>(items: readonly T[], of: (item: T) => number): number {
  return items.reduce((result, item) => result + of(item), 0)
}

export function mean(values: readonly number[]): number {
  return sum(values, Number) / values.length
}

type Counters<T> = { readonly [Name in keyof T]: number }

/** Returns the growth of each counter between two readings. A counter that is new starts at 0. */
export function difference<T extends Counters<T>>(before: T, after: T): T {
  const names = Object.keys(after) as (keyof T)[]
  return Object.fromEntries(names.map((name) => [name, after[name] - (before[name] ?? 0)])) as T
}

/** Adds up several readings, counter by counter. */
export function total<T extends Counters<T>>(readings: readonly T[]): T {
  const names = Object.keys(readings[0] ?? {}) as (keyof T)[]
  return Object.fromEntries(names.map((name) => [name, sum(readings, (reading) => reading[name])])) as T
}

function ascending(values: readonly number[]): number[] {
  if (values.length === 0 || !values.every(Number.isFinite)) {
    throw new RangeError(`invalid measurements: [${values.join(', ')}]`)
  }
  return values.toSorted((a, b) => a - b)
}
