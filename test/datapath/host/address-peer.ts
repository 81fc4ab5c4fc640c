/**
 * `serve PORT…` listens on the wildcard address for TCP and UDP, and replies with the client's address.
 * `tcp ADDRESS PORT` and `udp ADDRESS PORT` make one request and print the reply or the error code.
 * `icmp ADDRESS` sends an echo request from a ping socket, and prints `echo` for the reply.
 */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { connect, createServer, isIPv6 } from 'node:net'

const [mode, ...rest] = process.argv.slice(2)
const plain = (address = '') => address.replace('::ffff:', '')

if (mode === 'serve') {
  for (const port of rest.map(Number)) {
    const tcp = createServer((socket) => socket.on('error', () => undefined).end(plain(socket.remoteAddress)))
    const udp = createSocket('udp6')
    udp.on('message', (_request, from) => udp.send(plain(from.address), from.port, from.address))
    await Promise.all([once(tcp.listen(port, '::'), 'listening'), once(udp.bind(port), 'listening')])
  }
  console.log('listening')
} else if (mode === 'icmp') {
  const libc = await import('../../../system/linux/libc.ts')
  const [type, domain, protocol, echoRequest] = isIPv6(rest[0]!)
    ? (['udp6', libc.AF_INET6, 58, 128] as const)
    : (['udp4', libc.AF_INET, 1, 8] as const)
  createSocket(type, () => console.log('echo'))
    .bind({ fd: libc.socket(domain, libc.SOCK_DGRAM, protocol) })
    .send(Uint8Array.of(echoRequest, 0, 0, 0, 0, 0, 0, 1), 1, rest[0])
} else {
  const [host, port] = [rest[0]!, Number(rest[1])]
  const print = (reply: unknown) => console.log(String(reply))
  const fail = (error: NodeJS.ErrnoException) => print(error.code)
  if (mode === 'tcp') connect({ host, port }).on('data', print).on('error', fail)
  else createSocket(isIPv6(host) ? 'udp6' : 'udp4', print).send('x', port, host)
}
