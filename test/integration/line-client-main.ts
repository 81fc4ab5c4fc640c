/**
 * Clients of a line protocol, for line-clients.ts. Reads calls as JSON lines from standard input, and prints each result
 * as a line.
 */
import { createSocket, type Socket as UdpSocket } from 'node:dgram'
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { createInterface } from 'node:readline'

export interface Target {
  host: string
  port: number
  localAddress?: string
  localPort?: number
}

const connections = new Map<string, { socket: Socket; lines: AsyncIterator<string>; closed: Promise<string> }>()
const sessions = new Map<string, UdpSocket>()
const codeOf = (error: unknown): string => String((error as NodeJS.ErrnoException).code)

const calls = {
  /** @returns `open`, or an error code */
  async open(id: string, target: Target): Promise<string> {
    const socket = connect(target)
    const closed = new Promise<string>((resolve) =>
      socket.on('error', (error) => resolve(codeOf(error))).on('end', () => resolve('end')),
    )
    const reader = createInterface({ input: socket }).on('error', () => undefined)
    connections.set(id, { socket, lines: reader[Symbol.asyncIterator](), closed })
    return await once(socket, 'connect').then(() => 'open', codeOf)
  },
  /** Sends a line. @returns the response, or how the connection has ended */
  async ask(id: string, line: string): Promise<string> {
    const { socket, lines, closed } = connections.get(id)!
    socket.write(`${line}\r\n`, () => undefined)
    const next = lines.next().then(
      ({ done, value }) => (done ? closed : value),
      () => closed,
    )
    return await Promise.race([next, closed])
  },
  /**
   * Sends a datagram. With `localPort`, later calls use the same socket.
   * @returns the response, or an error code
   */
  async exchange(target: Target, text: string): Promise<string> {
    const { host, port, localAddress, localPort } = target
    let socket = sessions.get(JSON.stringify(target))
    if (socket === undefined) {
      socket = createSocket(host.includes(':') ? { type: 'udp6', ipv6Only: true } : { type: 'udp4' }).bind(
        localPort,
        localAddress,
      )
      socket.connect(port, host)
      await once(socket, 'connect')
      if (localPort !== undefined) sessions.set(JSON.stringify(target), socket)
    }
    socket.send(text)
    const result = await once(socket, 'message').then(([message]) => String(message), codeOf)
    if (localPort === undefined) socket.close()
    return result
  },
  /** Waits without sending anything. @returns how the connection has ended */
  untilClosed: (id: string): Promise<string> => connections.get(id)!.closed,
  close(id: string): Promise<string> {
    const { socket } = connections.get(id)!
    if (!socket.destroyed) socket.resetAndDestroy()
    connections.delete(id)
    return Promise.resolve('closed')
  },
}
export type Calls = typeof calls

for await (const line of createInterface({ input: process.stdin })) {
  const [number, name, ...args] = JSON.parse(line) as [number, keyof Calls, ...never[]]
  const run: (...args: never[]) => Promise<string> = calls[name]
  void run(...args).then((result) => console.log(JSON.stringify([number, result])))
}
process.exit()
