/**
 * UDP servers for the matrix:  udp-server-main.ts NAME ADDRESS/PORT…
 *
 * Each socket replies with `NAME CLIENT\n` followed by the request. A request `call ADDRESS PORT` makes it send first:
 * it sends a datagram to that peer from its own port, as NTP and SIP servers do, and replies once the peer has answered.
 */
import { createSocket, type RemoteInfo } from 'node:dgram'
import { isIPv6 } from 'node:net'

const [name, ...endpoints] = process.argv.slice(2)

function serve(address: string, port: number): void {
  const socket = createSocket(isIPv6(address) ? { type: 'udp6', ipv6Only: true } : { type: 'udp4' })
  /** Requests that wait for a peer, by the peer's address and port. */
  const calls = new Map<string, (() => void)[]>()
  const reply = (request: Buffer, client: RemoteInfo): void =>
    socket.send([`${name} ${client.address}\n`, request], client.port, client.address)
  socket.on('message', (request, from) => {
    const waiting = calls.get(`${from.address} ${from.port}`)
    if (waiting !== undefined) return waiting.shift()?.()
    const [verb, peer = '', peerPort] = request.toString('latin1').split(' ')
    if (verb !== 'call') return reply(request, from)
    const key = `${peer} ${peerPort}`
    calls.set(key, [...(calls.get(key) ?? []), () => reply(request, from)])
    socket.send('hello', Number(peerPort), peer)
  })
  socket.bind(port, address)
}

for (const endpoint of endpoints) {
  const [address, port] = endpoint.split('/')
  serve(address!, Number(port))
}
