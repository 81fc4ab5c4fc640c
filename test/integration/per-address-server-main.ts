/**
 * Lab server that binds a separate socket to each service address: HTTP on port 80, and UDP on port 7, which replies
 * with the host name. The files `tcp` and `udp` in its directory list the addresses, one per line. If a file is
 * missing, the server binds to all of DPR_TEST_ADDRESSES.
 */
import { createSocket, type Socket } from 'node:dgram'
import { existsSync, readFileSync } from 'node:fs'
import type { Server } from 'node:http'
import { join } from 'node:path'
import { labServer } from '../../lab/server/server.ts'

const LOOK_MS = 50
const host = process.env['DPR_HOST'] ?? 'host'
const all = process.env['DPR_TEST_ADDRESSES'] ?? ''
const sockets = new Map<string, Server | Socket>()

function wanted(protocol: string): string[] {
  const file = join(process.env['DPR_DIR'] ?? '.', protocol)
  const text = existsSync(file) ? readFileSync(file, 'utf8') : all
  return text.split(/\s+/u).filter(Boolean)
}

function listen(key: string): Server | Socket {
  const [protocol, address = ''] = key.split(' ')
  // A socket for an address that the host does not have yet is tried again.
  const gone = (): unknown => sockets.delete(key)
  if (protocol === 'tcp') return labServer(host).on('error', gone).listen(80, address)
  const socket = createSocket('udp4')
  socket.on('message', (_, client) => socket.send(host, client.port, client.address))
  return socket.on('error', gone).bind(7, address)
}

setInterval(() => {
  const keys = new Set(
    ['tcp', 'udp'].flatMap((protocol) => wanted(protocol).map((address) => `${protocol} ${address}`)),
  )
  for (const [key, socket] of sockets) {
    if (keys.has(key)) continue
    socket.close()
    sockets.delete(key)
  }
  for (const key of keys) if (!sockets.has(key)) sockets.set(key, listen(key))
}, LOOK_MS)
for (const name of ['SIGTERM', 'SIGINT'] as const) process.on(name, () => process.exit(0))
