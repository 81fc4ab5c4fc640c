/**
 * A batch of messages for one sendmmsg(2) call. All header structs are in one preallocated buffer whose pointers are
 * written once, so queueing a packet only stores a few numbers and allocates nothing.
 *
 *   struct mmsghdr (64 bytes): name | namelen | iov | iovlen | control | controllen | flags | sent length
 *   struct iovec (16 bytes): base | length; two per message, so that headers and payload can be in separate buffers
 *   struct cmsghdr (16 bytes): length | level | type, and struct in_pktinfo: interface | source | unused. Present
 *   only if each message has its own source address for the route lookup
 */
import * as libc from '../../system/linux/libc.ts'

const MMSGHDR_BYTES = 64
const IOVEC_BYTES = 16
const IOVECS = 2
const CONTROL_BYTES = 32
const IP_PKTINFO = 8
/** Length of a control message without the padding. */
const PKTINFO_BYTES = 28
const PKTINFO_SOURCE = 20

export class SendBatch {
  readonly capacity: number
  /** Socket addresses, `addressBytes` per message. The caller fills in the address before `add`. */
  readonly addresses: Uint8Array
  readonly addressBytes: number
  /**
   * Number of packets that the kernel rejected: `queueFull` because its queue was full, `failed` for any other reason.
   * The caller resets both counters.
   */
  queueFull = 0
  failed = 0
  /**
   * `sent` is the number of forwarded packets that were sent. `lost` is the number of rejected messages that were added
   * with `counts` 0 (see `add`). The caller resets both counters.
   */
  sent = 0
  lost = 0
  count = 0
  /** Whether the fallback socket has accepted a message in the last `flush`. */
  usedFallback = false

  /** The `counts` argument of `add` for each queued message. */
  readonly #counts: Uint8Array
  #uncounted = 0
  readonly #calls: libc.PacketCalls
  readonly #words: Uint32Array
  readonly #headersAddress: number
  readonly #iovecWord: number
  readonly #controlWord: number

  /** @param namesSources whether `from` is called before each `add` */
  constructor(capacity: number, addressBytes: number, calls = libc.PACKET_CALLS, namesSources = false) {
    this.#calls = calls
    this.capacity = capacity
    this.addressBytes = addressBytes
    this.#counts = new Uint8Array(capacity)
    const iovecsAt = capacity * MMSGHDR_BYTES
    const controlsAt = iovecsAt + capacity * IOVECS * IOVEC_BYTES
    const addressesAt = controlsAt + (namesSources ? capacity * CONTROL_BYTES : 0)
    const memory = calls.allocate(addressesAt + capacity * addressBytes)
    this.#words = new Uint32Array(memory.bytes.buffer, 0, addressesAt / 4)
    this.addresses = memory.bytes.subarray(addressesAt)
    this.#iovecWord = iovecsAt / 4
    this.#controlWord = controlsAt / 4
    const base = memory.address
    this.#headersAddress = base
    for (let i = 0; i < capacity; i++) {
      const word = (i * MMSGHDR_BYTES) / 4
      this.#pointer(word, base + addressesAt + i * addressBytes)
      this.#words[word + 2] = addressBytes
      this.#pointer(word + 4, base + iovecsAt + i * IOVECS * IOVEC_BYTES)
      if (!namesSources) continue
      this.#pointer(word + 8, base + controlsAt + i * CONTROL_BYTES)
      this.#words[word + 10] = CONTROL_BYTES
      const control = this.#controlWord + (i * CONTROL_BYTES) / 4
      this.#words[control] = PKTINFO_BYTES
      this.#words[control + 2] = libc.IPPROTO_IP
      this.#words[control + 3] = IP_PKTINFO
    }
  }

  get full(): boolean {
    return this.count === this.capacity
  }

  /** Sets the IPv4 source address used for the next message's route lookup. */
  from(source: number): void {
    const swapped = ((source << 24) | ((source & 0xff00) << 8) | ((source >>> 8) & 0xff00) | (source >>> 24)) >>> 0
    this.#words[this.#controlWord + (this.count * CONTROL_BYTES + PKTINFO_SOURCE) / 4] = swapped
  }

  /**
   * Queues one message of one or two buffers, each given by address and length. The batch must not be full.
   * @param counts 1 to include the message in the packet counters. Each received packet is counted once, so pass 0 for
   * its second and later segments or fragments, and for packets that the datapath generates.
   */
  add(base: number, bytes: number, base2 = 0, bytes2 = 0, counts: 0 | 1 = 1): void {
    const i = this.count++
    this.#counts[i] = counts
    this.#uncounted += 1 - counts
    const iovec = this.#iovecWord + (i * IOVECS * IOVEC_BYTES) / 4
    this.#pointer(iovec, base)
    this.#words[iovec + 2] = bytes
    this.#pointer(iovec + 4, base2)
    this.#words[iovec + 6] = bytes2
    this.#words[(i * MMSGHDR_BYTES) / 4 + 6] = bytes2 > 0 ? 2 : 1
  }

  /**
   * Sends all queued messages. Messages that the kernel rejects are counted and dropped.
   * @param fallbackFd a socket on which to try a message again if the firewall drops it
   */
  flush(fd: number, fallbackFd = -1): void {
    let sent = 0
    let refused = 0
    this.usedFallback = false
    while (sent < this.count) {
      const next = this.#headersAddress + sent * MMSGHDR_BYTES
      let taken = this.#calls.sendmmsg(fd, next, this.count - sent, libc.MSG_DONTWAIT)
      if (taken < 0 && fallbackFd >= 0 && this.#calls.errno() === libc.EPERM) {
        taken = this.#calls.sendmmsg(fallbackFd, next, 1, libc.MSG_DONTWAIT)
        this.usedFallback ||= taken > 0
      }
      if (taken > 0) {
        sent += taken
        continue
      }
      const code = this.#calls.errno()
      if (code === libc.EINTR) continue
      if (this.#counts[sent] === 0) this.lost++
      else {
        refused++
        if (code === libc.EAGAIN || code === libc.ENOBUFS) this.queueFull++
        else this.failed++
      }
      sent++
    }
    this.sent += this.count - this.#uncounted - refused
    this.#uncounted = 0
    this.count = 0
  }

  #pointer(word: number, address: number): void {
    this.#words[word] = address >>> 0
    this.#words[word + 1] = Math.floor(address / 0x1_0000_0000)
  }
}
