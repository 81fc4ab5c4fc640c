/** A client of the Docker Engine API on a Unix socket. It can send only GET requests. */
import { Agent, get, type IncomingMessage, type RequestOptions } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { withoutBlocking } from '../../../system/files/reads.ts'
import { errnoOf } from '../../base/errors.ts'
import type { Container, ContainerEngine, ContainerEvent, ListedContainer } from './engine.ts'
import { ACTIONS, ObjectSplitter, parseContainer, parseEvent, parseListed } from './messages.ts'
import { defaultSocket, wouldStartDocker } from './socket.ts'

const TIMEOUT_MS = 5_000
/** Limits the reading rate, so that a flood of events leaves time for the control loop. */
const BYTES_PER_MS = 8_192
/** Podman 5.1 and 5.2 send the headers of `/events` only with the first event. This is ample time to subscribe. */
const PODMAN_SUBSCRIBE_MS = 500
const NEWEST_MAX = 200
const MALFORMED = 'the response is malformed or too large'
const REASONS: Readonly<Record<string, string>> = {
  ENOENT: 'the socket does not exist',
  EACCES: 'permission denied',
  ECONNREFUSED: 'nothing is listening on the socket',
  ECONNRESET: 'the engine closed the connection',
  EPIPE: 'the engine closed the connection',
  EAGAIN: 'the engine does not respond',
}

export interface EngineClientOptions {
  /** Undefined for the default. */
  socket: string | undefined
  timeoutMs?: number
  wouldStart?: typeof wouldStartDocker
}

export class EngineClient implements ContainerEngine {
  readonly #options: Required<EngineClientOptions>
  readonly #agent = new Agent({ keepAlive: true })
  #socket = ''
  #prefix = ''
  #isPodman = false
  /** Podman 5.6 and later show the state `stopping` only in their own API, whose response has the same fields. */
  #inspectPrefix = ''
  #events: AbortController | undefined
  #isClosed = false

  constructor(options: EngineClientOptions) {
    this.#options = { timeoutMs: TIMEOUT_MS, wouldStart: wouldStartDocker, ...options }
  }

