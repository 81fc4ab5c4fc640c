/**
 * The HTTP client of all health checks and load sources. It has time and size limits, and is as lenient as HAProxy's
 * `option httpchk`. Even the insecure parser of `node:http` rejects some heads of shell scripts and old servers, and then
 * closes its socket. Each request therefore gets a stream of its own, and the status line decides if the parser gives up.
 */
import { request as httpRequest, type IncomingMessage } from 'node:http'
import { connect, isIP, isIPv6, type Socket } from 'node:net'
import { Duplex } from 'node:stream'
import { connect as connectTls, createSecureContext, type SecureContext } from 'node:tls'
import { hideCheckConnection } from '../../../system/sockets/local-sockets.ts'
import { keepLocal } from './local-socket.ts'
import { readCertificate } from './server-certificate.ts'

const HEAD_BYTES_MAX = 16_384
/** The rest of a longer response is not read. */
const RESPONSE_BYTES_MAX = HEAD_BYTES_MAX + 65_536
/** How long a server that leaves the connection open may take to send more than its Content-Length. */
const SURPLUS_MS = 250
const CONTEXTS_MAX = 64
/**
 * Only the first group gets a key share, and X25519 is the cheapest. A server without it asks for one of the others.
 * `?` skips a group that this host's OpenSSL lacks, as in FIPS mode.
 */
const TLS_GROUPS = '?X25519:?P-256:?P-384:?P-521:?X448:?X25519MLKEM768:?SecP256r1MLKEM768:?SecP384r1MLKEM1024'

/** Empty lines, and whole 1xx responses other than 101. */
const BEFORE_STATUS_LINE = /^(?:[\r\n]|HTTP\/\S*[ \t]+1(?!01)\d\d.*?\n\r?\n)*/isu
const STATUS_LINE = /^HTTP\/\S*[ \t]+(101|[2-9]\d\d)\D/iu
/** Text that a final status line may still complete or follow. */
const UNDECIDED = /^(?:H?|HT|HTTP?|HTTP\/[^\n]*|HTTP\/\S*[ \t]+1\d\d.*)$/isu
const HEAD = /^.*?(?:\n\r?\n|$)/su

export const WITHOUT_STATUS = {
  closed: 'connection closed without a response',
  'not-http': 'the response is not HTTP/1',
  'tls-failed': 'TLS handshake failed',
}

/** TLS contexts by CA certificate. Creating one costs about half a millisecond. */
const contexts = new Map<string | undefined, SecureContext>()
const buffer = Buffer.alloc(16_384)

export interface HttpRequest {
  /** Without `localAddress`, the kernel chooses the source address. */
  readonly endpoints: { readonly address: string; readonly localAddress?: string }
  readonly port: number
  /** Host header, and the name for TLS. */
  readonly host: string
  readonly path: string
  readonly timeoutMs: number
  readonly tls: TlsOptions | undefined
  /** Text that precedes the request and TLS, such as a PROXY header. */
  readonly preamble?: string
  readonly signal: AbortSignal
}

interface TlsOptions {
  /** CA certificate in PEM format. Defaults to the system's CAs. */
  readonly authority?: string | undefined
  /** Whether a certificate that does not cover `host` has a defect. */
  readonly isNamed: boolean
  /** Whether an invalid certificate fails the handshake. */
  readonly verifies?: boolean
}

export interface Head {
  readonly status: number
  /** Missing if the head is malformed. */
  readonly message?: IncomingMessage
}

export interface HttpReply {
  readonly head: Head | keyof typeof WITHOUT_STATUS | 'timeout'
  readonly error?: Error | undefined
  readonly presented?: ReturnType<typeof readCertificate>
  /** Only for `body`. `isWhole`: it does not end within a line or a chunk. */
  readonly body?: { readonly bytes: Buffer; readonly isWhole: boolean } | undefined
}

/** `head` and `keep` resolve with the head. The body is still read, so that the server sees no aborted request. */
type Purpose = 'head' | 'keep' | 'body'

