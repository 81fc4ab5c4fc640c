/**
 * The application behind the web servers. Usage: application-main.ts TCP_PORT [UDP_PORT GREETING_PORT]
 *
 *     /slow  answered after 200 ms, as is every datagram      /poll      never answered
 *     /ws    a WebSocket that pings                           /download  endless, 400 kB/s
 *
 * At the third port, the server speaks first, after 200 ms.
 */
import { createHash } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { createServer } from 'node:http'
import { createServer as createTcpServer } from 'node:net'

const SLOW_MS = 200
const [tcpPort, udpPort, greetingPort] = process.argv.slice(2).map(Number)

createServer({ requestTimeout: 0 }, (request, response) => {
  request.resume().on('end', () => {
    if (request.url === '/slow') setTimeout(() => response.end('slow\n'), SLOW_MS)
    else if (request.url === '/download') {
      const timer = setInterval(() => response.write(Buffer.alloc(40_000)), 100)
      response.on('close', () => clearInterval(timer))
    } else if (request.url !== '/poll') response.end('fast\n')
  })
})
  .on('upgrade', ({ headers }, socket) => {
    const accept = createHash('sha1').update(`${headers['sec-websocket-key']}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`)
    socket.write('HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: upgrade\r\n')
    socket.write(`Sec-WebSocket-Accept: ${accept.digest('base64')}\r\n\r\n`)
    // One ping at a time: after a stall, two pongs would share a TLS record, which looks like a request.
    const ping = () => void setTimeout(() => socket.write(Uint8Array.of(0x89, 4, 1, 2, 3, 4)), 300)
    socket.on('data', ping).on('error', () => socket.destroy())
    ping()
  })
  .listen(tcpPort)

if (udpPort !== undefined) {
  const socket = createSocket('udp6', (datagram, { port, address }) => {
    setTimeout(() => socket.send(datagram, port, address), SLOW_MS)
  })
  socket.bind(udpPort)
  createTcpServer((client) => {
    client.resume().on('error', () => undefined)
    setTimeout(() => client.write('220 mail.example.org ESMTP\r\n'), SLOW_MS)
  }).listen(greetingPort)
}
