/** Lists real kernel sockets through sock_diag and through /proc, which must agree. */
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { connect, createServer, type Server, type Socket } from 'node:net'
import { createSocket } from 'node:dgram'
import { afterAll, afterEach, describe, expect, it } from 'vitest'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { Listeners, ListenerTable, readListeners } from '../../../system/sockets/listeners.ts'
import { SockDiag } from '../../../system/sockets/sock-diag.ts'
import { SocketReader, addFromText } from '../../../system/sockets/socket-reader.ts'
import { SocketList, SocketScope, type LocalSockets } from '../../../system/sockets/local-sockets.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { untilPasses } from '../../patience.ts'
import { HELD_PORT, holdSockets } from '../../../lab/harness/many-sockets.ts'
import { socketTexts } from './socket-lists.ts'

enterOwnNetworkNamespace()
const P = '10.1.9.1'
const OTHER = '10.1.9.2'
const CLIENT = '10.1.9.9'
execFileSync('ip', ['link', 'set', 'lo', 'up'])
for (const address of [P, OTHER, CLIENT]) execFileSync('ip', ['address', 'add', `${address}/32`, 'dev', 'lo'])

const command = (file: string, line: string, input = ''): unknown => execFileSync(file, line.split(' '), { input })

const DEADLINE = { everyMs: 20 }
const diag = new SockDiag()
async function listBy(addTo: (list: SocketList) => Promise<unknown>, scope: SocketScope): Promise<LocalSockets> {
  const list = new SocketList(scope, 0)
  await addTo(list)
  return list.finish()
}
const listFromText = (scope: SocketScope) => listBy(addFromText, scope)
const listFromDiag = (scope: SocketScope) => listBy((list) => diag.addTo(list), scope)
const endings: (() => unknown)[] = []
afterEach(async () => {
  for (const end of endings.splice(0).toReversed()) await end()
})

/** Starts a server that allows half-open connections. @returns the sockets that it accepted, by client port */
async function serve(port: number, host?: string): Promise<Map<number, Socket>> {
  const accepted = new Map<number, Socket>()
  const server: Server = createServer({ allowHalfOpen: true }, (socket) => {
    socket.on('error', () => undefined)
    socket.resume()
    accepted.set(socket.remotePort!, socket)
    endings.push(() => socket.destroy())
  })
  server.listen({ port, ...(host === undefined ? {} : { host }) })
  await once(server, 'listening')
  endings.push(() => server.close())
  return accepted
}

function dial(host: string, port: number, localPort: number): Socket {
  const socket = connect({ host, port, localAddress: CLIENT, localPort, allowHalfOpen: true })
  socket.on('error', () => undefined)
  socket.resume()
  endings.push(() => socket.destroy())
  return socket
}

async function open(host: string, port: number, localPort: number): Promise<Socket> {
  const socket = dial(host, port, localPort)
  await once(socket, 'connect')
  return socket
}

const sorted = (sockets: LocalSockets): string[] => socketTexts(sockets).sort()

