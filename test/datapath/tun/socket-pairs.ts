/** Socket pairs that replace devices and networks, so that tests can read what a packet loop sends. */
import koffi from 'koffi'
import * as libc from '../../../system/linux/libc.ts'

const AF_UNIX = 1
const SOCK_SEQPACKET = 5

const socketpair = koffi.load('libc.so.6').func('socketpair', 'int', ['int', 'int', 'int', 'uintptr_t']) as (
  domain: number,
  type: number,
  protocol: number,
  pair: number,
) => number
const memory = new libc.NativeMemory(8)
const open = new Set<number>()

/** Makes a pair of sockets that keeps messages apart, and ignores a name that goes with one: as good as a device. */
export function pair(): [number, number] {
  const type = SOCK_SEQPACKET | libc.SOCK_NONBLOCK | libc.SOCK_CLOEXEC
  if (socketpair(AF_UNIX, type, 0, memory.address) < 0) throw new Error(libc.describeErrno(libc.errno()))
  const ends: [number, number] = [memory.view.getInt32(0, true), memory.view.getInt32(4, true)]
  for (const fd of ends) open.add(fd)
  return ends
}

export function isOpen(fd: number): boolean {
  return open.has(fd)
}

export function closeEnd(fd: number): void {
  libc.close(fd)
  open.delete(fd)
}

/** Closes all pairs, after each test. */
export function closePairs(): void {
  for (const fd of open) libc.close(fd)
  open.clear()
}
