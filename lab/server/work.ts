/**
 * `GET /work?ms=12.5&bytes=2000` occupies a worker for the given time. A host therefore saturates at its configured
 * capacity, not at the CPU limit of the machine.
 */
import type { ServerResponse } from 'node:http'

const SERVICE_MS_MAX = 600_000
const WORK_BYTES_MAX = 100_000_000
/** Text that fills bodies; their content does not matter. */
const FILLER = Buffer.alloc(65_536, 'dpr work ')

interface Work {
  readonly response: ServerResponse
  readonly bytes: number
}

/** Serves `GET /work`, all requests from one queue. */
export function workService(capacity: Capacity): (url: URL, response: ServerResponse) => void {
  const workers = new Workers<Work>(capacity)
  let timer: NodeJS.Timeout | undefined

  /** Answers the requests that are finished, and comes back when the next one is. */
  const advance = () => {
    for (const { response, bytes } of workers.takeFinished(performance.now())) send(response, bytes)
    clearTimeout(timer)
    const endMs = workers.nextEndMs
    if (endMs !== undefined) timer = setTimeout(advance, Math.max(0, Math.ceil(endMs - performance.now())))
  }

  return (url, response) => {
    const ms = Number(url.searchParams.get('ms') ?? 0)
    const bytes = Number(url.searchParams.get('bytes') ?? 0)
    if (!(ms >= 0 && ms <= SERVICE_MS_MAX)) return refuse(response, 400, `ms must be 0 to ${SERVICE_MS_MAX}`)
    if (!(Number.isInteger(bytes) && bytes >= 0 && bytes <= WORK_BYTES_MAX)) {
      return refuse(response, 400, `bytes must be an integer from 0 to ${WORK_BYTES_MAX}`)
    }
    const work = { response, bytes }
    if (!workers.add(work, ms, performance.now())) return refuse(response, 503, 'the request queue is full')
    response.on('close', () => {
      if (!response.writableEnded) workers.leave(work, performance.now())
    })
    advance()
  }
}

function refuse(response: ServerResponse, status: number, why: string): void {
  response.writeHead(status, { 'content-type': 'text/plain', 'content-length': why.length + 1 })
  response.end(`${why}\n`)
}

function send(response: ServerResponse, bytes: number): void {
  response.writeHead(200, { 'content-type': 'application/octet-stream', 'content-length': bytes })
  let left = bytes
  const more = () => {
    while (left > FILLER.length) {
      left -= FILLER.length
      if (!response.write(FILLER)) {
        response.once('drain', more)
        return
      }
    }
    response.end(FILLER.subarray(0, left))
  }
  more()
}

/** Largest number of requests that wait for a worker, as long as a host's kernel queues connections; one more is refused. */
export const WAITING_MAX = 4_096

export interface Capacity {
  /** Requests in service at a time. */
  readonly workers: number
  /** Speed of each worker: a service time of 10 ms takes 5 ms at speed 2. */
  readonly speed: number
}

interface Service<Request> {
  readonly request: Request
  readonly endMs: number
}

/**
 * Workers of a web server, a fixed number, and its requests, in planned time: first come, first served, each worker busy with
 * one request at a time. Pure: time is an argument, and must not go back.
 *
 * Capacity is exact however late a timer fires, because a worker takes its next request at the planned end of the last one.
 * While requests wait, `workers` × `speed` milliseconds of service are done in every millisecond, no more, no less.
 */
export class Workers<Request> {
  readonly #capacity: Capacity
  /** Requests in service, one for each busy worker. */
  readonly #busy: Service<Request>[] = []
  /** Requests that wait, in the order of their arrival, with the time that each will hold a worker. */
  readonly #waiting = new Map<Request, number>()
  #finished: Request[] = []

  constructor(capacity: Capacity) {
    this.#capacity = capacity
  }

  /** The planned end of the next request to be finished; undefined if none is in service. */
  get nextEndMs(): number | undefined {
    return this.#next()?.endMs
  }

  /**
   * Takes a request that arrives.
   * @param serviceMs how long it holds a worker of speed 1
   * @returns false if it is refused because too many wait
   */
  add(request: Request, serviceMs: number, nowMs: number): boolean {
    this.#advance(nowMs)
    const heldMs = serviceMs / this.#capacity.speed
    if (this.#busy.length < this.#capacity.workers) this.#busy.push({ request, endMs: nowMs + heldMs })
    else if (this.#waiting.size < WAITING_MAX) this.#waiting.set(request, heldMs)
    else return false
    return true
  }

  /**
   * Forgets a client that went away. Its request leaves the queue and costs nothing; one in service is finished all the same,
   * as by a server process that notices only when it writes the answer.
   */
  leave(request: Request, nowMs: number): void {
    this.#advance(nowMs)
    this.#waiting.delete(request)
  }

  /** Takes out the requests that are finished by now, in the order of the planned ends. */
  takeFinished(nowMs: number): Request[] {
    this.#advance(nowMs)
    const finished = this.#finished
    this.#finished = []
    return finished
  }

  #advance(nowMs: number): void {
    for (let service = this.#next(); service !== undefined && service.endMs <= nowMs; service = this.#next()) {
      this.#busy.splice(this.#busy.indexOf(service), 1)
      this.#finished.push(service.request)
      const [first] = this.#waiting
      if (first === undefined) continue
      const [request, heldMs] = first
      this.#waiting.delete(request)
      this.#busy.push({ request, endMs: service.endMs + heldMs })
    }
  }

  #next(): Service<Request> | undefined {
    let next = this.#busy[0]
    for (const service of this.#busy) if (service.endMs < next!.endMs) next = service
    return next
  }
}
