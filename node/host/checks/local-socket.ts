/**
 * Keeps the sockets of health checks on this host. The datapath may send a local client's connection to a peer, and an
 * unhealthy node would then pass its check. It never redirects packets with CHECK_PRIORITY.
 *
 * Node.js has no API for SO_PRIORITY, so the descriptor comes from the socket's libuv handle.
 */
import type { Socket as UdpSocket } from 'node:dgram'
import type { Socket } from 'node:net'
import { CHECK_PRIORITY } from '../../../datapath/kernel/filters-layout.generated.ts'
import * as libc from '../../../system/linux/libc.ts'

interface TcpHandle {
  readonly fd: number
  bind(address: string, port: number): number
  bind6(address: string, port: number, flags: number): number
}

/** Fails only without CAP_NET_ADMIN, which every daemon has. */
export function markLocal(fd: number): void {
  libc.setIntOption(fd, libc.SOL_SOCKET, libc.SO_PRIORITY, CHECK_PRIORITY)
}

/** Marks a TCP or TLS socket before its SYN. Call it in the same tick as `connect`. */
export function keepLocal(socket: Socket): Socket {
  return socket.on('connectionAttempt', (_address, _port, family) => {
    const handle = Reflect.get(socket, '_handle') as TcpHandle
    // libuv opens the descriptor only when the socket is bound or connected.
    if (handle.fd < 0 && family === 6) handle.bind6('::', 0, 0)
    else if (handle.fd < 0) handle.bind('0.0.0.0', 0)
    markLocal(handle.fd)
  })
}

/** Marks a UDP socket when it is bound. Call it before `bind`. */
export function keepUdpLocal(socket: UdpSocket): UdpSocket {
  return socket.once('listening', () => {
    const state = Object.getOwnPropertySymbols(socket).find(({ description }) => description === 'state symbol')!
    markLocal((Reflect.get(socket, state) as { handle: { fd: number } }).handle.fd)
  })
}
