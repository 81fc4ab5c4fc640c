/**
 * A UDP server on the wildcard address that leaves the source of its replies to the kernel, and its client.
 *
 *     udp-peer-main.ts serve PORT ADDRESS… | ask JSON | flood ADDRESS PORT COUNT
 *
 * `ask` takes a `Question`, and prints one `Answer` for each reply. Its socket is unconnected, so it also gets the replies
 * from a wrong address.
 */
import { createSocket, type Socket } from 'node:dgram'
import { on, once } from 'node:events'
import { isIPv6 } from 'node:net'

export interface Question {
  port: number
  from: number
  /** The requests of a round leave at once, and the server replies only when it has all of them. */
  rounds: string[][]
  replies?: number
  bytes?: number
}

export interface Answer {
  asked: string
  source: string
  /** The client port that the server saw. */
  seen: number
}

const [role, ...rest] = process.argv.slice(2)
const socketFor = (address: string): Socket => createSocket(isIPv6(address) ? 'udp6' : 'udp4')
const send = (socket: Socket, text: string, port: number, address: string) =>
  new Promise((resolve) => socket.send(text, port, address, resolve))

if (role === 'serve') {
  const [port, ...addresses] = rest
  const held: (() => void)[] = []
  for (const address of addresses) {
    const socket = socketFor(address).bind(Number(port), address)
    socket.on('message', (request, peer) => {
      if (request.length === 0) return
      const { asked, together, replies, bytes } = JSON.parse(String(request)) as Record<string, number>
      const reply = JSON.stringify({ asked, seen: peer.port }).padEnd(bytes!)
      held.push(() => Array.from({ length: replies! }, () => socket.send(reply, peer.port, peer.address)))
      if (held.length >= together!) for (const release of held.splice(0)) release()
    })
    await once(socket, 'listening')
  }
  console.log('listening')
} else if (role === 'ask') {
  const { port, from, rounds, replies = 1, bytes = 0 } = JSON.parse(rest[0]!) as Question
  const socket = socketFor(rounds[0]![0]!).bind(from)
  const messages = on(socket, 'message')
  for (const round of rounds) {
    for (const asked of round)
      await send(socket, JSON.stringify({ asked, together: round.length, replies, bytes }), port, asked)
    for (let i = 0; i < round.length * replies; i++) {
      const [reply, peer] = (await messages.next()).value as [Buffer, { address: string }]
      console.log(JSON.stringify({ ...JSON.parse(String(reply)), source: peer.address }))
    }
  }
  socket.close()
} else {
  const [address = '', port, count] = rest
  // Two empty datagrams from each address and port, as in a session.
  for (let i = 0; i < Number(count); i++) {
    const socket = createSocket('udp4').bind(1_024 + (i % 50_000), `10.76.0.${1 + Math.floor(i / 50_000)}`)
    await Promise.all([0, 1].map(() => send(socket, '', Number(port), address)))
    socket.close()
  }
}
