/**
 * Sends HTTP requests to the addresses in its arguments, each on a new connection, until its standard input closes. It
 * prints one line per request: the server's name, or "lost" and the reason. A wrong client address counts as lost.
 */
import { connect } from 'node:net'
import { text } from 'node:stream/consumers'

const PERIOD_MS = 50
const HANG_MS = 60_000

async function request(address: string): Promise<string> {
  const startedAt = new Date().toISOString()
  const socket = connect({ host: address, port: 80, signal: AbortSignal.timeout(HANG_MS) })
  let client: string | undefined
  socket.once('connect', () => (client = socket.localAddress))
  socket.write('GET / HTTP/1.0\r\nHost: www.example.org\r\n\r\n')
  const response = await text(socket).catch(String)
  const [, name, seen] = /^HTTP\S+ 200 .*\r\n\r\n(\S+) (\S+)\n$/su.exec(response) ?? []
  return name !== undefined && seen === client ? name : `lost ${startedAt} ${address} ${JSON.stringify(response)}`
}

const timer = setInterval(() => {
  for (const address of process.argv.slice(2)) void request(address).then(console.log)
}, PERIOD_MS)
process.stdin.resume().on('end', () => clearInterval(timer))
