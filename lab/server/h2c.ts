/** Adds HTTP/2 without TLS to the lab's web server, on the same port, as a gRPC server would speak it. */
import type { IncomingMessage, Server as HttpServer, ServerResponse } from 'node:http'
import { createServer as createHttp2Server } from 'node:http2'
import { createServer, type Server } from 'node:net'

/** Returns a server that passes each connection to `http1`, or its HTTP/2 requests to the same handler. */
export function withHttp2(http1: HttpServer): Server {
  const http2 = createHttp2Server((request, response) => {
    http1.emit('request', request as unknown as IncomingMessage, response as unknown as ServerResponse)
  })
  return createServer({ noDelay: true }, (socket) => {
    socket.on('error', () => undefined)
    socket.once('readable', () => {
      const first = socket.read() as Buffer | null
      if (first === null) return
      socket.unshift(first)
      const server = first.toString('latin1', 0, 3) === 'PRI' ? http2 : http1
      server.emit('connection', socket)
    })
  })
}
