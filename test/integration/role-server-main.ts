/**
 * A stand-in for a database: `role-server-main.ts NAME FILE`. It answers each line on its TCP ports, and each
 * datagram on UDP port 7000, with NAME and the request. HTTP port 8008 returns 200 while FILE contains NAME.
 */
import { createSocket } from 'node:dgram'
import { readFileSync } from 'node:fs'
import { createServer as createHttpServer } from 'node:http'
import { createServer } from 'node:net'
import { createInterface } from 'node:readline'

const [name, file] = process.argv.slice(2) as [string, string]

for (const port of [5432, 7000, 7001]) {
  createServer((socket) => {
    socket.on('error', () => undefined)
    createInterface({ input: socket })
      .on('error', () => undefined)
      .on('line', (line) => socket.write(`${name}${line}\n`))
  }).listen(port)
}
const udp = createSocket('udp6', (request, { port, address }) => udp.send([name, request], port, address)).bind(7000)
createHttpServer((_, response) => response.writeHead(readFileSync(file, 'utf8') === name ? 200 : 503).end()).listen(
  8008,
)
