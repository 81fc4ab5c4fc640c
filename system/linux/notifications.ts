/** Receives rtnetlink(7) notifications. */
import koffi from 'koffi'
import * as libc from './libc.ts'
import { openSocket } from './netlink.ts'

/** Multicast groups: RTNLGRP_* as a bit mask. */
export const GROUPS = {
  links: 0x1,
  neighbours: 0x4,
  tc: 0x8,
  ipv4Addresses: 0x10,
  ipv4Routes: 0x40,
  ipv6Addresses: 0x100,
  ipv6Routes: 0x400,
  ipv4Settings: 0x80_0000,
  ipv6Settings: 0x100_0000,
} as const

/** Size of struct sockaddr_nl: family, padding, port id, groups. */
const SOCKADDR_BYTES = 12
const DATAGRAM_BYTES_MAX = 8_192
/** Maximum number of notifications per `read`, which bounds its time. */
const NOTIFICATIONS_MAX = 256

const memory = new libc.NativeMemory(DATAGRAM_BYTES_MAX)

export class Notifications {
  readonly fd: number
  #poll: ReturnType<typeof koffi.node.poll> | undefined
  /** Set while the listener waits for `resume`. */
  #resume: (() => void) | undefined

  /** @param failure creates the error to throw from a reason */
  constructor(groups: number, failure: (why: string) => Error) {
    this.fd = openSocket(libc.NETLINK_ROUTE, libc.SOCK_NONBLOCK)
    memory.bytes.fill(0, 0, SOCKADDR_BYTES)
    memory.view.setUint16(0, libc.AF_NETLINK, true)
    memory.view.setUint32(8, groups, true)
    if (this.fd >= 0 && libc.bind(this.fd, memory.address, SOCKADDR_BYTES) === 0) return
    const why = libc.describeErrno(libc.errno())
    if (this.fd >= 0) libc.close(this.fd)
    throw failure(`cannot subscribe to change notifications: ${why}`)
  }

  /** Sets the listener. It is called at most once between two calls of `resume`, and must not throw. */
  listen(listener: () => void): void {
    const notify = (): void => {
      poll.stop()
      this.#resume = () => poll.start(notify)
      listener()
    }
    const poll = koffi.node.poll(this.fd, notify)
    poll.unref()
    this.#poll = poll
  }

  resume(): void {
    this.#resume?.()
    this.#resume = undefined
  }

  /**
   * Reads the waiting notifications. Costs one system call if there are none.
   * @param see gets a datagram that is valid only during the call, or undefined if notifications were lost
   * @returns their number
   */
  read(see?: (datagram: Buffer | undefined) => void): number {
    for (let count = 0; count < NOTIFICATIONS_MAX; count++) {
      const length = libc.recvfrom(this.fd, memory.address, DATAGRAM_BYTES_MAX, libc.MSG_DONTWAIT, 0, 0)
      if (length < 0 && libc.errno() === libc.EAGAIN) return count
      see?.(length < 0 ? undefined : Buffer.from(memory.bytes.buffer, memory.bytes.byteOffset, length))
    }
    return NOTIFICATIONS_MAX
  }

  close(): void {
    this.#resume = undefined
    this.#poll?.close()
    libc.close(this.fd)
  }
}
