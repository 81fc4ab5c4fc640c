/**
 * Checks what load source `requests` measures on real servers in node-IP mode. Each client type has its own service on
 * h2. h1 redirects everything, so a client reaches h2 either directly or through a tunnel.
 */
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { http3Client } from '../../lab/server/http3.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually, FailedConnection } from '../patience.ts'
import { canRunCaddy, makeCertificate, nginxCommand, startCaddySite } from './matrix/servers.ts'
import { startProcess } from './matrix/site.ts'
import type { Clients } from './requests/clients-main.ts'

type Row = [title: string, kind: Clients['kind'] | 'curl' | 'h3', port: number, entry: 'h1' | 'h2', family?: 6]

const SLOW_MS = 200
const CLIENTS = 2
const IDLE_CLIENTS = 20
const APPLICATION = [process.execPath, join(import.meta.dirname, 'requests/application-main.ts')]
const CADDY_ROWS: Row[] = [
  ['Caddy, HTTP/2', 'h2', 8_441, 'h1'],
  ['Caddy, HTTP/1.1', 'tls13', 8_442, 'h2'],
  ['Caddy, HTTP/3', 'h3', 8_443, 'h1'],
]
const WAITING: Row[] = [
  ['a container', 'http', 80, 'h1'],
  ['UDP', 'udp', 53, 'h1'],
  ['a server that speaks first', 'greeted', 25, 'h1'],
  ['nginx, TLS 1.3', 'tls13', 441, 'h1', 6],
  ['nginx, TLS 1.2', 'tls12', 442, 'h2'],
  ['nginx, resumed TLS sessions', 'resumed', 443, 'h1'],
  ['nginx, HTTP/2, a connection for each request', 'h2', 444, 'h2', 6],
  ['nginx, HTTP/2, one connection', 'keptH2', 445, 'h2'],
  ['nginx, HTTP/2, curl', 'curl', 446, 'h1'],
  ...(canRunCaddy() ? CADDY_ROWS : []),
]
const IDLE: Row[] = [
  ['HTTP/2 connections that ping', 'idleH2', 451, 'h1'],
  ['WebSockets that are pinged', 'webSocket', 452, 'h2'],
  ['long polls', 'poll', 453, 'h1'],
]
const DOWNLOAD: Row = ['downloads', 'download', 454, 'h1']
const UPLOAD: Row = ['slow uploads', 'slowUpload', 455, 'h2']
const GRPC: Row = ['overlapping HTTP/2 requests', 'grpc', 456, 'h1']
const ROWS = [...WAITING, ...IDLE, DOWNLOAD, UPLOAD, GRPC]

const protocolOf = ([, kind]: Row) => (kind === 'udp' || kind === 'h3' ? 'udp' : 'tcp')
const name = uniqueName()
let lab: Lab
/** The clients exit at their first error. */
let clientErrors = ''

beforeAll(async () => {
  const services = ROWS.map((row) => ({ protocol: protocolOf(row), port: row[2] }))
  const overrides = {
    h1: { services, policy: { name: 'router', slowStartMs: 0 } },
    h2: { services, policy: { name: 'local' } },
  }
  const shape = { network: 'provider', family: 'both', segments: 1, hostsPerSegment: 2 } as const
  lab = await labUp({ name, ...shape, servers: false, overrides })
  await startServers()
  // The container's port is probed at each address separately, and `byVip` lists those that have not passed yet.
  const isServing = ({ services: all }: { services: { health: string; byVip?: object }[] }) =>
    all.every(({ health, byVip }) => health === 'healthy' && byVip === undefined)
  await eventually(
    'the servers',
    () => lab.exec('h2', ['ss', '-ltnuH']),
    ({ stdout }) => ROWS.slice(1).every((row) => stdout.includes(`:${row[2]} `)),
  )
  await eventually(
    'the container',
    () => lab.exec('h2', ['curl', '-sf', 'http://172.17.0.2/']),
    ({ code }) => code === 0,
  )
  await eventually(
    'h2 as h1 sees it',
    () => lab.peers('h1'),
    (peers) => peers.some((peer) => !peer.self && peer.eligible && isServing(peer)),
  )
  startClients()
})
afterAll(() => labDown(name))

