/**
 * The backend server in a flood benchmark. It reads a line with a byte count, reads that many bytes, replies with its
 * host name and their SHA-256, and closes the connection. The lab sets DPR_HOST.
 */
import { createHash } from 'node:crypto'
import { createServer } from 'node:net'

const host = process.env['DPR_HOST']
const BACKLOG = 4_096

createServer((socket) => {
  const hash = createHash('sha256')
  let head = ''
  let left = -1
  socket.on('error', () => undefined)
  socket.on('data', (chunk: Buffer) => {
    let body = chunk
    if (left < 0) {
      head += chunk.toString('latin1')
      const end = head.indexOf('\n')
      if (end < 0) return
      left = Number(head.slice(0, end))
      body = Buffer.from(head.slice(end + 1), 'latin1')
      socket.write(`${host}\n`)
    }
    hash.update(body)
    left -= body.length
    if (left <= 0) socket.end(`${hash.digest('hex')}\n`)
  })
}).listen({ port: 80, host: '0.0.0.0', backlog: BACKLOG })
