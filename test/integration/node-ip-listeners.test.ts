/**
 * Node-IP mode with servers that listen on some addresses only, or not at all; h3 also has a health check. Messages name
 * the addresses that clients know, never alias addresses.
 */
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, afterEach, beforeAll, expect, it } from 'vitest'
import { aliasAddressOf } from '../../system/ip/alias-address.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { expectBackends, followHealthEvents } from './backends.ts'

const NAME = `ownl${process.pid}`
const HOSTS = ['h1', 'h2', 'h3'] as const
type Host = (typeof HOSTS)[number]
const INNER = /\b250\.\d|\ba001:/u
const CHECK_INTERVAL_MS = 4_000
let lab: Lab

beforeAll(async () => {
  const tcp = { protocol: 'tcp', port: 80 }
  // Checks are so seldom that a look at who listens comes first.
  const check = { type: 'http', intervalMs: CHECK_INTERVAL_MS }
  lab = await labUp({
    name: NAME,
    segments: 3,
    hostsPerSegment: 1,
    network: 'provider',
    policy: 'ring',
    server: `export DPR_TEST_ADDRESSES=0.0.0.0; exec ${process.execPath} ${join(import.meta.dirname, 'per-address-server-main.ts')}`,
    overrides: { h3: { services: [{ ...tcp, check }] } },
  })
})
afterAll(() => labDown(NAME))
afterEach(async () => {
  await listenOn(() => ['0.0.0.0'])
  for (const { address } of lab.hosts) await answers(address, 'h1 h2 h3')
})

const fileOf = (host: Host): string => join(lab.paths(host).work, 'tcp')
const warnings = async (host: Host): Promise<string> => (await lab.status(host)).warnings.join('\n')

const answers = (address: string, hosts: string): Promise<void> => expectBackends(lab, { address }, hosts.split(' '))

/** Lets h2 and h3 listen on the given addresses only, and waits until they do. */
async function listenOn(addressesOf: (host: Host) => string[]): Promise<void> {
  for (const host of ['h2', 'h3'] as const) {
    const addresses = addressesOf(host)
    writeFileSync(fileOf(host), addresses.join('\n'))
    const sockets = async (): Promise<string> => (await lab.exec(host, ['ss', '-Hltn', 'sport = :80'])).stdout
    await eventually(`sockets of ${host}`, sockets, (text) => addresses.every((one) => text.includes(`${one}:80`)))
  }
}

it('a server bound to the node IP serves redirected clients, with and without a health check', async () => {
  await listenOn((host) => [lab.host(host).address])
  // Long enough for `fall` failed checks.
  const uptimeMs = async (): Promise<number> => (await lab.status('h3')).uptimeMs
  const judgedMs = (await uptimeMs()) + 3.5 * CHECK_INTERVAL_MS
  await eventually('several checks', uptimeMs, (nowMs) => nowMs > judgedMs)
  for (const host of HOSTS) expect(await warnings(host)).not.toContain('tcp/80')
  expect(new Set((await lab.status('h3')).checks.map(({ health }) => health))).toEqual(new Set(['healthy']))
  await answers(lab.host('h1').address, 'h1 h2 h3')
})

it('a server on alias addresses only serves redirected clients, and its own clients are redirected', async () => {
  await listenOn(() => lab.hosts.map(({ address }) => aliasAddressOf(address)))
  await eventually(
    'a warning',
    () => warnings('h2'),
    (text) => text.includes('tcp/80 at 10.2.0.1 gets no new connections'),
  )
  const checks = async (): Promise<string> =>
    (await lab.status('h3')).checks.map(({ address, health }) => `${address} ${health}`).join(', ')
  await eventually('checks of h3', checks, (text) => text === '10.3.0.1 refused, 10.1.0.1 healthy')
  await answers(lab.host('h1').address, 'h1 h2 h3')
  await answers(lab.host('h2').address, 'h1 h3')
  await answers(lab.host('h3').address, 'h1 h2')
})

it('a service without a server is never reported as recovered, whichever check detects the failure', async () => {
  const events = await followHealthEvents(lab, 'h3')
  writeFileSync(fileOf('h3'), '')
  for (const { address } of lab.hosts) await answers(address, 'h1 h2')
  const checks = async () => (await lab.status('h3')).checks.map(({ health }) => health)
  await eventually('refused checks', checks, (found) => found.every((health) => health === 'refused'))
  // The wait is long enough for several looks at who listens.
  const looked = (await lab.status('h3')).uptimeMs + 5_000
  await eventually(
    'a while',
    async () => (await lab.status('h3')).uptimeMs,
    (uptimeMs) => uptimeMs > looked,
  )
  expect(await events()).toContain('refused')
  expect(await events()).not.toContain('healthy')
  rmSync(fileOf('h3'))
  await eventually('a server that is back', events, (text) => text.includes('healthy'))
})

it('no message shows an alias address', async () => {
  for (const command of [['events'], ['status'], ['trace', '10.9.0.9:5000', '10.2.0.1:80']]) {
    const { stdout } = await lab.exec('h2', ['dpr', ...command])
    expect(stdout, `dpr ${command[0]}`).not.toMatch(INNER)
  }
  for (const host of HOSTS)
    expect(readFileSync(lab.paths(host).daemonLog, 'utf8'), `the log of ${host}`).not.toMatch(INNER)
})
