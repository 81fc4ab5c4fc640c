/** The protections of dpr.service, under Debian 12's systemd with cgroup v2 and all capabilities. */
import { join } from 'node:path'
import { beforeAll, expect, it } from 'vitest'
import { packSystemd } from './initrd.ts'
import { lastWords, runMachine, WORK } from './machine.ts'

const TIMEOUT_MS = 3_600_000
const machine = { release: 'bookworm', directory: join(WORK, 'systemd') } as const
const lines: string[] = []

beforeAll(async () => {
  const project = await packSystemd(machine.directory)
  await runMachine({ ...machine, project, timeoutMs: TIMEOUT_MS, onLine: (line) => lines.push(line.trim()) })
}, TIMEOUT_MS)

it.each([
  ['the unit has a high CPU weight, no swap and no stop after an OOM kill', /^unit: 1000 0 continue avoid$/mu],
  ['the unit needs no drop-in', /^drop-ins:$/mu],
  ['an older unit gets the same settings', /^old unit: 1000 0 continue avoid\nold unit's next OOM score: -900$/mu],
  ['the daemon and the guard have a low OOM score and nice value', /^daemon: -900 -10 0\nguard: -900 -10 0$/mu],
  ['checks and hooks have normal values', /^check: 0 0 0\nhook: 0 0 0$/mu],
  ["the daemon's code is locked in memory", /^code: locked$/mu],
  [
    'the daemon outlives a pool of smaller workers',
    /^killed workers: [1-9]\d*\nsame daemon after the workers: active$/mu,
  ],
  ['the daemon outlives a check that takes all memory', /^killed checks: 1\nsame daemon after the check: active$/mu],
])('%s', (_, finding) => {
  expect(lines.join('\n'), lastWords(machine)).toMatch(finding)
})
