/**
 * Writes to PostgreSQL on new connections and on one pooled connection, and prints each outcome as
 * a JSON line. Arguments: host, port, the SQL statement, whose first column must be the server's name, and the login
 * timeout in ms, or 0.
 */
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'

export interface Write {
  kind: 'new' | 'pooled'
  beganMs: number
  endedMs: number
  /** The server's name, or `read-only`, `refused`, `closed` or another error. */
  outcome: string
}

const PAUSE_MS = 100
/** PostgreSQL forks a process for each connection. */
const CONNECT_EVERY_MS = 400
const [host, port, statement, timeoutMs] = process.argv.slice(2) as [string, string, string, string]

/** Frames a message of protocol 3.0. The startup message has no type. */
function message(type: string, body: string): Buffer {
  const bytes = Buffer.from(`${type}    ${body}`, 'latin1')
  bytes.writeUInt32BE(bytes.length - type.length, type.length)
  return bytes
}

/** Sends a message and reads until the server is ready. @returns the first column of the row, if there is one */
async function exchange(socket: Socket, request: Buffer): Promise<string> {
  let [pending, value] = [Buffer.alloc(0), '']
  socket.write(request)
  for await (const chunk of socket.iterator({ destroyOnReturn: false })) {
    pending = Buffer.concat([pending, chunk as Buffer])
    while (pending.length >= 5 && pending.length > pending.readUInt32BE(1)) {
      const end = 1 + pending.readUInt32BE(1)
      const [type, body] = [String.fromCharCode(pending[0]!), pending.toString('latin1', 5, end)]
      pending = pending.subarray(end)
      if (type === 'Z') return value
      if (type === 'D') value = body.slice(6)
      if (type === 'E' && !body.includes('\0C25006')) throw new Error('error')
      if (type === 'E') value = 'read-only'
    }
  }
  throw new Error('closed')
}

async function open(): Promise<Socket> {
  const socket = connect({ host, port: Number(port), timeout: Number(timeoutMs) }).on('error', () => undefined)
  socket.on('timeout', () => socket.destroy(new Error('timeout')))
  await once(socket, 'connect')
  await exchange(socket, message('', '\0\x03\0\0user\0postgres\0\0'))
  return socket.setTimeout(0)
}

/** @returns the connection if it can be used again */
async function write(kind: Write['kind'], given?: Socket): Promise<Socket | undefined> {
  const beganMs = Date.now()
  const print = (outcome: string) => console.log(JSON.stringify({ kind, beganMs, endedMs: Date.now(), outcome }))
  try {
    const socket = given ?? (await open())
    print(await exchange(socket, message('Q', `${statement}\0`)))
    return socket
  } catch (error) {
    const { code, message: text } = error as NodeJS.ErrnoException
    print(code === 'ECONNREFUSED' ? 'refused' : code === undefined ? text : 'closed')
    return undefined
  }
}

setInterval(() => void write('new').then((socket) => socket?.end(message('X', ''))), CONNECT_EVERY_MS)
for (let pooled: Socket | undefined; ; await sleep(PAUSE_MS)) pooled = await write('pooled', pooled)
