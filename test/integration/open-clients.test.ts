/** No client of the console, the control API or the metrics delays the daemon's exit. */
import { once } from 'node:events'
import { connect } from 'node:net'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { ConsoleAddressJson } from '../../node/base/schema/cluster-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { startTicksOf } from '../../system/linux/process-start.ts'
import { runDpr } from '../cli/run-dpr.ts'
import { startedNode, stopNode, SUPERVISED } from './hosts.ts'

const NAME = `open${process.pid}`
const [CONSOLE, METRICS] = [9_601, 9_602]
/** Sends each request on a connection of its own, reads no response, and closes nothing. */
const CLIENTS = `const sent = JSON.parse(process.argv[1]).map(([to, text]) => new Promise((resolve) => {
    const socket = require('node:net').connect(to).on('error', () => {}).pause()
    socket.write(text, resolve)
  }))
  Promise.all(sent).then(() => console.log('sent'))
  setInterval(() => {}, 1_000)`

let lab: Lab

beforeAll(async () => {
  const h1 = { console: { listen: `127.0.0.1:${CONSOLE}` }, metrics: { listen: `127.0.0.1:${METRICS}` } }
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 1, daemons: false, overrides: { h1 } })
})
afterAll(() => labDown(NAME))

async function withClients() {
  const daemon = await startedNode(lab, 'h1', { wrapper: SUPERVISED })
  const { socket } = lab.paths('h1')
  const token = (await controlGet<ConsoleAddressJson>(socket, '/v1/console')).url.split('=')[1]!
  const head = (line: string) => `${line} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer ${token}\r\n`
  const get = (path: string) => `${head(`GET ${path}`)}\r\n`
  const unfinished = [
    '',
    head('GET /'),
    `${head('POST /v1/drain')}Content-Type: application/json\r\nContent-Length: 9\r\n\r\n{`,
  ]
  const trace = `/v1/trace?client=10.9.0.9:1&published=${lab.host('h1').published[0]}:80&follow=3600`
  const streams = ['/v1/events?follow=true', '/v1/cluster/events?follow=true', '/v1/cluster/live', trace]
  const requests = [
    [{ path: socket }, [...streams.map(get), get('/metrics').repeat(20)]],
    [{ host: '127.0.0.1', port: CONSOLE }, ['/live', '/v1/cluster/events?follow=true', '/about'].map(get)],
    [{ host: '127.0.0.1', port: METRICS }, [get('/metrics').repeat(200)]],
  ] as const
  const all = requests.flatMap(([to, texts]) => [...texts, ...unfinished].map((text) => [to, text]))
  const clients = lab.spawn('h1', [process.execPath, '-e', CLIENTS, JSON.stringify(all)])
  onTestFinished(() => void clients.kill())
  await once(clients.stdout!, 'data')
  // The daemon has begun to serve the earlier requests when it answers this one.
  const last = connect(socket).on('error', () => undefined)
  last.write(get('/v1/cluster/live'))
  await once(last, 'data')
  return daemon
}

// The streams never end, so a cleanup step that waits for one times out, and the daemon exits with an error.
it('a restart closes all connections', async () => {
  const daemon = await withClients()
  expect(await stopNode(daemon), daemon.stderr()).toEqual({ code: 0, signal: null })
})

it('a stop closes all connections, and dpr node stop returns only after the process has ended', async () => {
  const daemon = await withClients()
  const stop = await runDpr(['node', 'stop', '--no-drain', '--socket', lab.paths('h1').socket])
  expect(startTicksOf(daemon.pid)).toBeUndefined()
  expect(stop.stdout).toContain('daemon stopped')
  expect(await daemon.ended, daemon.stderr()).toEqual({ code: 80, signal: null })
})
