/** The greedy set cover from which pairwise samples are made. */

/** Returns few candidates that together have every feature of all candidates. Of equally good ones, it takes the first. */
export function cover<T>(all: readonly T[], featuresOf: (candidate: T) => string[]): T[] {
  const candidates = all.map((value) => ({ value, open: new Set(featuresOf(value)) }))
  const withFeature = Map.groupBy(
    candidates.flatMap(({ open }) => [...open].map((feature) => ({ feature, open }))),
    ({ feature }) => feature,
  )
  const chosen: T[] = []
  for (;;) {
    const { value, open } = candidates.reduce((best, one) => (one.open.size > best.open.size ? one : best))
    if (open.size === 0) return chosen
    for (const feature of open) for (const other of withFeature.get(feature)!) other.open.delete(feature)
    chosen.push(value)
  }
}
