/**
 * Reads a JSON list of calls from standard input and makes one HTTP request for each, several at a time. Prints the name
 * of the node that answered, or the error code, for each call in order.
 */
import { connect } from 'node:net'
import { text } from 'node:stream/consumers'

export interface Call {
  from?: string
  host: string
  port: number
}

const PARALLEL = 16
const TIMEOUT_MS = 30_000

function call({ from, host, port }: Call): Promise<string> {
  return new Promise((resolve) => {
    let response = ''
    const socket = connect({ host, port, timeout: TIMEOUT_MS, ...(from !== undefined && { localAddress: from }) })
    socket.write('GET / HTTP/1.0\r\n\r\n')
    socket.on('data', (bytes) => (response += bytes.toString()))
    socket.on('timeout', () => socket.destroy(Object.assign(new Error('timeout'), { code: 'ETIMEDOUT' })))
    socket.on('error', (error: NodeJS.ErrnoException) => resolve(String(error.code)))
    socket.on('end', () => resolve(response.split('\r\n\r\n')[1]?.trim() ?? 'empty'))
  })
}

const calls = JSON.parse(await text(process.stdin)) as Call[]
const results: string[] = []
let next = 0
async function work(): Promise<void> {
  for (let i = next++; i < calls.length; i = next++) results[i] = await call(calls[i]!)
}
await Promise.all(Array.from({ length: PARALLEL }, work))
console.log(JSON.stringify(results))
