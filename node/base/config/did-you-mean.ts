/** "Did you mean" suggestions: finds the most similar candidate, if the difference is small enough for a typo. */
import { diff } from 'node:util'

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

/**
 * Counts the deletions or the insertions that turn one word into the other, whichever are more. A wrong letter and two
 * swapped letters each count as one.
 */
export function editDistance(from: string, to: string): number {
  const edits = diff(from.slice(0, WORD_CHARACTERS_MAX), to.slice(0, WORD_CHARACTERS_MAX))
  return Math.max(...[1, -1].map((kind) => edits.filter(([operation]) => operation === kind).length))
}
