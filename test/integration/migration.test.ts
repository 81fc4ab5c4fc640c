/** The live cut-over from real keepalived (docs/migrating.md), and the keys that replace its `nopreempt` and `notify`. */
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { Finding } from '../../node/interfaces/doctor/check.ts'
import { recordLoad } from '../fault/load.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import {
  untilConverged,
  dprJson,
  sh,
  SUPERVISED,
  untilAnswerFrom,
  untilEligible,
  untilStatus,
  writeConfig,
} from './hosts.ts'
import { KEEPALIVED, startKeepalived, stop } from './keepalived.ts'
import { untilOwner } from './vip-owner.ts'

const NAME = `migrate${process.pid}`
const HOSTS = ['h1', 'h2']
const VIP = '10.1.0.101'
const directory = temporaryDirectory('migration')
let lab: Lab

beforeAll(async () => {
  KEEPALIVED.fetch()
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 2, policy: 'ring', daemons: false })
  const hook = join(directory, 'notify')
  // Slower than an announce hook may be, and failing.
  writeFileSync(hook, `#!/bin/sh\nsleep 3\necho "$DPR_HOOK $3" >> ${directory}/$DPR_NODE.notified\nexit 1\n`, {
    mode: 0o755,
  })
  for (const host of HOSTS) {
    writeConfig(lab, host, lab.paths(host).config, {
      published: host === 'h1' ? [VIP] : [],
      nopreempt: true,
      hooks: { notifyMaster: hook, notifyBackup: hook },
      exits: { restartLeaseMs: 120_000 },
    })
  }
}, 600_000)
afterAll(() => labDown(NAME))

function untilNotified(host: string, lines: readonly string[]): Promise<string> {
  const file = join(directory, `${host}.notified`)
  const read = (): string => (existsSync(file) ? readFileSync(file, 'utf8').trim() : '')
  return eventually(`the hooks of ${host}`, read, (text) => text === lines.join('\n'))
}

it('starting DPR and then stopping keepalived loses no request', async () => {
  const master = startKeepalived(lab, 'h1', VIP, 'master')
  await untilAnswerFrom(lab, VIP, 'h1')
  const backup = startKeepalived(lab, 'h2', VIP, 'backup')
  const load = recordLoad(lab, [
    'open',
    '--url',
    `http://${VIP}/`,
    ...'--rate 20 --timeout-ms 30000 --duration-s 600'.split(' '),
  ])
  onTestFinished(() => load.end())
  const answered = (): number => load.seconds.reduce((sum, second) => sum + second.answered, 0)
  const moreAnswers = (before = answered()) => eventually('responses', answered, (count) => count > before + 40)

  const findings = await dprJson<Finding[]>(lab, 'h1', 'doctor', '--config', lab.paths('h1').config)
  expect(findings.filter(({ check }) => check === 'addresses')).toMatchObject([
    { status: 'warning', remedy: expect.stringContaining('leave the address in place') },
  ])

  for (const host of ['h2', 'h1']) await lab.startDaemon(host, SUPERVISED)
  await untilEligible(lab)
  await untilOwner(lab, VIP, 'h1', HOSTS)
  await moreAnswers()
  await stop(backup)
  await stop(master)
  expect(await sh(lab, 'h1', 'ip address show dev eth0')).not.toContain(VIP)
  await sh(lab, 'router', 'ip neigh flush all')
  await untilAnswerFrom(lab, VIP, 'h2')
  await moreAnswers()
  await load.end()
  expect(load.failures).toEqual([])
})

it('the VIP does not fail back or move in a restart, and slow, failing notifications do not affect it', async () => {
  const epoch = await untilOwner(lab, VIP, 'h1', HOSTS)
  await dprJson(lab, 'h1', 'node', 'drain')
  await untilOwner(lab, VIP, 'h2', HOSTS)
  await dprJson(lab, 'h1', 'node', 'undrain')
  await untilNotified('h2', ['notifyBackup started', 'notifyMaster drained'])
  await untilStatus(lab, 'h2', ({ warnings }) => warnings.some((text) => text.startsWith('hooks.notifyMaster failed')))

  await lab.killDaemon('h2', 'SIGTERM')
  await lab.startDaemon('h2', SUPERVISED)
  await untilConverged(lab, HOSTS)
  await untilNotified('h2', ['notifyBackup started', 'notifyMaster drained', 'notifyMaster took-over'])
  // One claim for the drain, and one by the restarted daemon.
  expect(await untilOwner(lab, VIP, 'h2', HOSTS)).toBeLessThanOrEqual(epoch + 2)
  await untilNotified('h1', ['notifyMaster home', 'notifyBackup released'])

  await dprJson(lab, 'h2', 'node', 'stop')
  await untilOwner(lab, VIP, 'h1', ['h1'])
  await untilNotified('h2', [
    'notifyBackup started',
    'notifyMaster drained',
    'notifyMaster took-over',
    'notifyBackup released',
  ])
})
