import type { ServerResponse } from 'node:http'
import { expect, onTestFinished, test } from 'vitest'
import { EngineClient, type EngineClientOptions } from '../../../../node/host/containers/client.ts'
import { OBJECT_BYTES_MAX, ObjectSplitter, parseContainer } from '../../../../node/host/containers/messages.ts'
import { defaultSocket } from '../../../../node/host/containers/socket.ts'
import { untilPasses } from '../../../patience.ts'
import { eventLine, inspection, scriptedEngine } from './scripted-engine.ts'

function clientOf(socket: string, options: Partial<EngineClientOptions> = {}): EngineClient {
  const client = new EngineClient({ socket, timeoutMs: 120_000, ...options })
  onTestFinished(() => client.close())
  return client
}

test.each(['1.41', '1.52'])('reads an engine that accepts only API %s', async (version) => {
  const engine = await scriptedEngine(version)
  const client = clientOf(engine.socket)
  const found: unknown[] = []
  await client.ping()
  await client.list(['app=web'], (one) => found.push(one))
  found.push(await client.inspect('a'), await client.inspect('gone'))
  expect(found).toMatchObject([{ id: 'a', labels: ['app=web'] }, { name: 'a', status: 'running' }, undefined])
  expect(JSON.stringify(found)).not.toContain('secret')
  const paths = ['json?all=1&filters={"label":["app=web"]}', 'a/json', 'gone/json']
  expect(engine.requests).toEqual(['GET /_ping', ...paths.map((path) => `GET /v${version}/containers/${path}`)])
})

test.each([
  ['5.8.2', 'SIGQUIT'],
  ['4.9.4-rhel', 3],
])('finds a stopping container of Podman %s, whose stop signal is %j', async (version, StopSignal) => {
  const engine = await scriptedEngine('1.41', version)
  engine.containers = [inspection('a', { Status: 'stopping' }, { StopSignal })]
  const client = clientOf(engine.socket)
  await client.ping()
  expect(await client.inspect('a')).toMatchObject({ name: 'a', status: 'stopping', stopSignal: 3 })
})

test.each([
  [200, ['start'], 'closed the connection'],
  [500, [], 'status 500'],
])('subscribes to a Podman that sends status %i only with the first event', async (status, expected, reason) => {
  const engine = await scriptedEngine('1.41', '5.2.2')
  const client = clientOf(engine.socket)
  const actions: string[] = []
  const ended = Promise.withResolvers<Error>()
  await client.ping()
  await client.subscribe(({ action }) => actions.push(action), ended.resolve)
  await untilPasses(() => engine.events!.writeHead(status).end(eventLine('a', 'start')))
  expect((await ended.promise).message).toContain(reason)
  expect(actions).toEqual(expected)
})

test("skips exec events, translates Podman's, and reports the end of the stream", async () => {
  const engine = await scriptedEngine()
  const client = clientOf(engine.socket)
  const actions: string[] = []
  const ended = Promise.withResolvers<Error>()
  await client.ping()
  await client.subscribe(({ action }) => actions.push(action), ended.resolve)
  const sent = ['exec_start: sh', 'health_status: healthy', 'exec_die', 'died', 'remove']
  engine.events!.end(sent.map((action) => eventLine('a', action)).join(''))
  expect((await ended.promise).message).toContain('closed the connection')
  expect(actions).toEqual(['health_status', 'die', 'destroy'])
})

const MALFORMED = 'the response is malformed or too large'
test.each<[string, (response: ServerResponse) => unknown, string]>([
  ['a refusal', (to) => to.writeHead(403).end('secret'), 'the engine responded with status 403'],
  ['HTML', (to) => to.end('<html>'), MALFORMED],
  ['invalid JSON', (to) => to.end('[{secret}]'), MALFORMED],
  ['half an object', (to) => to.end('[{"Id":'), MALFORMED],
  ['an id with a path', (to) => to.end('[{"Id":"../x"}]'), MALFORMED],
  ['endless nesting', (to) => to.write(`[{"a":${'['.repeat(300_000)}`), MALFORMED],
  ['another protocol', (to) => to.socket!.end('SSH-2.0\r\n'), MALFORMED],
  ['an upgrade', (to) => to.writeHead(101, { Connection: 'upgrade', Upgrade: 'tcp' }).end(), MALFORMED],
  ['a closed connection', (to) => to.destroy(), 'the engine closed the connection'],
])('explains %s, and recovers', async (_title, respond, reason) => {
  const engine = await scriptedEngine()
  const client = clientOf(engine.socket)
  await client.ping()
  engine.respond = respond
  await expect(client.list([], () => undefined)).rejects.toHaveProperty('message', `${engine.socket}: ${reason}`)
  engine.respond = undefined
  expect(await client.inspect('a')).toBeDefined()
})

test.each<[string, (response: ServerResponse) => unknown]>([
  ['before', () => undefined],
  ['during', (to) => to.write('O')],
])('gives up on an engine that hangs %s its response', async (_title, respond) => {
  const { socket } = Object.assign(await scriptedEngine(), { respond })
  await expect(clientOf(socket, { timeoutMs: 50 }).ping()).rejects.toThrow('does not respond')
})

test('opens no connection that would start a stopped dockerd', async () => {
  const engine = await scriptedEngine()
  let isStopped = false
  const client = clientOf(engine.socket, { wouldStart: async () => isStopped })
  await client.ping()
  isStopped = true
  await client.ping()
  engine.respond = (to) => to.destroy()
  await expect(client.ping()).rejects.toThrow('docker.service is stopped')
  expect(engine.requests).toHaveLength(3)
})

test.each([
  ['unix:///srv/engine.sock', /sock/u, '/srv/engine.sock'],
  ['tcp://192.0.2.1:2375', /sock/u, '/var/run/docker.sock'],
  ['', /podman/u, '/run/podman/podman.sock'],
  ['', /none/u, '/var/run/docker.sock'],
])('chooses the socket for DOCKER_HOST=%s if %s exists', (DOCKER_HOST, existing, socket) => {
  expect(defaultSocket({ DOCKER_HOST }, (path) => existing.test(path))).toBe(socket)
})

test('splits objects at any chunk boundary, up to a size', () => {
  const objects = [{ a: '}"\\', b: [{ c: 'ü' }] }, {}]
  const splitter = new ObjectSplitter()
  expect([...Buffer.from(JSON.stringify(objects))].flatMap((byte) => splitter.push(Buffer.of(byte)))).toEqual(objects)
  expect(splitter.push(Buffer.from(`{"${'a'.repeat(OBJECT_BYTES_MAX)}`))).toBeUndefined()
})

test.each(['Health', 'Healthcheck'])('reads the health from the field %s', (field) => {
  expect(parseContainer(inspection('a', { [field]: { Status: 'unhealthy' } }))?.health).toBe('unhealthy')
})

test.each(Object.entries({ SIGQUIT: 3, winch: 28, '10': 10, 'SIGRTMIN+3': 37 }))(
  'reads the stop signal %s',
  (StopSignal, number) => {
    expect(parseContainer(inspection('a', {}, { StopSignal }))?.stopSignal).toBe(number)
  },
)
