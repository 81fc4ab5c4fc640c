/** The HTTP client of checks and load sources, against servers on loopback that bend the protocol. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { connect, createServer, type AddressInfo, type Server, type Socket } from 'node:net'
import { join } from 'node:path'
import { text as textOf } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { createServer as createTls, type TlsOptions } from 'node:tls'
import { beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import type { CheckSpec } from '../../../../node/host/checks/check-basics.ts'
import { sourceReader } from '../../../../node/host/checks/load-sources.ts'
import { checkRunner } from '../../../../node/host/checks/run-check.ts'
import { WebCheck } from '../../../../node/host/checks/web-check.ts'
import { issue, type Issued } from '../../../certificates.ts'
import { untilPasses } from '../../../patience.ts'
import { temporaryDirectory } from '../../../temporary.ts'

const HERE = '127.0.0.1'
const PATIENT_MS = 300_000
const directory = temporaryDirectory('http-get')

/** `deaf`: responds without reading the request, so that closing resets the connection. */
type Ending = 'closes' | 'stays open' | 'deaf'

async function listening(server: Server): Promise<number> {
  server.on('connection', (socket: Socket) => socket.on('error', () => undefined))
  onTestFinished(() => void server.close())
  await once(server.listen(0, HERE), 'listening')
  return (server.address() as AddressInfo).port
}

/** Starts a server that sends a response, with a new segment at each `|`. */
function responder(response: string, ending: Ending = 'closes'): Promise<number> {
  const respond = async (socket: Socket): Promise<void> => {
    await (ending === 'deaf' ? sleep(10) : new Promise((resolve) => socket.once('data', resolve)))
    for (const [at, segment] of response.split('|').entries()) {
      if (at > 0) await sleep(5)
      await new Promise((resolve) => socket.write(segment, 'latin1', resolve))
    }
    if (ending === 'closes') socket.end()
    if (ending === 'deaf') socket.destroy()
  }
  return listening(createServer({ noDelay: true, pauseOnConnect: ending === 'deaf' }, (socket) => void respond(socket)))
}

function check(port: number, spec: Partial<CheckSpec>) {
  const stopped = new AbortController()
  const { signal } = stopped
  onTestFinished(() => stopped.abort())
  const run = checkRunner({ use: () => Promise.resolve(undefined) }, new WebCheck({ signal }))
  const usual = { path: '/', intervalMs: 1_000, timeoutMs: PATIENT_MS, rise: 2, fall: 2, insecure: true }
  return run({ type: 'http', ...usual, ...spec }, HERE, port, signal)
}

/** `###` stands for the status. */
const LINE = 'HTTP/1.1 ### Text\r\n'
const RESPONSES: [name: string, response: string, ending?: Ending][] = [
  ['no defect', `${LINE}Content-Length: 2\r\n\r\nup`],
  ['bare LF', 'HTTP/1.1 ### Text\nA: b\n\nup\n'],
  ['bare LF and no close', 'HTTP/1.1 ### Text\nA: b\n\nup\n', 'stays open'],
  ['CR LF LF', `${LINE}\nA: b\r\n\n\r\n\nup\r\n\n`],
  ['CR LF LF and no close', `${LINE}\nA: b\r\n\n\r\n\nup\r\n\n`, 'stays open'],
  ['bare CR', 'HTTP/1.1 ### Text\rA: b\r\r'],
  ['a length that is too long', `${LINE}Content-Length: 11\r\n\r\nup\r\n`],
  ['a length that is too long and no close', `${LINE}Content-Length: 11\r\n\r\nup\r\n`, 'stays open'],
  ['a length that is too short', `${LINE}Content-Length: 1\r\n\r\nup\r\n`],
  ['a length that is no number', `${LINE}Content-Length: $LENGTH\r\n\r\n`, 'stays open'],
  ['a repeated length', `${LINE}Content-Length: 2\r\nContent-Length: 2\r\n\r\nup`, 'stays open'],
  ['a list of lengths', `${LINE}Content-Length: 2, 2\r\n\r\nup`],
  ['a length and chunks', `${LINE}Content-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nup\r\n0\r\n\r\n`],
  ['broken chunks', `${LINE}Transfer-Encoding: chunked\r\n\r\nup\r\n`, 'stays open'],
  ['no reason phrase', 'HTTP/1.1 ###\r\n\r\n'],
  ['no reason phrase and bare LF', 'HTTP/1.1 ###\n\n', 'stays open'],
  ['no empty line', `${LINE}A: b\r\n`],
  ['no line break', 'HTTP/1.1 ###'],
  ['a body in place of the empty line', `${LINE}Node is synced.\r\n`],
  ['a folded line', `${LINE}A: b\r\n c\r\n\r\n`],
  ['a space before a colon', `${LINE}A : b\r\n\r\n`, 'stays open'],
  ['control characters', `${LINE}A: \0\u0001ü\r\n\u0002: b\r\n\r\n`],
  ['a reset', `${LINE}Content-Length: 11\r\n\r\nup\r\n`, 'deaf'],
  ['a reset and no empty line', LINE, 'deaf'],
  ['HTTP/1.0', 'HTTP/1.0 ### Text\r\n\r\nup'],
  ['an unknown version', 'HTTP/1.2 ### Text\r\n\r\n', 'stays open'],
  ['a short version', 'HTTP/2 |### Text\r\n\r\n', 'stays open'],
  ['lower case', 'http/1.1 ### Text\r\n\r\n'],
  ['more spaces', 'HTTP/1.1 \t ###  Text\r\n\r\n', 'stays open'],
  ['empty lines first', `\r\n\n${LINE}\r\n`],
  ['a 100 first', `HTTP/1.1 100 Continue\r\n\r\n|${LINE}\r\n`, 'stays open'],
  ['a 100 with bare LF first', `HTTP/1.1 100 Continue\n\n${LINE}A : b\r\n`],
  ['a malformed 103 first', `HTTP/1.1 103 Hints\r\nContent-Length: a\r\n|\r\n|HT|${LINE.slice(2)}\r\n`, 'stays open'],
  ['several segments', 'H|TTP/1.|1 #|## Te|xt\r|\nA|: b\r\n\r|\n', 'stays open'],
  ['a long head', `${LINE}A: ${'b'.repeat(12_000)}\r\n\r\n`],
  ['a huge head', `${LINE}A: ${'b'.repeat(200_000)}\r\n\r\n`],
  ['an endless head', `${LINE}${'A: b\r\n'.repeat(20_000)}`, 'stays open'],
]

