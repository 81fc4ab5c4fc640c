/**
 * Entry point of the built-in web server. DPR_HOST sets the host name and DPR_PORT the port. DPR_WORKERS and DPR_SPEED
 * set the capacity (work.ts). With `--http2`, it also speaks HTTP/2 without TLS. The server exits on SIGTERM.
 */
import { withHttp2 } from './h2c.ts'
import { labServer } from './server.ts'

/** Longest queue of new connections, as the kernel's somaxconn in a lab's hosts: bursts of them are what is being tested. */
const BACKLOG = 4096

const host = process.env['DPR_HOST'] ?? 'host'
const port = Number(process.env['DPR_PORT'] ?? '80')
const capacity = { workers: Number(process.env['DPR_WORKERS'] ?? '1'), speed: Number(process.env['DPR_SPEED'] ?? '1') }
const http1 = labServer(host, capacity)
const server = process.argv.includes('--http2') ? withHttp2(http1) : http1
server.on('error', (error) => {
  console.error(`cannot listen on port ${port}: ${error.message}`)
  process.exit(1)
})
const family = process.env['DPR_PUBLISHED']?.includes(':') === true ? '::' : '0.0.0.0'
server.listen({ host: family, port, backlog: BACKLOG }, () => console.log(`${host} is listening on port ${port}`))
for (const name of ['SIGTERM', 'SIGINT'] as const) process.on(name, () => process.exit(0))
