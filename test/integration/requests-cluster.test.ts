/** Balancing with load source `requests` in a real cluster in node-IP mode. h2 is four times slower than the others. */
import { readFileSync, writeFileSync } from 'node:fs'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { parse, stringify } from 'yaml'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'

const HOSTS = ['h1', 'h2', 'h3']
const WORKERS = 4
const name = uniqueName()
let lab: Lab

beforeAll(async () => {
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, { policy: { slowStartMs: 0 } }]))
  const shape = { network: 'provider', family: 'both', segments: 1, hostsPerSegment: 3 } as const
  const capacity = { workers: WORKERS, speeds: { h2: 0.25 } }
  lab = await labUp({ name, ...shape, capacity, overrides })
})
afterAll(() => labDown(name))

/** Runs clients that each make one request of 200 ms after the other, until the test ends. Refused ones try again 50 ms later. */
function startClients(entry: string, count: number): void {
  const script = `const again = () => require('node:http')
    .get('http://${lab.host(entry).address}/work?ms=200', { agent: false }, (response) => response.resume().on('end', again))
    .on('error', () => setTimeout(again, 50))
  for (let i = 0; i < ${count}; i++) again()`
  const child = lab.spawn('client', [process.execPath, '-e', script], 'ignore')
  onTestFinished(() => void child.kill())
}

/** Each host's share of the next 100 new connections. */
async function shares(): Promise<number[]> {
  const served = () =>
    Promise.all(HOSTS.map(async (host) => lab.status(host).then(({ counters }) => counters.local + counters.received)))
  const before = await served()
  const since = async () => (await served()).map((count, i) => count - before[i]!)
  const total = (counts: number[]) => counts.reduce((sum, count) => sum + count)
  const counts = await eventually('connections', since, (now) => total(now) >= 100, { everyMs: 500 })
  return counts.map((count) => count / total(counts))
}

async function setLoad(host: string, load: object): Promise<void> {
  const file = lab.paths(host).config
  writeFileSync(file, stringify({ ...parse(readFileSync(file, 'utf8')), load }))
  expect(await lab.exec(host, ['dpr', 'node', 'reload'])).toMatchObject({ code: 0 })
}

it('a slow node gets fewer connections, even as the entry node, and dpr trace shows why', async () => {
  startClients('h2', 9)
  const capacity = async () => (await lab.peers('h1')).find((peer) => peer.name === 'h2')?.requests?.capacity ?? 1
  await eventually('the capacity of h2', capacity, (learned) => learned < 0.6)
  const [h1, h2, h3] = await shares()
  expect(h2).toBeLessThan(Math.min(h1!, h3!) / 2)
  const { stdout } = await lab.exec('h2', ['dpr', 'trace', '10.9.0.9:999', `${lab.host('h2').address}:80`])
  expect(stdout).toMatch(/this node's score is [\d.]+, and new flows stay local up to [\d.]+/u)
  expect(stdout).toMatch(/scores +h2 [\d.]+, h[13] [\d.]+, h[13] [\d.]+/u)
})

it('admission control refuses new connections of both families while every node is too slow', async () => {
  await setLoad('h1', { source: 'requests', refuseAboveMs: 500 })
  startClients('h1', 80)
  const isRefusing = async () => (await lab.status('h1')).requests!.refusing
  await eventually('admission control', isRefusing, Boolean)
  for (const address of [lab.host('h1').address, `[${lab.host('h1').published6[0]}]`]) {
    const get = () => lab.exec('client', ['curl', '-sv', '-m', '20', `http://${address}/`])
    await eventually(`a refusal at ${address}`, get, ({ stderr }) => stderr.includes('Connection refused'))
  }
  const { drops, ejections } = await lab.status('h1')
  expect([drops['admission']! > 0, drops['destination-dead'], ejections]).toEqual([true, 0, []])
  const drainOthers = (command: string) =>
    Promise.all(['h2', 'h3'].map((host) => lab.exec(host, ['dpr', 'node', command])))
  const refused = async () => (await lab.status('h1')).drops['admission']!
  await drainOthers('drain')
  await eventually(
    'h1 alone',
    () => lab.peers('h1'),
    (peers) => peers.filter(({ draining }) => draining).length === 2,
  )
  const before = await refused()
  await eventually('refusals of the only node that serves', refused, (count) => count > before + 200)
  await drainOthers('undrain')
  await setLoad('h1', { source: 'requests' })
  await eventually('its end', isRefusing, (is) => !is)
})
