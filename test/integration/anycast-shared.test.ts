/**
 * Two clusters with different keys announce the same anycast VIP. A node that receives the other cluster's hello
 * packets must warn.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { parse, stringify } from 'yaml'
import { runOk } from '../../lab/command.ts'
import { newClusterKey } from '../../lab/files.ts'
import type { Lab } from '../../lab/lab.ts'
import { anycastOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { untilStatus } from './hosts.ts'

const NAME = `anytwo${process.pid}`
const ROUTES = '77'
let lab: Lab
let address: string

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 3, arrivals: 'anycast', family: '4', daemons: false })
  address = anycastOf(lab.spec)[0]!
  const { config, directory } = lab.paths('h3')
  const clusterKeyFile = join(directory, 'other.key')
  writeFileSync(clusterKeyFile, newClusterKey(), { mode: 0o600 })
  const alone = { clusterKeyFile, gossip: { port: 7_600, seeds: [], mdns: false } }
  writeFileSync(config, stringify({ ...(parse(readFileSync(config, 'utf8')) as object), ...alone }))
  // Override ECMP before any daemon starts. Otherwise an early hello from h3 could reach h2.
  await runOk(['ip', '-n', lab.namespace('router'), 'rule', 'add', 'pref', '10', 'lookup', ROUTES])
  await arriveAt('h3')
  // h3 is a seed of the others, and a daemon refuses to start if its only reachable seed rejects its key.
  for (const name of ['h1', 'h2']) await lab.startDaemon(name)
  for (const name of ['h1', 'h2']) await untilStatus(lab, name, () => true)
  await lab.startDaemon('h3')
})
afterAll(async () => await labDown(NAME))

/** Routes all packets for the VIP to one host. */
async function arriveAt(host: string): Promise<void> {
  const way = ['via', lab.host(host).address]
  await runOk(['ip', '-n', lab.namespace('router'), 'route', 'replace', address, 'table', ROUTES, ...way])
}

function warningsOf(host: string): Promise<string[]> {
  const read = async (): Promise<string[]> =>
    (await lab.status(host)).warnings.filter((text) => text.includes('another cluster'))
  return eventually(`warnings of ${host}`, read, (texts) => texts.length > 0)
}

it('warns about a node of the other cluster, but not about its own peers', async () => {
  const [text] = await warningsOf('h3')
  expect(text).toContain(address)
  expect(text).toMatch(new RegExp(`${lab.host('h1').address}|${lab.host('h2').address}`, 'u'))
  await arriveAt('h1')
  // The hellos from h2 reach h1 too.
  expect(await warningsOf('h1')).toEqual([expect.stringContaining(lab.host('h3').address)])
  expect((await lab.status('h2')).warnings.join()).not.toContain('another cluster')
})
