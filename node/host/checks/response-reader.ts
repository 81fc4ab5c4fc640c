/**
 * Reads one HTTP/1 response (RFC 9112) for the `web` check, which needs only the head and the end of the body. At one
 * request per second, the HTTP client of Node.js costs more than the connection. This parser is as strict as that
 * client, because stored normal responses and those of peers come from it. Pure.
 */

const HEAD_BYTES_MAX = 16_384
const BODY_BYTES_MAX = 65_536
const PROTOCOLS = ['HTTP/', 'RTSP/', 'ICE/']
const STATUS_LINE = /^\w+\/(?:0\.9|1\.[01]|2\.0) (\d{3})(?: |$)/u
const FIELD = /^([\w!#$%&'*+.^`|~-]+):([\t -~\u0080-\u00ff]*)$/u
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
  #status: number | undefined
  readonly #fields = new Map<string, string>()
  /** The incomplete line of the head, or the last bytes of the body. */
  #text = ''
  #bytes = 0

  /** @param text the next bytes, in Latin-1 */
  read(text: string): Progress {
    this.#text += text
    this.#bytes += text.length
    while (this.head === undefined) {
      if (this.#status === undefined) {
        this.#text = this.#text.replace(/^[\r\n]+/u, '')
        if (!PROTOCOLS.some((name) => name.startsWith(this.#text.slice(0, name.length)))) return 'not-http'
      }
      const end = this.#text.indexOf('\n')
      if (this.#bytes - (end < 0 ? 0 : this.#text.length - end) > HEAD_BYTES_MAX) return 'not-http'
      if (end < 0) return 'partial'
      const line = this.#text.slice(0, end)
      this.#text = this.#text.slice(end + 1)
      if (!line.endsWith('\r') || !this.#takeLine(line.slice(0, -1))) return 'not-http'
    }
    this.#text = this.#text.slice(-LAST_CHUNK.length)
    const { status, fields } = this.head
    const length = status === 204 || status === 304 ? 0 : Number(fields.get('content-length'))
    if (status === 101 || this.#bytes > BODY_BYTES_MAX || this.#bytes > length) return 'cut'
    const hasLastChunk = fields.has('transfer-encoding') && this.#text === LAST_CHUNK
    return hasLastChunk || this.#bytes === length ? 'complete' : 'partial'
  }

  /** @returns false if the line is malformed */
  #takeLine(line: string): boolean {
    const [status, fields] = [this.#status, this.#fields]
    if (status === undefined) {
      this.#status = Number(STATUS_LINE.exec(line)?.[1])
      fields.clear()
      return !Number.isNaN(this.#status)
    }
    if (line !== '') return addField(fields, line)
    if (status >= 100 && status < 200 && status !== 101) this.#status = undefined
    else {
      this.head = { status, fields }
      this.#bytes = this.#text.length
      // The last line break stays, for a body that has only the last chunk.
      this.#text = `\r\n${this.#text}`
    }
    return true
  }
}

/** @returns false if the field is malformed, or makes the body's length ambiguous */
function addField(fields: Map<string, string>, line: string): boolean {
  const match = FIELD.exec(line)
  if (match === null) return false
  const [name, value] = [match[1]!.toLowerCase(), match[2]!.replace(/^[ \t]+/u, '')]
  if (name === 'content-length' && (fields.has(name) || !/^\d+[ \t]*$/u.test(value))) return false
  if (!fields.has(name)) fields.set(name, value)
  return !fields.has('content-length') || !fields.has('transfer-encoding')
}
