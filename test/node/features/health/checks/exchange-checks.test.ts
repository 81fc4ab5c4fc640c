/** Checks with a request or of another port, from the configuration to the result, against real servers on loopback. */
import { createSocket, type Socket } from 'node:dgram'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { createServer as createTcpServer, type AddressInfo, type Socket as TcpSocket } from 'node:net'
import { decode, encode, type Packet } from 'dns-packet'
import { describe, expect, it, onTestFinished } from 'vitest'
import { parseConfig } from '../../../../../node/base/config/config.ts'
import { checkedServices } from '../../../../../node/features/health/checks/checked-services.ts'
import { ProgramCheck } from '../../../../../node/features/health/checks/program-check.ts'
import { checkRunner } from '../../../../../node/host/checks/run-check.ts'
import { serviceCheckRunner } from '../../../../../node/features/health/checks/service-check.ts'
import { WebCheck } from '../../../../../node/host/checks/web-check.ts'
import { linuxFiles } from '../../../../../node/host/linux/files.ts'
import { runProgram } from '../../../../../node/host/process/hook-program.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import { FailedConnection, untilPasses } from '../../../../patience.ts'
import { withLine } from '../../../base/config/config-fixtures.ts'

const HERE = '127.0.0.1'
/** Timeout of checks that must not time out. */
const PATIENT_MS = 300_000

/** Returns a function that configures a service and runs its check once. */
function checker({ timeoutMs = PATIENT_MS, signal = new AbortController().signal } = {}) {
  const run = serviceCheckRunner({
    network: checkRunner({ use: () => Promise.resolve(undefined) }, new WebCheck({ signal })),
    program: new ProgramCheck('h1', runProgram),
    shown: (address) => address,
    destinationsOf: (_service, address) => [address],
  })
  return (protocol: string, port: number, check: string) => {
    const line = `services: [{ protocol: ${protocol}, port: ${port}, check: { ${check} } }]`
    const config = parseConfig(withLine(line), 'c.yaml')
    const [service] = checkedServices(linuxFiles, config, serviceTableOf(config))
    return run({ ...service!.check!, timeoutMs }, HERE, service!, signal)
  }
}

async function udpServer(respond: (request: Buffer) => Buffer | string | undefined): Promise<Socket> {
  const socket = createSocket('udp4')
  onTestFinished(() => void socket.close())
  socket.on('message', (request, { address, port }) => {
    const response = respond(request)
    if (response !== undefined) socket.send(response, port, address)
  })
  await once(socket.bind(0, HERE), 'listening')
  return socket
}

/** Reserves a port that refuses datagrams, because its socket is connected to itself. */
async function closedPort(): Promise<number> {
  const socket = await udpServer(() => undefined)
  const { port } = socket.address()
  socket.connect(port, HERE)
  await once(socket, 'connect')
  return port
}

describe('a UDP check', () => {
  it.each([
    ['any response', String.raw`send: "PING\r\n"`, { outcome: 'passed', answer: '7-byte response' }],
    ['text inside the response', 'send: PING, expect: IN', { outcome: 'passed', answer: '5-byte response' }],
    ['UTF-8 text', 'send: é, expectHex: 3ec3a9', { outcome: 'passed', answer: '3-byte response' }],
    ['binary data', 'sendHex: "00 FF 80", expectHex: "ff 80"', { outcome: 'passed', answer: '4-byte response' }],
    ['the largest request', `send: ${'x'.repeat(1_400)}`, { outcome: 'passed', answer: '1401-byte response' }],
    ['other text', 'send: PING, expect: PONG', { outcome: 'failed', why: 'unexpected response: ">…"' }],
    [
      'half bytes',
      'sendHex: 0ff0, expectHex: ff',
      { outcome: 'failed', why: 'unexpected response: 3 bytes of binary data' },
    ],
    [
      'a long response',
      `send: ${'x'.repeat(299)}, expect: y`,
      { outcome: 'failed', why: 'unexpected response: ">…"…' },
    ],
  ])('evaluates %s', async (_name, keys, result) => {
    const server = await udpServer((request) => Buffer.concat([Buffer.from('>'), request]))
    expect(await checker()('udp', server.address().port, `type: udp, ${keys}`)).toEqual(result)
  })

  it('is refused by ICMP port unreachable', async () => {
    const result = await checker()('udp', await closedPort(), 'type: udp, send: PING')
    expect(result).toEqual({ outcome: 'refused', why: 'port unreachable' })
  })

  it('fails without a response', async () => {
    const server = await udpServer(() => undefined)
    const result = await checker({ timeoutMs: 10 })('udp', server.address().port, 'type: udp, send: PING')
    expect(result).toEqual({ outcome: 'failed', why: 'timed out after 10 ms', isTimeout: true })
  })

  it('ends when it is aborted', async () => {
    const stop = new AbortController()
    const server = await udpServer(() => undefined)
    server.on('message', () => stop.abort())
    const result = await checker({ signal: stop.signal })('udp', server.address().port, 'type: udp, send: PING')
    expect(result.outcome).toBe('unknown')
  })
})

