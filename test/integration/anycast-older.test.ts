/**
 * Rolling upgrade while an anycast VIP is already in use. A node of an older release has no anycast support. It must
 * neither claim the VIP nor break a connection.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { parse, stringify } from 'yaml'
import type { Lab } from '../../lab/lab.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { anycastOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { olderDaemon } from '../older-version.ts'
import { untilPasses } from '../patience.ts'
import { untilConverged } from './hosts.ts'
import { untilNextHops } from './routers.ts'
import { temporaryDirectory } from '../temporary.ts'

const NAME = `anyold${process.pid}`
const HOSTS = ['h1', 'h2', 'h3']
const SUPERVISED = ['env', 'DPR_SUPERVISED=1']
const directory = temporaryDirectory('older')
let lab: Lab

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 3, arrivals: 'anycast', family: '4', daemons: false })
})
afterAll(async () => {
  await labDown(NAME)
})

it('nodes of an older release ignore anycast VIPs during a rolling upgrade', async () => {
  const [address] = anycastOf(lab.spec) as [string]
  const configs = new Map(HOSTS.map((host) => [host, readFileSync(lab.paths(host).config, 'utf8')]))
  const older = olderDaemon(join(directory, 'older'))
  const upgrade = async (host: string): Promise<void> => {
    await lab.terminateDaemon(host)
    writeFileSync(lab.paths(host).config, configs.get(host)!)
    await lab.startDaemon(host, SUPERVISED)
  }
  for (const [host, text] of configs) {
    const { anycast: _, ...known } = parse(text) as Record<string, unknown>
    writeFileSync(lab.paths(host).config, stringify(known))
    await lab.startDaemon(host, [...SUPERVISED, ...older])
  }
  await untilConverged(lab, HOSTS)
  await upgrade('h1')
  await untilNextHops(lab, 1)
  const client = new SteadyClient(lab, [address], { counts: { echo: 100 }, intervalMs: 500 }, 1)
  onTestFinished(() => client.end(200))
  await client.untilOpen()
  await upgrade('h2')
  await untilNextHops(lab, 2)
  await client.untilMoving()
  // More time has passed than members wait for the home of an address to claim it.
  await untilConverged(lab, HOSTS)
  expect((await lab.status('h3')).addresses.map((one) => one.address)).not.toContain(address)
  await upgrade('h3')
  await untilNextHops(lab, 3)
  await client.untilMoving()
  expect([...client.ended.values()]).toEqual([])
  for (const host of HOSTS) {
    await untilPasses(async () => {
      const { addresses } = await lab.status(host)
      expect(addresses.find((one) => one.address === address)).toMatchObject({ announcer: null, anycast: HOSTS })
    })
  }
})
