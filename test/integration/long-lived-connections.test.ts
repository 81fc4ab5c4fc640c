/**
 * Long-lived connections in node-IP mode must survive daemon restarts, crashes and drains. When a host is
 * disconnected, only two groups are lost: connections that it served, whose clients get a RST, and connections to its
 * node IP, which no peer can reset.
 */
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { expectSurvival } from './long-lived-flows.ts'
import { SUPERVISED, untilEligible } from './hosts.ts'

const name = `held${process.pid}`
const HOSTS = ['h1', 'h2', 'h3'] as const
const CONNECTIONS = 90

let lab: Lab
let client: SteadyClient

/** Starts a daemon under a supervisor: SIGTERM is a restart then. */
const start = (host: string): Promise<void> => lab.startDaemon(host, SUPERVISED)

const ended = () => [...client.ended.values()]

beforeAll(async () => {
  // Other hosts wait for a start, however long it takes on this machine.
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, { exits: { restartLeaseMs: 120_000 } }]))
  const network = 'provider'
  lab = await labUp({ name, segments: 1, hostsPerSegment: 3, network, policy: 'ring', overrides, daemons: false })
  await Promise.all(HOSTS.map(start))
  await untilEligible(lab)
  const addresses = lab.hosts.map(({ address }) => address)
  client = new SteadyClient(lab, addresses, { counts: { echo: CONNECTIONS }, intervalMs: 500, openPerSecond: 100 }, 1)
  await client.untilOpen(120_000)
})
afterAll(async () => {
  await client?.end(1_000)
  await labDown(name)
})

it('most connections are redirected', () => {
  const elsewhere = [...client.opened.values()].filter(({ address, host }) => lab.host(host).address !== address)
  expect(elsewhere.length).toBeGreaterThan(CONNECTIONS / 2)
})

// Each node is both an entry node and a backend node.
it.each([
  ['h1', 'SIGTERM'],
  ['h2', 'SIGKILL'],
  ['h1', 'SIGKILL'],
] as const)('no connection breaks when the daemon of %s gets %s and is restarted', async (host, signal) => {
  await lab.killDaemon(host, signal)
  await start(host)
  await untilEligible(lab)
  await expectSurvival(client, 2_000)
})

it('no connection breaks during a drain', async () => {
  const drain = await lab.exec('h2', ['dpr', 'node', 'drain', '--timeout', '0s'])
  expect(drain.stderr, 'it waits for none of them').toContain('E_DRAIN_TIMEOUT')
  await expectSurvival(client, 2_000)
  await lab.exec('h2', ['dpr', 'node', 'undrain'])
  await untilEligible(lab)
})

it('a host failure breaks only connections that the host served or that used its node IP', async () => {
  const dead = lab.host('h3')
  const cutMs = Date.now()
  await lab.killHost(dead.name)
  const served = [...client.opened.values()].filter(
    ({ host, address }) => host === dead.name && address !== dead.address,
  )
  expect(served.length).toBeGreaterThan(0)
  await eventually(
    `${served.length} clients are told`,
    () => ended().filter(({ host, address }) => host === dead.name && address !== dead.address).length,
    (count) => count === served.length,
  )
  console.log(`the last of them after ${Math.round(Math.max(...ended().map(({ atMs }) => atMs)) - cutMs)} ms`)
  expect(ended().filter(({ host, address }) => host !== dead.name && address !== dead.address)).toEqual([])
})
