import { chmodSync, chownSync, existsSync, readdirSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { createServer as createHttpServer, request } from 'node:http'
import { connect, createServer, type Server, type Socket } from 'node:net'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { GossipError } from '../../../../gossip/errors.ts'
import type { Routes, HttpServer } from '../../../../node/host/servers.ts'
import { controlGet, controlPost } from '../../../../node/interfaces/api/control-client.ts'
import { createControlServer } from '../../../../node/host/http/control-server.ts'
import type { EventQueries } from '../../../../node/interfaces/api/event-queries.ts'
import { type QueryHandlers, queryRoutes } from '../../../../node/interfaces/api/routes.ts'
import { NodeError } from '../../../../node/base/errors.ts'
import { untilPasses } from '../../../patience.ts'
import { scratchDirectory } from '../../../scratch.ts'
import { peer, status } from './control-fixtures.ts'

let dir: string
let socketPath: string
let endings: (() => unknown)[]

beforeEach(() => {
  dir = scratchDirectory('control')
  socketPath = join(dir, 'control.sock')
  endings = []
})
afterEach(async () => {
  for (const end of endings) await end()
})

function server(questions: Partial<QueryHandlers> = {}, more: Routes = {}): HttpServer {
  const usual = { peers: () => [peer('h1')], status: () => status() }
  const made = createControlServer(socketPath, { ...queryRoutes({ ...usual, ...questions }), ...more })
  endings.push(() => made.stop())
  return made
}

/** A Unix socket held by another process. `onConnection` defines its behavior. */
function foreignSocket(onConnection: (socket: Socket) => void): Promise<Server> {
  const held = createServer(onConnection)
  const open = new Set<Socket>()
  held.on('connection', (socket) => {
    open.add(socket)
    socket.on('error', () => {})
  })
  endings.push(() => {
    for (const socket of open) socket.destroy()
    return new Promise((resolve) => held.close(resolve))
  })
  return new Promise((resolve) => held.listen(socketPath, () => resolve(held)))
}

interface Raw {
  statusCode: number
  headers: Record<string, unknown>
  body: string
}

function send(method: string, path: string, body = ''): Promise<Raw> {
  return new Promise((resolve, reject) => {
    const sent = request({ socketPath, method, path, agent: false, headers: { 'content-type': 'application/json' } })
    sent.on('response', (response) => {
      let text = ''
      response.setEncoding('utf8')
      response.on('data', (chunk: string) => (text += chunk))
      response.on('end', () =>
        resolve({ statusCode: response.statusCode!, headers: { ...response.headers }, body: text }),
      )
    })
    sent.on('error', reject)
    sent.end(body)
  })
}

describe('the control server', () => {
  test('lets a slow action outlast the timeout that ends other requests', { tags: 'long' }, async () => {
    const { promise, resolve } = Promise.withResolvers<object>()
    const post = () => promise
    await server({}, { '/slow': { post, postMsMax: 600_000 }, '/usual': { post } }).start()
    const slow = send('POST', '/slow', '{}')
    await expect(send('POST', '/usual', '{}')).rejects.toThrow('socket hang up')
    resolve({})
    expect((await slow).statusCode).toBe(200)
  })

  test('serves peers and status to the control client', async () => {
    await server({ peers: () => [peer('h1', { self: true }), peer('h2')] }).start()
    expect(await controlGet(socketPath, '/v1/peers')).toEqual([peer('h1', { self: true }), peer('h2')])
    expect(await controlGet(socketPath, '/v1/status')).toEqual(status())
  })

  test('serves metrics as text, and reports an error if they cannot be read', async () => {
    let texts = ['dpr_up 1\n']
    const text = async () => {
      if (texts.length === 0) throw new Error('broken')
      return texts.pop()!
    }
    await server({ metrics: { contentType: 'text/plain; version=0.0.4', text } }).start()
    const answer = await send('GET', '/metrics')
    expect(answer).toMatchObject({ statusCode: 200, body: 'dpr_up 1\n' })
    expect(answer.headers['content-type']).toBe('text/plain; version=0.0.4')
    texts = []
    expect((await send('GET', '/metrics')).statusCode).toBe(500)
    expect((await send('POST', '/metrics')).statusCode).toBe(405)
  })

  test('computes a fresh response for every request', async () => {
    let uptimeMs = 0
    await server({ status: () => status({ uptimeMs: ++uptimeMs }) }).start()
    await controlGet(socketPath, '/v1/status')
    expect(await controlGet(socketPath, '/v1/status')).toMatchObject({ uptimeMs: 2 })
  })

  test('creates only its socket, with mode 0600 from the start', async () => {
    const umask = process.umask(0)
    try {
      await server().start()
    } finally {
      process.umask(umask)
    }
    expect((statSync(socketPath).mode & 0o777).toString(8)).toBe('600')
    expect(readdirSync(dir)).toEqual(['control.sock'])
  })

  test('creates its directory', async () => {
    socketPath = join(dir, 'run', 'dpr', 'control.sock')
    await server().start()
    expect(await controlGet(socketPath, '/v1/peers')).toHaveLength(1)
  })

  test('works with the longest allowed socket path', async () => {
    const long = join(dir, 'r'.repeat(94 - dir.length - 1))
    expect(long).toHaveLength(94)
    socketPath = join(long, 'control.sock')
    await server().start()
    expect(await controlGet(socketPath, '/v1/peers')).toHaveLength(1)
  })

  test.each<[name: string, method: string, path: string, statusCode: number, body: object]>([
    ['an unknown path', 'GET', '/v1/flows', 404, { error: 'not found', message: expect.stringContaining('/v1/peers') }],
    ['the root', 'GET', '/', 404, { error: 'not found' }],
    ['another method', 'POST', '/v1/status', 405, { error: 'method not allowed' }],
    ['DELETE', 'DELETE', '/v1/peers', 405, { error: 'method not allowed' }],
    ['broken percent signs', 'GET', '/%zz', 400, {}],
  ])('%s: %s %s returns %i with a JSON body', async (_name, method, path, statusCode, body) => {
    await server().start()
    const answer = await send(method, path)
    expect(answer.statusCode).toBe(statusCode)
    expect(JSON.parse(answer.body)).toMatchObject(body)
    if (statusCode === 405) expect(answer.headers['allow']).toBe('GET, HEAD')
  })

  test('rejects HEAD on streaming routes', async () => {
    let followers = 0
    const answer = () => {
      followers++
      return []
    }
    await server({ events: { answer } as unknown as EventQueries }).start()
    const refused = await send('HEAD', '/v1/events?follow=true')
    expect([refused.statusCode, refused.headers['allow'], followers]).toEqual([405, 'GET', 0])
    expect((await send('GET', '/v1/events?follow=true')).statusCode).toBe(200)
    expect((await send('HEAD', '/v1/peers')).statusCode).toBe(200)
  })

  test('rejects a body over the size limit', async () => {
    await server().start()
    expect((await send('POST', '/v1/elsewhere', JSON.stringify('x'.repeat(2_000)))).statusCode).toBe(413)
    const huge = controlPost(socketPath, '/v1/elsewhere', { text: 'x'.repeat(10_000_000) }, 300_000)
    await expect(huge).rejects.toThrow('the limit is 1024 bytes')
  })

  test('returns 500 with the message if a handler fails, and keeps running', async () => {
    let broken = true
    const failing = (): never => {
      throw new Error('no view yet')
    }
    await server({ peers: () => (broken ? failing() : []) }).start()
    const answer = await send('GET', '/v1/peers')
    expect(answer.statusCode).toBe(500)
    expect(JSON.parse(answer.body)).toEqual({ error: 'internal error', message: 'no view yet' })
    broken = false
    expect(await controlGet(socketPath, '/v1/peers')).toEqual([])
  })

  test('returns the error code and remedy of an error from any subsystem', async () => {
    const wrong = () => {
      throw new GossipError('E_GOSSIP_FACTS', 'this node’s record is refused', 'shorten its lists')
    }
    const torn = () => {
      throw new NodeError('E_INTERFACE_GONE', 'eth0 is gone')
    }
    await server({}, { '/v1/reload': { post: wrong }, '/v1/torn': { post: torn } }).start()
    const refused = { code: 'E_GOSSIP_FACTS', message: 'this node’s record is refused', remedy: 'shorten its lists' }
    expect((await send('POST', '/v1/reload', '{}')).statusCode).toBe(400)
    await expect(controlPost(socketPath, '/v1/reload')).rejects.toMatchObject(refused)
    expect((await send('POST', '/v1/torn', '{}')).statusCode).toBe(500)
    await expect(controlPost(socketPath, '/v1/torn')).rejects.toMatchObject({ code: 'E_INTERFACE_GONE' })
  })

  test('an unfinished request does not delay shutdown', async () => {
    const made = server()
    await made.start()
    const idle = connect({ path: socketPath })
    endings.push(() => idle.destroy())
    idle.on('error', () => {})
    // The unfinished request comes in one piece with a whole one, whose answer shows that the server has read both.
    idle.write(
      'GET / HTTP/1.1\r\nHost: dpr\r\n\r\nPOST / HTTP/1.1\r\nHost: dpr\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\n{',
    )
    await new Promise((resolve) => idle.once('data', resolve))
    let isStopped = false
    void made.stop().then(() => (isStopped = true))
    // Without force the stop would wait for the request's own time limit, 5 s.
    await untilPasses(() => expect(isStopped).toBe(true), { withinMs: 2_500 })
    expect(existsSync(socketPath)).toBe(false)
  })

  test('does not replace a live socket, and throws E_ALREADY_RUNNING with its path', async () => {
    await server().start()
    await expect(server().start()).rejects.toMatchObject({
      code: 'E_ALREADY_RUNNING',
      message: `a daemon is already listening on ${socketPath}`,
      remedy: expect.stringContaining('runtimeDirectory'),
    })
    expect(await controlGet(socketPath, '/v1/peers')).toHaveLength(1)
  })

  test('a stale socket is replaced', async () => {
    const cradle = join(dir, 'other')
    const dead = createServer().listen(cradle)
    await new Promise((resolve) => dead.once('listening', resolve))
    renameSync(cradle, socketPath)
    await new Promise((resolve) => dead.close(resolve))
    expect(statSync(socketPath).isSocket()).toBe(true)
    await server().start()
    expect(await controlGet(socketPath, '/v1/peers')).toHaveLength(1)
  })

  test('does not replace a file that is not a socket', async () => {
    writeFileSync(socketPath, 'mine')
    await expect(server().start()).rejects.toMatchObject({ code: 'E_FILE_EXISTS' })
    expect(statSync(socketPath).isFile()).toBe(true)
  })

  test("stop removes its own socket but not a successor's", async () => {
    const first = server()
    await first.start()
    rmSync(socketPath)
    await server().start()
    await first.stop()
    await first.stop()
    expect(await controlGet(socketPath, '/v1/peers')).toHaveLength(1)
  })

  test('throws E_FILE_UNWRITABLE if the directory cannot be created', async () => {
    writeFileSync(join(dir, 'file'), '')
    socketPath = join(dir, 'file', 'control.sock')
    await expect(server().start()).rejects.toMatchObject({ code: 'E_FILE_UNWRITABLE' })
  })
})

describe('the control client', () => {
  test.runIf(process.getuid!() === 0)(
    'rejects a socket of another user, unless that user also owns the directory (needs root)',
    async () => {
      await server({ peers: () => [] }).start()
      chownSync(socketPath, 4_711, 4_711)
      await expect(controlGet(socketPath, '/v1/peers')).rejects.toMatchObject({
        code: 'E_SOCKET_UNREACHABLE',
        message: `${socketPath} belongs to user 4711, so it is not a trusted daemon socket`,
      })
      chownSync(dir, 4_711, 4_711)
      expect(await controlGet(socketPath, '/v1/peers')).toEqual([])
    },
  )

  test('missing socket: E_SOCKET_UNREACHABLE suggests checking that the daemon is running', async () => {
    await expect(controlGet(socketPath, '/v1/peers')).rejects.toMatchObject({
      code: 'E_SOCKET_UNREACHABLE',
      exitCode: 20,
      message: `GET /v1/peers on ${socketPath}: the socket does not exist`,
      remedy: expect.stringContaining('systemctl status dpr'),
    })
  })

  test('a file that is not a socket: E_SOCKET_UNREACHABLE', async () => {
    writeFileSync(socketPath, '')
    await expect(controlGet(socketPath, '/v1/peers')).rejects.toMatchObject({ code: 'E_SOCKET_UNREACHABLE' })
  })

  test('a socket of another user: E_SOCKET_DENIED', async () => {
    await server().start()
    chmodSync(dir, 0o755)
    chmodSync(socketPath, 0o000)
    const euid = process.geteuid!()
    // Root may open everything, so it becomes nobody for a moment.
    if (euid === 0) process.seteuid!(65_534)
    try {
      await expect(controlGet(socketPath, '/v1/peers')).rejects.toMatchObject({
        code: 'E_SOCKET_DENIED',
        remedy: expect.stringContaining('root'),
      })
    } finally {
      process.seteuid!(euid)
    }
  })

  test('a daemon that accepts but never responds: E_CONTROL_FAILED after the timeout', async () => {
    await foreignSocket(() => {})
    await expect(controlGet(socketPath, '/v1/peers', 50)).rejects.toMatchObject({
      code: 'E_CONTROL_FAILED',
      message: `${socketPath} did not respond to GET /v1/peers within 50 ms`,
    })
  })

  test('a truncated response: E_CONTROL_FAILED', async () => {
    await foreignSocket((socket) => socket.end('HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n[{'))
    await expect(controlGet(socketPath, '/v1/peers')).rejects.toMatchObject({ code: 'E_CONTROL_FAILED' })
  })

  test('a response that is not HTTP: E_CONTROL_FAILED', async () => {
    await foreignSocket((socket) => socket.end('SSH-2.0-x\r\n'))
    await expect(controlGet(socketPath, '/v1/peers')).rejects.toMatchObject({ code: 'E_CONTROL_FAILED' })
  })

  test.each<[name: string, statusCode: number, body: string, message: string]>([
    ['no JSON', 200, 'hello', 'is not valid JSON'],
    ['a daemon error', 500, '{"message":"no view yet"}', 'returned status 500: no view yet'],
    ['an unknown route', 404, '{}', 'returned status 404'],
  ])('%s: E_CONTROL_FAILED reports it', async (_name, statusCode, body, message) => {
    const fake = createHttpServer((_request, response) => response.writeHead(statusCode).end(body))
    endings.push(() => new Promise((resolve) => fake.close(resolve)))
    await new Promise<void>((resolve) => fake.listen(socketPath, resolve))
    await expect(controlGet(socketPath, '/v1/peers')).rejects.toMatchObject({
      code: 'E_CONTROL_FAILED',
      message: expect.stringContaining(message),
    })
  })
})
