/**
 * FTP and UDP clients for maintenance.test.ts. Reads calls as JSON lines from standard input, and prints each result
 * or error as a line.
 */
import { createSocket, type Socket as UdpSocket } from 'node:dgram'
import { once } from 'node:events'
import { connect, isIPv6, type Socket } from 'node:net'
import { createInterface } from 'node:readline'
import { text } from 'node:stream/consumers'

interface Session {
  socket: Socket
  entry: string
  reply: () => Promise<string>
}

const sessions = new Map<string, Session>()
const senders: { socket: UdpSocket; timer: NodeJS.Timeout; sent: number; answers: string[] }[] = []

async function open(client: string, host: string, port: number): Promise<Socket> {
  const socket = connect({ host, port, localAddress: client })
  await once(socket, 'connect')
  return socket
}

/** Opens a control connection. The greeting names the node. */
async function greeted(client: string, entry: string): Promise<[Session, string]> {
  const socket = await open(client, entry, 21)
  const reader = createInterface({ input: socket }).on('error', () => undefined)
  const lines = reader[Symbol.asyncIterator]()
  const reply = async () => String((await lines.next()).value)
  return [{ socket, entry, reply }, (await reply()).slice(4)]
}

async function command({ socket, reply }: Session, line: string): Promise<string> {
  socket.write(`${line}\r\n`)
  return await reply()
}

async function quit(session: Session): Promise<void> {
  const closed = once(session.socket, 'close')
  await command(session, 'QUIT')
  await closed
}

const calls = {
  /** @returns the node */
  async login(client: string, entry: string) {
    const [session, node] = await greeted(client, entry)
    sessions.set(client, session)
    await command(session, 'USER anonymous')
    return node
  },
  /** Downloads a file over a passive data connection. @returns its content, the node's name */
  async download(client: string) {
    const session = sessions.get(client)!
    const data = await open(client, session.entry, Number(/\|(\d+)\|/u.exec(await command(session, 'EPSV'))![1]))
    const [content] = await Promise.all([text(data), command(session, 'RETR name').then(session.reply)])
    return content
  },
  quit: (client: string) => quit(sessions.get(client)!),
  /** @returns the node that a new connection reaches */
  async visit(client: string, entry: string) {
    const [session, node] = await greeted(client, entry)
    await quit(session)
    return node
  },
  /** Starts sending numbered syslog messages from a fixed port. @returns the sender's number */
  send(client: string, entry: string, port: number) {
    const socket = createSocket(isIPv6(client) ? 'udp6' : 'udp4').bind(0, client)
    const number = senders.length
    const timer = setInterval(() => socket.send(`<14>device app: message ${number} ${sender.sent++}`, port, entry), 100)
    const sender = { socket, timer, sent: 0, answers: [] as string[] }
    socket.on('message', (answer) => sender.answers.push(String(answer)))
    return senders.push(sender) - 1
  },
  answers: (number: number) => senders[number]!.answers,
  /** @returns the number of messages sent */
  stop(number: number) {
    clearInterval(senders[number]!.timer)
    return senders[number]!.sent
  },
}
export type Calls = typeof calls

for await (const line of createInterface({ input: process.stdin })) {
  const [id, name, ...args] = JSON.parse(line) as [number, keyof Calls, ...never[]]
  void (async () => await (calls[name] as (...args: never[]) => unknown)(...args))().then(
    (result) => console.log(JSON.stringify({ id, result })),
    (error: unknown) => console.log(JSON.stringify({ id, error: `${line}: ${String(error)}` })),
  )
}
process.exit()
