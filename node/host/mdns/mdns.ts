/**
 * Runs multicast DNS on each of the host's interfaces, so that nodes discover each other without seeds. This file has
 * the sockets and the timer, and mdns-records.ts has the protocol. Errors are never fatal: an unusable interface is
 * logged once and retried.
 */
import { createSocket, type RemoteInfo, type Socket } from 'node:dgram'
import makeMdns from 'multicast-dns'
import type { MulticastDNS } from 'multicast-dns'
import type { Logger } from '../../base/log.ts'
import { MdnsRecords, type MdnsIdentity } from './mdns-records.ts'

/** Sockets bind to the multicast group, because on Linux a socket bound to a unicast address receives no multicast. */
const GROUP = '224.0.0.251'
/** Delay before reopening a failed socket. */
const REOPEN_MS = 30_000
/** Timeout for sending the mDNS goodbye packet. */
const GOODBYE_MS = 200

export interface MdnsOptions {
  self: MdnsIdentity
  /** Tags of every key that this node accepts. */
  tags: readonly string[]
  interfaces: readonly MdnsInterface[]
  discovered: (address: string) => void
  log: Logger
}

/** An interface's address and index. The index distinguishes it from a re-created interface with the same address. */
export interface MdnsInterface {
  address: string
  ifindex: number
}

/** Counters since startup, for metrics. */
export interface MdnsCounters {
  questionsSent: number
  answersSent: number
  hints: number
  /** Datagrams with the cluster's tag that were dropped by the size or rate limit. */
  refused: number
  errors: number
}

export class Mdns {
  readonly counters: MdnsCounters = { questionsSent: 0, answersSent: 0, hints: 0, refused: 0, errors: 0 }
  readonly #options: MdnsOptions
  readonly #links = new Map<string, MdnsLink>()
  #tags: readonly string[]
  #running = false

  constructor(options: MdnsOptions) {
    this.#options = options
    this.#tags = options.tags
  }

  start(): void {
    this.#running = true
    this.setInterfaces(this.#options.interfaces)
  }

  /**
   * Sets the interfaces to listen on. Multicast membership is per interface, so a re-created interface must join the
   * group again.
   */
  setInterfaces(interfaces: readonly MdnsInterface[]): void {
    if (!this.#running) return
    const wanted = new Map(interfaces.map(({ address, ifindex }) => [`${address} ${ifindex}`, address]))
    for (const [key, link] of this.#links) {
      if (wanted.has(key)) continue
      this.#links.delete(key)
      void link.close()
    }
    for (const [key, address] of wanted) {
      if (this.#links.has(key)) continue
      const link = new MdnsLink(address, { ...this.#options, tags: this.#tags }, this.counters)
      this.#links.set(key, link)
      link.open()
    }
  }

  setTags(tags: readonly string[]): void {
    this.#tags = tags
    for (const link of this.#links.values()) link.setTags(tags)
  }

  /** Withdraws this node's records and closes the sockets. */
  async stop(): Promise<void> {
    this.#running = false
    await Promise.all([...this.#links.values()].map((link) => link.close()))
  }
}

/**
 * Wraps a socket's existing listeners so that they receive only admitted datagrams. The mDNS library would otherwise
 * decode every datagram.
 */
export function filterDatagrams(socket: Socket, admits: (datagram: Buffer, from: RemoteInfo) => boolean): void {
  const listeners = socket.listeners('message') as ((datagram: Buffer, from: RemoteInfo) => void)[]
  socket.removeAllListeners('message')
  socket.on('message', (datagram, from) => {
    if (admits(datagram, from)) for (const listener of listeners) listener(datagram, from)
  })
}

class MdnsLink {
  readonly #address: string
  readonly #options: MdnsOptions
  readonly #counters: MdnsCounters
  readonly #records: MdnsRecords
  #socket: MulticastDNS | undefined
  #timer: NodeJS.Timeout | undefined
  #closed = false
  #complained = false

  constructor(address: string, options: MdnsOptions, counters: MdnsCounters) {
    this.#address = address
    this.#options = options
    this.#counters = counters
    this.#records = new MdnsRecords(options.self, options.tags, performance.now(), Math.random)
  }

  open(): void {
    if (this.#closed) return
    const udp = createSocket({ type: 'udp4', reuseAddr: true })
    const socket = makeMdns({ socket: udp, interface: this.#address, bind: GROUP, loopback: true })
    filterDatagrams(udp, (datagram, { port }) => {
      const verdict = this.#records.admits(datagram, port, performance.now())
      if (verdict === 'refused') this.#counters.refused++
      return verdict === 'yes'
    })
    this.#socket = socket
    socket.on('error', (error: Error) => this.#failed(socket, error))
    // The library also emits warnings for undecodable packets. Report only system call errors.
    socket.on('warning', (error: NodeJS.ErrnoException) => {
      if (error.syscall !== undefined) this.#reportError(error)
    })
    socket.on('query', (packet) => {
      this.#records.question(packet, performance.now())
      this.#schedule()
    })
    socket.on('response', (packet) => {
      for (const hint of this.#records.response(packet, performance.now())) {
        this.#counters.hints++
        this.#options.discovered(hint)
      }
    })
    socket.on('ready', () => this.#schedule())
  }

  setTags(tags: readonly string[]): void {
    this.#records.setTags(tags, performance.now())
    this.#schedule()
  }

  async close(): Promise<void> {
    this.#closed = true
    clearTimeout(this.#timer)
    const socket = this.#socket
    this.#socket = undefined
    if (socket === undefined) return
    // Use a timeout for the goodbye packet, because a socket that was never bound may never call the send callback.
    await new Promise<void>((resolve) => {
      setTimeout(resolve, GOODBYE_MS)
      socket.respond({ answers: this.#records.answers(0) }, () => resolve())
    })
    await new Promise<void>((resolve) => socket.destroy(resolve))
  }

  #schedule(): void {
    clearTimeout(this.#timer)
    if (this.#closed || this.#socket === undefined) return
    const inMs = Math.max(0, this.#records.nextMs - performance.now())
    this.#timer = setTimeout(() => this.#send(), Math.ceil(inMs))
    this.#timer.unref()
  }

  #send(): void {
    const { questions, answers } = this.#records.due(performance.now())
    const sent = (error: Error | null): void => {
      if (error !== null && error !== undefined) this.#reportError(error)
    }
    if (questions !== undefined) {
      this.#counters.questionsSent++
      this.#socket?.query({ questions }, sent)
    }
    if (answers !== undefined) {
      this.#counters.answersSent++
      this.#socket?.respond({ answers }, sent)
    }
    this.#schedule()
  }

  #failed(socket: MulticastDNS, error: Error): void {
    this.#reportError(error)
    if (this.#socket !== socket) return
    this.#socket = undefined
    clearTimeout(this.#timer)
    socket.destroy()
    setTimeout(() => this.open(), REOPEN_MS).unref()
  }

  #reportError(error: Error): void {
    this.#counters.errors++
    if (this.#complained || this.#closed) return
    this.#complained = true
    this.#options.log.warn(
      { event: 'mdns', address: this.#address, error },
      'mDNS failed on this interface; peers are found only through seeds and saved addresses',
    )
  }
}
