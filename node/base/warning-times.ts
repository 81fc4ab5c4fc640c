/**
 * Tracks how long each warning has been active. A warning is identified by its text. Durations in the text are ignored,
 * because they change on every call.
 */
const DURATION = /\d[\d.]* (?:ms|s|min|h|d)\b/gu

export class WarningTimes {
  #sinceMs: ReadonlyMap<string, number> = new Map()

  /**
   * Records the currently active warnings. Must be called periodically.
   * @param nowMs monotonic time
   * @returns how long each warning has been active, in ms
   */
  note(texts: readonly string[], nowMs: number): number[] {
    const sinceMs = texts.map((text): [string, number] => {
      const key = text.replaceAll(DURATION, '')
      return [key, this.#sinceMs.get(key) ?? nowMs]
    })
    this.#sinceMs = new Map(sinceMs)
    return sinceMs.map(([, since]) => Math.round(nowMs - since))
  }
}
