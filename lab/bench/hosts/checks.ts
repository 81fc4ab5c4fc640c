/**
 * Measures the CPU cost of health checks: a daemon that checks ten nginx services, compared with the same daemon
 * without checks. `dpr node reload` switches between the two configurations, so both are measured in the same process.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { parse, stringify } from 'yaml'
import { cpuBetween, readCpu } from '../kernel-counts.ts'
import { inLab } from '../labs.ts'
import { median } from '../statistics.ts'
import { type BenchResult, pauseRun, type Row, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'

const HOST = 'h1'
const FIRST_PORT = 8_001
const SERVICES = 10
const PORTS = Array.from({ length: SERVICES }, (_, i) => FIRST_PORT + i)
/** Length of a run as a multiple of `--seconds`: 30 s by default. */
const RUNS = 6
const ROUNDS = 2
/** Times to settle after a start, and after each change: code is compiled, and there is garbage of what was before. */
const SETTLE_MS = 15_000
const CHANGED_MS = 3_000

const KINDS = [
  { type: 'tcp', intervalMs: 1_000 },
  { type: 'http', intervalMs: 1_000 },
  { type: 'tcp', intervalMs: 200 },
  { type: 'http', intervalMs: 200 },
] as const
type Kind = (typeof KINDS)[number]

const NGINX = `exec nginx -c "$DPR_DIR/nginx.conf" -g "daemon off; user root;"`
const NGINX_CONFIG = `worker_processes 1; pid $DPR_DIR/nginx.pid; error_log $DPR_DIR/error.log;
events { worker_connections 1024; }
http { access_log off; server { listen 80; ${PORTS.map((port) => `listen ${port};`).join(' ')} return 200 "well\\n"; } }`

/** Run with checks of a kind, or with none. */
interface Run {
  kind: Kind | undefined
  seconds: number
  cpuSeconds: number
  checks: number
}

export async function benchChecks(context: RunContext): Promise<BenchResult> {
  const spec = {
    segments: 1,
    hostsPerSegment: 1,
    server: `umask 022\ncat > "$DPR_DIR/nginx.conf" <<END\n${NGINX_CONFIG}\nEND\n${NGINX}`,
  }
  return inLab(context, spec, async (lab) => {
    await pauseRun(context, SETTLE_MS)
    const runs: Run[] = []
    for (let round = 0; round < ROUNDS; round++) {
      // A run without checks comes before each with checks: what the machine does meanwhile is the same for both neighbours.
      for (const kind of KINDS) runs.push(await measure(context, lab, undefined), await measure(context, lab, kind))
    }
    return { sections: [sectionOf(runs)], raw: runs }
  })
}

async function measure(context: RunContext, lab: Lab, kind: Kind | undefined): Promise<Run> {
  await adopt(lab, kind)
  await pauseRun(context, CHANGED_MS)
  const pid = lab.toJSON().hosts.find(({ name }) => name === HOST)!.daemonPid!
  const before = { cpu: readCpu(pid), checks: await checksOf(lab), atMs: performance.now() }
  await pauseRun(context, context.options.seconds * RUNS * 1_000)
  const seconds = (performance.now() - before.atMs) / 1_000
  const cpuSeconds = cpuBetween(before.cpu, readCpu(pid)).process
  const checks = (await checksOf(lab)) - before.checks
  context.say(`  ${nameOf(kind)}: ${((cpuSeconds / seconds) * 100).toFixed(2)} % of a core, ${checks} checks`)
  return { kind, seconds, cpuSeconds, checks }
}

async function adopt(lab: Lab, kind: Kind | undefined): Promise<void> {
  const path = lab.paths(HOST).config
  const config = parse(readFileSync(path, 'utf8')) as Record<string, unknown>
  const services = PORTS.map((port) => ({ protocol: 'tcp', port, ...(kind && { check: { ...kind, timeoutMs: 200 } }) }))
  writeFileSync(path, stringify({ ...config, services }))
  const { code, stderr } = await lab.exec(HOST, ['dpr', 'node', 'reload'])
  if (code !== 0) throw new Error(`dpr node reload: ${stderr}`)
}

/** Number of good results, as the daemon's metrics count them; any other one is not what is to be measured. */
async function checksOf(lab: Lab): Promise<number> {
  const { stdout } = await lab.exec(HOST, [
    'curl',
    '-sS',
    '--unix-socket',
    lab.paths(HOST).socket,
    'http://dpr/metrics',
  ])
  let passed = 0
  for (const [, outcome, value] of stdout.matchAll(/^dpr_health_checks_total\{outcome="(\w+)"\} (\d+)$/gm)) {
    if (outcome === 'passed') passed = Number(value)
    else if (Number(value) > 0) throw new Error(`${value} checks were ${outcome}`)
  }
  return passed
}

function nameOf(kind: Kind | undefined): string {
  return kind === undefined ? 'no checks' : `${kind.type}, every ${kind.intervalMs} ms`
}

function sectionOf(runs: readonly Run[]): BenchResult['sections'][number] {
  const rows = KINDS.map((kind): Row => {
    const extra = runs.flatMap((run, i) => {
      if (run.kind !== kind) return []
      const idle = runs[i - 1]!
      return [{ share: run.cpuSeconds / run.seconds - idle.cpuSeconds / idle.seconds, rate: run.checks / run.seconds }]
    })
    const share = median(extra.map((one) => one.share))
    const rate = median(extra.map((one) => one.rate))
    const each = extra.map((one) => `${(one.share * 100).toFixed(2)} %`).join(' ')
    const cells = [rate.toFixed(1), `${(share * 100).toFixed(2)} %`, `${((share / rate) * 1e6).toFixed(0)} µs`, each]
    return { name: nameOf(kind), cells }
  })
  return {
    title: `Health checks of ${SERVICES} services on one node and one address`,
    how:
      `Scheduler CPU time of the daemon over ${Math.round(runs[0]!.seconds)} s, minus that of the preceding ` +
      'run without checks.',
    columns: ['checks per second', 'added CPU, % of a core', 'per check', 'each pair'],
    rows,
    remarks: [
      'The results include kernel time in the system calls of the daemon. They exclude the user and kernel ' +
        'time of nginx.',
    ],
  }
}
