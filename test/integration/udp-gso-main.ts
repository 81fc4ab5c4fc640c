/**
 * Both ends of an exchange of UDP_SEGMENT (GSO) trains, with DF set as in QUIC. The server answers each complete train with one
 * of its own; the client prints the server's name when all of that has arrived.
 *
 *     udp-gso-main.ts serve PORT NAME | ask PORT ADDRESS
 */
import { createSocket, type Socket } from 'node:dgram'
import { once } from 'node:events'
import { readdirSync } from 'node:fs'
import { networkInterfaces } from 'node:os'
import koffi from 'koffi'

const SEGMENTS = 10
const SEGMENT_BYTES = 1_200
/** Options as level, name, value. */
const UDP_SEGMENT = [17, 103, SEGMENT_BYTES] as const
const IP_PMTUDISC_DO = [0, 10, 2] as const
const GIVE_UP_MS = 5_000

const setsockopt = koffi.load(null).func('int setsockopt(int, int, int, void *, uint32_t)') as (
  ...args: unknown[]
) => number
const [role, port = '', argument = ''] = process.argv.slice(2)

function setOption(fd: string, [level, name, value]: readonly [number, number, number]): boolean {
  return setsockopt(Number(fd), level, name, Int32Array.of(value), 4) === 0
}

async function open(address: string, localPort: number): Promise<Socket> {
  const socket = createSocket(address.includes(':') ? 'udp6' : 'udp4').bind(localPort, address)
  await once(socket, 'listening')
  // Node.js does not expose the descriptor. Only the UDP sockets of this process accept the first option.
  const descriptors = readdirSync('/proc/self/fd').filter((fd) => setOption(fd, UDP_SEGMENT))
  if (descriptors.length === 0 || !descriptors.every((fd) => setOption(fd, IP_PMTUDISC_DO)))
    throw new Error('setsockopt failed')
  return socket
}

const train = (text: string): string => text.padEnd(SEGMENT_BYTES).repeat(SEGMENTS)

if (role === 'serve') {
  // One socket for each address, so that replies have the address that was asked as their source.
  const addresses = Object.values(networkInterfaces()).flatMap((entries = []) => entries.map(({ address }) => address))
  for (const address of new Set(addresses.filter((text) => !text.startsWith('fe80')))) {
    const socket = await open(address, Number(port))
    const received = new Map<number, number>()
    socket.on('message', (_, peer) => {
      received.set(peer.port, (received.get(peer.port) ?? 0) + 1)
      if (received.get(peer.port) === SEGMENTS) socket.send(train(argument), peer.port, peer.address)
    })
  }
} else {
  const socket = await open(argument.includes(':') ? '::' : '0.0.0.0', 0)
  setTimeout(() => process.exit(1), GIVE_UP_MS).unref()
  let received = 0
  socket.on('message', (message) => {
    if (++received < SEGMENTS) return
    console.log(message.toString().trim())
    socket.close()
  })
  socket.send(train('request'), Number(port), argument)
}
