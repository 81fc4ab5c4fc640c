/**
 * "Did you mean" suggestions: finds the candidate with the smallest edit distance, if the distance is small enough for
 * a typo. The metric is optimal string alignment (Levenshtein plus transposition of adjacent characters), so
 * `tolreance` is one edit from `tolerance`.
 */

/** Longer words are truncated before comparison, because the cost is the product of the two lengths. */
const WORD_CHARACTERS_MAX = 64

/**
 * Returns the candidate with the smallest edit distance, if it is close enough. The allowed distance is a third of the
 * word's length, but at least 1 and at most 3.
 */
export function nearest(word: string, candidates: readonly string[]): string | undefined {
  let best: string | undefined
  let bestDistance = Math.max(1, Math.min(3, Math.floor(word.length / 3))) + 1
  for (const candidate of candidates) {
    // The length difference is a lower bound on the distance. It cheaply rules out most candidates.
    if (Math.abs(compared(word) - compared(candidate)) >= bestDistance) continue
    const distance = editDistance(word.toLowerCase(), candidate.toLowerCase())
    if (distance < bestDistance) {
      best = candidate
      bestDistance = distance
    }
  }
  return best
}

/** Length of a word after truncation. */
function compared({ length }: string): number {
  return Math.min(length, WORD_CHARACTERS_MAX)
}

/** Counts the insertions, deletions, substitutions and adjacent swaps needed to turn one word into the other. */
export function editDistance(from: string, to: string): number {
  const a = from.slice(0, WORD_CHARACTERS_MAX)
  const b = to.slice(0, WORD_CHARACTERS_MAX)
  let beforeLast: number[] = []
  let last = Array.from({ length: b.length + 1 }, (_, column) => column)
  for (let row = 1; row <= a.length; row++) {
    const current = [row]
    for (let column = 1; column <= b.length; column++) {
      const same = a[row - 1] === b[column - 1]
      let cost = Math.min(last[column]! + 1, current[column - 1]! + 1, last[column - 1]! + (same ? 0 : 1))
      const swapped = row > 1 && column > 1 && a[row - 1] === b[column - 2] && a[row - 2] === b[column - 1]
      if (swapped) cost = Math.min(cost, beforeLast[column - 2]! + 1)
      current.push(cost)
    }
    beforeLast = last
    last = current
  }
  return last[b.length]!
}