describe('sock_diag and /proc/net/tcp', () => {
  const scope = new SocketScope([parseIpv4(P)], [80, 443])

  it('agree on sockets in every state, for IPv4 and dual-stack servers', async () => {
    const plain = await serve(80, P)
    // Without an address Node listens on ::, and its sockets are of IPv6.
    const dual = await serve(443)
    await open(P, 80, 40_001)
    await open(P, 443, 40_002)
    const clientEnds = await open(P, 80, 40_003)
    await open(P, 443, 40_004)
    await untilPasses(() => expect([plain.size, dual.size]).toEqual([2, 2]), DEADLINE)
    expect(dual.get(40_002)!.remoteFamily).toBe('IPv6')
    clientEnds.end()
    dual.get(40_004)!.end()
    // One connection is a handshake whose last packet is lost.
    endings.push(() => command('nft', 'delete table ip t'))
    command(
      'nft',
      '-f -',
      'table ip t { chain c { type filter hook input priority 0; tcp dport 40005 tcp flags & (syn | ack) == syn | ack drop; }; }\n',
    )
    dial(P, 80, 40_005)
    // Some sockets are none of ours: another address, another port, and the clients' own ends.
    await serve(81, P)
    await open(OTHER, 443, 40_006)
    await open(P, 81, 40_007)
    const expected = [
      `${CLIENT}:40001 ${P}:80 1`,
      `${CLIENT}:40002 ${P}:443 1`,
      `${CLIENT}:40003 ${P}:80 8`,
      `${CLIENT}:40004 ${P}:443 5`,
      `${CLIENT}:40005 ${P}:80 3`,
    ]
    await untilPasses(async () => expect(sorted(await listFromDiag(scope))).toEqual(expected), DEADLINE)
    expect(sorted(await listFromText(scope))).toEqual(expected)
    expect((await listFromDiag(scope)).established).toBe(2)
  })

  it('return an empty list promptly and repeatedly', async () => {
    const none = new SocketScope([parseIpv4(P)], [444])
    for (let i = 0; i < 2; i++) expect(sorted(await listFromDiag(none))).toEqual([])
    expect(sorted(await listFromText(none))).toEqual([])
  })

  it('list sockets correctly if the scope is too large for the filter', async () => {
    await serve(82, P)
    await open(P, 82, 40_011)
    const many = Array.from({ length: 60 }, (_, i) => i + 1_000)
    const wide = new SocketScope([...many, parseIpv4(P)], [...many, 82])
    expect(sorted(await listFromDiag(wide))).toEqual([`${CLIENT}:40011 ${P}:82 1`])
  })
})

describe('resetting connections', () => {
  const scope = new SocketScope([parseIpv4(P)], [84, 85])
  const FAST = 10_000
  const ends = async (socket: Socket): Promise<string> => {
    const [error] = (await once(socket, 'error')) as [NodeJS.ErrnoException]
    return error.code!
  }

  it('resets the connections in scope, for IPv4 and dual-stack servers, whatever the clients are doing', async () => {
    const plain = await serve(84, P)
    await serve(85)
    await serve(81, P)
    const [idle, dual, halfClosed, ...others] = await Promise.all([
      open(P, 84, 41_001),
      open(P, 85, 41_002),
      open(P, 84, 41_003),
      open(P, 81, 41_004),
      open(OTHER, 85, 41_005),
    ])
    await untilPasses(() => expect(plain.size).toBe(2), DEADLINE)
    halfClosed.end()
    await untilPasses(
      async () => expect(sorted(await listFromDiag(scope))).toContain(`${CLIENT}:41003 ${P}:84 8`),
      DEADLINE,
    )
    const told = Promise.all([idle, dual, halfClosed].map(ends))
    const server = ends(plain.get(41_001)!)
    expect(await diag.end(scope, FAST)).toEqual({ ended: 3, left: 0 })
    expect([await told, await server]).toEqual([['ECONNRESET', 'ECONNRESET', 'ECONNRESET'], 'ECONNABORTED'])
    expect(sorted(await listFromDiag(scope))).toEqual([])
    expect(others.map(({ readyState }) => readyState)).toEqual(['open', 'open'])
    // The servers still listen.
    await open(P, 84, 41_006)
    expect(await diag.end(new SocketScope([parseIpv4(P)], [444]), FAST)).toEqual({ ended: 0, left: 0 })
  })

  it('never closes the listening socket if a connection has already ended', async () => {
    const accepted = await serve(84, P)
    const clients = await Promise.all(Array.from({ length: 130 }, (_, i) => open(P, 84, 42_000 + i)))
    await untilPasses(() => expect(accepted.size).toBe(clients.length), DEADLINE)
    // The first 64 connections end at once, the others half a second later each.
    const ending = diag.end(scope, 128)
    await Promise.race(clients.map(ends))
    for (const client of clients) client.resetAndDestroy()
    const { ended, left } = await ending
    expect(left).toBeGreaterThan(0)
    expect(ended + left).toBe(clients.length)
    await open(P, 84, 42_200)
  })
})

