/**
 * A reverse proxy with a route for one name. Usage: CERT KEY PORT=BEHAVIOR...
 *
 * A behavior is what other names get: a status, `close`, or `refuse` for the TLS handshake. `redirect` redirects every
 * name, and `plain` speaks HTTP on a TLS port.
 */
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer, type RequestListener } from 'node:http'
import { createServer as createTlsServer } from 'node:https'
import { createSecureContext } from 'node:tls'

const SITE = 'www.example.org'
const [certFile, keyFile, ...ports] = process.argv.slice(2)
const identity = { cert: readFileSync(certFile!), key: readFileSync(keyFile!) }

for (const [port, behavior] of ports.map((text) => text.split('='))) {
  const respond: RequestListener = ({ headers, socket }, response) => {
    if (behavior === 'redirect') response.writeHead(308, { location: `https://${headers.host}/` }).end()
    else if (headers.host === SITE || behavior === 'plain') response.end()
    else if (behavior === 'close') socket.destroy()
    else response.writeHead(Number(behavior)).end()
  }
  const server =
    port === '80' || behavior === 'plain'
      ? createServer(respond)
      : createTlsServer(
          behavior === 'refuse'
            ? { SNICallback: (name, done) => done(null, createSecureContext(name === SITE ? identity : {})) }
            : identity,
          respond,
        )
  await once(server.listen(Number(port)), 'listening')
}
console.log('listening')
