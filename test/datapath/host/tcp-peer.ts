/**
 * A continuously active TCP connection. `serve ADDRESS PORT` echoes each byte. `talk ADDRESS PORT` sends a byte, waits
 * for the echo, prints a line and repeats.
 */
import { connect, createServer } from 'node:net'

const [mode, host = '', port] = process.argv.slice(2)
if (mode === 'serve') {
  createServer((socket) => socket.pipe(socket)).listen(Number(port), host, () => console.log('listening'))
} else {
  const socket = connect({ host, port: Number(port), noDelay: true }, () => socket.write('x'))
  socket.on('data', () => {
    console.log('echo')
    setTimeout(() => socket.write('x'), 20)
  })
  socket.on('error', (error) => console.log(`error ${error.message}`))
  socket.on('close', () => console.log('closed'))
}
