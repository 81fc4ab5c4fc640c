/**
 * An idle daemon must not spawn any process. It gets change notifications from the kernel and reads the remaining state
 * directly. Wrapper scripts at the front of the daemon's PATH count the spawned processes.
 */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { systemPath } from '../../lab/command.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { untilConverged, sh, startedNode, type TestDaemon } from './hosts.ts'

const NAME = `idle${process.pid}`
const HOSTS = ['h1', 'h2'] as const
const PROGRAMS = ['ip', 'tc', 'nft', 'wg', 'iptables-nft-save', 'iptables-save', 'iptables-legacy-save']
/** Time without a program in the daemon's life: longer than the longest time between two looks at its host. */
const WHILE_MS = 40_000
/** Time without a program after which the startup is over. */
const STARTED_MS = 5_000

let lab: Lab
let directory: string
const daemons: TestDaemon[] = []

beforeAll(async () => {
  directory = mkdtempSync(join(tmpdir(), 'dpr-idle-'))
  for (const program of PROGRAMS) {
    const noted = `echo "${program} $*" >> ${join(directory, 'started')}`
    const script = `#!/bin/sh\n${noted}\nPATH=${systemPath()} exec ${program} "$@"\n`
    writeFileSync(join(directory, program), script, { mode: 0o755 })
  }
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 2, daemons: false, datapath: 'bpf', family: 'both' })
  daemons.push(await startedNode(lab, 'h1', { wrapper: ['env', `PATH=${directory}:${systemPath()}`] }))
  daemons.push(await startedNode(lab, 'h2'))
  await untilConverged(lab, HOSTS)
})
afterAll(async () => {
  for (const daemon of daemons) daemon.kill('SIGKILL')
  await labDown(NAME)
  rmSync(directory, { recursive: true })
})

const started = (): string[] => readFileSync(join(directory, 'started'), 'utf8').trim().split('\n')

/** Waits until the daemon has started no program for a while. @returns those that it has started until then */
async function untilQuiet(whileMs: number): Promise<string[]> {
  let [count, sinceMs] = [-1, 0]
  const quietMs = async (): Promise<number> => {
    const { uptimeMs } = await lab.status('h1')
    const programs = started().length
    if (programs !== count) [count, sinceMs] = [programs, uptimeMs]
    return uptimeMs - sinceMs
  }
  await eventually('a while without a program', quietMs, (ms) => ms > whileMs, { everyMs: 500, withinMs: 240_000 })
  return started()
}

it('repairs a change of the host configuration, and then spawns no process', async () => {
  const before = await untilQuiet(STARTED_MS)
  expect(before.join('\n')).toContain('nft -f -')
  const tables = async () => (await lab.exec('h1', ['nft', 'list', 'tables'])).stdout
  const there = await tables()
  expect(there).toContain('dpr_guard')
  await sh(lab, 'h1', 'nft flush ruleset')
  await eventually(
    'what was removed',
    tables,
    (text) => text.split('\n').toSorted().join() === there.split('\n').toSorted().join(),
  )
  expect((await untilQuiet(WHILE_MS)).length).toBeGreaterThan(before.length)
})
