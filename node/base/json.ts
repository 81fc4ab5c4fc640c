/** JSON parsing without exceptions. Messages from peers also need the limits of bounded-json.ts. */

/** Returns the parsed value, or undefined if the text is invalid JSON. */
export function jsonOf(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}
