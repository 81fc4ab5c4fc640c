/** The web check against real servers on loopback. A fake clock makes response times independent of the machine. */
import { execFileSync } from 'node:child_process'
import { getEventListeners, once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer as createHttp, type RequestListener, type ServerResponse } from 'node:http'
import { createServer as createHttps } from 'node:https'
import { createServer, type AddressInfo, Server, type Socket } from 'node:net'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { createSecureContext, type TLSSocket } from 'node:tls'
import { beforeAll, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { HANDSHAKE_EVERY_MS, type CheckSpec } from '../../../../node/host/checks/check-basics.ts'
import { WebCheck } from '../../../../node/host/checks/web-check.ts'
import { DAY_MS, issue } from '../../../certificates.ts'
import { temporaryDirectory } from '../../../temporary.ts'

const WAY = { address: '127.0.0.1', localAddress: '127.0.0.1' }
const SITE = 'www.example'
/** For checks that end by their timeout. */
const SHORT = { timeoutMs: 50 }
const PATIENT = { timeout: 300_000 }
const directory = temporaryDirectory('web-check')
const tlsPorts = new Set<number>()
let identity: { key: Buffer; cert: Buffer }
let nowMs: number
let stopped: AbortController
let web: WebCheck

beforeAll(() => {
  const [key, cert] = [join(directory, 'key.pem'), join(directory, 'cert.pem')]
  const subject = ['-subj', '/CN=site', '-addext', `subjectAltName=DNS:*.example.org,DNS:${SITE}`]
  const made = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes', '-days', '2']
  execFileSync('openssl', ['req', '-x509', ...made, ...subject, '-keyout', key, '-out', cert], { stdio: 'ignore' })
  identity = { key: readFileSync(key), cert: readFileSync(cert) }
})
beforeEach(() => {
  nowMs = 0
  tlsPorts.clear()
  stopped = new AbortController()
  const schemeOf = (_: unknown, port: number) => (tlsPorts.has(port) ? 'https' : 'http')
  web = new WebCheck({ signal: stopped.signal, now: () => nowMs, schemeOf })
  return () => stopped.abort()
})

async function listening(server: Server): Promise<number> {
  server.on('connection', (socket: Socket) => socket.on('error', () => undefined))
  onTestFinished(() => void server.close())
  await once(server.listen(0, WAY.address), 'listening')
  return (server.address() as AddressInfo).port
}

const http = (listener: RequestListener) => listening(createHttp(listener))

async function https(options: object, listener: RequestListener): Promise<number> {
  const port = await listening(createHttps(options, listener))
  tlsPorts.add(port)
  return port
}

function checkNow(port: number, spec: Partial<CheckSpec> = {}) {
  const usual = { path: '/', intervalMs: 1_000, timeoutMs: PATIENT.timeout, rise: 2, fall: 2, insecure: false }
  return web.run({ type: 'web', ...usual, ...spec }, WAY, port, new AbortController().signal)
}

/** Checks when no earlier result stands in. */
function check(port: number, spec: Partial<CheckSpec> = {}) {
  nowMs += 60_000
  return checkNow(port, spec)
}

it.each([200, 204, 301, 400, 401, 403, 404, 421, 429, 501, 505])('status %s passes', async (status) => {
  const port = await http((_, response) => response.writeHead(status).end())
  expect(await check(port)).toEqual({ outcome: 'passed', answer: `status ${status}`, response: { status } })
})

it.each([500, 502, 503, 504])('status %s fails', async (status) => {
  const port = await http((_, response) => response.writeHead(status).end())
  expect(await check(port)).toEqual({ outcome: 'failed', why: `status ${status}` })
})

it.each<[string, (socket: Socket) => void, string | number]>([
  ['speaks another protocol', (socket) => socket.end('SSH-2.0-OpenSSH_9.2\r\n'), 'not-http'],
  ['closes without a response', (socket) => socket.once('data', () => socket.end()), 'closed'],
  ['resets', (socket) => socket.once('data', () => socket.resetAndDestroy()), 'closed'],
  ['switches protocols', (socket) => socket.write('HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: a\r\n\r\n'), 101],
  ['sends headers and an endless body', (socket) => socket.write('HTTP/1.1 200 OK\r\n\r\n'), 200],
])('a server that %s passes', async (_, speak, status) => {
  expect(await check(await listening(createServer(speak)))).toMatchObject({ outcome: 'passed', response: { status } })
})

it('follows redirects within the site to the application, and no others', async () => {
  let location = '/app?a=1'
  const seen: string[] = []
  const port = await http(({ url, headers }, response) => {
    seen.push(`${headers.host?.replace(/:\d+/u, '')}${url}`)
    response.writeHead(url === '/' ? 302 : 502, { location }).end()
  })
  expect(await check(port)).toEqual({ outcome: 'failed', why: 'status 502' })
  location = `http://${SITE}:${port}/${Buffer.from('ü').toString('latin1')}`
  expect(await check(port, { host: 'example' })).toEqual({ outcome: 'failed', why: 'status 502' })
  expect(seen.splice(0)).toEqual(['127.0.0.1/', '127.0.0.1/app?a=1', 'example/', `${SITE}/%C3%BC`])
  const others = [`https://${SITE}/`, `http://${SITE}:1/app`, `http://sso.example:${port}/app`, 'http://[', '/']
  for (location of others) {
    expect(await check(port, { host: SITE }), location).toEqual({
      outcome: 'passed',
      answer: 'status 302',
      response: { status: 302 },
    })
  }
  expect(seen).toHaveLength(others.length)
})

it('gives up on endless redirects, and passes', async () => {
  let requests = 0
  const port = await http((_, response) => response.writeHead(302, { location: `/${++requests}` }).end())
  expect(await check(port)).toEqual({ outcome: 'passed', answer: 'status 302', response: { status: 302 } })
  expect(requests).toBe(4)
})

it('finds the virtual host by the name in the certificate, on every port', async () => {
  const site: RequestListener = ({ headers }, response) =>
    response.writeHead(headers.host?.startsWith(`${SITE}:`) === true ? 502 : 200).end()
  const [plain, secure] = [await http(site), await https(identity, site)]
  expect(await check(secure)).toMatchObject({ outcome: 'failed', why: 'status 502' })
  expect(await check(plain)).toEqual({ outcome: 'failed', why: 'status 502' })
  expect(await check(secure, { host: 'other.example' }), 'a configured name wins').toMatchObject({ outcome: 'passed' })
})

it('passes with advice if TLS needs a name, and sees the application once it has one', async () => {
  const SNICallback = (_: string, done: (error: null, context: object) => void) =>
    done(null, createSecureContext(identity))
  const port = await https({ SNICallback }, ({ socket }, response) =>
    response.writeHead((socket as TLSSocket).servername === SITE ? 502 : 200).end(),
  )
  expect(await check(port)).toEqual({
    outcome: 'passed',
    answer: expect.stringContaining('set `host`') as string,
    response: { status: 'tls-failed' },
  })
  expect(await check(port, { host: SITE })).toMatchObject({ outcome: 'failed', why: 'status 502' })
})

it('a server that hangs fails, and only one request stays open', async () => {
  const open = new Set<Socket>()
  const hang = (socket: Socket) => open.add(socket.resume().on('close', () => open.delete(socket)))
  const port = await listening(createServer(hang))
  for (let i = 0; i < 4; i++)
    expect(await check(port, SHORT)).toEqual({ outcome: 'failed', why: 'timed out after 50 ms', isTimeout: true })
  await vi.waitFor(() => expect(open.size).toBeLessThanOrEqual(1), PATIENT)
  stopped.abort()
  await vi.waitFor(() => expect(open.size).toBe(0), PATIENT)
})

it('an overloaded server that responds after the timeout gets more time', { tags: 'long' }, async () => {
  const waiting: ServerResponse[] = []
  const port = await http((_, response) => void waiting.push(response))
  const next = () => vi.waitFor(() => waiting.shift() ?? expect.fail('no request'), PATIENT)
  expect(await check(port, SHORT)).toMatchObject({ outcome: 'failed' })
  const first = await next()
  nowMs += 8_000
  await once(first.end().req.socket, 'close')
  const result = check(port, SHORT)
  const second = await next()
  await sleep(4 * SHORT.timeoutMs)
  second.end()
  expect(await result).toEqual({ outcome: 'passed', answer: 'status 200', response: { status: 200 } })
})

it('requests an expensive page rarely, but notices a closed port at once', async () => {
  let requests = 0
  const server = createHttp((_, response) => {
    requests++
    nowMs += 300
    response.end()
  })
  const port = await listening(server)
  for (let second = 0; second < 60; second++) {
    nowMs = second * 1_000
    expect(await checkNow(port)).toMatchObject({ outcome: 'passed' })
  }
  expect(requests).toBe(10)
  server.close()
  expect(await checkNow(port)).toMatchObject({ outcome: 'refused' })
  await vi.waitFor(() => expect(getEventListeners(stopped.signal, 'abort')).toEqual([]), PATIENT)
})

it('backs off after two slow responses, so that it does not add to an overload', async () => {
  const seconds: number[] = []
  const port = await http((_, response) => {
    seconds.push(nowMs / 1_000)
    nowMs += nowMs < 5_000 ? 10 : 300
    response.end()
  })
  for (let second = 0; second < 15; second++) {
    nowMs = second * 1_000
    await checkNow(port)
  }
  expect(seconds).toEqual([0, 1, 2, 3, 4, 5, 6, 12])
})

it('checks that reach one server by several addresses share a request', async () => {
  let requests = 0
  const port = await http((_, response) => response.writeHead(++requests === 1 ? 200 : 503).end())
  const results = [...(await Promise.all([checkNow(port), checkNow(port)])), await checkNow(port)]
  expect(results.map(({ outcome }) => outcome)).toEqual(['passed', 'passed', 'passed'])
  nowMs += 900
  expect(await checkNow(port)).toMatchObject({ outcome: 'failed' })
})

it.each([
  ['TLSv1.2', 'tls-failed'],
  ['TLSv1.3', 'closed'],
])('a %s server that requires a client certificate is always %s', async (maxVersion, status) => {
  const port = await https({ ...identity, maxVersion, requestCert: true }, (_, response) => response.end())
  for (let i = 0; i < 3; i++) expect(await check(port)).toMatchObject({ outcome: 'passed', response: { status } })
})

it('TLS ports with different certificates each keep their name', async () => {
  const identities = [identity, issue(directory, 'other.example', [-1, 1])]
  const ports = await Promise.all(identities.map((one) => https(one, (_, response) => response.end())))
  for (const at of [0, 1, 0, 1])
    expect(await check(ports[at]!)).toMatchObject({ response: { guessedName: [SITE, 'other.example'][at] } })
})

it('addresses that share a target use one Host header, but a name has its own target', async () => {
  const seen: unknown[] = []
  const port = await http(({ headers }, response) => response.end(String(seen.push(headers.host))))
  for (const host of ['192.0.2.1', '192.0.2.2']) await check(port, { host })
  await checkNow(port, { host: SITE })
  expect(seen).toEqual(['192.0.2.1', '192.0.2.1', SITE])
})

it('forgets the name from a port that is no longer checked', async () => {
  const site: RequestListener = (_, response) => response.end()
  const plain = await http(site)
  await check(await https(identity, site))
  expect(await check(plain)).toMatchObject({ response: { guessedName: SITE } })
  nowMs += 300_000
  expect(await check(plain)).toMatchObject({ response: { guessedName: undefined } })
})

/** Starts a TLS server that names itself, and checks it until the next check may reuse a handshake. */
async function reusedServer(headers: Record<string, string>) {
  const seen = { handshakes: [] as string[], socket: undefined as Socket | undefined, status: 200, drops: 0 }
  const server = createHttps({ ...identity, keepAliveTimeout: 0 }, ({ socket }, response) =>
    seen.drops-- > 0 ? socket.destroy() : response.writeHead(seen.status, headers).end('page'),
  )
  server.on('secureConnection', (socket) => {
    seen.handshakes.push(socket.isSessionReused() ? 'resumed' : 'full')
    seen.socket = socket
  })
  const port = await listening(server)
  tlsPorts.add(port)
  /** Returns the result and the handshakes of one check. */
  const run = async (spec: Partial<CheckSpec> = {}) => {
    const result = await check(port, { host: SITE, reuse: true, ...spec })
    if (result.outcome === 'passed') expect(result.certificate?.defects).toContain('untrusted')
    return [result.outcome === 'passed' ? result.answer : result.why, ...seen.handshakes.splice(0)].join(' ')
  }
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'Date'] })
  onTestFinished(() => void vi.useRealTimers())
  expect([await run(), await run()]).toEqual(['status 200 full', 'status 200 full'])
  return { seen, server, run }
}

