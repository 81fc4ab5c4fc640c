/** Idle connections in a real cluster in node-IP mode, with the balancing settings of `dpr init`. */
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { onEveryHost } from '../../lab/overrides.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { olderDaemon, PREVIOUS_RELEASE } from '../older-version.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { untilConverged, untilPeersAreNear, writeConfig } from './hosts.ts'

const HOSTS = ['h1', 'h2', 'h3']
const SECTIONS = { policy: { slowStartMs: 0 } }
const name = uniqueName()
const directory = temporaryDirectory('pools')
let lab: Lab

beforeAll(async () => {
  const shape = { network: 'provider', segments: 1, hostsPerSegment: 3 } as const
  lab = await labUp({
    name,
    ...shape,
    overrides: onEveryHost(shape, SECTIONS),
  })
})
afterAll(() => labDown(name))

/** Opens connections one after the other and keeps them until the test ends. Returns how many each host has got. */
async function openPool(entry: string, count: number): Promise<number[]> {
  const script = `const http = require('node:http'), hosts = []
    const next = () => http.get('http://${lab.host(entry).address}/', { agent: new http.Agent({ keepAlive: true }) }, (response) => {
      hosts.push(response.headers['x-dpr-host'])
      response.resume().on('end', () => (hosts.length < ${count} ? setTimeout(next, 10) : console.log(hosts.join())))
    })
    next()
    setInterval(() => undefined, 1000)`
  const child = lab.spawn('client', [process.execPath, '-e', script], 'pipe')
  onTestFinished(async () => {
    child.kill()
    const flows = () => Promise.all(HOSTS.map(async (host) => (await lab.status(host)).activeFlows))
    await eventually('the end of the pool', flows, (counts) => counts.every((open) => open === 0))
  })
  const [line] = (await once(createInterface(child.stdout!), 'line')) as [string]
  return HOSTS.map((host) => line.split(',').filter((one) => one === host).length)
}

it('a pool is spread over all nodes', async () => {
  await untilPeersAreNear(lab, 'h1')
  expect(Math.min(...(await openPool('h1', 240)))).toBeGreaterThan(50)
})

it('a storm of silent connections is spread over all nodes', async () => {
  const script = `let left = 4500
    const timer = setInterval(() => {
      for (let i = 0; i < 15; i++, left--) require('node:net').connect(80, '${lab.host('h1').address}')
      if (left === 0) clearInterval(timer)
    }, 10)`
  const child = lab.spawn('client', [process.execPath, '-e', script])
  const flows = () => Promise.all(HOSTS.map(async (host) => (await lab.status(host)).activeFlows))
  onTestFinished(async () => {
    child.kill()
    await eventually('the end of the storm', flows, (counts) => counts.every((open) => open === 0))
  })
  const counts = await eventually('all connections', flows, (open) => open.reduce((a, b) => a + b) >= 4_500)
  expect(Math.max(...counts)).toBeLessThanOrEqual(1.25 * 1_500)
})

it('a node of the previous release that counts flows gets its part of a pool', async () => {
  await lab.killDaemon('h3', 'SIGTERM')
  writeConfig(lab, 'h3', lab.paths('h3').config, { ...SECTIONS, load: {} })
  await lab.startDaemon('h3', olderDaemon(directory, PREVIOUS_RELEASE))
  await untilConverged(lab, HOSTS)
  await untilPeersAreNear(lab, 'h1', ['h3'])
  expect(Math.min(...(await openPool('h1', 240)))).toBeGreaterThan(50)
})
