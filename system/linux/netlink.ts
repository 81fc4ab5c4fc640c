/**
 * The netlink client (netlink(7), <linux/netlink.h>). The kernel responds to a dump request with datagrams of
 * table-specific messages, terminated by NLMSG_DONE. Headers are in host byte order, which is little-endian on both
 * supported architectures.
 *
 *   (nlmsghdr 16: length 4 | type 2 | flags 2 | sequence 4 | port 4; payload)… nlmsghdr of DONE | int 0 or −errno
 *
 * The callers build and parse the payloads. They send cheap requests with `query`, and expensive ones with
 * `NetlinkDump`.
 */
import * as libc from './libc.ts'

/** Kernel ABI constants. */
export const NLMSG_NOOP = 1
export const NLMSG_ERROR = 2
export const NLMSG_DONE = 3
export const NLMSG_OVERRUN = 4
const NLM_F_REQUEST = 0x1
export const NLM_F_ACK = 0x4
export const NLM_F_DUMP = 0x300
/** Response flag: the table changed during the dump, so entries may be missing. */
export const NLM_F_DUMP_INTR = 0x10
export const NLMSG_HEADER_BYTES = 16
export const ATTRIBUTE_HEADER_BYTES = 4
/** Mask for an attribute's type. Bits 14 and 15 are flags. */
export const NLA_TYPE_MASK = 0x3fff
const NLA_F_NESTED = 0x8000
/** Maximum size of a response datagram. */
const DATAGRAM_BYTES_MAX = 32_768
const SOL_NETLINK = 270

/**
 * Builds a request.
 * @param flags flags in addition to NLM_F_REQUEST
 * @param payload the message type's fixed header, then its attributes
 */
export function encodeRequest(type: number, flags: number, sequence: number, ...payload: Uint8Array[]): Buffer {
  const request = Buffer.concat([new Uint8Array(NLMSG_HEADER_BYTES), ...payload])
  request.writeUInt32LE(request.length, 0)
  request.writeUInt16LE(type, 4)
  request.writeUInt16LE(NLM_F_REQUEST | flags, 6)
  request.writeUInt32LE(sequence >>> 0, 8)
  return request
}

/** Builds a fixed header of `length` bytes that starts with the `leading` bytes. The other bytes are zero. */
export function fixedHeader(length: number, ...leading: number[]): Buffer {
  const header = Buffer.alloc(length)
  header.set(leading)
  return header
}

/** Builds an attribute: length 2 (including this header) | type 2 | value, padded to a multiple of 4 bytes. */
export function encodeAttribute(type: number, value: Uint8Array): Buffer {
  const length = ATTRIBUTE_HEADER_BYTES + value.length
  const attribute = Buffer.alloc((length + 3) & ~3)
  attribute.writeUInt16LE(length, 0)
  attribute.writeUInt16LE(type, 2)
  attribute.set(value, ATTRIBUTE_HEADER_BYTES)
  return attribute
}

/** Builds an attribute with a 32-bit value in host or network byte order. */
export function u32Attribute(type: number, value: number, order: 'host' | 'network' = 'host'): Buffer {
  const bytes = Uint8Array.of(value, value >>> 8, value >>> 16, value >>> 24)
  return encodeAttribute(type, order === 'host' ? bytes : bytes.toReversed())
}

export function textAttribute(type: number, text: string): Buffer {
  return encodeAttribute(type, Buffer.from(`${text}\0`, 'latin1'))
}

export function nestedAttribute(type: number, attributes: readonly Uint8Array[]): Buffer {
  return encodeAttribute(type | NLA_F_NESTED, Buffer.concat(attributes))
}

/** Progress of one dump. */
export interface DumpProgress {
  /** Sequence number of the request. Responses with other numbers are ignored. */
  sequence: number
  done: boolean
  /** Whether entries may be missing, in which case the dump should be repeated. */
  interrupted: boolean
  /** Error with which the kernel ended the dump; 0 for none. */
  errno: number
  /** Number of ignored messages: wrong sequence number, wrong type or malformed. */
  ignored: number
}

export function dumpProgress(sequence: number): DumpProgress {
  return { sequence, done: false, interrupted: false, errno: 0, ignored: 0 }
}

/** Handles one table message, given its type and payload range. @returns false if the message was ignored */
export type MessageHandler = (type: number, bytes: Uint8Array, at: number, end: number) => boolean

