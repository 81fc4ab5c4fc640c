/** Health checks against real servers on loopback: healthy, failing, unresponsive, endless and missing. */
import { createServer as createHttp } from 'node:http'
import { createServer as createHttps } from 'node:https'
import { connect, createServer, type AddressInfo, type Server, type Socket } from 'node:net'
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import type { HairpinAddresses } from '../../../../datapath/tun/hairpin-device.ts'
import type { CheckSpec } from '../../../../node/host/checks/check-basics.ts'
import { checkRunner } from '../../../../node/host/checks/run-check.ts'
import { WebCheck } from '../../../../node/host/checks/web-check.ts'
import { untilPasses } from '../../../patience.ts'
import { temporaryDirectory } from '../../../temporary.ts'
import { freePort } from '../../../../lab/harness/free-port.ts'

const HERE = '127.0.0.1'
/** Address that clients reach when they ask for HERE, by rules that this host's own connections do not meet. */
const OUTSIDE = '127.0.0.2'
/** Way of clients to the VIP; undefined: there is none but the host's own. */
let outside: HairpinAddresses | undefined
const runCheck = checkRunner(
  {
    use: async (vip, connect) => {
      expect(vip).toBe(HERE)
      return outside && (await connect(outside))
    },
  },
  new WebCheck({ signal: new AbortController().signal }),
)
/** Time limit of checks that end by it. */
const TIMEOUT_MS = 300
/** Time limit of all other checks: long enough for any server that says or does something. */
const PATIENT_MS = 300_000

const servers: Server[] = []
const sockets = new Set<Socket>()
const directory = temporaryDirectory('check')

async function listening(server: Server, host = HERE, port = 0): Promise<number> {
  servers.push(server)
  server.on('connection', (socket: Socket) => sockets.add(socket))
  await new Promise<void>((resolve) => server.listen(port, host, resolve))
  return (server.address() as AddressInfo).port
}

/** Starts a server that treats every connection like this. @returns its port */
function raw(speak: (socket: Socket) => void): Promise<number> {
  return listening(
    createServer((socket) => {
      socket.on('error', () => undefined)
      speak(socket)
    }),
  )
}

function web(status: number): Promise<number> {
  return listening(createHttp((_, response) => response.writeHead(status).end('well\n')))
}

let certificate = ''
beforeAll(() => {
  const [key, cert] = [join(directory, 'key.pem'), join(directory, 'cert.pem')]
  const subject = ['-subj', '/CN=www.example', '-addext', 'subjectAltName=DNS:www.example']
  const made = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes', '-days', '2']
  execFileSync('openssl', ['req', '-x509', ...made, ...subject, '-keyout', key, '-out', cert], { stdio: 'ignore' })
  certificate = readFileSync(cert, 'latin1')
})
afterAll(() => {
  for (const socket of sockets) socket.destroy()
  for (const server of servers) server.close()
})

function check(port: number, spec: Partial<CheckSpec> = {}, address = HERE) {
  const whole = { type: 'http', path: '/', intervalMs: 1_000, timeoutMs: PATIENT_MS, rise: 2, fall: 2, insecure: false }
  return runCheck({ ...whole, ...spec } as CheckSpec, address, port, new AbortController().signal)
}

const HALF_OPEN = { type: 'tcp' } as const

const passed = { outcome: 'passed', answer: expect.stringMatching(/^(?:SYN-ACK received|status 200)$/u) as string }

