/**
 * A service with a port range, like passive FTP, in node-IP mode. h1 does not run the service and has no server for it.
 * A hundred more services move the steering filters to their hash table.
 */
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually, FailedConnection } from '../patience.ts'
import { expectBackends } from './backends.ts'

const NAME = `rng${process.pid}`
const [FIRST, LAST] = [30_001, 30_100]
/** Responds with the host name. A request for /N first opens port N, as an FTP server does on PASV. */
const SERVER = `
  const serve = (port, then) => require('node:http').createServer((request, response) => {
    const reply = () => response.end(process.argv[1] + '\\n')
    if (request.url === '/') reply()
    else serve(Number(request.url.slice(1)), reply)
  }).listen(port, then)
  process.argv.slice(2).forEach((port) => serve(Number(port)))`
const servers: ReturnType<Lab['spawn']>[] = []
let lab: Lab

beforeAll(async () => {
  const services = [
    { protocol: 'tcp', port: 80 },
    { name: 'ftp', protocol: 'tcp', ports: [21, `${FIRST}-${LAST}`], nodes: ['h2', 'h3'], affinity: 'client' },
    ...Array.from({ length: 100 }, (_, i) => ({ protocol: 'tcp', port: 2_000 + 2 * i, nodes: ['h3'] })),
  ]
  // With the TUN datapath, h1 depends on the steering filters for every packet.
  const overrides = { h1: { services, datapath: { engine: 'tun' } }, h2: { services }, h3: { services } }
  lab = await labUp({
    name: NAME,
    segments: 3,
    hostsPerSegment: 1,
    network: 'provider',
    gossipPreset: 'wan',
    policy: 'ring',
    overrides,
  })
  const listen = (host: string, ...ports: number[]) =>
    servers.push(lab.spawn(host, [process.execPath, '-e', SERVER, host, ...ports.map(String)], 'ignore'))
  listen('h1', LAST + 1)
  listen('h2', 21)
  listen('h3', 21, ...Array.from({ length: 100 }, (_, i) => 2_000 + 2 * i))
})
afterAll(async () => {
  for (const server of servers) server.kill()
  await labDown(NAME)
})

async function get(host: string, port: number, path = ''): Promise<string> {
  const url = `http://${lab.host(host).address}:${port}/${path}`
  const { code, stdout, stderr } = await lab.exec('client', ['curl', '-sS', '-m', '60', url], { timeoutMs: 120_000 })
  if (code !== 0) throw new FailedConnection(`GET ${url}: ${stderr.trim()}`)
  return stdout.trim()
}

const warnings = async (host: string): Promise<string> => (await lab.status(host)).warnings.join('\n')

it('data connections reach the server of the control connection, through any entry node', async () => {
  for (const { name } of lab.hosts) {
    const healthy = async (): Promise<string[]> =>
      (await lab.peers(name))
        .filter(({ services }) => services.some(({ service, health }) => service === 'ftp' && health === 'healthy'))
        .map((peer) => peer.name)
    await eventually(`servers known to ${name}`, healthy, (names) => names.includes('h2') && names.includes('h3'))
  }
  await expectBackends(lab, { address: lab.host('h1').address }, ['h1', 'h2', 'h3'])
  const backend = await get('h1', 21)
  expect(['h2', 'h3']).toContain(backend)
  for (const port of [FIRST, 30_064, LAST]) {
    expect(await get('h1', 21, String(port))).toBe(backend)
    for (const { name } of lab.hosts) expect(await get(name, port), `${name}:${port}`).toBe(backend)
  }
})

it('the port after the range stays on the entry node', async () => {
  expect(await get('h1', LAST + 1)).toBe('h1')
})

it('a node steers the last of many services that it does not run', async () => {
  await expectBackends(lab, { address: lab.host('h1').address, port: 2_198 }, ['h3'], async () => [
    await get('h1', 2_198),
  ])
})

it('no node misses a listener for the range or for the services of other nodes', async () => {
  for (const { name } of lab.hosts) {
    await eventually(
      `warnings of ${name}`,
      () => warnings(name),
      (text) => !text.includes('listening'),
    )
  }
})

it('dpr status warns while the range overlaps unreserved ephemeral ports', async () => {
  await lab.exec('h1', ['sysctl', '-w', 'net.ipv4.ip_local_port_range=20000 60999'])
  expect(await warnings('h1')).toContain(`ip_local_reserved_ports=${FIRST}-${LAST}`)
  await lab.exec('h1', ['sysctl', '-w', `net.ipv4.ip_local_reserved_ports=${FIRST}-${LAST}`])
  expect(await warnings('h1')).not.toContain('ephemeral')
})
