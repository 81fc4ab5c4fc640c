/**
 * Checks whether a host outside the local L2 segments is up. It runs on the main thread. It sends an ICMP echo request
 * and, if there is no reply, connects to the host's gossip port over TCP. An accepted or refused connection proves that
 * the host is up. So does ICMP "protocol unreachable", which the host's kernel sends for tunnel packets when no daemon
 * is running.
 */
import { randomInt } from 'node:crypto'
import { connect, isIPv4 } from 'node:net'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { PROTOCOL_ICMP } from '../../system/ip/protocols.ts'
import { filterIcmp, openRawSocket } from '../linux/raw-sockets.ts'
import { put16, put32 } from '../../system/ip/bytes.ts'
import { ECHO_BYTES, readIcmpLiveness, writeEcho } from '../packet/icmp.ts'
import * as libc from '../../system/linux/libc.ts'

/** Result of a ping. `refuses`: the host is up but its daemon is not. `failed`: the probe could not be sent. */
export type PingResult = 'answers' | 'refuses' | 'silent' | 'failed'

export interface PingedHost {
  /** IPv4 or IPv6 address. An IPv6 host is probed only over TCP. */
  address: string
  /** The host's gossip port. */
  port: number
  /** Sends no echo request, whose reply would hide a refusal. */
  isTcpOnly?: boolean
}

const POLL_INTERVAL_MS = 10
const PACKETS_PER_POLL_MAX = 64
/**
 * Delay between the ICMP echo request and the TCP probe. The TCP probe is avoided if possible, because the peer sees it
 * as an unauthenticated connection. Most hosts answer the echo request.
 */
const ECHO_FIRST_MS = 300
const PACKET_BYTES_MAX = 256
const SOCKADDR_IN_BYTES = 16
/** ICMP types that show whether a host is up: echo reply and destination unreachable. */
const REPLY_TYPES = [0, 3]
/** Local send errors, which say nothing about the remote host. */
const NOT_ASKED = new Set([
  'ENETUNREACH',
  'ENETDOWN',
  'EADDRNOTAVAIL',
  'EACCES',
  'EPERM',
  'EMFILE',
  'ENFILE',
  'ENOBUFS',
])

type ReplyListener = (sign: 'answers' | 'refuses') => void

export class HostPing {
  readonly #memory = new libc.NativeMemory(PACKET_BYTES_MAX + SOCKADDR_IN_BYTES)
  readonly #id = randomInt(0x1_0000)
  readonly #open = new Map<number, Set<ReplyListener>>()
  #sequence = 0
  #fd = -1
  #timer: NodeJS.Timeout | undefined

  /** Checks whether a host is up. Never rejects. */
  async ask({ address: host, port, isTcpOnly }: PingedHost, timeoutMs: number): Promise<PingResult> {
    const address = isIPv4(host) && !isTcpOnly ? parseIpv4(host) : undefined
    const tcp = new AbortController()
    const { promise: outcome, resolve: end } = Promise.withResolvers<PingResult>()
    if (address !== undefined) this.#listen(address, end)
    const echoed = address !== undefined && this.#echo(address)
    const later = setTimeout(
      () => {
        // If the TCP probe fails immediately, keep waiting for the echo reply.
        tcpSign(host, port, tcp.signal, (sign) => {
          if (sign === 'answers' || sign === 'refuses' || (sign === 'failed' && !echoed)) end(sign)
        })
      },
      echoed ? Math.min(ECHO_FIRST_MS, timeoutMs / 2) : 0,
    )
    const timer = setTimeout(() => end('silent'), timeoutMs)
    try {
      return await outcome
    } finally {
      clearTimeout(later)
      clearTimeout(timer)
      tcp.abort()
      if (address !== undefined) this.#forget(address, end)
    }
  }

  #listen(address: number, listener: ReplyListener): void {
    this.#open.getOrInsertComputed(address, () => new Set()).add(listener)
    if (this.#fd >= 0) return
    this.#fd = openRawSocket(PROTOCOL_ICMP)
    if (this.#fd < 0) return
    filterIcmp(this.#fd, REPLY_TYPES)
    this.#timer = setInterval(() => this.#poll(), POLL_INTERVAL_MS)
  }

  #forget(address: number, listener: ReplyListener): void {
    const hearers = this.#open.get(address)
    hearers?.delete(listener)
    if (hearers?.size === 0) this.#open.delete(address)
    if (this.#open.size > 0 || this.#fd < 0) return
    clearInterval(this.#timer)
    libc.close(this.#fd)
    this.#fd = -1
  }

  /** Sends an echo request. @returns whether it was sent */
  #echo(address: number): boolean {
    if (this.#fd < 0) return false
    const { bytes } = this.#memory
    this.#sequence = (this.#sequence + 1) & 0xffff
    writeEcho(bytes, 0, this.#id, this.#sequence)
    bytes.fill(0, PACKET_BYTES_MAX)
    put16(bytes, PACKET_BYTES_MAX, libc.AF_INET << 8)
    put32(bytes, PACKET_BYTES_MAX + 4, address)
    const to = this.#memory.address + PACKET_BYTES_MAX
    const sent = libc.sendto(this.#fd, this.#memory.address, ECHO_BYTES, libc.MSG_DONTWAIT, to, SOCKADDR_IN_BYTES)
    return sent === ECHO_BYTES
  }

  #poll(): void {
    for (let i = 0; i < PACKETS_PER_POLL_MAX; i++) {
      const length = libc.recvfrom(this.#fd, this.#memory.address, PACKET_BYTES_MAX, libc.MSG_DONTWAIT, 0, 0)
      if (length < 0) return
      const found = readIcmpLiveness(this.#memory.bytes.subarray(0, length), this.#id)
      if (found === undefined) continue
      for (const listener of this.#open.get(found.address) ?? []) listener(found.sign)
    }
  }
}

/** Attempts a TCP connection and reports the result once. */
function tcpSign(host: string, port: number, signal: AbortSignal, done: (result: PingResult) => void): void {
  if (signal.aborted) return
  const socket = connect({ host, port })
  signal.addEventListener('abort', () => socket.destroy(), { once: true })
  socket.once('connect', () => {
    done('answers')
    socket.destroy()
  })
  socket.once('error', ({ code = '' }: NodeJS.ErrnoException) => {
    if (code === 'ECONNREFUSED') done('refuses')
    else if (code === 'ECONNRESET') done('answers')
    else done(NOT_ASKED.has(code) ? 'failed' : 'silent')
  })
}