describe('a check', () => {
  it('is refused if nothing is listening on the port', async () => {
    const port = await freePort()
    for (const type of ['tcp', 'web', 'http', 'https'] as const) {
      expect(await check(port, { type })).toEqual({ outcome: 'refused', why: 'connection refused' })
    }
  })

  it.each([HERE, '::1'])('of type tcp passes at %s, and leaves the server nothing to accept', async (address) => {
    const accepted: (number | undefined)[] = []
    const server = createServer((socket) => accepted.push(socket.remotePort))
    const port = await listening(server, address)
    const CHECKS = 20
    for (let i = 0; i < CHECKS; i++) {
      expect(await check(port, HALF_OPEN, address)).toEqual({ outcome: 'passed', answer: 'SYN-ACK received' })
    }
    // The accept queue is in order, so this connection is accepted after any that the checks have left.
    const client = connect(port, address)
    sockets.add(client)
    await untilPasses(() => expect(accepted).toContain(client.localPort))
    // The kernel completes a handshake if this process stalls for 200 ms in the middle of a check.
    expect(accepted.length).toBeLessThan(CHECKS / 2)
  })

  it('of type tcp is refused by a closed port, and fails for an address that is not local', async () => {
    expect(await check(await freePort(), HALF_OPEN)).toEqual({ outcome: 'refused', why: 'connection refused' })
    expect(await check(80, HALF_OPEN, '192.0.2.1')).toMatchObject({ why: 'the address is not configured on this host' })
  })

  it('of type tcp fails once clients have filled the accept queue of a hung server', async () => {
    const script = `require('node:net').createServer().listen({ host: '${HERE}', port: 0, backlog: 1 }, function () {
      require('node:fs').writeSync(1, String(this.address().port))
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)
    })`
    const server = spawn(process.execPath, ['-e', script], { stdio: ['ignore', 'pipe', 'inherit'] })
    onTestFinished(() => void server.kill('SIGKILL'))
    const port = Number(String((await once(server.stdout, 'data'))[0]))
    // A backlog of 1 holds two connections.
    const clients = [1, 2].map(() => connect(port, HERE).on('error', () => undefined))
    for (const client of clients) sockets.add(client)
    await Promise.all(clients.map((client) => once(client, 'connect')))
    const why = `timed out after ${TIMEOUT_MS} ms`
    expect(await check(port, { ...HALF_OPEN, timeoutMs: TIMEOUT_MS })).toEqual({
      outcome: 'failed',
      why,
      isTimeout: true,
    })
  })

  it('never leaves the host, and fails for an address that is not local', async () => {
    const port = await web(200)
    for (const type of ['tcp', 'http'] as const) {
      const why = 'the address is not configured on this host'
      expect(await check(port, { type }, '192.0.2.1')).toEqual({ outcome: 'failed', why })
    }
  })

  const statuses: { status: number; statuses?: number[]; outcome: string }[] = [
    { status: 200, outcome: 'passed' },
    { status: 204, outcome: 'passed' },
    { status: 301, outcome: 'passed' },
    { status: 404, outcome: 'failed' },
    { status: 500, outcome: 'failed' },
    { status: 503, outcome: 'failed' },
    { status: 404, statuses: [404], outcome: 'passed' },
    { status: 200, statuses: [204], outcome: 'failed' },
  ]
  it.each(statuses)('with status $status and expected statuses $statuses: $outcome', async (row) => {
    const result = await check(await web(row.status), { statuses: row.statuses })
    expect(result.outcome).toBe(row.outcome)
    if (result.outcome !== 'passed') expect(result).toMatchObject({ why: `status ${row.status}` })
  })

  it('requests the configured path with the Host header', async () => {
    const asked: unknown[] = []
    const server = createHttp((request, response) => {
      asked.push(request.method, request.url, request.headers.host)
      response.end()
    })
    const port = await listening(server)
    expect(await check(port, { path: '/health?deep=1', host: 'www.example' })).toEqual(passed)
    expect(await check(port)).toEqual(passed)
    expect(asked).toEqual(['GET', '/health?deep=1', 'www.example', 'GET', '/', `${HERE}:${port}`])
  })

  const silent: { name: string; speak: (socket: Socket) => void; why: RegExp }[] = [
    { name: 'says nothing', speak: () => undefined, why: /timed out after 300 ms/ },
    { name: 'stalls in the headers', speak: (s) => s.write('HTTP/1.1 200 OK\r\nx: '), why: /timed out/ },
  ]
  const bad: typeof silent = [
    { name: 'closes', speak: (s) => s.resume().end(), why: /closed without a response/ },
    { name: 'resets', speak: (s) => s.once('data', () => s.resetAndDestroy()), why: /ECONNRESET/ },
    { name: 'speaks something else', speak: (s) => s.end('220 mail ESMTP\r\n'), why: /not HTTP/ },
    { name: 'sends endless hints', speak: (s) => s.write('HTTP/1.1 103 A\r\n\r\n'.repeat(9_000)), why: /not HTTP/ },
  ]
  const all = [
    ...silent.map((row) => ({ ...row, timeoutMs: TIMEOUT_MS })),
    ...bad.map((row) => ({ ...row, timeoutMs: PATIENT_MS })),
  ]
  it.each(all)('fails if the server $name', async ({ speak, why, timeoutMs }) => {
    const result = await check(await raw(speak), { timeoutMs })
    expect(result).toMatchObject({ outcome: 'failed', why: expect.stringMatching(why) as string })
  })

  it('passes for an endless body after reading up to the limit', async () => {
    let sent = 0
    const port = await raw((socket) => {
      socket.write('HTTP/1.1 200 OK\r\n\r\n')
      const more = (): void => {
        if (socket.destroyed) return
        sent += 4_096
        if (socket.write(Buffer.alloc(4_096))) setImmediate(more)
        else socket.once('drain', more)
      }
      more()
    })
    expect(await check(port)).toEqual(passed)
    // The kernel's buffers hold some more than the check has read.
    expect(sent).toBeLessThan(20_000_000)
  })

  it('accepts a self-signed certificate only with `insecure` or a matching CA', async () => {
    const key = readFileSync(join(directory, 'key.pem'))
    const port = await listening(createHttps({ key, cert: certificate }, (_, response) => response.end('well\n')))
    const https = { type: 'https' } as const
    expect(await check(port, { ...https, insecure: true })).toMatchObject(passed)
    expect(await check(port, { ...https, authority: certificate, host: 'www.example' })).toMatchObject(passed)
    expect(await check(port, https)).toMatchObject({ outcome: 'failed', why: 'DEPTH_ZERO_SELF_SIGNED_CERT' })
    const otherName = { ...https, authority: certificate, host: 'mail.example' }
    expect(await check(port, otherName)).toMatchObject({ outcome: 'failed', why: 'ERR_TLS_CERT_ALTNAME_INVALID' })
  })

  it('ends when it is aborted', async () => {
    const port = await raw(() => undefined)
    const stop = new AbortController()
    const spec = { path: '/', intervalMs: 1_000, timeoutMs: PATIENT_MS, rise: 2, fall: 2, insecure: false }
    const running = runCheck({ ...spec, type: 'http' }, HERE, port, stop.signal)
    stop.abort()
    expect((await running).outcome).toBe('failed')
  })
})

