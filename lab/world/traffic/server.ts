/** A node's backend server, one process for all services. It answers every request with the node's name. */
import type { Stack } from '../machine/stack.ts'
import type { TcpSocket } from '../machine/tcp.ts'
import { udpFrame } from '../network/frames.ts'
import { PORTS, type ServiceName } from '../spec.ts'
import type { SimulatedProcess } from '../time/scheduler.ts'

export const REQUEST = Uint8Array.of(1)
/** Asks for a message every `PUSH_MS`. */
export const SUBSCRIBE = Uint8Array.of(2)
const PUSH_MS = 1_000
const SERVICE_MS = 2

export function runServer(
  name: string,
  services: readonly ServiceName[],
  stack: Stack,
  process: SimulatedProcess,
): void {
  const answer = Buffer.from(name)
  const respond = (socket: TcpSocket, repeats: boolean): void => {
    if (socket.state !== 'established') return
    socket.write(answer)
    if (repeats) process.post(() => respond(socket, true), PUSH_MS)
  }
  for (const service of services) {
    const port = PORTS[service]
    if (service === 'voice') {
      stack.udp.set(port, (tuple) => process.post(() => stack.send(udpFrame(tuple, answer)), SERVICE_MS))
      process.onExit(() => stack.udp.delete(port))
    } else {
      stack.tcp.listeners.set(port, (socket) => {
        socket.onData = ([request]) => process.post(() => respond(socket, request === SUBSCRIBE[0]), SERVICE_MS)
      })
      process.onExit(() => stack.tcp.closePort(port))
    }
  }
}
