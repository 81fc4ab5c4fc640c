/**
 * A server for edge cases that runs next to the lab's web server, and its client programs. TCP port 7000 runs the
 * command in the first line of each connection. UDP port 7001 replies with the receiving host and what it received.
 */
import { NGINX_SERVER } from './nginx.ts'

export const TCP_PORT = 7_000
export const UDP_PORT = 7_001
export const REPLY_BYTES = 300_000
/** File in the server's work directory, with a byte for each connection that a client reset. */
export const RESETS_FILE = 'resets'

const SERVER = `
const net = require('node:net'), fs = require('node:fs')
const { createHash } = require('node:crypto')
const { DPR_HOST: host, DPR_DIR: dir } = process.env
net.createServer({ allowHalfOpen: true }, (socket) => {
  socket.on('error', () => fs.appendFileSync(dir + '/${RESETS_FILE}', '.'))
  socket.once('data', (line) => {
    const wish = line.toString().trim()
    if (wish === 'close') socket.end(host + '\\n')
    else socket.write(host + '\\n')
    if (wish === 'reset') socket.once('data', () => socket.resetAndDestroy())
    // Half-closed: only after the client has ended does the server say most of what it has to say, slowly.
    if (wish === 'half') socket.on('end', () => {
      let left = 10
      const timer = setInterval(() => {
        socket.write(Buffer.alloc(${REPLY_BYTES / 10}, left))
        if (--left === 0) { clearInterval(timer); socket.end() }
      }, 50)
    })
    socket.resume()
  })
}).listen(${TCP_PORT})
const udp = require('node:dgram').createSocket('udp4')
udp.on('message', (bytes, { address, port }) => {
  udp.send(host + ' ' + createHash('sha256').update(bytes).digest('hex'), port, address)
})
// Answers must come from the address that was asked: the only published one that this test asks.
udp.bind(${UDP_PORT}, process.argv[1])
`

/** Server for `labUp({ server })`. */
export function oddServer(address: string): string {
  return [
    // The VIP is on lo only once the daemon runs: binding is tried until then.
    `until ${process.execPath} -e '${SERVER.replaceAll("'", `'"'"'`)}' ${address} 2>/dev/null; do sleep 0.1; done &`,
    NGINX_SERVER,
  ].join('\n')
}

/** Time for which a client tries to use ports again that its kernel still holds, ms. */
const REUSE_MS = 40_000

/** Result of one connection: the host that answered, the bytes of its answer, and how the connection ended. */
export interface Outcome {
  host: string
  bytes: number
  end: string
}

export const TCP_CLIENT = `
const net = require('node:net')
const { address, wish, ports, one } = JSON.parse(process.argv[1])
const talk = (localPort) => new Promise((resolve) => {
  const socket = net.connect({ host: address, port: ${TCP_PORT}, localPort, allowHalfOpen: wish === 'half' })
  let host = '', bytes = 0, end = 'end'
  socket.on('connect', () => socket.write(wish + '\\n'))
  socket.on('data', (data) => {
    bytes += data.length
    if (host !== '') return
    host = data.toString('latin1').split('\\n')[0]
    if (wish === 'half') socket.end()
    if (wish === 'reset') socket.write('now')
    if (wish === 'abort') socket.resetAndDestroy()
  })
  socket.on('end', () => socket.end())
  socket.on('error', ({ code }) => (end = code))
  socket.on('close', () => resolve({ host, bytes, end }))
  setTimeout(() => { end = 'timeout'; socket.destroy() }, 15_000).unref()
})
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms))
const run = async () => {
  if (!one) return await Promise.all(ports.map(talk))
  const all = []
  const endMs = performance.now() + ${REUSE_MS}
  for (const port of ports) {
    // The server closes first, so TIME_WAIT is its; here, the last ACK may still be missing.
    let outcome = await talk(port)
    while (outcome.end === 'EADDRNOTAVAIL' && performance.now() < endMs) {
      await pause(10)
      outcome = await talk(port)
    }
    all.push(outcome)
  }
  return all
}
run().then((all) => console.log(JSON.stringify(all)))`

/** Program that binds the ports, says "ready", and prints what each got: [host, hash]. */
export const UDP_LISTENER = `
const { createSocket } = require('node:dgram')
const ports = JSON.parse(process.argv[1])
const got = new Map()
let bound = 0
for (const port of ports) {
  const socket = createSocket('udp4')
  socket.on('message', (bytes, from) => {
    got.set(port, { answer: bytes.toString(), from: from.address })
    if (got.size === ports.length) done()
  })
  socket.bind(port, () => { if (++bound === ports.length) console.log('ready') })
}
const done = () => { console.log(JSON.stringify([...got])); process.exit() }
setTimeout(done, 60_000)`
