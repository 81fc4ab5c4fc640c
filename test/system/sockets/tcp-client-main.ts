/**
 * A TCP client controlled over IPC, one connection at a time. Tests fork it into its own namespace. It exits when the
 * IPC channel closes.
 */
import { connect, type Socket } from 'node:net'

export type ClientRequest =
  { do: 'connect'; id: number; host: string; port: number; localPort?: number } | { do: 'end' | 'write'; id: number }
export type ClientEvent = { id: number; event: 'connected' | 'data' | 'ended' | 'closed' }

const sockets = new Map<number, Socket>()

function tell(id: number, event: ClientEvent['event']): void {
  if (process.connected) process.send!({ id, event } satisfies ClientEvent)
}

process.on('disconnect', () => process.exit())
process.on('message', (request: ClientRequest) => {
  const { id } = request
  if (request.do === 'connect') {
    const { host, port, localPort } = request
    const socket = connect({ host, port, allowHalfOpen: true, ...(localPort === undefined ? {} : { localPort }) })
    socket.on('connect', () => tell(id, 'connected'))
    socket.on('data', () => tell(id, 'data'))
    socket.on('end', () => tell(id, 'ended'))
    socket.on('close', () => tell(id, 'closed'))
    socket.on('error', () => undefined)
    sockets.set(id, socket)
  } else if (request.do === 'end') {
    sockets.get(id)!.end()
  } else {
    sockets.get(id)!.write('x')
  }
})
process.send!({ id: 0, event: 'connected' } satisfies ClientEvent)
