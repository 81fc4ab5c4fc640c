/**
 * Handles a large number of sockets in one process through libc calls. One Node socket object per connection would use
 * more memory and CPU than the code being measured.
 */
import koffi from 'koffi'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import * as libc from '../../../system/linux/libc.ts'

const SOCK_STREAM = 1
const EPOLLIN = 1
const EPOLL_CTL_ADD = 1
const EVENTS = 256
/** Size of struct epoll_event, which is packed on x86-64 only. */
const EVENT_BYTES = process.arch === 'x64' ? 12 : 16
const DATA_AT = EVENT_BYTES - 8
const SOCKADDR_IN_BYTES = 16

const c = koffi.load('libc.so.6')
type Call = (...args: number[]) => number
const epollCreate: Call = c.func('int epoll_create1(int flags)')
const epollCtl: Call = c.func('int epoll_ctl(int epoll, int operation, int fd, uintptr_t event)')
const epollWait: Call = c.func('int epoll_wait(int epoll, uintptr_t events, int count, int timeoutMs)')
export const listen: Call = c.func('int listen(int fd, int backlog)')
export const accept4: Call = c.func('int accept4(int fd, uintptr_t address, uintptr_t bytes, int flags)')

const scratch = new libc.NativeMemory(SOCKADDR_IN_BYTES)

/** Creates a TCP socket with some options switched on. */
export function tcpSocket(flags: number, level: number, options: readonly number[]): number {
  const fd = must('socket', libc.socket(libc.AF_INET, SOCK_STREAM | flags, 0))
  scratch.view.setInt32(0, 1, true)
  for (const option of options) must('setsockopt', libc.setsockopt(fd, level, option, scratch.address, 4))
  return fd
}

/** Calls `bind` or `connect`. */
export function withEndpoint(call: typeof libc.bind, fd: number, address: string, port: number): void {
  scratch.view.setUint16(0, libc.AF_INET, true)
  scratch.view.setUint16(2, port)
  scratch.view.setUint32(4, parseIpv4(address))
  must(`${address}:${port}`, call(fd, scratch.address, SOCKADDR_IN_BYTES))
}

export function must(what: string, result: number): number {
  if (result < 0) throw new Error(`${what}: ${libc.describeErrno(libc.errno())}`)
  return result
}

export class Epoll {
  readonly #fd = must('epoll', epollCreate(0))
  readonly #events = new libc.NativeMemory(EVENTS * EVENT_BYTES)

  /** @param name the value that `wait` returns for this socket */
  add(fd: number, name: number): void {
    const { view, address } = this.#events
    view.setUint32(0, EPOLLIN, true)
    view.setInt32(DATA_AT, name, true)
    must('epoll_ctl', epollCtl(this.#fd, EPOLL_CTL_ADD, fd, address))
  }

  /** Returns the names of some readable sockets. */
  wait(timeoutMs: number): number[] {
    const count = epollWait(this.#fd, this.#events.address, EVENTS, timeoutMs)
    return Array.from({ length: Math.max(0, count) }, (_, i) =>
      this.#events.view.getInt32(i * EVENT_BYTES + DATA_AT, true),
    )
  }
}