  async ping(): ReturnType<ContainerEngine['ping']> {
    this.#socket = this.#options.socket ?? (await withoutBlocking(() => defaultSocket(process.env)))
    return this.#request('/_ping', async (response) => {
      requireOk(response)
      await read(response)
      // Every engine accepts its own version, and the fields that DPR reads are the same in all versions.
      const version = String(response.headers['api-version'])
      this.#prefix = /^\d\.\d{1,3}$/u.test(version) ? `/v${version}` : ''
      const [podman] = /^\d[\d.]{0,15}/u.exec(String(response.headers['libpod-api-version'])) ?? []
      this.#isPodman = podman !== undefined
      this.#inspectPrefix = this.#isPodman ? `/v${podman}/libpod` : this.#prefix
      return { isPodman: this.#isPodman }
    })
  }

  async subscribe(onEvent: (event: ContainerEvent) => void, onEnd: (error: Error) => void): Promise<void> {
    const path = `${this.#prefix}/events?${filters({ type: ['container'], event: ACTIONS })}`
    const stream = new AbortController()
    const opened = this.#send({ path, signal: stream.signal }).then(requireOk)
    const subscribed = this.#isPodman ? Promise.race([opened, sleep(PODMAN_SUBSCRIBE_MS)]) : opened
    await this.#inTime(subscribed, stream)
    this.#events?.abort()
    this.#events = stream
    const each = (value: unknown): void => {
      const event = parseEvent(value)
      if (event !== undefined && this.#events === stream) onEvent(event)
    }
    const end = (error: unknown): void => {
      if (this.#events === stream) onEnd(this.#explain(error))
    }
    opened.then((response) => readObjects(response, each)).then(() => end(new Error(REASONS['ECONNRESET'])), end)
  }

  list(labels: readonly string[], each: (container: ListedContainer) => void): Promise<void> {
    const query = labels.length === 0 ? `limit=${NEWEST_MAX}` : filters({ label: labels })
    return this.#request(`${this.#prefix}/containers/json?all=1&${query}`, (response) =>
      readObjects(response, (value) => each(parseListed(value) ?? malformed())),
    )
  }

  inspect(id: string): Promise<Container | undefined> {
    return this.#request(`${this.#inspectPrefix}/containers/${id}/json`, async (response) => {
      if (response.statusCode === 404) return read(response).then(() => undefined)
      let container: Container | undefined
      await readObjects(response, (value) => (container = parseContainer(value)))
      return container ?? malformed()
    })
  }

  close(): void {
    this.#isClosed = true
    this.#events = undefined
    this.#agent.destroy()
  }

  #request<Result>(path: string, use: (response: IncomingMessage) => Promise<Result>): Promise<Result> {
    const abort = new AbortController()
    return this.#inTime(this.#send({ path, signal: abort.signal }).then(use), abort)
  }

  /** Aborts a request that fails or times out, and explains the error. */
  async #inTime<Result>(result: Promise<Result>, abort: AbortController): Promise<Result> {
    const timer = setTimeout(() => abort.abort(), this.#options.timeoutMs)
    try {
      return await result
    } catch (error) {
      const cause = abort.signal.aborted ? new Error(REASONS['EAGAIN']) : error
      abort.abort()
      throw this.#explain(cause)
    } finally {
      clearTimeout(timer)
    }
  }

  async #send(options: RequestOptions): Promise<IncomingMessage> {
    const isConnected = Object.values(this.#agent.freeSockets).some((some) => some?.some((one) => one.writable))
    if (!isConnected && (await this.#options.wouldStart(this.#socket))) throw new Error('docker.service is stopped')
    if (this.#isClosed) throw new Error('the client is closed')
    return new Promise((resolve, reject) => {
      const request = get({ ...options, socketPath: this.#socket, agent: this.#agent }, resolve)
      request.on('error', (error) => {
        // The engine may close an idle connection just as it is reused.
        if (request.reusedSocket && request.socket?.bytesRead === bytesBefore && !options.signal!.aborted)
          resolve(this.#send(options))
        else reject(error)
      })
      let bytesBefore: number | undefined
      request.on('socket', ({ bytesRead }) => (bytesBefore = bytesRead))
      // A protocol upgrade closes the request without a response or an error.
      request.on('close', () => reject(new Error(MALFORMED)))
    })
  }

  #explain(error: unknown): Error {
    const code = errnoOf(error) ?? ''
    const reason = REASONS[code] ?? (code.startsWith('HPE_') ? MALFORMED : (error as Error).message)
    return new Error(`${this.#socket}: ${reason}`)
  }
}

function filters(values: Record<string, readonly string[]>): string {
  return `filters=${encodeURIComponent(JSON.stringify(values))}`
}

function requireOk(response: IncomingMessage): IncomingMessage {
  if (response.statusCode !== 200) throw new Error(`the engine responded with status ${response.statusCode}`)
  return response
}

function malformed(): never {
  throw new Error(MALFORMED)
}

async function read(response: IncomingMessage, each?: (chunk: Buffer) => void): Promise<void> {
  let bytes = 0
  for await (const chunk of response as AsyncIterable<Buffer>) {
    if (bytes >= BYTES_PER_MS) await sleep(bytes / BYTES_PER_MS)
    bytes = (bytes % BYTES_PER_MS) + chunk.length
    each?.(chunk)
  }
}

async function readObjects(response: IncomingMessage, each: (value: unknown) => void): Promise<void> {
  requireOk(response)
  const splitter = new ObjectSplitter()
  await read(response, (chunk) => (splitter.push(chunk) ?? malformed()).forEach(each))
  if (!splitter.isComplete) malformed()
}
