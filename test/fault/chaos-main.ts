/**
 * Runs a chaos test: `npm run chaos -- [OPTIONS]`. CONTRIBUTING.md lists the options. The same seed and options produce
 * the same faults. Prints the seed, each step with its result, and finally the daemons' memory use. The lab is always
 * removed on exit.
 *
 * Exit code: 0 on success, 1 if an invariant was violated, 2 for invalid arguments or a failure of the test itself,
 * 128 + the signal number if interrupted.
 */
import { describeError } from '../../lab/errors.ts'
import { accessSync, constants as fileModes, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { constants } from 'node:os'
import { parseArgs } from 'node:util'
import { machineFacts } from '../../lab/bench/machine.ts'
import { CLOUDS, type CloudName } from '../../lab/cloud/cloud.ts'
import { labDown } from '../../lab/up.ts'
import { chaos, type ChaosReport } from './chaos.ts'
import { chaosCluster, MODES } from './chaos-cluster.ts'
import { POLICIES, selectKinds } from './chaos-plan.ts'
import { startBusyLoops } from './inject-process.ts'

const LAB_NAME = `chaos${process.pid}`
/** Fewest minutes after which memory is judged: a verdict needs a line, not a few points. */
const MEMORY_MINUTES_MIN = 20
const MB_PER_HOUR_MAX = 1
/** A private IP cannot move between the cluster's two subnets, and its nodes have no public IPs of their own. */
const CHAOS_CLOUDS = (Object.keys(CLOUDS) as CloudName[]).filter(
  (name) => name !== 'aws-private-ip' && name !== 'digitalocean-custom-image',
)

function whole(option: string, text: string): number {
  const value = Number(text)
  if (/^\d{1,9}(?:\.\d+)?$/.test(text) && value > 0) return value
  throw new Error(`--${option} is ${text}; use a number greater than 0`)
}

function oneOf<T extends string>(option: string, text: string, choices: readonly T[]): T {
  const choice = choices.find((one) => one === text)
  if (choice !== undefined) return choice
  throw new Error(`--${option} is ${text}; use one of ${choices.join(', ')}`)
}

function options() {
  const { values } = parseArgs({
    options: {
      mode: { type: 'string', default: 'floating-vip' },
      hooks: { type: 'boolean', default: false },
      cloud: { type: 'string' },
      // At this load, the policy of `dpr init` (above-average) redirects almost nothing.
      policy: { type: 'string', default: 'ring' },
      seed: { type: 'string' },
      minutes: { type: 'string', default: '5' },
      only: { type: 'string' },
      without: { type: 'string' },
      each: { type: 'boolean', default: false },
      repeat: { type: 'string' },
      busy: { type: 'string', default: '0' },
      out: { type: 'string' },
    },
  })
  const { hooks, each, out } = values
  const cloud = values.cloud === undefined ? undefined : oneOf('cloud', values.cloud, CHAOS_CLOUDS)
  const setup = {
    mode: oneOf('mode', values.mode, MODES),
    hooks,
    cloud,
    policy: oneOf('policy', values.policy, POLICIES),
  }
  if (hooks && setup.mode !== 'floating-vip') throw new Error('--hooks needs --mode floating-vip')
  if (cloud !== undefined && (hooks || setup.mode !== 'floating-vip'))
    throw new Error('--cloud excludes --hooks and other modes')
  if (each && values.repeat !== undefined) throw new Error('use either --each or --repeat')
  if (out !== undefined) accessSync(dirname(out), fileModes.W_OK)
  const plan = {
    seed: whole('seed', values.seed ?? String(1 + Math.floor(Math.random() * 1e9))),
    minutes: whole('minutes', values.minutes),
    kinds: selectKinds(setup, values.only?.split(','), values.without?.split(',')),
    repeat: values.repeat === undefined ? undefined : Math.trunc(whole('repeat', values.repeat)),
    each,
    evidence: out === undefined ? undefined : `${out}.evidence`,
  }
  return { setup, plan, busy: values.busy === '0' ? 0 : Math.trunc(whole('busy', values.busy)), out }
}

function memoryVerdicts({ memory }: ChaosReport): string[] {
  return memory.flatMap(({ host, mbPerHour, overMinutes }) =>
    overMinutes >= MEMORY_MINUTES_MIN && mbPerHour > MB_PER_HOUR_MAX
      ? [`memory use on ${host} grows by ${mbPerHour} MB per hour`]
      : [],
  )
}

async function main(): Promise<number> {
  const { setup, plan, busy, out } = options()
  const { seed, minutes } = plan
  const length = plan.each ? `${plan.kinds.length} steps` : `${minutes} minutes`
  const mode =
    setup.cloud === undefined ? `mode ${setup.mode}${setup.hooks ? ' with hooks' : ''}` : `cloud ${setup.cloud}`
  console.log(`seed ${seed}, ${length}, ${mode}, ${busy} busy loops, lab ${LAB_NAME}`)
  const stop = new AbortController()
  let endedBy: 'SIGINT' | 'SIGTERM' | undefined
  for (const name of ['SIGINT', 'SIGTERM'] as const) {
    process.on(name, () => {
      endedBy ??= name
      console.log(`${name}: removing the lab`)
      stop.abort()
      // Nobody waits for daemons and clients: they heard the same Ctrl-C, or stand still.
      void removed().finally(() => process.exit(128 + constants.signals[name]))
    })
  }
  const cluster = await chaosCluster(LAB_NAME, setup, stop.signal)
  const endBusyLoops = startBusyLoops(busy)
  let report: ChaosReport
  try {
    report = await chaos(cluster, plan, (line) => console.log(line), stop.signal)
  } finally {
    endBusyLoops()
    if (endedBy === undefined)
      await cluster.down().catch((error: unknown) => {
        console.error(describeError(error))
        return removed()
      })
  }
  const violations = [...report.violations, ...memoryVerdicts(report)]
  console.log(
    `${report.steps} steps; ${report.connections} connections, ${report.lost} lost, ${report.lostWithHost} lost with their ` +
      `host, ${report.unopened} never opened; ${(report.verifiedBytes / 1e6).toFixed(0)} MB verified; duplicate VIP owners for ` +
      `at most ${report.overlapAfterHealMs} ms after a partition healed`,
  )
  const redirected = report.redirectedShare === null ? '' : `; ${Math.round(report.redirectedShare * 100)} % redirected`
  console.log(
    `of these, ${report.udpSessions} UDP sessions, ${report.lostUdpSessions} lost, ${report.lostWithDaemon} moved while their ` +
      `backend's daemon was down; ${report.strayedSessions} left a live ` +
      `backend for at most ${report.strayMsMax} ms (${report.strayDatagrams} datagrams)${redirected}; the load generator was at most ${report.lagMsMax} ms late`,
  )
  console.log(
    `exempt: ${report.unresetWithEntryNode} clients without a RST whose entry node was down with their backend node, ` +
      `${report.lateWhileStarved} limits missed on an overloaded machine`,
  )
  if (cluster.cloud !== undefined) {
    const { network, api } = cluster.cloud
    console.log(`${network.moves.length} moves of floating IPs, ${api.requests.length} API requests`)
  }
  if (!report.memory.some(({ overMinutes }) => overMinutes >= MEMORY_MINUTES_MIN)) {
    console.log(
      'memory use was not judged: no daemon ran long enough (see --minutes and --without restart-all,power-all)',
    )
  }
  for (const { host, mbPerHour, overMinutes, nowMb } of report.memory) {
    console.log(`memory use on ${host}: ${nowMb} MB, grows by ${mbPerHour} MB/h over ${overMinutes} minutes`)
  }
  for (const text of violations) console.log(`VIOLATED: ${text.split('\n')[0]}`)
  if (report.harnessError !== null) console.log(`INCOMPLETE: the test itself failed in ${report.harnessError}`)
  console.log(`seed ${seed}: ${violations.length} violations`)
  if (out !== undefined) {
    writeFileSync(
      out,
      `${JSON.stringify({ machine: machineFacts(), ...setup, busy, minutes, ...report, violations }, null, 2)}\n`,
    )
  }
  if (violations.length > 0) return 1
  return report.harnessError === null ? 0 : 2
}

/** Removes the lab. One attempt may leave something, because its own commands were interrupted too; the next one removes that. */
async function removed(): Promise<void> {
  for (let i = 0; i < 3; i++) {
    try {
      return await labDown(LAB_NAME)
    } catch (error) {
      console.error(describeError(error))
    }
  }
}

try {
  process.exitCode = await main()
} catch (error) {
  console.error(describeError(error))
  process.exitCode = 2
}
