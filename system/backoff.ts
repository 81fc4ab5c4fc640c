/** Returns an exponential backoff: `firstMs` for attempt 0, and twice as long for each later one, up to `maxMs`. */
export function doubledMs([firstMs, maxMs]: readonly [number, number], attempt: number): number {
  return Math.min(maxMs, firstMs * 2 ** attempt)
}
