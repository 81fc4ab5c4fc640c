/**
 * Reads one HTTP/1 response (RFC 9112) for the `web` check, which needs only the head and the end of the body. At one
 * request per second, the HTTP client of Node.js costs more than the connection. Pure.
 */

const HEAD_BYTES_MAX = 16_384
const BODY_BYTES_MAX = 65_536
const STATUS_LINE = /^HTTP\/\d\.\d (\d{3})(?: |$)/u
const FIELD_NAME = /^[\w!#$%&'*+.^`|~-]+(?=:)/u
const LAST_CHUNK = '\r\n0\r\n\r\n'

export interface Head {
  readonly status: number
  /** The first value of each field, by its name in lower case. */
  readonly fields: ReadonlyMap<string, string>
}

/** `cut`: enough has been read, but the connection cannot carry another request. */
type Progress = 'partial' | 'complete' | 'cut' | 'not-http'

export class ResponseReader {
  head: Head | undefined
  /** The incomplete head, or the last bytes of the body. */
  #text = ''
  #bytes = 0

  /** @param text the next bytes, in Latin-1 */
  read(text: string): Progress {
    this.#text += text
    this.#bytes += text.length
    while (this.head === undefined) {
      const rest = this.#text.replace(/^[\r\n]+/u, '')
      const end = rest.indexOf('\r\n\r\n')
      const lines = end < 0 ? rest : rest.slice(0, end)
      const isTooLong = this.#bytes - rest.length + lines.length > HEAD_BYTES_MAX
      if (isTooLong || !'HTTP/'.startsWith(lines.slice(0, 5)) || /[^\r]\n/u.test(lines)) return 'not-http'
      if (end < 0) return 'partial'
      const head = parseHead(lines)
      if (head === undefined) return 'not-http'
      // The last line break stays, for a body that has only the last chunk.
      this.#text = rest.slice(end + 2)
      if (head.status >= 100 && head.status < 200 && head.status !== 101) continue
      this.head = head
      this.#bytes = this.#text.length - 2
    }
    this.#text = this.#text.slice(-LAST_CHUNK.length)
    const { status, fields } = this.head
    const length = status === 204 || status === 304 ? 0 : Number(fields.get('content-length'))
    if (status === 101 || this.#bytes > BODY_BYTES_MAX || this.#bytes > length) return 'cut'
    const hasLastChunk = fields.has('transfer-encoding') && this.#text === LAST_CHUNK
    return hasLastChunk || this.#bytes === length ? 'complete' : 'partial'
  }
}

function parseHead(text: string): Head | undefined {
  const lines = text.split('\r\n')
  const status = STATUS_LINE.exec(lines.shift()!)?.[1]
  const fields = new Map<string, string>()
  for (const line of lines) {
    const name = FIELD_NAME.exec(line)?.[0].toLowerCase()
    if (name === undefined) return undefined
    if (!fields.has(name)) fields.set(name, line.slice(name.length + 1).replace(/^[ \t]+/u, ''))
  }
  return status === undefined ? undefined : { status: Number(status), fields }
}