/** Parses one response datagram. Malformed data is counted in `ignored` and never throws. */
export function readResponses(
  bytes: Uint8Array,
  start: number,
  length: number,
  dump: DumpProgress,
  take: MessageHandler,
): void {
  const end = Math.min(start + length, bytes.length)
  let at = start
  while (at + NLMSG_HEADER_BYTES <= end && !dump.done) {
    const messageBytes = u32le(bytes, at)
    if (messageBytes < NLMSG_HEADER_BYTES || messageBytes > end - at) break
    readMessage(bytes, at, messageBytes, dump, take)
    at += (messageBytes + 3) & ~3
  }
  if (at < end && !dump.done) {
    // The rest of the datagram cannot be parsed and may have contained entries.
    dump.ignored++
    dump.interrupted = true
  }
}

function readMessage(bytes: Uint8Array, at: number, length: number, dump: DumpProgress, take: MessageHandler): void {
  const type = u16le(bytes, at + 4)
  const body = at + NLMSG_HEADER_BYTES
  if (u32le(bytes, at + 8) !== dump.sequence) {
    dump.ignored++
    return
  }
  if ((u16le(bytes, at + 6) & NLM_F_DUMP_INTR) !== 0) dump.interrupted = true
  if (type === NLMSG_DONE || type === NLMSG_ERROR) {
    dump.done = true
    if (length >= NLMSG_HEADER_BYTES + 4) dump.errno = Math.max(0, -(u32le(bytes, body) | 0))
  } else if (type === NLMSG_OVERRUN) {
    dump.interrupted = true
  } else if (type !== NLMSG_NOOP && !take(type, bytes, body, at + length)) {
    dump.ignored++
  }
}

/** Parses one response datagram from a DataView. The caller must skip message types that it does not need. */
export function readMessages(
  datagram: DataView,
  length: number,
  dump: DumpProgress,
  see: (type: number, body: number, end: number) => void,
): void {
  const bytes = new Uint8Array(datagram.buffer, datagram.byteOffset, datagram.byteLength)
  readResponses(bytes, 0, length, dump, (type, _, body, end) => {
    see(type, body, end)
    return true
  })
}

/**
 * Calls `see` for each attribute from `start`, with its type (without flags) and value range. Stops at a malformed
 * attribute.
 */
export function eachAttribute(
  datagram: DataView,
  start: number,
  end: number,
  see: (type: number, from: number, bytes: number) => void,
): void {
  let at = start
  while (at + ATTRIBUTE_HEADER_BYTES <= end) {
    const length = datagram.getUint16(at, true)
    if (length < ATTRIBUTE_HEADER_BYTES || at + length > end) return
    see(datagram.getUint16(at + 2, true) & NLA_TYPE_MASK, at + ATTRIBUTE_HEADER_BYTES, length - ATTRIBUTE_HEADER_BYTES)
    at += (length + 3) & ~3
  }
}

/** Returns the value of the first attribute of a type. Further types select the attributes nested in it. */
export function attributeAt(attributes: Buffer, ...[wanted, ...inner]: readonly number[]): Buffer | undefined {
  let value: Buffer | undefined
  eachAttribute(new DataView(attributes.buffer, attributes.byteOffset), 0, attributes.length, (type, from, bytes) => {
    if (type === wanted) value ??= attributes.subarray(from, from + bytes)
  })
  return value && inner.length > 0 ? attributeAt(value, ...inner) : value
}

export function u16le(bytes: Uint8Array, at: number): number {
  return bytes[at]! | (bytes[at + 1]! << 8)
}

export function u32le(bytes: Uint8Array, at: number): number {
  return (bytes[at]! | (bytes[at + 1]! << 8) | (bytes[at + 2]! << 16) | (bytes[at + 3]! << 24)) >>> 0
}

/** Buffer for this thread's synchronous calls. Every call overwrites it. */
const memory = new libc.NativeMemory(DATAGRAM_BYTES_MAX)
let lastSequence = 0

/** Opens a netlink socket. @returns its descriptor, or -1 with errno set */
export function openSocket(protocol: number, flags = 0): number {
  return libc.socket(libc.AF_NETLINK, libc.SOCK_RAW | libc.SOCK_CLOEXEC | flags, protocol)
}

/**
 * Calls `act` with a temporary socket.
 * @param options SOL_NETLINK options to enable; those that the kernel lacks are skipped
 * @returns undefined, with errno set, if the socket cannot be opened
 */
export function withSocket<T>(protocol: number, options: readonly number[], act: (fd: number) => T): T | undefined {
  const fd = openSocket(protocol)
  if (fd < 0) return undefined
  using _socket = libc.closing(fd)
  for (const option of options) libc.setIntOption(fd, SOL_NETLINK, option, 1)
  return act(fd)
}

