/** Active warnings for `dpr status`, with one line per subject. */
import { errorLines } from './errors.ts'

// `someOf` is re-exported here because most warnings contain a list of nodes.

export class Warnings {
  readonly #texts = new Map<string, string>()

  get texts(): string[] {
    return [...this.#texts.values()]
  }

  /** @returns whether the warning is new or changed, and should be logged */
  raise(about: string, error: unknown): boolean {
    const text = typeof error === 'string' ? error : (errorLines(error)[0] ?? String(error))
    if (this.#texts.get(about) === text) return false
    this.#texts.set(about, text)
    return true
  }

  /** @returns whether the warning was active */
  clear(about: string): boolean {
    return this.#texts.delete(about)
  }
}