describe('20,000 connections', () => {
  it('are each listed once by both methods, without blocking other work', async () => {
    const held = await holdSockets(20_000)
    endings.push(() => held.release())
    const scope = new SocketScope(held.addresses.map(parseIpv4), [HELD_PORT])
    let turns = 0
    let running = true
    const turn = (): void => {
      turns++
      if (running) setImmediate(turn)
    }
    turn()
    const sockets = await listFromDiag(scope)
    running = false
    expect([sockets.established, sockets.complete]).toEqual([20_000, true])
    expect(turns).toBeGreaterThan(5)
    const texts = sorted(sockets)
    expect(new Set(texts).size).toBe(20_000)
    expect(sorted(await listFromText(scope))).toEqual(texts)
    expect(diag.counters).toEqual({ interrupted: 0, ignored: 0 })
  })
})

describe('a reader', () => {
  const scope = new SocketScope([parseIpv4(P)], [83])

  it('falls back to /proc permanently if the kernel has no sock_diag', async () => {
    await serve(83, P)
    await open(P, 83, 40_021)
    let asked = 0
    const missing = {
      counters: { interrupted: 0, ignored: 0 },
      addTo: async () => {
        asked++
        return false
      },
      close: () => undefined,
    }
    const reader = new SocketReader({ sockets: missing })
    for (let i = 0; i < 2; i++) expect(sorted(await reader.list(scope))).toEqual([`${CLIENT}:40021 ${P}:83 1`])
    expect([asked, reader.counters()]).toMatchObject([1, { lists: 2, fromText: 2 }])
  })

  it('uses sock_diag if available, and can be closed during a dump', async () => {
    const reader = new SocketReader()
    const listing = reader.list(scope)
    reader.close()
    await expect(listing).resolves.toMatchObject({ complete: true })
    expect(reader.counters()).toMatchObject({ lists: 1, fromText: 0 })
  })
})

describe('listeners', () => {
  const P6 = 'fd00:9::1'
  execFileSync('ip', ['address', 'add', `${P6}/128`, 'dev', 'lo', 'nodad'])
  const table = new ListenerTable()
  afterAll(() => table.close())
  const fromText = async () => {
    const listeners = new Listeners()
    for (const protocol of ['tcp', 'udp'] as const) await readListeners(protocol, listeners)
    return listeners
  }
  const udp = async (type: 'udp4' | 'udp6', port: number, address?: string, options = {}) => {
    const socket = createSocket({ type, ...options })
    socket.bind(port, address)
    await once(socket, 'listening')
    endings.push(() => socket.close())
    return socket
  }

  it('are found at the addresses that clients can reach', async () => {
    await serve(80, P)
    await serve(443)
    await serve(8_080, '0.0.0.0')
    await serve(8_443, P6)
    await udp('udp4', 53, P)
    await udp('udp6', 123, '::')
    await udp('udp6', 124, '::', { ipv6Only: true })
    await udp('udp4', 125, '127.0.0.1')
    const connected = await udp('udp4', 126, P)
    connected.connect(9, OTHER)
    await once(connected, 'connect')
    const wanted = {
      'tcp/80': [P],
      'tcp/443': [P, OTHER, P6],
      'tcp/8080': [P, OTHER],
      'tcp/8443': [P6],
      'udp/53': [P],
      'udp/123': [P, OTHER, P6],
      'udp/124': [P6],
      'udp/125': [],
      'udp/126': [],
    }
    const seen = (listeners: Listeners) =>
      Object.fromEntries(
        Object.keys(wanted).map((name) => {
          const [protocol, port] = name.split('/')
          const has = (address: string) => listeners.has(protocol as 'tcp' | 'udp', Number(port), address)
          return [name, [P, OTHER, P6].filter(has)]
        }),
      )
    expect(seen(await table.read(['tcp', 'udp']))).toEqual(wanted)
    // The text does not say that a socket hears IPv6 alone.
    expect(seen(await fromText())).toEqual({ ...wanted, 'udp/124': [P, OTHER, P6] })
  })
})
