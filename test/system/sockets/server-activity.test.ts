/** Reads the activity of real servers on the loopback interface. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import { expect, it, onTestFinished } from 'vitest'
import { readActivity, type Activity } from '../../../system/sockets/server-activity.ts'
import { untilPasses } from '../../patience.ts'

/** An address that no other test uses, because their sockets may have the same port and stay in TIME_WAIT for 60 s. */
const HOST = '127.0.0.61'
const ADDRESS = 0x7f00_003d
const AGE_MS = 30
/** The kernel counts in jiffies. */
const JIFFIES_MS = 20

function request(port: number, localAddress = '127.0.0.2'): Socket {
  const client = connect({ host: HOST, port, localAddress }).on('error', () => undefined)
  onTestFinished(() => void client.destroy())
  client.resume().write('request')
  return client
}

async function expectAging(port: number, type: Activity['type'], sinceMs: number): Promise<void> {
  await untilPasses(async () => {
    const found: Activity[] = []
    await readActivity([port], (one) => one.address === ADDRESS && found.push(one))
    expect(found).toMatchObject([{ port, type }])
    expect(found[0]!.ageMs).toBeGreaterThan(AGE_MS)
    expect(found[0]!.ageMs).toBeLessThan(performance.now() - sinceMs + JIFFIES_MS)
  })
}

it.each<[string, Activity['type'], host: string, (socket: Socket) => void]>([
  ['responds', 'answered', HOST, (socket) => socket.write('response')],
  ['responds on an IPv6 socket', 'answered', `::ffff:${HOST}`, (socket) => socket.write('response')],
  ['closes', 'answered', HOST, (socket) => socket.end()],
  ['only reads', 'requested', HOST, () => undefined],
])('shows the connection of a server that %s as %s', async (_, type, host, serve) => {
  const sinceMs = performance.now()
  const server = createServer((socket) => serve(socket.resume())).listen(0, host)
  onTestFinished(() => void server.close())
  await once(server, 'listening')
  const { port } = server.address() as AddressInfo
  request(port)
  // A health check is no waiting client.
  if (type === 'requested') request(port, HOST)
  await expectAging(port, type, sinceMs)
})

it('shows the closed connection of a health check in the accept queue of a stopped server', async () => {
  const script = `net.createServer().listen(0, '${HOST}', function () {
    fs.writeSync(1, String(this.address().port))
    process.kill(process.pid, 'SIGSTOP')
  })`
  const server = spawn(process.execPath, ['-e', script])
  onTestFinished(() => void server.kill('SIGKILL'))
  const port = Number(String(await once(server.stdout, 'data')))
  const sinceMs = performance.now()
  const check = request(port, HOST)
  check.end(() => check.destroy())
  await expectAging(port, 'queued', sinceMs)
})
