/**
 * Echo server on port 80 for a large number of connections. Several processes share the port (SO_REUSEPORT) because of
 * the per-process limit on open files.
 */
import * as libc from '../../../system/linux/libc.ts'
import { accept4, Epoll, listen, must, tcpSocket, withEndpoint } from './epoll.ts'

const SO_REUSEADDR = 2
const SO_REUSEPORT = 15
const BACKLOG = 4_096
const READ_BYTES = 65_536
const WAIT_MS = 1_000

const memory = new libc.NativeMemory(READ_BYTES)
const server = tcpSocket(libc.SOCK_NONBLOCK, libc.SOL_SOCKET, [SO_REUSEADDR, SO_REUSEPORT])
const epoll = new Epoll()

function acceptAll(): void {
  for (let fd; (fd = accept4(server, 0, 0, libc.SOCK_NONBLOCK)) >= 0;) epoll.add(fd, fd)
}

function echo(fd: number): void {
  const bytes = libc.read(fd, memory.address, READ_BYTES)
  if (bytes > 0) libc.write(fd, memory.address, bytes)
  else if (bytes === 0 || libc.errno() !== libc.EAGAIN) libc.close(fd)
}

withEndpoint(libc.bind, server, '0.0.0.0', 80)
must('listen', listen(server, BACKLOG))
epoll.add(server, server)
for (;;) {
  for (const fd of epoll.wait(WAIT_MS)) {
    if (fd === server) acceptAll()
    else echo(fd)
  }
}