describe('a check of another port', () => {
  async function webServer(): Promise<number> {
    const server = createServer(({ headers }, response) => {
      response.writeHead(headers.host === 'down.example' ? 503 : 200).end()
    })
    onTestFinished(() => void server.close())
    await once(server.listen(0, HERE), 'listening')
    return (server.address() as AddressInfo).port
  }

  it.each(['tcp', 'udp'])('tests a %s service at the check port', async (protocol) => {
    const port = await webServer()
    const result = await checker()(protocol, await closedPort(), `type: http, port: ${port}`)
    expect(result).toEqual({ outcome: 'passed', answer: `tcp/${port}: status 200` })
  })

  it('reports a closed check port as a failure, so that panic mode applies', async () => {
    const port = await closedPort()
    const result = await checker()('tcp', port, `type: udp, port: ${port}, send: PING`)
    expect(result).toEqual({ outcome: 'failed', why: `udp/${port}: port unreachable`, isClosed: true })
  })

  it('keeps the results of two virtual hosts apart', async () => {
    const [port, check] = [await webServer(), checker()]
    const results = await Promise.all(
      ['up', 'down'].map((name) => check('udp', port, `type: web, port: ${port}, host: ${name}.example`)),
    )
    expect(results.map(({ outcome }) => outcome)).toEqual(['passed', 'failed'])
  })
})

describe('TCP checks with send and expect', () => {
  const failed = (why: string) => ({ outcome: 'failed', why: expect.stringContaining(why) as string })

  it.each<[string, (socket: TcpSocket) => unknown, object, number?]>([
    [
      'a response in two segments',
      (socket) => socket.write('role:', () => setTimeout(() => socket.write('master'), 20)),
      { outcome: 'passed' },
    ],
    ['another response', (socket) => socket.write('role:slave'), failed('unexpected response: "role:slave"')],
    ['an endless response', (socket) => socket.write('x'.repeat(70_000)), failed('unexpected response')],
    ['no response', (socket) => socket.end(), failed('closed without a response')],
    ['a hung server', () => undefined, failed(''), 50],
  ])('%s', async (_, respond, result, timeoutMs = PATIENT_MS) => {
    const server = createTcpServer({ allowHalfOpen: true }, (socket) => {
      socket.on('error', () => undefined).once('data', (request) => String(request) === 'INFO' && respond(socket))
      socket.on('end', () => setTimeout(() => socket.end(), 200))
    })
    onTestFinished(() => void server.close())
    await once(server.listen(0, HERE), 'listening')
    const { port } = server.address() as AddressInfo
    expect(await checker({ timeoutMs })('tcp', port, 'type: tcp, send: INFO, expect: "role:master"')).toMatchObject(
      result,
    )
  })
})

describe.each(['udp', 'tcp'])('a dns check over %s', (protocol) => {
  /** @returns the port of a server that echoes each query with these changes */
  async function dnsServer(changes: (query: Packet) => Packet): Promise<number> {
    const respond = (query: Buffer) => encode({ ...decode(query), type: 'response', ...changes(decode(query)) })
    if (protocol === 'udp') return (await udpServer(respond)).address().port
    const server = createTcpServer((socket) =>
      socket
        .on('error', () => undefined)
        .once('data', (query: Buffer) => {
          const response = respond(query.subarray(2))
          socket.end(Buffer.from([0, response.length, ...response]))
        }),
    )
    onTestFinished(() => void server.close())
    await once(server.listen(0, HERE), 'listening')
    return (server.address() as AddressInfo).port
  }

  const NAMED = 'type: dns, host: a.test'
  it.each<[string, string, Packet, RegExp]>([
    ['accepts REFUSED', 'type: dns', { flags: 5 }, /^passed/u],
    ['fails on an echo', 'type: dns', { type: 'query' }, /^failed,not a DNS response/u],
    ['passes if the name resolves', NAMED, { answers: [{ name: 'a.test', type: 'A', data: HERE }] }, /^passed/u],
    ['fails if the name has no address', NAMED, {}, /^failed,a.test does not resolve: no A record/u],
    ['fails on SERVFAIL for the name', NAMED, { flags: 2 }, /^failed,.*SERVFAIL/u],
  ])('%s', async (_, check, response, result) => {
    expect(Object.values(await checker()(protocol, await dnsServer(() => response), check)).join()).toMatch(result)
  })

  it('falls back to a query that the server answers, and then sends only that', async () => {
    let queries = 0
    const port = await dnsServer(({ questions, id }) => {
      queries++
      return questions!.length === 0 ? { id: id! ^ 1 } : {}
    })
    const check = checker()
    await untilPasses(async () => {
      queries = 0
      const { outcome } = await check(protocol, port, 'type: dns')
      if (outcome !== 'passed') throw new FailedConnection(outcome)
      expect(queries).toBe(1)
    })
  })

  it.each(['a.test:53', '10.1.0.1'])('rejects the host %s', (host) => {
    expect(() => checker()(protocol, 53, `type: dns, host: "${host}"`)).toThrow(
      expect.objectContaining({ code: 'E_CONFIG_INVALID' }),
    )
  })
})
