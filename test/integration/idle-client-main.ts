/**
 * Opens idle keep-alive connections, to test which clients are notified when a connection ends. Run it in a lab's
 * client namespace. `COUNT ADDRESS…` opens COUNT connections to each address. A line on standard input sends a new
 * request on every open connection, and the line `end` closes them. On every change, prints all states as a JSON array
 * of `IdleConnection`.
 */
import { connect, type Socket } from 'node:net'
import { createInterface } from 'node:readline'
import type { IdleConnection } from './idle-client.ts'

const REQUEST = 'GET / HTTP/1.1\r\nHost: x\r\n\r\n'

const [count, ...addresses] = process.argv.slice(2)
const all: IdleConnection[] = []
const sockets: Socket[] = []
const tell = (): void => console.log(JSON.stringify(all))

for (const address of addresses) for (let i = 0; i < Number(count); i++) open(address)
createInterface({ input: process.stdin }).on('line', (line) => {
  for (const socket of sockets.filter(({ writable }) => writable)) {
    if (line === 'end') socket.end()
    else socket.write(REQUEST)
  }
})

function open(address: string): void {
  const connection: IdleConnection = { address, host: '', answers: 0, end: '' }
  all.push(connection)
  const socket = connect(80, address, () => socket.write(REQUEST))
  sockets.push(socket)
  socket.on('data', (bytes) => {
    connection.host = bytes.toString('latin1').split('\r\n\r\n')[1]!.trim()
    connection.answers++
    tell()
  })
  const ended = (end: string) => (): void => {
    connection.end ||= end
    tell()
  }
  socket.on('end', ended('FIN'))
  socket.on('error', (error: NodeJS.ErrnoException) => ended(error.code ?? 'error')())
}
