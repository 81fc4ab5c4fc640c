/**
 * Handles a large number of sockets in one process through libc calls. One Node socket object per connection would use
 * more memory and CPU than the code being measured.
 */
import koffi from 'koffi'
import * as libc from '../../../datapath/linux/libc.ts'

const EPOLLIN = 1
const EPOLL_CTL_ADD = 1
const EVENTS = 256
/** Size of struct epoll_event, which is packed on x86-64 only. */
const EVENT_BYTES = process.arch === 'x64' ? 12 : 16
const DATA_AT = EVENT_BYTES - 8

const c = koffi.load('libc.so.6')
type Call<A extends number[]> = (...args: A) => number
const epollCreate: Call<[flags: number]> = c.func('epoll_create1', 'int', ['int'])
const epollCtl: Call<[epoll: number, operation: number, fd: number, event: number]> = c.func('epoll_ctl', 'int', [
  'int',
  'int',
  'int',
  'uintptr_t',
])
const epollWait: Call<[epoll: number, events: number, count: number, timeoutMs: number]> = c.func('epoll_wait', 'int', [
  'int',
  'uintptr_t',
  'int',
  'int',
])

export function must(what: string, result: number): number {
  if (result < 0) throw new Error(`${what}: ${libc.describeErrno(libc.errno())}`)
  return result
}

export class Epoll {
  readonly #fd = must('epoll', epollCreate(0))
  readonly #events = new libc.NativeMemory(EVENTS * EVENT_BYTES)

  /** @param name by which `wait` tells of the socket */
  add(fd: number, name: number): void {
    const { view, address } = this.#events
    view.setUint32(0, EPOLLIN, true)
    view.setInt32(DATA_AT, name, true)
    must('epoll_ctl', epollCtl(this.#fd, EPOLL_CTL_ADD, fd, address))
  }

  /** Names of the sockets that can be read, a few at a time. */
  wait(timeoutMs: number): number[] {
    const count = epollWait(this.#fd, this.#events.address, EVENTS, timeoutMs)
    return Array.from({ length: Math.max(0, count) }, (_, i) =>
      this.#events.view.getInt32(i * EVENT_BYTES + DATA_AT, true),
    )
  }
}