function withStatus(response: string, status: number): string {
  const digits = String(status).split('')
  return response.replaceAll('#', () => digits.shift()!)
}

describe('the status line decides', () => {
  it.each(RESPONSES)('with %s', async (_, response, ending) => {
    const [up, down] = await Promise.all([200, 503].map((status) => responder(withStatus(response, status), ending)))
    for (const type of ['http', 'web'] as const) {
      expect(await check(up!, { type })).toMatchObject({ outcome: 'passed', answer: 'status 200' })
      expect(await check(down!, { type })).toEqual({ outcome: 'failed', why: 'status 503' })
    }
  })

  it('as in HAProxy, wherever that reads a final status', { tags: 'long' }, async () => {
    const rows = RESPONSES.flatMap((row) => [200, 503].map((status) => ({ row, status })))
    const ports = await Promise.all(rows.map(({ row, status }) => responder(withStatus(row[1], status), row[2])))
    const [file, socket] = [join(directory, 'haproxy.cfg'), join(directory, 'stats')]
    const servers = ports.map((port) => `server ${port} ${HERE}:${port} check inter 1s`)
    const lines = ['global', `stats socket ${socket}`, 'backend all', 'timeout check 10s', 'option httpchk', ...servers]
    writeFileSync(file, `${lines.join('\n')}\n`)
    const haproxy = spawn('haproxy', ['-db', '-f', file], { stdio: 'ignore' })
    onTestFinished(() => void haproxy.kill())
    const results = await untilPasses(async () => {
      const stats = (await textOf(connect(socket).end('show stat\n'))).split('\n').map((line) => line.split(','))
      const [state, code] = ['check_status', 'check_code'].map((name) => stats[0]!.indexOf(name))
      const found = ports.map((port) => stats.find((fields) => fields[1] === String(port))!)
      for (const fields of found) expect(fields[state!]).toMatch(/L[47]/u)
      return found.map((fields) => Number(fields[code!]))
    })
    expect(results.filter((status) => status === 200).length).toBeGreaterThan(RESPONSES.length / 2)
    for (const [at, status] of results.entries())
      if (status >= 200) expect(await check(ports[at]!, { statuses: [status] })).toMatchObject({ outcome: 'passed' })
  })

  it.each([
    ['HTTP/1.1 20', 'closed'],
    ['HTTP/1.1 100 Continue\r\n\r\n', 'closed'],
    ['HTTP/1.1 2000 Text\r\n\r\n', 'not-http'],
    ['HTTP/1.1 Text\r\n\r\n', 'not-http'],
    [`220 mail\r\n${withStatus(LINE, 503)}\r\n`, 'not-http'],
  ])('and %j has none', async (response, status) => {
    const port = await responder(response)
    expect(await check(port, { type: 'web' })).toMatchObject({ outcome: 'passed', response: { status } })
    expect(await check(port, { type: 'http' })).toMatchObject({ outcome: 'failed' })
  })
})