interface Exchange {
  readonly purpose: Purpose
  readonly resolve: (reply: HttpReply) => void
  readonly stream: Duplex
  readonly chunks: Buffer[]
  timer: NodeJS.Timeout
  /** All received bytes, in Latin-1. */
  text: string
  head?: Head
}

/** Sends one request on a connection of its own. */
export function httpGet(request: HttpRequest, purpose: 'head' | 'body' = 'head'): Promise<HttpReply> {
  return new HttpConnection(request).get(request, purpose)
}

/** Carries one request at a time, and closes after it unless it is kept. */
export class HttpConnection {
  readonly #socket: Socket
  readonly #signal: AbortSignal
  #session: Buffer | undefined
  #presented: HttpReply['presented']
  #isInHandshake = false
  #isKept = false
  #exchange: Exchange | undefined

  /** @param resumed an earlier connection, whose TLS session is offered to the server */
  constructor({ endpoints, port, host, tls, preamble, signal }: HttpRequest, resumed?: HttpConnection) {
    const onread = { buffer, callback: (bytes: number) => this.#read(bytes) }
    const options = { host: endpoints.address, port, localAddress: endpoints.localAddress, onread }
    const plain = preamble === undefined ? undefined : keepLocal(connect(options))
    plain?.write(preamble!)
    if (tls === undefined) this.#socket = plain ?? connect(options)
    else {
      const name = nameIn(host)
      this.#isInHandshake = true
      this.#session = resumed && resumed.#session
      const before = resumed && resumed.#presented
      const socket = connectTls({
        ...options,
        socket: plain,
        ...(isIP(name) === 0 && { servername: name }),
        // Node.js would close the socket before a rejected certificate can be read.
        rejectUnauthorized: false,
        secureContext: contextFor(tls.authority),
        session: this.#session,
      })
      this.#socket = socket.setNoDelay().on('session', (session) => (this.#session = session))
      socket.once('secureConnect', () => {
        try {
          this.#presented = socket.isSessionReused() ? before : readCertificate(socket, name, tls.isNamed)
          if (tls.verifies && !socket.authorized) throw new Error(String(socket.authorizationError))
          this.#isInHandshake = false
          if (this.#isKept) socket.once('close', hideCheckConnection(endpoints.address, socket.localPort!, port))
        } catch (error) {
          this.#fail(error as Error)
        }
      })
    }
    keepLocal(this.#socket).on('error', this.#fail).on('end', this.#fail)
    this.#signal = signal
    if (signal.aborted) queueMicrotask(this.#abort)
    else signal.addEventListener('abort', this.#abort)
  }

  get isIdle(): boolean {
    return this.#exchange === undefined && !this.#socket.destroyed
  }

  get({ host, path, timeoutMs }: HttpRequest, purpose: Purpose): Promise<HttpReply> {
    const { promise, resolve } = Promise.withResolvers<HttpReply>()
    const stream = new Duplex({
      read: () => undefined,
      write: (bytes: Buffer, _encoding, done) => {
        this.#socket.write(bytes)
        done()
      },
    })
    const timer = setTimeout(() => this.#close('timeout'), timeoutMs)
    const exchange: Exchange = { purpose, resolve, stream, chunks: [], timer, text: '' }
    this.#exchange = exchange
    this.#isKept = purpose === 'keep'
    httpRequest({
      createConnection: () => stream,
      path,
      headers: ['host', host, 'user-agent', 'dpr', 'connection', this.#isKept ? 'keep-alive' : 'close'],
      httpValidation: 'insecure',
      maxHeaderSize: HEAD_BYTES_MAX,
    })
      .on('response', (message) => this.#readMessage(exchange, message))
      .on('error', () => this.#readStatusLine(exchange))
      .on('upgrade', ({ statusCode }) => this.#close({ status: statusCode! }))
      .end()
    return promise
  }

  /** Closes the connection as soon as it carries no request. */
  release(): void {
    this.#isKept = false
    if (this.isIdle) this.#close('closed')
  }

  #read(bytes: number): true {
    const exchange = this.#exchange
    if (exchange === undefined) this.#close('closed')
    else {
      const text = buffer.toString('latin1', 0, bytes)
      exchange.text += text
      if (exchange.stream.destroyed) this.#readStatusLine(exchange)
      else exchange.stream.push(text, 'latin1')
      if (exchange.text.length > RESPONSE_BYTES_MAX) this.#close('not-http')
    }
    return true
  }

  #readMessage(exchange: Exchange, message: IncomingMessage): void {
    this.#setHead(exchange, { status: message.statusCode!, message })
    message.on('data', (chunk: Buffer) => exchange.chunks.push(chunk))
    message.on('end', () => {
      if (exchange !== this.#exchange) return
      clearTimeout(exchange.timer)
      if (exchange.purpose === 'body') exchange.timer = setTimeout(() => this.#close('closed'), SURPLUS_MS)
      else if (this.#isKept && !exchange.stream.destroyed) this.#exchange = undefined
      else this.#close('closed')
    })
  }

  /** Takes over after the parser has given up. */
  #readStatusLine(exchange: Exchange): void {
    if (exchange !== this.#exchange || exchange.head !== undefined) return
    const head = headIn(exchange.text)
    if (head !== undefined) this.#setHead(exchange, head)
    else if (!UNDECIDED.test(finalResponse(exchange.text))) this.#close('not-http')
  }

  #setHead(exchange: Exchange, head: Head): void {
    exchange.head = head
    if (exchange.purpose !== 'body') exchange.resolve({ head, presented: this.#presented })
  }

  /** The phase decides, because a TLS alert races with the reset that follows it. */
  readonly #fail = (error?: Error): void => this.#close(this.#isInHandshake ? 'tls-failed' : 'closed', error)

  readonly #abort = (): void => this.#fail(new Error('aborted'))

  /** @param cause the reply to a request that has no status line */
  #close(cause: HttpReply['head'], error?: Error): void {
    const exchange = this.#exchange
    this.#exchange = undefined
    this.#signal.removeEventListener('abort', this.#abort)
    this.#socket.destroy()
    if (exchange === undefined) return
    clearTimeout(exchange.timer)
    const head = cause === 'timeout' ? cause : (exchange.head ?? headIn(`${exchange.text}\n`) ?? cause)
    const body = exchange.purpose === 'body' ? bodyOf(exchange, this.#socket.readableEnded) : undefined
    exchange.resolve({ head, error, presented: this.#presented, body })
    exchange.stream.destroy()
  }
}

function finalResponse(text: string): string {
  return text.replace(BEFORE_STATUS_LINE, '')
}

function headIn(text: string): Head | undefined {
  const status = STATUS_LINE.exec(finalResponse(text))?.[1]
  return status === undefined ? undefined : { status: Number(status) }
}

/**
 * The parser would cut a body at a Content-Length that is too short, so it only decodes chunks.
 * @param hasEnded whether the server has closed the connection without an error
 */
function bodyOf({ head, chunks, text }: Exchange, hasEnded: boolean): HttpReply['body'] {
  if (head?.message === undefined) return undefined
  const { headers, readableEnded } = head.message
  if (/chunked/iu.test(headers['transfer-encoding'] ?? ''))
    return { bytes: Buffer.concat(chunks), isWhole: readableEnded }
  const bytes = Buffer.from(finalResponse(text).replace(HEAD, ''), 'latin1')
  const length = Number(headers['content-length'] ?? -1)
  // Shell scripts often announce a wrong length, but end their line.
  return { bytes, isWhole: text.endsWith('\n') || bytes.length === length || (hasEnded && bytes.length > length) }
}

function contextFor(ca: string | undefined): SecureContext {
  if (contexts.size > CONTEXTS_MAX) contexts.clear()
  return contexts.getOrInsertComputed(ca, () => createSecureContext({ ca, ecdhCurve: TLS_GROUPS }))
}

/** Extracts the host name or address from a Host header. */
export function nameIn(host: string): string {
  return host.replace(/:\d+$/u, '').replace(/^\[(.+)\]$/u, '$1')
}

/** Builds a Host header from an address and a port. */
export function hostHeader(address: string, port: number, scheme: string): string {
  const host = isIPv6(address) ? `[${address}]` : address
  return port === (scheme === 'https' ? 443 : 80) ? host : `${host}:${port}`
}
