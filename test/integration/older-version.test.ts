/** A cluster in mid-upgrade: one node runs the previous release, and the other this version. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { SteadyClient } from '../../lab/load/clients.ts'
import { anycastOf, SERVICE_PORT, serviceAddressesOf } from '../../lab/spec.ts'
import { bareLab } from '../lab/labs.ts'
import { olderDaemon } from '../older-version.ts'
import { temporaryDirectory } from '../temporary.ts'
import { untilBackends } from './backends.ts'
import { SUPERVISED, untilAnswerFrom, untilConverged, writeConfig } from './hosts.ts'
import { expectSurvival } from './long-lived-flows.ts'
import { untilNextHops } from './routers.ts'

const HOSTS = ['h1', 'h2']
const SHAPE = { segments: 1, hostsPerSegment: 2, family: '4' } as const
const directory = temporaryDirectory('older')
const previous = (): string[] => [...SUPERVISED, ...olderDaemon(join(directory, 'previous'))]
const configWith = (service: object) => ({
  services: [{ protocol: 'tcp', port: SERVICE_PORT, ...service }],
  exits: { restartLeaseMs: 120_000 },
})

const UPGRADE = 'connections survive the upgrade of a node, and both versions redirect to each other'
it(UPGRADE, () => upgradeOneNode('4'))
it(`${UPGRADE}, with only IPv6 VIPs`, { tags: 'long' }, () => upgradeOneNode('6'))

async function upgradeOneNode(family: '4' | '6'): Promise<void> {
  const lab = await bareLab({ ...SHAPE, family, policy: 'ring' })
  const vips = lab.hosts.flatMap(serviceAddressesOf)
  for (const host of HOSTS) {
    writeConfig(lab, host, lab.paths(host).config, configWith({ check: { type: 'tcp' } }))
    await lab.startDaemon(host, previous())
  }
  const untilShared = async (): Promise<void> => {
    await untilConverged(lab, HOSTS)
    for (const address of vips) await untilBackends(lab, { address }, HOSTS)
  }
  await untilShared()
  const held = new SteadyClient(lab, vips, { counts: { echo: 12 }, intervalMs: 200, timeoutMs: 120_000 }, 1)
  onTestFinished(() => held.kill())
  await expectSurvival(held)
  await lab.restartDaemon('h1', SUPERVISED)
  await untilShared()
  await expectSurvival(held)
  const { conditions } = await lab.status('h1')
  expect(conditions.map(({ code }) => code)).not.toContain('peer-too-old')
  for (const host of HOSTS) expect((await lab.status(host)).paths).toMatchObject([{ mode: 'mac', open: true }])
}

it('both versions announce an anycast VIP', { tags: 'long' }, async () => {
  const lab = await bareLab({ ...SHAPE, arrivals: 'anycast' })
  for (const host of HOSTS) writeConfig(lab, host, lab.paths(host).config, configWith({ check: { type: 'tcp' } }))
  await lab.startDaemon('h1', previous())
  await untilNextHops(lab, 1)
  const options = { counts: { echo: 40 }, intervalMs: 200, timeoutMs: 120_000 }
  const held = new SteadyClient(lab, anycastOf(lab.spec), options, 1)
  onTestFinished(() => held.kill())
  await expectSurvival(held)
  await lab.startDaemon('h2', SUPERVISED)
  await untilNextHops(lab, 2)
  await expectSurvival(held)
})

it('both versions follow a switchover of the primary', { tags: 'long' }, async () => {
  const lab = await bareLab({ ...SHAPE, datapath: 'bpf' })
  const [command, primaryFile] = [join(directory, 'is-primary'), join(directory, 'primary')]
  writeFileSync(command, `#!/bin/sh\n[ "$DPR_NODE" = "$(cat ${primaryFile})" ]\n`, { mode: 0o755 })
  writeFileSync(primaryFile, '')
  const config = configWith({ mode: 'single-primary', check: { type: 'program', command, timeoutMs: 30_000 } })
  for (const host of HOSTS) writeConfig(lab, host, lab.paths(host).config, config)
  await lab.startDaemon('h1', previous())
  await lab.startDaemon('h2', SUPERVISED)
  await untilConverged(lab, HOSTS)
  for (const primary of ['h1', 'h2', 'h1']) {
    writeFileSync(primaryFile, primary)
    for (const { published } of lab.hosts) await untilAnswerFrom(lab, published[0]!, primary)
  }
})
