/**
 * Sends a request twice from one connected socket, and prints the first line of each reply of udp-server-main.ts:
 *
 *     udp-client-main.ts ADDRESS PORT TIMEOUT_MS REQUEST
 *
 * The first request creates the flow, the second uses it. Nothing is retransmitted, so a lost datagram shows.
 */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { isIPv6 } from 'node:net'

const [address = '', port, timeoutMs, request = ''] = process.argv.slice(2)
const socket = createSocket(isIPv6(address) ? 'udp6' : 'udp4')
socket.connect(Number(port), address)
await once(socket, 'connect')
try {
  for (let i = 0; i < 2; i++) {
    socket.send(request)
    const [reply] = await once(socket, 'message', { signal: AbortSignal.timeout(Number(timeoutMs)) })
    const [answer, echo] = String(reply).split('\n')
    process.stdout.write(`${echo === request ? answer : 'corrupted reply'}\n`)
  }
} catch (error) {
  process.stdout.write(`no reply: ${(error as NodeJS.ErrnoException).code}\n`)
}
socket.close()
