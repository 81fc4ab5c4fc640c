/** The process behind echo-peer.ts. It reads one JSON request per line, and writes one line for each. */
import { createSocket, type Socket as UdpSocket } from 'node:dgram'
import { once } from 'node:events'
import { connect, createServer, isIPv6, Socket } from 'node:net'
import { createInterface } from 'node:readline'
import type { EchoRequest, EchoServers } from './echo-peer.ts'

const CLOSE = 'close'
const sessions = new Map<string | undefined, Socket | UdpSocket>()
const udpSocket = (address: string) => createSocket(isIPv6(address) ? 'udp6' : 'udp4')
const linesOf = (socket: Socket) => createInterface({ input: socket }).on('error', () => undefined)
let servers: { close(): void }[] = []

async function serve({ name, ports, udpAt }: EchoServers): Promise<string> {
  for (const server of servers) server.close()
  servers = []
  const reply = (client: string, request: unknown) => `${name} ${client.replace('::ffff:', '')},${String(request)}\n`
  for (const port of ports) {
    const tcp = createServer((socket) =>
      linesOf(socket).on('line', (line) =>
        line === CLOSE ? socket.end() : socket.write(reply(socket.remoteAddress!, line)),
      ),
    )
    await once(tcp.listen(port, '::'), 'listening')
    servers.push(tcp)
    for (const address of udpAt) {
      const udp = udpSocket(address)
      udp.on('message', (request, from) => udp.send(reply(from.address, request), from.port, from.address))
      await once(udp.bind(port, address), 'listening')
      servers.push(udp)
    }
  }
  return 'listening'
}

async function open({ protocol, address, port, localPort }: EchoRequest): Promise<Socket | UdpSocket> {
  if (protocol === 'tcp') {
    const socket = connect({ host: address, port, localPort })
    linesOf(socket).on('line', (line) => socket.emit('message', line))
    return socket
  }
  const socket = udpSocket(address).on('error', () => undefined)
  socket.connect(port, address)
  await once(socket, 'connect')
  return socket
}

async function ask(request: EchoRequest): Promise<string> {
  const { session, bytes = 1, waitMs = 20_000 } = request
  const socket = sessions.get(session) ?? (await open(request))
  const payload = 'x'.repeat(bytes)
  try {
    if (!(socket instanceof Socket)) socket.send(payload)
    else if (socket.errored) throw socket.errored
    else socket.write(`${payload}\n`)
    const [reply] = await once(socket, 'message', { signal: AbortSignal.timeout(waitMs) })
    if (socket instanceof Socket && request.localPort !== undefined) {
      socket.write(`${CLOSE}\n`)
      await once(socket, 'close')
    }
    const [server, echo] = String(reply).trim().split(',')
    return echo === payload ? server! : 'corrupt'
  } catch (error) {
    return (error as NodeJS.ErrnoException).code!.replace('ABORT_ERR', 'timeout')
  } finally {
    if (session !== undefined) sessions.set(session, socket)
    else if (socket instanceof Socket) socket.destroy()
    else socket.close()
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line) as EchoRequest | EchoServers
  console.log(await ('ports' in request ? serve(request) : ask(request)))
}
process.exit()
