/** The system calls of the packet path, on a simulated kernel. Addresses point into ordinary, garbage-collected buffers. */
import { VNET_HEADER_BYTES } from '../../../datapath/linux/vnet-header.ts'
import { EAGAIN, type NativeMemory, type PacketCalls } from '../../../system/linux/libc.ts'
import type { Kernel } from '../machine/kernel.ts'
import { framed, IP_AT } from '../network/frames.ts'
import { MARK } from './headers.ts'

export const TAP_FD = 3
export const SOCKETS = {
  packetFd: 4,
  rawFd: 5,
  clientFd: 6,
  rawIpv6Fd: -1,
  wireguard: { fd: -1, follow: () => undefined },
}

/** An address is a buffer's index, followed by an offset of this many bits. */
const OFFSET_BITS = 24
const OFFSET_MASK = 2 ** OFFSET_BITS - 1
const MMSGHDR = { name: 0, iov: 16, bytes: 64 } as const
const IOVEC = { base: 0, length: 8, bytes: 16 } as const
const SOCKADDR_LL_IFINDEX = 4

export class SimulatedCalls implements PacketCalls {
  /** The frames in the TAP's queue. */
  readonly queue: Uint8Array[] = []
  readonly #kernel: Kernel
  readonly #deliver: (frame: Uint8Array) => void
  readonly #buffers: NativeMemory[] = []

  /** @param deliver gets the frames that are written to the TAP */
  constructor(kernel: Kernel, deliver: (frame: Uint8Array) => void) {
    this.#kernel = kernel
    this.#deliver = deliver
  }

  allocate(size: number): NativeMemory {
    const bytes = new Uint8Array(size)
    const memory = { bytes, view: new DataView(bytes.buffer), address: this.#buffers.length << OFFSET_BITS }
    this.#buffers.push(memory)
    return memory
  }

  read(_fd: number, address: number): number {
    const frame = this.queue.shift()
    if (frame === undefined) return -1
    const bytes = this.#bytes(address, VNET_HEADER_BYTES + frame.length)
    bytes.fill(0, 0, VNET_HEADER_BYTES).set(frame, VNET_HEADER_BYTES)
    return bytes.length
  }

  write(_fd: number, address: number, length: number): number {
    this.#deliver(copyFrame(this.#bytes(address, length)))
    return length
  }

  sendmmsg(fd: number, messages: number, count: number): number {
    if (fd < 0) return -1
    for (let at = messages; at < messages + count * MMSGHDR.bytes; at += MMSGHDR.bytes) {
      const iov = this.#word(at + MMSGHDR.iov)
      let bytes = this.#part(iov)
      if (this.#word(iov + IOVEC.bytes + IOVEC.length) > 0)
        bytes = Buffer.concat([bytes, this.#part(iov + IOVEC.bytes)])
      if (fd === SOCKETS.packetFd) {
        const ifindex = this.#word(this.#word(at + MMSGHDR.name) + SOCKADDR_LL_IFINDEX)
        this.#kernel.nics.find((nic) => nic.ifindex === ifindex)?.transmit(copyFrame(bytes))
      } else {
        bytes[MARK.at]! |= MARK.bit
        this.#kernel.output(bytes)
      }
    }
    return count
  }

  errno(): number {
    return EAGAIN
  }

  #bytes(address: number, length: number): Uint8Array {
    const at = address & OFFSET_MASK
    return this.#buffers[address >>> OFFSET_BITS]!.bytes.subarray(at, at + length)
  }

  #word(address: number): number {
    return this.#buffers[address >>> OFFSET_BITS]!.view.getUint32(address & OFFSET_MASK, true)
  }

  #part(iovec: number): Uint8Array {
    return this.#bytes(this.#word(iovec + IOVEC.base), this.#word(iovec + IOVEC.length))
  }
}

/** Copies the frame that follows a vnet header. */
function copyFrame(bytes: Uint8Array): Uint8Array {
  const frame = framed(bytes.subarray(VNET_HEADER_BYTES + IP_AT))
  for (let i = 0; i < IP_AT; i++) frame[i] = bytes[VNET_HEADER_BYTES + i]!
  return frame
}
