/**
 * Long-lived connections of the built-in web server. The receiver can verify every byte in either direction. Each
 * connection starts with an HTTP Upgrade, so all types share one port and the first response identifies the backend.
 *
 *   GET /echo                            Upgrade: dpr-echo     echoes every byte
 *   GET /stream?seed=2&bytes=512&ms=100  Upgrade: dpr-stream   sends 512 bytes of the seed's stream every 100 ms; after
 *                                                              a client half-close, finishes the chunk and sends FIN
 *   GET /collect?seed=2                  Upgrade: dpr-collect  verifies the data and acknowledges each chunk with a 32-bit
 *                                                              count of valid bytes; a wrong byte causes a RST
 */
import type { IncomingMessage } from 'node:http'
import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { StreamVerifier, streamBytes } from '../bytes.ts'

export const HOST_HEADER = 'x-dpr-host'
export const ECHO_PROTOCOL = 'dpr-echo'
export const STREAM_PROTOCOL = 'dpr-stream'
export const COLLECT_PROTOCOL = 'dpr-collect'

/** Size of a count that says how far `dpr-collect` has come. */
export const COUNT_BYTES = 4
const PIECE_BYTES_MAX = 1_048_576
const PIECE_MS_MAX = 600_000

type Serve = (url: URL, socket: Socket, head: Buffer) => boolean

const ROUTES: Readonly<Record<string, Serve>> = {
  [`/echo ${ECHO_PROTOCOL}`]: echo,
  [`/stream ${STREAM_PROTOCOL}`]: stream,
  [`/collect ${COLLECT_PROTOCOL}`]: collect,
}

/** Answers an upgrade request with 101 and the host's name, or with 400. */
export function serveUpgrade(host: string, request: IncomingMessage, socket: Duplex, head: Buffer): void {
  // Clients that vanish are the point of many tests, not an error of the server.
  socket.on('error', () => socket.destroy())
  const url = new URL(request.url ?? '/', 'http://lab')
  const protocol = request.headers.upgrade ?? ''
  const serve = ROUTES[`${url.pathname} ${protocol}`]
  const hello = `HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: ${protocol}\r\n${HOST_HEADER}: ${host}\r\n\r\n`
  socket.cork()
  socket.write(hello)
  if (serve?.(url, socket as Socket, head) === true) return socket.uncork()
  socket.destroy()
}

function echo(_url: URL, socket: Socket, head: Buffer): boolean {
  if (head.length > 0) socket.write(head)
  socket.pipe(socket)
  return true
}

function stream(url: URL, socket: Socket): boolean {
  const seed = whole(url, 'seed', 0xffff_ffff)
  const bytes = whole(url, 'bytes', PIECE_BYTES_MAX)
  const ms = whole(url, 'ms', PIECE_MS_MAX)
  if (seed === undefined || bytes === undefined || ms === undefined || bytes === 0 || ms === 0) return false
  let offset = 0
  const timer = setInterval(() => {
    // A client that does not read gets no more than the socket takes.
    if (socket.writableNeedDrain) return
    socket.write(streamBytes(seed, offset, bytes))
    offset += bytes
  }, ms)
  socket.on('end', () => {
    clearInterval(timer)
    socket.end()
  })
  socket.on('close', () => clearInterval(timer))
  socket.resume()
  return true
}

function collect(url: URL, socket: Socket, head: Buffer): boolean {
  const seed = whole(url, 'seed', 0xffff_ffff)
  if (seed === undefined) return false
  const verifier = new StreamVerifier(seed)
  const take = (chunk: Buffer) => {
    if (!verifier.accept(chunk)) {
      socket.resetAndDestroy()
      return
    }
    const count = Buffer.allocUnsafe(COUNT_BYTES)
    count.writeUInt32BE(verifier.received % 2 ** 32)
    socket.write(count)
  }
  if (head.length > 0) take(head)
  socket.on('data', take)
  socket.on('end', () => socket.end())
  return true
}

/** A whole number from the query; undefined if it is none or out of range. */
function whole(url: URL, key: string, max: number): number | undefined {
  const text = url.searchParams.get(key) ?? ''
  const value = Number(text)
  return /^\d{1,10}$/.test(text) && value <= max ? value : undefined
}
