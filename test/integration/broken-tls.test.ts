/** Breaks TLS in real nginx on one node, in node-IP mode. Port 80 always asks for a password. */
import type { ChildProcess } from 'node:child_process'
import { X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { onEveryHost } from '../../lab/overrides.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { issue, type Issued } from '../certificates.ts'
import { uniqueName } from '../lab/labs.ts'
import { untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { metric, untilConverged, untilStatus } from './hosts.ts'
import { nginxCommand } from './matrix/servers.ts'
import { startProcess } from './matrix/site.ts'
import { GETS } from './nginx.ts'

const HOSTS = ['h1', 'h2']
const SITE = 'www.example'
const name = uniqueName()
const directory = temporaryDirectory('broken-tls')
const servers = new Map<string, ChildProcess>()
let lab: Lab
let root: Issued

const using = (one: Issued) => `ssl_certificate ${one.directory}/cert; ssl_certificate_key ${one.directory}/key;`
const withDaysLeft = (days: number) => issue(directory, SITE, [days - 90, days], root)

beforeAll(async () => {
  root = issue(directory, 'root', [-999, 999])
  const services = [80, 443, 8443].map((port) => ({
    protocol: 'tcp',
    port,
    check: { host: SITE, timeoutMs: 10_000 },
  }))
  const options = { name, network: 'provider', segments: 1, hostsPerSegment: 2, servers: false } as const
  lab = await labUp({ ...options, overrides: onEveryHost(options, { services }) })
  for (const host of HOSTS) await serve(host, using(withDaysLeft(60)))
  for (const host of HOSTS)
    await untilStatus(lab, host, ({ checks }) => checks.every(({ health, normal }) => health === 'healthy' && normal))
})
afterAll(() => labDown(name))

async function serve(host: string, directives: string): Promise<void> {
  const old = servers.get(host)
  if (old?.kill('SIGKILL')) await once(old, 'exit')
  const sites = [
    'server { listen 80; return 401; }',
    `server { listen 443 ssl; listen 8443 ssl; ${directives} return 200 "${host}\\n"; }`,
  ]
  servers.set(host, startProcess(lab, host, nginxCommand(lab.paths(host).work, 'nginx', sites)))
}

/** Waits until a node has exactly these unhealthy services, and these conditions about responses and certificates. */
function untilReports(host: string, unhealthy: string[], expected: string[]): Promise<void> {
  return untilPasses(async () => {
    const { checks, conditions } = await lab.status(host)
    const states = checks.flatMap(({ service, health }) => (health === 'healthy' ? [] : `${service} ${health}`))
    expect([...new Set(states)]).toEqual(unhealthy)
    const found = conditions.filter(({ code }) => /^(?:certificate|response)-/u.test(code))
    expect(found.map(({ code, related }) => `${code} ${related?.service?.join()}`).toSorted()).toEqual(expected)
  })
}

const CHANGED = ['response-changed tcp/443', 'response-changed tcp/8443']
const EXPIRED = ['certificate-expired tcp/443,tcp/8443', ...CHANGED]

it.each([
  ['an expired certificate', () => using(withDaysLeft(-1)), EXPIRED],
  ['failing handshakes', () => 'ssl_reject_handshake on;', CHANGED],
  ['no response', () => `${using(withDaysLeft(60))} return 444;`, CHANGED],
])('a node with %s gets no clients', async (_, directives, conditions) => {
  await serve('h2', directives())
  await untilReports('h2', ['tcp/443 failing', 'tcp/8443 failing'], conditions)
  await untilConverged(lab, HOSTS)
  for (const entry of HOSTS) {
    const options = ['--cacert', `${root.directory}/cert`, '--resolve', `${SITE}:443:${lab.host(entry).published[0]}`]
    const got = await lab.exec('client', [...GETS, ...options, `https://${SITE}/[1-20]`], { timeoutMs: 210_000 })
    expect(got.stdout, got.stderr).toBe('h1\n'.repeat(20))
  }
  await serve('h2', using(withDaysLeft(60)))
  await untilReports('h2', [], [])
})

it('a certificate that expires on all nodes raises warnings before and after, and fails no node', async () => {
  const expiring = withDaysLeft(3)
  for (const host of HOSTS) await serve(host, using(expiring))
  for (const host of HOSTS) await untilReports(host, [], ['certificate-expiring tcp/443,tcp/8443'])
  const seconds = await metric(lab, 'h1', 'dpr_certificate_expiry_timestamp_seconds{service="tcp/443"}')
  expect(new Date(seconds * 1_000)).toEqual(new X509Certificate(expiring.cert).validToDate)
  for (const host of HOSTS) await serve(host, using(withDaysLeft(-1)))
  for (const host of HOSTS) await untilReports(host, [], EXPIRED)
})
