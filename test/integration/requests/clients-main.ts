/** Runs clients until it is killed. Usage: clients-main.ts JSON, a list of `Clients`. */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import * as http from 'node:http'
import * as http2 from 'node:http2'
import * as https from 'node:https'
import { connect, isIPv6 } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'

export interface Clients {
  kind: keyof typeof KINDS
  address: string
  port: number
  count: number
}

process.env['NODE_TLS_REJECT_UNAUTHORIZED'] = '0'

async function get(url: string, options: https.RequestOptions = {}): Promise<void> {
  const request = (url.startsWith('https') ? https : http).get(url, { agent: false, ...options })
  const [response] = await once(request, 'response')
  await once(response.resume(), 'end')
}

const getByH2 = (session: http2.ClientHttp2Session, path: string) =>
  once(session.request({ ':path': path }).resume(), 'end')

async function forever(step: () => Promise<unknown>): Promise<void> {
  for (;;) await step()
}

const KINDS = {
  http: (at: string) => forever(() => get(`http://${at}/slow`)),
  tls13: (at: string) => forever(() => get(`https://${at}/slow`)),
  tls12: (at: string) => forever(() => get(`https://${at}/slow`, { maxVersion: 'TLSv1.2' })),
  resumed: (at: string, agent = new https.Agent()) => forever(() => get(`https://${at}/slow`, { agent })),
  h2: (at: string) =>
    forever(async () => {
      const session = http2.connect(`https://${at}`)
      await getByH2(session, '/slow')
      session.close()
    }),
  keptH2: (at: string, session = http2.connect(`https://${at}`)) => forever(() => getByH2(session, '/slow')),
  async grpc(at: string) {
    const session = http2.connect(`https://${at}`)
    await forever(() => {
      void getByH2(session, '/slow')
      return sleep(Math.random() * 60)
    })
  },
  greeted: (at: string) =>
    forever(async () => {
      const { hostname, port } = new URL(`tcp://${at}`)
      const socket = connect(Number(port), hostname)
      await once(socket, 'data')
      socket.end()
    }),
  async udp(at: string) {
    const { hostname, port } = new URL(`udp://${at}`)
    const socket = createSocket(hostname.startsWith('[') ? 'udp6' : 'udp4')
    await forever(() => {
      socket.send('question', Number(port), hostname.replaceAll(/[[\]]/gu, ''))
      return once(socket, 'message')
    })
  },
  async idleH2(at: string) {
    const session = http2.connect(`https://${at}`)
    await getByH2(session, '/')
    // One ping at a time: after a stall, two would share a TLS record, which looks like a request.
    await forever(() => sleep(300).then(() => new Promise((resolve) => session.ping(resolve))))
  },
  webSocket: (at: string) => once(new WebSocket(`wss://${at}/ws`), 'open'),
  poll: (at: string) => get(`https://${at}/poll`),
  download: (at: string) => get(`https://${at}/download`),
  slowUpload: (at: string, agent = new https.Agent({ keepAlive: true })) =>
    forever(async () => {
      const request = https.request(`https://${at}/`, { method: 'POST', agent, headers: { 'content-length': 3 } })
      request.flushHeaders()
      for (const byte of 'abc') await sleep(400).then(() => request.write(byte))
      const [response] = await once(request.end(), 'response')
      await once(response.resume(), 'end')
    }),
}

for (const { kind, address, port, count } of JSON.parse(process.argv[2]!) as Clients[]) {
  for (let i = 0; i < count; i++) void KINDS[kind](`${isIPv6(address) ? `[${address}]` : address}:${port}`)
}
