/**
 * Measures the CPU cost of health checks: a daemon that checks ten nginx services, compared with the same daemon
 * without checks. `dpr node reload` switches between the two configurations, so both are measured in the same process.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { parse, stringify } from 'yaml'
import { pauseRun, scoped, type RunContext } from '../context.ts'
import { fixed, percentOfCore } from '../format.ts'
import { cpuDuring } from '../kernel-counts.ts'
import { benchLab, daemonPid, readPage, runOn } from '../labs.ts'
import { median } from '../statistics.ts'
import { type BenchResult, tableOf } from '../tables.ts'
import { manyChecks } from './many-checks.ts'
import type { Lab } from '../../lab.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'

const PORTS = Array.from({ length: 10 }, (_, i) => 8_001 + i)
const SERVER = NGINX_SERVER.replace('server {', `server { ${PORTS.map((port) => `listen ${port};`).join(' ')}`)
/** Length of a run as a multiple of `--seconds`: 30 s by default. */
const RUNS = 6
const ROUNDS = 2
/** Time for JIT compilation and garbage collection, after the start and after each reload. */
const SETTLE_MS = 15_000
const RELOADED_MS = 3_000

const KINDS = [1_000, 200].flatMap((intervalMs) => ['tcp', 'http'].map((type) => ({ type, intervalMs })))
type Kind = (typeof KINDS)[number]

export async function bench(context: RunContext): Promise<BenchResult> {
  const few = await scoped(context, fewChecks)
  const many = await manyChecks(context)
  return { sections: [few.table, ...many.sections], raw: [...few.runs, ...many.runs] }
}

async function fewChecks(context: RunContext) {
  const lab = await benchLab(context, { segments: 1, hostsPerSegment: 1, server: SERVER })
  await pauseRun(context, SETTLE_MS)
  const runs: Awaited<ReturnType<typeof measure>>[] = []
  for (let round = 0; round < ROUNDS; round++) {
    // Each run with checks directly follows a run without, so that other load on the machine affects both alike.
    for (const kind of KINDS) runs.push(await measure(context, lab, undefined), await measure(context, lab, kind))
  }
  const shares = runs.map(({ cpuSeconds, seconds }) => cpuSeconds / seconds)
  const table = tableOf({
    title: `Health checks of ${PORTS.length} services on one node and one address`,
    how:
      `Scheduler CPU time of the daemon over ${Math.round(runs[0]!.seconds)} s, minus that of the preceding ` +
      'run without checks.',
    rows: KINDS.map((kind) => ({
      name: nameOf(kind),
      added: runs.flatMap((run, i) => (run.kind === kind ? [shares[i]! - shares[i - 1]!] : [])),
      rate: median(runs.filter((run) => run.kind === kind).map(({ checks, seconds }) => checks / seconds)),
    })),
    columns: {
      'checks per second': ({ rate }) => rate.toFixed(1),
      'added CPU, % of a core': ({ added }) => percentOfCore(median(added)),
      'per check': ({ added, rate }) => fixed(0, 'µs', 1e6)(median(added) / rate),
      'each pair': ({ added }) => added.map(percentOfCore).join(' '),
    },
    remarks: [
      'The results include kernel time in the system calls of the daemon. They exclude the user and kernel ' +
        'time of nginx.',
    ],
  })
  return { table, runs }
}

/** Reloads the daemon with one kind of checks, or with none, and measures its CPU time. */
async function measure(context: RunContext, lab: Lab, kind: Kind | undefined) {
  const file = lab.paths('h1').config
  const services = PORTS.map((port) => ({ protocol: 'tcp', port, check: kind ? { ...kind, timeoutMs: 200 } : 'none' }))
  writeFileSync(file, stringify({ ...(parse(readFileSync(file, 'utf8')) as object), services }))
  await runOn(lab, 'h1', ['dpr', 'node', 'reload'])
  await pauseRun(context, RELOADED_MS)
  const before = await passedChecks(lab)
  const wait = () => pauseRun(context, context.options.seconds * RUNS * 1_000)
  const { seconds, cpuSeconds, share } = await cpuDuring(daemonPid(lab, 'h1'), wait)
  const checks = (await passedChecks(lab)) - before
  context.say(`  ${nameOf(kind)}: ${percentOfCore(share)} of a core, ${checks} checks`)
  return { kind, seconds, cpuSeconds, checks }
}

/** @throws Error if any check had another outcome, which would have a different cost */
async function passedChecks(lab: Lab): Promise<number> {
  const metrics = await readPage(lab, 'h1', '/metrics')
  let passed = 0
  for (const [, outcome, value] of metrics.matchAll(/^dpr_health_checks_total\{outcome="(\w+)"\} (\d+)$/gm)) {
    if (outcome === 'passed') passed = Number(value)
    else if (Number(value) > 0) throw new Error(`${value} checks were ${outcome}`)
  }
  return passed
}

function nameOf(kind: Kind | undefined): string {
  return kind === undefined ? 'no checks' : `${kind.type}, every ${kind.intervalMs} ms`
}
