/**
 * Compares the eBPF programs, with all service features on, with those of the last release without services. Both run
 * on the tc hook in interleaved BPF test runs (program-runs.ts). The release is unpacked from git.
 */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { type Build, ProgramRuns } from './program-runs.ts'
import { interleave } from '../compare.ts'
import { pauseRun, type RunContext } from '../context.ts'
import { fixed } from '../format.ts'
import { type BenchResult, RATIO_COLUMNS, ratioRow, tableOf } from '../tables.ts'
import { withAllFeatures } from '../../harness/service-features.ts'

const RELEASE = '396f6c9a'
const ROOT = join(import.meta.dirname, '../../..')
const [ENTRIES, FLOWS, PACKETS, ROUNDS] = [1_048_576, 1_000_000, 100_000, 25]
const TIME = { figure: ({ ns }: { ns: number; problems: string[] }) => ns, show: fixed(0, 'ns') }

export async function bench(context: RunContext): Promise<BenchResult> {
  const release = await unpack(context)
  const open = (isBackend: boolean, services?: number): ProgramRuns => {
    const change = services === undefined ? undefined : withAllFeatures(services)
    const runs = new ProgramRuns(ENTRIES, { hook: 'tc', isBackend, ...(change ? { change } : { build: release }) })
    context.defer(() => runs.close())
    return runs
  }
  const entries = { now: open(false, 1), before: open(false), many: open(false, 1_024) }
  const backends = { now: open(true, 1), before: open(true) }
  const measure = <Name extends string>(name: string, names: Name[], run: (which: Name) => number) => {
    const sample = (which: Name) => pauseRun(context, 1).then(() => ({ ns: run(which), problems: [] }))
    const runners = Object.fromEntries(names.map((which) => [which, () => sample(which)]))
    return interleave(context, runners, { name, rounds: ROUNDS, show: ({ ns }) => TIME.show(ns) })
  }
  const opened = await measure('connection', ['now', 'before', 'many'], (one) => entries[one].connect(FLOWS / ROUNDS))
  for (const runs of Object.values(backends)) runs.connect(FLOWS)
  await Promise.all([entries.now, entries.before, backends.now, backends.before].map((runs) => runs.confirm()))
  const exchange = (random: number) =>
    measure('request and reply', ['now', 'before'], (one) => {
      const requestNs = entries[one].runKnown(random, PACKETS) + backends[one].runKnown(random, PACKETS)
      return requestNs + backends[one].runLeaving('dpr_reply', PACKETS) - backends[one].runLeaving('nothing', PACKETS)
    })
  const [one, million] = [await exchange(1), await exchange(FLOWS)]
  const row = (name: string, atMost: number, runs: typeof one, ours = 'now', reference = 'before') =>
    ratioRow({ name, target: { atMost } }, TIME, runs[ours]!, runs[reference]!)
  const rows = [
    row('request and reply, one flow', 1, one),
    row('request and reply, one of a million flows', 1, million),
    row('new connection, SYN and ACK', 0.7, opened),
    row('new connection, 1,024 services ÷ one service', 1.1, opened, 'many', 'now'),
  ]
  const { 'each pair': _, ...columns } = RATIO_COLUMNS
  const how = `${ROUNDS} interleaved rounds. The time of a program that does nothing is subtracted.`
  return { sections: [tableOf({ title: `eBPF programs ÷ release ${RELEASE}`, how, rows, columns })], raw: { rows } }
}

async function unpack(context: RunContext): Promise<Build> {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-release-'))
  context.defer(() => rmSync(directory, { recursive: true, force: true }))
  const input = execFileSync('git', ['archive', RELEASE], { cwd: ROOT, maxBuffer: Infinity })
  execFileSync('tar', ['-x', '-C', directory], { input })
  symlinkSync(join(ROOT, 'node_modules'), join(directory, 'node_modules'))
  const load = (path: string): Promise<Record<string, unknown>> => import(join(directory, path))
  const [harness, layout] = [await load('lab/harness/kernel-harness.ts'), await load('datapath/kernel/layout.ts')]
  return { ...harness, ...layout, CONFIG: layout['IMAGE'], PER_CPU: layout['LANE'] } as Build
}