describe('a load source', () => {
  const OK = withStatus(LINE, 200)
  const CHUNKED = `${OK}Transfer-Encoding: chunked\r\n\r\n`
  const INCOMPLETE = { problem: 'the response is incomplete' }
  const read = (port: number) =>
    sourceReader({ source: 'http', url: `http://${HERE}:${port}/`, intervalMs: 500 }, PATIENT_MS)!(
      0,
      new AbortController().signal,
    )

  it.each<[string, string, object, Ending?]>([
    ['bare LF', 'HTTP/1.0 200\nA: b\n\n1|23', { value: 123 }],
    ['a 100 first', `HTTP/1.1 100 Continue\r\n\r\n${OK}\r\n123`, { value: 123 }],
    ['no close', `${OK}Content-Length: 3\r\n\r\n123`, { value: 123 }, 'stays open'],
    ['a reset', `${OK}\r\n123\n`, { value: 123 }, 'deaf'],
    ['chunks', `${CHUNKED}1\r\n1\r\n|2\r\n23\r\n0\r\n\r\n`, { value: 123 }],
    ['a length that is too short', `${OK}Content-Length: 2\r\n\r\n123`, { value: 123 }],
    ['the same and no close', `${OK}Content-Length: 2\r\n\r\n123`, INCOMPLETE, 'stays open'],
    ['a length that is too long after a whole line', `${OK}Content-Length: 9\r\n\r\n123\r\n`, { value: 123 }],
    ['a cut body', `${OK}Content-Length: 3\r\n\r\n12`, INCOMPLETE],
    ['a cut chunk', `${CHUNKED}3\r\n12`, INCOMPLETE],
    ['no last chunk', `${CHUNKED}2\r\n12\r\n`, INCOMPLETE],
    ['a chunk size that is too short', `${CHUNKED}2\r\n123\r\n0\r\n\r\n`, INCOMPLETE],
    ['a cut head', `${OK}Content-Length: 3`, { problem: 'the response has a malformed head' }],
  ])('takes no part of a number with %s', async (_, response, reading, ending) => {
    expect(await read(await responder(response, ending))).toEqual(reading)
  })

  it('waits for digits beyond the Content-Length', async () => {
    const port = await responder(`${OK}Content-Length: 2\r\n\r\n12|3|4`)
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
    onTestFinished(() => void vi.useRealTimers())
    expect(await read(port)).toEqual({ value: 1234 })
  })
})

describe('TLS', () => {
  let identity: Issued
  beforeAll(() => void (identity = issue(directory, 'www.example', [-1, 1])))
  const serving = (options: TlsOptions, onRequest: (socket: Socket) => void = () => undefined) =>
    listening(
      createTls({ ...identity, ...options }, (socket) =>
        socket.on('error', () => undefined).once('data', () => (onRequest(socket), socket.end('HTTP/1.0 200\n\n'))),
      ),
    )

  it.each<TlsOptions>([
    ...['P-256', 'P-384', 'P-521', 'X448', 'X25519MLKEM768', 'SecP256r1MLKEM768', 'SecP384r1MLKEM1024'].map(
      (ecdhCurve) => ({ ecdhCurve }),
    ),
    { maxVersion: 'TLSv1.2' },
    { maxVersion: 'TLSv1.2', ecdhCurve: 'P-256' },
  ])('passes with a server that has only %j', async (options) => {
    expect(await check(await serving(options), { type: 'https' })).toMatchObject({ outcome: 'passed' })
  })

  it('negotiates X25519 with a server that prefers P-384', async () => {
    const port = await serving({ ecdhCurve: 'P-384:X25519' })
    let received = ''
    const relay = createServer((client) => {
      const server = connect(port, HERE).on('error', () => undefined)
      client.pipe(server.on('data', (bytes) => (received += bytes.toString('hex')))).pipe(client)
    })
    expect(await check(await listening(relay), { type: 'https' })).toMatchObject({ outcome: 'passed' })
    // The ServerHello's extension key_share, with group 29 and 32 bytes (RFC 8446, 4.2.8).
    expect(received).toContain('00330024001d0020')
  })

  it('sends no request to a server with an invalid certificate', async () => {
    const requests: unknown[] = []
    const port = await serving({}, (socket) => requests.push(socket))
    expect(await check(port, { type: 'https', insecure: false })).toMatchObject({ outcome: 'failed' })
    expect(await check(port, { type: 'https' })).toMatchObject({ outcome: 'passed' })
    expect(requests).toHaveLength(1)
  })
})
