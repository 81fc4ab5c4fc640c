/**
 * Lab server with switchable failure modes for health check tests: HTTP on port 80 and self-signed HTTPS on port 8443.
 * The file `mood` in its directory sets the behavior of port 80: `well`, `500` or `hang`. The value `deaf-8443` closes
 * port 8443. Port 8081 answers every request with a RST.
 */
import { execFileSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { createServer } from 'node:https'
import { Server } from 'node:net'
import { join } from 'node:path'
import { labServer } from '../../lab/server/server.ts'

const LOOK_MS = 50
const host = process.env['DPR_HOST'] ?? 'host'
const directory = process.env['DPR_DIR'] ?? '.'
const file = (name: string): string => join(directory, name)

function mood(): string {
  return existsSync(file('mood')) ? readFileSync(file('mood'), 'utf8').trim() : 'well'
}

const web = labServer(host)
const [answer] = web.listeners('request')
web.removeAllListeners('request')
web.on('request', (request, response) => {
  const how = mood()
  if (how === 'hang') return
  if (how === '500') response.writeHead(500).end('not today\n')
  else answer?.call(web, request, response)
})
web.listen({ host: '0.0.0.0', port: 80, backlog: 4_096 }, () => console.log(`${host} serves`))
new Server((socket) => socket.on('data', () => socket.resetAndDestroy())).listen(8081, '0.0.0.0')

const made = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes', '-days', '2', '-subj', '/CN=lab']
execFileSync('openssl', ['req', '-x509', ...made, '-keyout', file('key.pem'), '-out', file('cert.pem')])
const pair = { key: readFileSync(file('key.pem')), cert: readFileSync(file('cert.pem')) }
const secure = createServer(pair, (_, response) => response.end(`${host}\n`))
secure.listen(8443, '0.0.0.0')
setInterval(() => {
  const deaf = existsSync(file('deaf-8443'))
  if (deaf && secure.listening) secure.close()
  else if (!deaf && !secure.listening) secure.listen(8443, '0.0.0.0')
}, LOOK_MS)
for (const name of ['SIGTERM', 'SIGINT'] as const) process.on(name, () => process.exit(0))
