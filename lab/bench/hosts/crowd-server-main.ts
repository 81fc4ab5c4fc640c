/**
 * Echo server on port 80 for a large number of connections. Several processes share the port (SO_REUSEPORT) because of
 * the per-process limit on open files.
 */
import koffi from 'koffi'
import * as libc from '../../../datapath/linux/libc.ts'
import { Epoll, must } from './epoll.ts'

const SOCK_STREAM = 1
const SO_REUSEADDR = 2
const SO_REUSEPORT = 15
const BACKLOG = 4_096
const READ_BYTES = 65_536
const WAIT_MS = 1_000

const c = koffi.load('libc.so.6')
type Call<A extends number[]> = (...args: A) => number
const listen: Call<[fd: number, backlog: number]> = c.func('listen', 'int', ['int', 'int'])
const accept4: Call<[fd: number, address: number, bytes: number, flags: number]> = c.func('accept4', 'int', [
  'int',
  'uintptr_t',
  'uintptr_t',
  'int',
])

const memory = new libc.NativeMemory(READ_BYTES)
const server = must('socket', libc.socket(libc.AF_INET, SOCK_STREAM | libc.SOCK_NONBLOCK, 0))
const epoll = new Epoll()

function option(name: number): void {
  memory.view.setInt32(0, 1, true)
  must('setsockopt', libc.setsockopt(server, libc.SOL_SOCKET, name, memory.address, 4))
}

function acceptAll(): void {
  for (;;) {
    const fd = accept4(server, 0, 0, libc.SOCK_NONBLOCK)
    if (fd < 0) return
    epoll.add(fd, fd)
  }
}

function echo(fd: number): void {
  const bytes = libc.read(fd, memory.address, READ_BYTES)
  if (bytes > 0) libc.write(fd, memory.address, bytes)
  else if (bytes === 0 || libc.errno() !== libc.EAGAIN) libc.close(fd)
}

option(SO_REUSEADDR)
option(SO_REUSEPORT)
// struct sockaddr_in: any address.
memory.bytes.fill(0, 0, 16)
memory.view.setUint16(0, libc.AF_INET, true)
memory.view.setUint16(2, 80)
must('bind', libc.bind(server, memory.address, 16))
must('listen', listen(server, BACKLOG))
epoll.add(server, server)
for (;;) {
  for (const fd of epoll.wait(WAIT_MS)) {
    if (fd === server) acceptAll()
    else echo(fd)
  }
}