it.each([
  [{ server: 'nginx/1.26' }, 'status 200'],
  [{ server: 'nginx', 'keep-alive': 'timeout=5, max=100' }, 'status 200 resumed'],
  [{ server: 'BaseHTTP/0.6' }, 'status 200 resumed'],
])('reuses a handshake of %j for a limited time', async (headers, reused) => {
  const { run } = await reusedServer(headers)
  expect([await run(), await run()]).toEqual([reused, reused])
  vi.advanceTimersByTime(HANDSHAKE_EVERY_MS)
  expect([await run(), await run()]).toEqual(['status 200 full', reused])
  vi.setSystemTime(Date.now() + 3 * DAY_MS)
  expect(await run(), 'the certificate has expired').toBe('status 200 full')
})

it.each([{ reuse: false }, { generation: 1 }])('closes a kept connection at a check with %j', async (spec) => {
  const { run, seen } = await reusedServer({ server: 'nginx' })
  const closed = new Promise((resolve) => seen.socket!.once('close', resolve))
  expect(await run(spec)).toBe('status 200 full')
  await closed
})

it('a kept connection that closes is no failure, and hides neither an error nor a closed listener', async () => {
  const { run, seen, server } = await reusedServer({ server: 'nginx' })
  seen.drops = 1
  expect(await run()).toBe('status 200 full')
  seen.status = 502
  expect([await run(), await run()]).toEqual(['status 502', 'status 502 full'])
  seen.status = 200
  expect([await run(), await run(), await run()].at(-1)).toBe('status 200')
  Server.prototype.close.call(server)
  expect(await run()).toBe('connection refused')
})

it('a restarted check uses neither a cached result nor an earlier request', async () => {
  const held = Promise.withResolvers<ServerResponse>()
  let requests = 0
  const port = await http((_, response) =>
    ++requests === 2 ? held.resolve(response) : response.writeHead(requests === 1 ? 200 : 502).end(),
  )
  await checkNow(port, { generation: 1 })
  const earlier = checkNow(port, { generation: 2 })
  await Promise.race([held.promise, earlier])
  expect(requests).toBe(2)
  expect(await checkNow(port, { generation: 3 })).toMatchObject({ outcome: 'failed' })
  ;(await held.promise).end()
  await earlier
  expect(await checkNow(port, { generation: 3 })).toMatchObject({ outcome: 'failed' })
  expect(requests).toBe(3)
})

it('one unusual response of an expensive page is not repeated from the cache', async () => {
  let requests = 0
  const port = await http((_, response) => {
    nowMs += 300
    response.writeHead(++requests === 2 ? 404 : 200).end()
  })
  await check(port)
  expect(await check(port)).toMatchObject({ answer: 'status 404' })
  nowMs += 700
  expect(await checkNow(port)).toMatchObject({ answer: 'status 200' })
})