describe('without a listener on the host, the check is repeated as if from outside', () => {
  afterEach(() => {
    outside = undefined
  })
  const rows: { name: string; status: number; result: object }[] = [
    { name: 'a healthy container', status: 200, result: passed },
    { name: 'an unhealthy container', status: 500, result: { outcome: 'failed', why: 'status 500' } },
    { name: 'an unresponsive container', status: 0, result: { outcome: 'refused', why: 'connection refused' } },
  ]
  it.each(rows)('$name', async ({ status, result }) => {
    outside = { address: OUTSIDE, localAddress: HERE }
    const hosts: unknown[] = []
    const server = createHttp(({ headers }, response) => {
      hosts.push(headers.host)
      if (status > 0) response.writeHead(status).end()
    })
    // The port must be closed on HERE, where the servers of earlier tests still listen.
    const port = await listening(server, OUTSIDE, await freePort())
    expect(await check(port, { timeoutMs: status === 0 ? TIMEOUT_MS : PATIENT_MS })).toEqual(result)
    // A silent server's check may have run out of time before the server was asked.
    if (status > 0) expect(hosts).toEqual([`${HERE}:${port}`])
  })

  it('no container', async () => {
    outside = { address: OUTSIDE, localAddress: HERE }
    expect(await check(await freePort(), { type: 'tcp' })).toMatchObject({ outcome: 'refused' })
  })
})
