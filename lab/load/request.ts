/**
 * Sends one HTTP request on a new connection, with a timeout. Each request uses a new connection because DPR balances
 * connections, not requests. `requestOnce` uses node:http. `getOnce` does the same in less than half the CPU time,
 * which matters because load generators share the machine with the cluster under test.
 */
import { type Agent, request as httpRequest } from 'node:http'
import { HOST_HEADER } from '../server/streams.ts'
import { connect } from 'node:net'

/** The address in a URL, without the brackets that IPv6 has there. */
export function addressOf({ hostname }: URL): string {
  return hostname.replace(/^\[|\]$/g, '')
}

export type Outcome =
  { ok: true; host: string } | { ok: false; kind: string; host: string | null; clientPort?: number | undefined }

/**
 * Sends a request; the promise always resolves. Aborting ends it with the kind `stopped`.
 * @param agent a keep-alive agent, to reuse its connection instead of opening one
 */
export function requestOnce(url: URL, timeoutMs: number, abort: AbortSignal, agent?: Agent): Promise<Outcome> {
  return new Promise((resolve) => {
    let host: string | null = null
    let kind: string | undefined
    let clientPort: number | undefined
    const request = httpRequest(
      url,
      agent === undefined ? { agent: false, headers: { connection: 'close' } } : { agent },
    )
    const end = (why: string) => {
      kind ??= why
      request.destroy()
    }
    const onAbort = () => end('stopped')
    const timer = setTimeout(() => end('timeout'), timeoutMs)
    abort.addEventListener('abort', onAbort, { once: true })
    const settle = (outcome: Outcome) => {
      clearTimeout(timer)
      abort.removeEventListener('abort', onAbort)
      resolve(outcome.ok ? outcome : { ...outcome, clientPort })
    }
    request.on('socket', (socket) => {
      if (socket.connecting) socket.once('connect', () => (clientPort = socket.localPort))
    })
    request.on('error', (error: NodeJS.ErrnoException) => {
      settle({ ok: false, kind: kind ?? error.code ?? error.message, host })
    })
    request.on('response', (response) => {
      const named = response.headers[HOST_HEADER]
      host = typeof named === 'string' ? named : null
      const status = response.statusCode ?? 0
      response.on('error', (error: NodeJS.ErrnoException) => {
        kind ??= error.code // 'close' follows
      })
      response.on('close', () => {
        if (!response.complete) settle({ ok: false, kind: kind ?? 'truncated', host })
        else if (status >= 400) settle({ ok: false, kind: `status-${status}`, host })
        else settle({ ok: true, host: host ?? 'unknown' })
      })
      response.resume()
    })
    request.end()
  })
}

/** Buffer into which all connections are read, one after the other; nothing but heads is kept. */
const BUFFER = Buffer.allocUnsafe(262_144)
const HEAD_BYTES_MAX = 16_384
const HEAD_END = '\r\n\r\n'
const LENGTH = /\r\ncontent-length: *(\d+)/i
const HOST = new RegExp(`\r\n${HOST_HEADER}: *([^\r\n]*)`, 'i')

interface GetOptions {
  /** Address of the server, not a name. */
  readonly address: string
  readonly port: number
  /** Path with its query. */
  readonly path: string
  readonly timeoutMs: number
}

/**
 * Sends a GET; the promise always resolves, when the connection has ended, as for the HTTP/1.0 clients of the paper.
 * Aborting ends it with the kind `stopped`.
 */
export function getOnce(options: GetOptions, abort: AbortSignal): Promise<Outcome> {
  return new Promise((resolve) => {
    const answer = new AnswerReader()
    let failure: string | undefined
    const callback = (count: number) => {
      answer.read(BUFFER.subarray(0, count))
      return true
    }
    const socket = connect({
      host: options.address,
      port: options.port,
      onread: { buffer: BUFFER, callback },
      // Without this, the end of the answer is followed by a shutdown of our half before the close: a sixth of all the time.
      allowHalfOpen: true,
    })
    socket.on('end', () => socket.destroy())
    const end = (why: string) => {
      failure ??= why
      socket.destroy()
    }
    const onAbort = () => end('stopped')
    const timer = setTimeout(() => end('timeout'), options.timeoutMs)
    abort.addEventListener('abort', onAbort)
    socket.on('error', (error: NodeJS.ErrnoException) => end(error.code ?? error.message))
    socket.on('close', () => {
      clearTimeout(timer)
      abort.removeEventListener('abort', onAbort)
      const kind = failure ?? answer.fault()
      resolve(
        kind === undefined ? { ok: true, host: answer.host ?? 'unknown' } : { ok: false, kind, host: answer.host },
      )
    })
    socket.write(`GET ${options.path} HTTP/1.1\r\nhost: ${options.address}\r\nconnection: close\r\n\r\n`)
  })
}

/** Reader of an answer. Reads no more of HTTP/1.1 (RFC 9112) than it needs: status, length and the host's name. */
export class AnswerReader {
  /** Host that answers, once the head has come. */
  host: string | null = null
  #head = ''
  #status = 0
  /** Bytes of the body that must still come; undefined if the answer does not say. */
  #bytesLeft: number | undefined

  read(chunk: Buffer): void {
    if (this.#status !== 0) {
      if (this.#bytesLeft !== undefined) this.#bytesLeft -= chunk.length
      return
    }
    const before = this.#head.length
    if (before > HEAD_BYTES_MAX) return
    this.#head += chunk.toString('latin1', 0, HEAD_BYTES_MAX)
    const end = this.#head.indexOf(HEAD_END)
    if (end < 0) return
    const head = this.#head.slice(0, end)
    this.#status = Number(head.slice(9, 12))
    this.host = HOST.exec(head)?.[1] ?? null
    const length = LENGTH.exec(head)?.[1]
    if (length !== undefined) this.#bytesLeft = Number(length) - (before + chunk.length - end - HEAD_END.length)
  }

  /** Fault of the answer, once the connection has ended; undefined if there is none. */
  fault(): string | undefined {
    if (!(this.#status > 0) || (this.#bytesLeft ?? 0) > 0) return 'truncated'
    return this.#status >= 400 ? `status-${this.#status}` : undefined
  }
}
