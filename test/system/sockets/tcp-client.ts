/** Both ends of real TCP connections: a client in a child process (tcp-client-main.ts), and servers in this process. */
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { createServer, type Server, type Socket } from 'node:net'
import { join } from 'node:path'
import { expect } from 'vitest'
import { untilPasses } from '../../patience.ts'
import type { ClientEvent, ClientRequest } from './tcp-client-main.ts'

/** The client stays in the network namespace in which it is created. A connection's id is its client port. */
export class TcpClient {
  readonly child = fork(join(import.meta.dirname, 'tcp-client-main.ts'), { stdio: 'inherit' })
  readonly ready = once(this.child, 'message')
  /** What the client has seen, as `ID EVENT`. */
  readonly events: string[] = []
  /** Server ends of the connections, by id. */
  readonly accepted = new Map<number, Socket>()

  constructor() {
    this.child.on('message', ({ id, event }: ClientEvent) => this.events.push(`${id} ${event}`))
  }

  /** Creates a server that adds its connections to `accepted`. */
  server(): Server {
    return createServer({ allowHalfOpen: true }, (socket) => {
      socket.on('error', () => undefined)
      socket.resume()
      this.accepted.set(socket.remotePort!, socket)
    })
  }

  send(request: ClientRequest): void {
    this.child.send(request)
  }

  /** Opens a connection and waits until both ends have it. @returns the server end */
  async connect(id: number, host: string, port: number): Promise<Socket> {
    this.send({ do: 'connect', id, host, port, localPort: id })
    await untilPasses(() =>
      expect([this.events.includes(`${id} connected`), this.accepted.has(id)]).toEqual([true, true]),
    )
    return this.accepted.get(id)!
  }

  async close(): Promise<void> {
    for (const socket of this.accepted.values()) socket.destroy()
    this.child.kill('SIGKILL')
    await once(this.child, 'exit')
  }
}
