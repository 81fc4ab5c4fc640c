/**
 * Parses a JSON list response while it arrives, one item at a time. A page may have hundreds of megabytes, and parsing
 * it at once would block the daemon for seconds. Pure.
 */

const [QUOTE, BACKSLASH, OPEN_OBJECT, CLOSE_OBJECT, OPEN_ARRAY, CLOSE_ARRAY] = Buffer.from('"\\{}[]')
/** Nesting depth of the items: in an array, in the list object. */
const ITEM_DEPTH = 2

export class ListParser {
  /** The caller knows the type of the items. */
  readonly #each: (item: never) => void
  /** The response with 0 in place of each item, and the current item. */
  readonly #rest: Buffer[] = []
  #item: Buffer[] | undefined
  #depth = 0
  #isInArray = false
  #isInString = false
  #isEscaped = false

  constructor(each: (item: never) => void) {
    this.#each = each
  }

  /** @throws SyntaxError */
  push(chunk: Buffer): void {
    let from = 0
    for (let at = 0; at < chunk.length; at++) {
      const byte = chunk[at]
      if (this.#isInString) {
        this.#isInString = this.#isEscaped || byte !== QUOTE
        this.#isEscaped = !this.#isEscaped && byte === BACKSLASH
      } else if (byte === QUOTE) this.#isInString = true
      else if (byte === OPEN_OBJECT || byte === OPEN_ARRAY) {
        if (this.#depth === ITEM_DEPTH - 1) this.#isInArray = byte === OPEN_ARRAY
        if (this.#depth++ !== ITEM_DEPTH || !this.#isInArray) continue
        this.#rest.push(Buffer.concat([chunk.subarray(from, at), Buffer.from('0')]))
        this.#item = []
        from = at
      } else if ((byte === CLOSE_OBJECT || byte === CLOSE_ARRAY) && --this.#depth === ITEM_DEPTH && this.#item) {
        const text = Buffer.concat([...this.#item, chunk.subarray(from, at + 1)]).toString()
        this.#item = undefined
        from = at + 1
        this.#each(JSON.parse(text) as never)
      }
    }
    const parts = this.#item ?? this.#rest
    parts.push(chunk.subarray(from))
  }

  /** Returns the list's metadata. @throws SyntaxError if the response is incomplete */
  end(): ListMetadata {
    return (JSON.parse(Buffer.concat(this.#rest).toString()) as { metadata: ListMetadata }).metadata
  }
}

export interface ListMetadata {
  resourceVersion: string
  continue?: string
}