async function startServers(): Promise<void> {
  const { cert, key } = await makeCertificate(lab, 'h2', 'localhost')
  const listen = ROWS.filter(([, , port]) => port > 400 && port < 500).map(
    ([, , port]) => `listen ${port} ssl http2; listen [::]:${port} ssl http2;`,
  )
  const site = `server { ${listen.join(' ')} ssl_certificate ${cert}; ssl_certificate_key ${key};
    ssl_protocols TLSv1.2 TLSv1.3; keepalive_requests 1000000; keepalive_timeout 1h;
    location / { proxy_pass http://127.0.0.1:9000; proxy_http_version 1.1; proxy_buffering off; proxy_read_timeout 1h;
      proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $http_connection; } }`
  startProcess(lab, 'h2', [...APPLICATION, '9000', '53', '25'])
  startProcess(lab, 'h2', ['sh', join(import.meta.dirname, 'container.sh'), ...APPLICATION, '80'])
  startProcess(lab, 'h2', nginxCommand(lab.paths('h2').work, 'nginx', [site]))
  const ports = CADDY_ROWS.map(([, , port]) => `:${port}`).join(', ')
  if (canRunCaddy()) await startCaddySite(lab, 'h2', `${ports} {\ntls ${cert} ${key}\nreverse_proxy 127.0.0.1:9000\n}`)
}

function startClients(): void {
  const scripted: Clients[] = []
  for (const row of ROWS) {
    const [, kind, port, entry, family] = row
    const address = lab.host(entry)[family === 6 ? 'published6' : 'published'][0]!
    const url = `https://${address}:${port}/slow`
    if (kind !== 'curl' && kind !== 'h3') {
      scripted.push({ kind, address, port, count: IDLE.includes(row) ? IDLE_CLIENTS : CLIENTS })
      continue
    }
    const argv =
      kind === 'curl'
        ? ['curl', '-sk', '--http2', url]
        : http3Client(['-q', '--exit-on-all-streams-close', address, String(port), url])
    for (let i = 0; i < CLIENTS; i++)
      startProcess(lab, 'client', ['sh', '-c', 'while "$@"; do :; done', 'loop', ...argv])
  }
  const main = join(import.meta.dirname, 'requests/clients-main.ts')
  const clients = lab.spawn('client', [process.execPath, '--no-warnings', main, JSON.stringify(scripted)], 'pipe')
  clients.stderr!.on('data', (chunk: Buffer) => (clientErrors += chunk.toString()))
}

async function figuresOf(row: Row) {
  if (clientErrors !== '') throw new FailedConnection(clientErrors)
  const { requests } = await lab.status('h2')
  return requests!.services.find(({ service }) => service === `${protocolOf(row)}/${row[2]}`)!
}

const until = (row: Row, isRight: (figures: Awaited<ReturnType<typeof figuresOf>>) => boolean) =>
  eventually(row[0], () => figuresOf(row), isRight)

describe('response time measures the application, not handshakes, session tickets or control frames', () => {
  it.each(WAITING.map((row) => [row[0], row] as const))('%s', async (_title, row) => {
    const { p50Ms } = await until(row, ({ responses, inFlight }) => responses >= 30 && inFlight > CLIENTS / 2)
    // The histogram's bins are 6 % wide.
    expect(p50Ms).toBeGreaterThan(0.94 * SLOW_MS)
    expect((await figuresOf(row)).inFlight).toBeLessThan(CLIENTS + 0.5)
  })
})

describe('idle connections do not count as load', () => {
  it.each(IDLE.map((row) => [row[0], row] as const))('%s', async (_title, row) => {
    const sockets = () => lab.exec('h2', ['ss', '-tnH', 'state', 'established', `sport = :${row[2]}`])
    await eventually('sockets', sockets, ({ stdout }) => stdout.trim().split('\n').length === IDLE_CLIENTS)
    const { responses } = await until(row, ({ inFlight }) => inFlight < 0.05)
    expect(responses).toBe(row[1] === 'poll' ? 0 : IDLE_CLIENTS)
  })
})

it('a download counts as load until it ends', async () => {
  const { responses } = await until(DOWNLOAD, ({ inFlight }) => Math.abs(inFlight - CLIENTS) < 0.1)
  expect(responses).toBe(CLIENTS)
})

it('a slow client does not increase the response time', async () => {
  const { p50Ms } = await until(UPLOAD, ({ responses }) => responses >= 6)
  expect(p50Ms).toBeLessThan(1_200)
})

it('a multiplexed service shows what it is balanced by, instead of response times', async () => {
  const figures = await until(GRPC, ({ responses, inFlight }) => responses > 200 && inFlight > CLIENTS - 0.1)
  expect(figures).toMatchObject({ balancedBy: 'busy-connections', p50Ms: null, p99Ms: null })
  const meanOnPeer = async () => (await lab.peers('h1')).find((peer) => !peer.self)!.requests!.meanMs
  await eventually('the mean that h1 shows', meanOnPeer, (meanMs) => meanMs === null)
  const { stdout } = await lab.exec('h2', ['dpr', 'status'])
  expect(stdout).toMatch(/tcp\/456 +multiplexed, so no response times; balanced by busy connections/u)
})