/** Parses one response datagram and updates `dump`. The datagram is valid only during the call. */
export type DatagramHandler = (datagram: DataView, bytes: number, dump: DumpProgress) => void

/**
 * Sends a request and reads up to `datagramsMax` datagrams of the response. Does not block: the kernel generates the
 * response during the send and receive calls.
 * @returns undefined, with errno set, if a system call failed
 */
export function query(
  fd: number,
  makeRequest: (sequence: number) => Uint8Array,
  datagramsMax: number,
  read: DatagramHandler,
): DumpProgress | undefined {
  const dump = dumpProgress(++lastSequence >>> 0)
  const request = makeRequest(dump.sequence)
  memory.bytes.set(request)
  if (libc.send(fd, memory.address, request.length, 0) !== request.length) return undefined
  for (let i = 0; i < datagramsMax && !dump.done; i++) {
    const length = receive(fd)
    if (length < 0) return undefined
    read(memory.view, length, dump)
  }
  return dump
}

/** Receives one datagram without blocking. @returns its length, or -1 with errno set */
export function receive(fd: number): number {
  return libc.recvfrom(fd, memory.address, DATAGRAM_BYTES_MAX, libc.MSG_DONTWAIT, 0, 0)
}

/** Number of datagrams per recvmmsg call. One datagram holds about 260 sockets. */
const BUFFERS = 8
const REQUEST_BYTES_MAX = 2_048
const MMSGHDR_BYTES = 64
const IOVEC_BYTES = 16
/** struct sockaddr_nl: family, padding, port id, groups. */
const ADDRESS_BYTES = 12
/** Response timeout. The kernel normally responds immediately. */
const RESPONSE_TIMEOUT_MS = 1_000
/**
 * Maximum number of attempts, so that a constantly changing table is not dumped forever. The last result is used even
 * if it was interrupted.
 */
const ATTEMPTS = 2
/**
 * Errors that mean the dump is unavailable: the kernel lacks the table, its module or filter support, or denies access.
 */
const NOT_OFFERED: ReadonlySet<number> = new Set([1, libc.ENOENT, 13, 22, 93, 95, 97])

export interface DumpCounters {
  /** Dumps that were interrupted or contained malformed messages, and had to be repeated. */
  interrupted: number
  /** Ignored messages. */
  ignored: number
}

/** A dump request and the handler for its responses. */
export interface DumpHandler {
  request: (sequence: number) => Uint8Array
  take: MessageHandler
  /** Discards the results so far, because the dump restarts. */
  again: () => void
}

/** The buffers of one running dump. */
class DumpMemory {
  readonly buffers = new libc.NativeMemory(DATAGRAM_BYTES_MAX * BUFFERS)
  readonly headers = new libc.NativeMemory((MMSGHDR_BYTES + IOVEC_BYTES + ADDRESS_BYTES) * BUFFERS)
  readonly request = new libc.NativeMemory(REQUEST_BYTES_MAX)

  /**
   * Writes one struct mmsghdr per datagram, as in datapath/tun/send-batch.ts. The fields are: name, namelen, iov,
   * iovlen, control, controllen, flags, received length.
   */
  constructor() {
    const { view, address } = this.headers
    for (let i = 0; i < BUFFERS; i++) {
      const header = i * MMSGHDR_BYTES
      const vector = BUFFERS * MMSGHDR_BYTES + i * IOVEC_BYTES
      const name = BUFFERS * (MMSGHDR_BYTES + IOVEC_BYTES) + i * ADDRESS_BYTES
      view.setBigUint64(header, BigInt(address + name), true)
      view.setUint32(header + 8, ADDRESS_BYTES, true)
      view.setBigUint64(header + 16, BigInt(address + vector), true)
      view.setBigUint64(header + 24, 1n, true)
      view.setBigUint64(vector, BigInt(this.buffers.address + i * DATAGRAM_BYTES_MAX), true)
      view.setBigUint64(vector + 8, BigInt(DATAGRAM_BYTES_MAX), true)
    }
  }
}

/** Native memory is never freed, so each dump borrows its buffers while it runs. */
const idleMemory: DumpMemory[] = []

/**
 * A reusable netlink dump of one table. The kernel walks the whole table each time, which takes milliseconds on a host
 * with a lot of memory even if nothing matches. The send and receive calls therefore run on libuv's thread pool. The
 * calling thread only parses the results, at most `BUFFERS` datagrams at a time.
 */
