/**
 * The lab's built-in web server, with only the features that load balancer tests need. It identifies the serving host,
 * holds connections for a service time, and serves streams that a client can verify byte by byte.
 *
 *   GET  /                 the host name
 *   GET  /hold?ms=500      sends the headers immediately and ends the body after 500 ms
 *   GET  /bytes?n=1&seed=2 n bytes of the stream for that seed
 *   GET  /work?ms=9&bytes=5 5 bytes, after occupying a worker for 9 ms: see work.ts
 *   POST /capacity?workers=8&speed=0.5 replaces the worker pool of /work; accepted requests finish in the old pool
 *   POST /sink             {"bytes": 3, "sha256": "…"} of the body
 *   POST /reset            resets all other connections, like SO_LINGER with 0 s, and returns their count
 *   GET  /echo, /stream, /collect: long-lived connections, see streams.ts
 *
 * Every response has an `x-dpr-host` header.
 */
import { createHash } from 'node:crypto'
import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { streamBytes } from '../bytes.ts'
import { HOST_HEADER, serveUpgrade } from './streams.ts'
import { workService, type Capacity } from './work.ts'

const HOLD_MS_MAX = 3_600_000
const BYTES_MAX = 2 ** 34
const CHUNK_BYTES = 65_536

export function labServer(host: string, capacity: Capacity = { workers: 1, speed: 1 }): Server {
  let work = workService(capacity)
  const sockets = new Set<Socket>()
  const server = createServer((request, response) => {
    response.setHeader(HOST_HEADER, host)
    // Clients that vanish are the point of many tests, not an error of the server.
    response.on('error', () => undefined)
    const url = new URL(request.url ?? '/', 'http://lab')
    const route = `${request.method} ${url.pathname}`
    if (route === 'GET /') answer(response, 200, `${host}\n`)
    else if (route === 'GET /hold') hold(response, url, host)
    else if (route === 'GET /bytes') sendBytes(response, url)
    else if (route === 'GET /work') work(url, response)
    else if (route === 'POST /capacity') {
      const wanted = capacityFrom(url)
      if (wanted === undefined) return answer(response, 400, 'workers must be a positive integer, and speed positive\n')
      work = workService(wanted)
      answer(response, 200, `${JSON.stringify(wanted)}\n`)
    } else if (route === 'POST /sink') sink(request, response)
    else if (route === 'POST /reset') answer(response, 200, `${resetAll(sockets, request.socket)}\n`)
    else answer(response, 404, 'not found\n')
  })
  server.on('connection', (socket) => {
    sockets.add(socket)
    socket.once('close', () => sockets.delete(socket))
  })
  server.on('upgrade', (request: IncomingMessage, socket: Duplex, head: Buffer) =>
    serveUpgrade(host, request, socket, head),
  )
  // Idle keep-alive connections and long uploads are normal here; the lab decides when they end.
  server.keepAliveTimeout = 600_000
  server.requestTimeout = 0
  return server
}

function capacityFrom({ searchParams }: URL): Capacity | undefined {
  const [workers, speed] = [Number(searchParams.get('workers')), Number(searchParams.get('speed'))]
  return Number.isInteger(workers) && workers > 0 && Number.isFinite(speed) && speed > 0
    ? { workers, speed }
    : undefined
}

function resetAll(sockets: ReadonlySet<Socket>, but: Socket): number {
  const others = [...sockets].filter((socket) => socket !== but)
  for (const socket of others) socket.resetAndDestroy()
  return others.length
}

function answer(response: ServerResponse, status: number, body: string): void {
  response.writeHead(status, { 'content-type': 'text/plain', 'content-length': Buffer.byteLength(body) })
  response.end(body)
}

/** A whole number from the query; undefined if it is none or out of range. */
function numberFrom(url: URL, key: string, fallback: number, max: number): number | undefined {
  const text = url.searchParams.get(key)
  if (text === null) return fallback
  const value = Number(text)
  return /^\d+$/.test(text) && value <= max ? value : undefined
}

function hold(response: ServerResponse, url: URL, host: string): void {
  const ms = numberFrom(url, 'ms', 0, HOLD_MS_MAX)
  if (ms === undefined) return answer(response, 400, `ms must be 0 to ${HOLD_MS_MAX}\n`)
  response.writeHead(200, { 'content-type': 'text/plain' })
  // The client learns at once who serves it: when this host dies, it can tell whose connection broke.
  response.flushHeaders()
  const timer = setTimeout(() => response.end(`${host}\n`), ms)
  response.on('close', () => clearTimeout(timer))
}

function sendBytes(response: ServerResponse, url: URL): void {
  const length = numberFrom(url, 'n', 0, BYTES_MAX)
  const seed = numberFrom(url, 'seed', 0, 0xffff_ffff)
  if (length === undefined || seed === undefined) return answer(response, 400, `n must be 0 to ${BYTES_MAX}\n`)
  response.writeHead(200, { 'content-type': 'application/octet-stream', 'content-length': length })
  let offset = 0
  const more = () => {
    while (offset < length) {
      const chunk = streamBytes(seed, offset, Math.min(CHUNK_BYTES, length - offset))
      offset += chunk.length
      if (!response.write(chunk)) {
        response.once('drain', more)
        return
      }
    }
    response.end()
  }
  more()
}

function sink(request: IncomingMessage, response: ServerResponse): void {
  const hash = createHash('sha256')
  let bytes = 0
  request.on('data', (chunk: Buffer) => {
    hash.update(chunk)
    bytes += chunk.length
  })
  request.on('error', () => undefined)
  request.on('end', () => {
    const body = JSON.stringify({ bytes, sha256: hash.digest('hex') })
    response.writeHead(200, { 'content-type': 'application/json', 'content-length': body.length })
    response.end(body)
  })
}
