/**
 * The backend server of the chaos test: the lab's web server, and a UDP server for lab/load/udp-session.ts on the same
 * port. Run `node chaos-server-main.ts ADDRESS…`. The UDP server binds each address, so that it replies from the VIP.
 */
import { createSocket } from 'node:dgram'
import { labServer } from '../../lab/server/server.ts'

const host = process.env['DPR_HOST']!
const port = Number(process.env['DPR_PORT'])
const name = Buffer.from(host)

for (const address of process.argv.slice(2)) {
  const socket = createSocket(address.includes(':') ? { type: 'udp6', ipv6Only: true } : { type: 'udp4' })
  // A failed send is a lost datagram.
  socket.on('message', (message, from) => socket.send([message, name], from.port, from.address, () => undefined))
  socket.bind(port, address)
}
labServer(host).listen({ host: process.env['DPR_PUBLISHED']!.includes(':') ? '::' : '0.0.0.0', port })