export class NetlinkDump {
  readonly counters: DumpCounters = { interrupted: 0, ignored: 0 }
  readonly #protocol: number
  readonly #failure: (why: string) => Error
  #fd = -1
  #sequence = 0
  #busy = false
  #closed = false

  /** @param failure creates the error to throw from a reason */
  constructor(protocol: number, failure: (why: string) => Error) {
    this.#protocol = protocol
    this.#failure = failure
  }

  /**
   * Runs a dump. Calls must not overlap.
   * @returns false if the kernel does not support the table
   * @throws the error created by `failure`
   */
  async run(taker: DumpHandler): Promise<boolean> {
    if (this.#busy) throw new Error('a netlink dump is already in progress')
    const borrowed = idleMemory.pop() ?? new DumpMemory()
    this.#busy = true
    try {
      return this.#open(borrowed) && (await this.#run(borrowed, taker))
    } catch (error) {
      // Close the socket to discard any responses that are still queued.
      this.#release()
      throw error
    } finally {
      idleMemory.push(borrowed)
      this.#busy = false
      if (this.#closed) this.#release()
    }
  }

  /** Closes the socket once a running dump has finished. Idempotent. */
  close(): void {
    this.#closed = true
    if (!this.#busy) this.#release()
  }

  [Symbol.dispose](): void {
    this.close()
  }

  async #run(borrowed: DumpMemory, { request, take, again }: DumpHandler): Promise<boolean> {
    for (let attempt = 1; ; attempt++) {
      const dump = dumpProgress(++this.#sequence)
      await this.#ask(borrowed, request(dump.sequence))
      while (!dump.done) await this.#receive(borrowed, dump, take)
      this.counters.ignored += dump.ignored
      if (NOT_OFFERED.has(dump.errno)) return false
      if (dump.errno !== 0)
        throw this.#failure(`the kernel aborted the netlink dump: ${libc.describeErrno(dump.errno)}`)
      if (!dump.interrupted) return true
      this.counters.interrupted++
      if (attempt === ATTEMPTS) return true
      again()
    }
  }

  async #ask({ request }: DumpMemory, bytes: Uint8Array): Promise<void> {
    request.bytes.set(bytes)
    const sent = await libc.sendInPool(this.#fd, request.address, bytes.length, 0)
    if (sent !== bytes.length) throw this.#failure('cannot send the netlink request')
  }

  /** Waits for at least one datagram and parses all that have arrived. */
  async #receive({ buffers, headers }: DumpMemory, dump: DumpProgress, take: MessageHandler): Promise<void> {
    const received = await libc.recvmmsgInPool(this.#fd, headers.address, BUFFERS, libc.MSG_WAITFORONE)
    if (received <= 0) throw this.#failure('the netlink request timed out, or the kernel is out of memory')
    const { view } = headers
    for (let i = 0; i < received; i++) {
      const header = i * MMSGHDR_BYTES
      const truncated = (view.getInt32(header + 48, true) & libc.MSG_TRUNC) !== 0
      const sender = view.getUint32((MMSGHDR_BYTES + IOVEC_BYTES) * BUFFERS + i * ADDRESS_BYTES + 4, true)
      if (sender !== 0)
        dump.ignored++ // not sent by the kernel
      else readResponses(buffers.bytes, i * DATAGRAM_BYTES_MAX, view.getUint32(header + 56, true), dump, take)
      if (truncated) dump.interrupted = true
      view.setUint32(header + 8, ADDRESS_BYTES, true)
    }
  }

  /** Opens the socket if needed. @returns false if the kernel does not support the netlink protocol */
  #open({ request }: DumpMemory): boolean {
    if (this.#fd >= 0) return true
    const fd = openSocket(this.#protocol)
    if (fd < 0) {
      const code = libc.errno()
      if (NOT_OFFERED.has(code)) return false
      throw this.#failure(`cannot open a netlink socket: ${libc.describeErrno(code)}`)
    }
    this.#fd = fd
    request.view.setBigInt64(0, BigInt(Math.trunc(RESPONSE_TIMEOUT_MS / 1_000)), true)
    request.view.setBigInt64(8, BigInt((RESPONSE_TIMEOUT_MS % 1_000) * 1_000), true)
    libc.setsockopt(fd, libc.SOL_SOCKET, libc.SO_RCVTIMEO, request.address, 16)
    return true
  }

  #release(): void {
    if (this.#fd < 0) return
    libc.close(this.#fd)
    this.#fd = -1
  }
}
