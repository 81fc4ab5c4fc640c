/** One connection of the `web` check. It carries one request at a time, and closes after it unless it is kept. */
import { connect, isIP, type Socket } from 'node:net'
import { connect as connectTls, type TLSSocket } from 'node:tls'
import type { HairpinAddresses } from '../../../datapath/tun/hairpin-device.ts'
import { hideCheckConnection } from '../../../system/sockets/local-sockets.ts'
import { connectVerdict, type CheckResult } from './check-basics.ts'
import { contextFor, nameIn } from './http-get.ts'
import { keepLocal } from './local-socket.ts'
import { ResponseReader, type Head } from './response-reader.ts'
import { readCertificate } from './server-certificate.ts'

const buffer = Buffer.alloc(16_384)
/** OpenSSL's errors for a record of another protocol. A failed write has them only in its message. */
const NOT_TLS = /wrong.version.number|packet.length.too.long/iu

export interface WebRequest {
  readonly endpoints: HairpinAddresses
  readonly port: number
  readonly host: string
  readonly path: string
  readonly timeoutMs: number
  /** `isNamed`: the certificate must cover `host`. */
  readonly tls: { readonly authority: string | undefined; readonly isNamed: boolean } | undefined
  readonly signal: AbortSignal
}

export interface WebReply {
  readonly head: Head | 'closed' | 'not-http' | 'tls-failed' | 'timeout'
  /** Set if the connection could not be opened. */
  readonly verdict?: CheckResult | undefined
  readonly presented?: ReturnType<typeof readCertificate>
  readonly isNotTls?: true | undefined
}

export function requestText({ host, path }: WebRequest, keep: boolean): string {
  const fields = `host: ${host}\r\nuser-agent: dpr\r\nconnection: ${keep ? 'keep-alive' : 'close'}`
  return `GET ${path} HTTP/1.1\r\n${fields}\r\n\r\n`
}

export class WebConnection {
  readonly #socket: Socket
  readonly #signal: AbortSignal
  #session: Buffer | undefined
  #presented: WebReply['presented']
  #isInHandshake = false
  #isKept = false
  #pending: { reader: ResponseReader; resolve: (reply: WebReply) => void; timer: NodeJS.Timeout } | undefined

  /** @param resumed an earlier connection, whose TLS session is offered to the server */
  constructor({ endpoints, port, host, tls, signal }: WebRequest, resumed?: WebConnection) {
    const onread = { buffer, callback: (bytes: number) => this.#read(bytes) }
    const options = { host: endpoints.address, port, localAddress: endpoints.localAddress, onread }
    if (tls === undefined) this.#socket = connect(options)
    else {
      const name = nameIn(host)
      this.#isInHandshake = true
      this.#session = resumed && resumed.#session
      const before = resumed && resumed.#presented
      const socket: TLSSocket = connectTls({
        ...options,
        ...(isIP(name) === 0 && { servername: name }),
        rejectUnauthorized: false,
        secureContext: contextFor(tls.authority),
        session: this.#session,
      })
      this.#socket = socket.setNoDelay().on('session', (session) => (this.#session = session))
      socket.once('secureConnect', () => {
        this.#isInHandshake = false
        try {
          this.#presented = socket.isSessionReused() ? before : readCertificate(socket, name, tls.isNamed)
          if (this.#isKept) socket.once('close', hideCheckConnection(endpoints.address, socket.localPort!, port))
        } catch {
          this.#fail()
        }
      })
    }
    keepLocal(this.#socket).on('error', this.#fail).on('end', this.#fail)
    this.#signal = signal
    if (signal.aborted) queueMicrotask(this.#fail)
    else signal.addEventListener('abort', this.#fail)
  }

  get isIdle(): boolean {
    return this.#pending === undefined && !this.#socket.destroyed
  }

  /** Resolves with the head. The body is still read, so that the server does not see an aborted request. */
  get(request: WebRequest, keep = false): Promise<WebReply> {
    return new Promise((resolve) => {
      const timer = setTimeout(() => this.#close('timeout'), request.timeoutMs)
      this.#pending = { reader: new ResponseReader(), resolve, timer }
      this.#isKept = keep
      this.#socket.write(requestText(request, keep), 'latin1')
    })
  }

  /** Closes the connection as soon as it carries no request. */
  release(): void {
    this.#isKept = false
    if (this.isIdle) this.#close('closed')
  }

  #read(bytes: number): true {
    const pending = this.#pending
    const progress = pending?.reader.read(buffer.toString('latin1', 0, bytes))
    if (pending?.reader.head) pending.resolve({ head: pending.reader.head, presented: this.#presented })
    if (progress === 'complete' && this.#isKept) {
      clearTimeout(pending!.timer)
      this.#pending = undefined
    } else if (progress !== 'partial') this.#close('not-http')
    return true
  }

  /** The phase decides, because a TLS alert races with the reset that follows it. */
  readonly #fail = (error?: unknown): void => this.#close(this.#isInHandshake ? 'tls-failed' : 'closed', error)

  /** @param head the reply to a request that has none yet */
  #close(head: WebReply['head'], error?: unknown): void {
    clearTimeout(this.#pending?.timer)
    const isNotTls = (error instanceof Error && NOT_TLS.test(error.message)) || undefined
    this.#pending?.resolve({ head, verdict: connectVerdict(error), presented: this.#presented, isNotTls })
    this.#pending = undefined
    this.#signal.removeEventListener('abort', this.#fail)
    this.#socket.destroy()
  }
}
