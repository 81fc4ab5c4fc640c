/** A node of release 0.2.0 cannot enforce `single-primary`, so the VIP stays away from it, although it is its own. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { olderDaemon } from '../older-version.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import {
  untilConverged,
  answerFrom,
  dprJson,
  logLines,
  SUPERVISED,
  untilAnswerFrom,
  untilStatus,
  writeConfig,
} from './hosts.ts'
import { untilOwner } from './vip-owner.ts'

const NAME = `primaryolder${process.pid}`
const RELEASE = 'e8f4c2e5'
const HOSTS = ['h1', 'h2', 'h3']
const VIP = '10.1.0.101'
const directory = temporaryDirectory('primary-older')
let lab: Lab

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 3, datapath: 'bpf', daemons: false })
})
afterAll(() => labDown(NAME))

const refusals = (): number => logLines(lab, 'h1').filter(({ event }) => event === 'release-refused').length

it('the VIP leaves an older node, and returns to it neither by failback nor by a drain or a failover', async () => {
  const command = join(directory, 'is-primary')
  writeFileSync(command, '#!/bin/sh\n[ "$DPR_NODE" = h3 ]\n', { mode: 0o755 })
  const check = { type: 'program', command, timeoutMs: 30_000 }
  const services = [{ name: 'db', protocol: 'tcp', port: 80, mode: 'single-primary', check }]
  for (const host of ['h2', 'h3']) writeConfig(lab, host, lab.paths(host).config, { services, published: [] })
  const ownedBy = async (owner: string, views = HOSTS): Promise<void> => {
    await untilOwner(lab, VIP, owner, views)
    // After a failure, h1 may hold the VIP briefly. It has let go once it asks for the VIP again.
    const earlier = refusals()
    await eventually('refused failbacks', refusals, (count) => count > earlier)
    await untilAnswerFrom(lab, VIP, 'h3')
    for (let left = 10; left > 0; left--) expect(await answerFrom(lab, VIP, 30)).toBe('h3')
  }

  await lab.startDaemon('h1', [...SUPERVISED, ...olderDaemon(join(directory, 'older'), RELEASE)])
  await untilAnswerFrom(lab, VIP, 'h1')
  await lab.startDaemon('h3', SUPERVISED)
  await ownedBy('h3', ['h1', 'h3'])
  await untilStatus(lab, 'h3', ({ warnings }) => warnings.some((text) => text.startsWith('h1: does not enforce')))

  await lab.startDaemon('h2', SUPERVISED)
  await untilConverged(lab, HOSTS)
  await dprJson(lab, 'h3', 'node', 'drain', '--force')
  await ownedBy('h2')
  await dprJson(lab, 'h3', 'node', 'undrain')

  await lab.killHost('h2')
  await ownedBy('h3', ['h1', 'h3'])
})
