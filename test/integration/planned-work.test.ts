/** A first start, `dpr join` and a restart of real daemons log no warning and no missing peer. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { bareLab } from '../lab/labs.ts'
import { logLines, SUPERVISED, untilConverged, untilStatus, type LogLine } from './hosts.ts'
import { dprOn } from './joining.ts'

/** h2 takes these from h1. The timeouts are long, so that a slow machine causes no warning. */
const PATIENT = { gossip: { preset: 'wan', mdns: false, seeds: [] }, exits: { restartLeaseMs: 120_000 } }

it('a first start, a join and a restart are quiet', async () => {
  const lab = await bareLab({ segments: 1, hostsPerSegment: 2, datapath: 'bpf', overrides: { h1: PATIENT } })
  await lab.startDaemon('h1', SUPERVISED)
  await untilConverged(lab, ['h1'])
  const config = `DPR_CONFIG=${lab.paths('h1').config}`
  const token = (await dprOn(lab, 'h1', ['token'], [config])).stdout.trim()
  const { code, stdout, stderr } = await dprOn(lab, 'h2', ['join', '--timeout', '5min'], [`DPR_TOKEN=${token}`])
  expect(code, stdout + stderr).toBe(0)
  await untilConverged(lab, ['h1', 'h2'])

  await lab.killDaemon('h1', 'SIGTERM')
  await untilStatus(lab, 'h2', ({ awaitedMembers }) => awaitedMembers === 1)
  const status = await dprOn(lab, 'h2', ['status', '--cluster'])
  expect(status.stdout).toContain('restarting: h1')
  expect(status.stdout).not.toMatch(/dead|no gossip|not running/u)
  await lab.startDaemon('h1', SUPERVISED)
  await untilConverged(lab, ['h1', 'h2'])

  const text = readFileSync(join(lab.paths('h2').state, 'daemon.log'), 'utf8')
  const ofNewNode = text
    .trim()
    .split('\n')
    .map((line) => JSON.parse(line) as LogLine)
  const isLoud = ({ level, event, status: to }: LogLine) =>
    level !== 'info' || (event === 'member-status' && to !== 'alive')
  expect([...logLines(lab, 'h1'), ...ofNewNode].filter(isLoud)).toEqual([])
  const order = ofNewNode.flatMap(({ event = '' }) => (event.startsWith('member-') ? event : []))
  expect(order).toEqual(['member-joined', 'member-restarting', 'member-status'])
})
