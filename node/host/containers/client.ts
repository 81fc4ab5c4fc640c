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
  #events: IncomingMessage | undefined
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
      return { isPodman: 'libpod-api-version' in response.headers }
    })
  }

  subscribe(onEvent: (event: ContainerEvent) => void, onEnd: (error: Error) => void): Promise<void> {
    const path = `${this.#prefix}/events?${filters({ type: ['container'], event: ACTIONS })}`
    return this.#request(path, async (response) => {
      requireOk(response)
      this.#events?.destroy()
      this.#events = response
      const end = (error: unknown): void => {
        if (this.#events === response) onEnd(this.#explain(error))
      }
      readObjects(response, (value) => {
        const event = parseEvent(value)
        if (event !== undefined && this.#events === response) onEvent(event)
      }).then(() => end(new Error(REASONS['ECONNRESET'])), end)
    })
  }

  list(labels: readonly string[], each: (container: ListedContainer) => void): Promise<void> {
    const query = labels.length === 0 ? `limit=${NEWEST_MAX}` : filters({ label: labels })
    return this.#request(`${this.#prefix}/containers/json?all=1&${query}`, (response) =>
      readObjects(response, (value) => each(parseListed(value) ?? malformed())),
    )
  }

  inspect(id: string): Promise<Container | undefined> {
    return this.#request(`${this.#prefix}/containers/${id}/json`, async (response) => {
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

  async #request<Result>(path: string, use: (response: IncomingMessage) => Promise<Result>): Promise<Result> {
    const abort = new AbortController()
    const timer = setTimeout(() => abort.abort(), this.#options.timeoutMs)
    try {
      return await use(await this.#send({ path, signal: abort.signal }))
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

function requireOk({ statusCode }: IncomingMessage): void {
  if (statusCode !== 200) throw new Error(`the engine responded with status ${statusCode}`)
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
