/** Servers that repeat each request in an error, as Redis does for an unknown command. Usage: TCP-AND-UDP-PORT HTTP-PORT */
import { createSocket } from 'node:dgram'
import { createServer as createHttpServer } from 'node:http'
import { createServer } from 'node:net'

const [port, httpPort] = process.argv.slice(2).map(Number)
const complaint = (request: Buffer): Buffer =>
  request[0] === 0 ? request : Buffer.from(`-ERR unknown command '${request.toString().toUpperCase()}'`)

createServer((socket) =>
  socket.on('error', () => undefined).on('data', (data: Buffer) => socket.end(complaint(data))),
).listen(port)
const udp = createSocket('udp4', (data, from) => udp.send(complaint(data), from.port, from.address)).bind(port)
createHttpServer(({ url = '', headers }, response) => {
  if (url.startsWith('/load')) response.end(url)
  else {
    const errors = [{ code: 1, message: `${url} ${headers.authorization}` }]
    response.writeHead(400, { 'content-type': 'application/json' }).end(JSON.stringify({ errors }))
  }
}).listen(httpPort)
