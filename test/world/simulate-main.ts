/** `npm run simulate`: runs whole daemons in a simulated world. Exit code: 1 after a failure, 2 for wrong arguments. */
import { parseArgs } from 'node:util'
import { type Plan, randomPlan } from '../../lab/world/plan.ts'
import { runPlan } from '../../lab/world/run.ts'
import { formatEntry } from '../../lab/world/timeline.ts'
import { causeOf, failuresOf, summaryOf } from './report.ts'
import { SCENARIOS } from './scenarios.ts'

const USAGE = `usage: npm run simulate -- OPTION...
  --seed N          replay a random run, and print its timeline
  --scenario NAME   replay a named run; with --seed or --seeds, only its timing varies
  --packets TEXT    add the frames whose description contains TEXT, such as :40012 or ARP
  --seeds A-B,C     run many seeds, and print those that fail
  --bail            stop at the first seed that fails
  --list            print the names of the scenarios`
const SEEDS_MAX = 1_000_000

/** A plan, and the arguments that select it. */
type Selection = readonly [plan: Plan, selector: string]

function select(scenario: string | undefined, seed: number | undefined): Selection {
  if (scenario === undefined) return [randomPlan(seed!), `--seed ${seed}`]
  const plan = { ...SCENARIOS[scenario]!, ...(seed !== undefined && { seed }) }
  return [plan, `--scenario ${scenario} --seed ${plan.seed}`]
}

async function replay([plan, selector]: Selection, packets: string | undefined): Promise<boolean> {
  const run = await runPlan(plan, packets)
  const { timeline } = run.world
  console.log(`${timeline.entries.map(formatEntry).join('\n')}\n\n${summaryOf(run, selector)}`)
  for (const [cause, { length, 0: first }] of Map.groupBy(run.violations, (violation) => causeOf(violation, run)))
    if (cause !== undefined) console.log(`known problem ${cause} (${length}): ${first!.text}`)
  const hasPassed = failuresOf(run).length === 0
  const verdict = run.violations.length > 0 ? 'only known problems' : 'passed'
  console.log(`${hasPassed ? verdict : 'failed'}; trace ${timeline.digest()}`)
  return hasPassed
}

async function sweep(scenario: string | undefined, seeds: readonly number[], bails: boolean): Promise<boolean> {
  const known = new Map<string, number[]>()
  const totals = { passed: 0, failed: 0, connections: 0, virtualMs: 0 }
  for (const seed of seeds) {
    const [plan, selector] = select(scenario, seed)
    const run = await runPlan(plan)
    const hasFailed = failuresOf(run).length > 0
    if (hasFailed) console.log(`${summaryOf(run, selector)}\n`)
    totals[hasFailed ? 'failed' : 'passed']++
    totals.connections += run.world.history.connections.length + run.world.history.attempts.length
    totals.virtualMs += run.world.scheduler.now()
    for (const cause of new Set(run.violations.flatMap((violation) => causeOf(violation, run) ?? [])))
      known.set(cause, [...(known.get(cause) ?? []), seed])
    if (hasFailed && bails) break
  }
  for (const [cause, some] of known)
    console.log(`known problem ${cause}: ${some.length} of the seeds, such as ${some[0]}`)
  const { user, system } = process.cpuUsage()
  const times = `${Math.round(totals.virtualMs / 1e3)} virtual seconds in ${Math.round((user + system) / 1e6)} CPU seconds`
  console.log(`${totals.passed} seeds passed, ${totals.failed} failed; ${totals.connections} connections; ${times}`)
  return totals.failed === 0
}

function seedOf(text: string): number {
  if (!/^\d{1,9}$/u.test(text)) throw new Error(`${JSON.stringify(text)} is not a seed from 0 to 999999999`)
  return Number(text)
}

function seedsOf(range: string): number[] {
  const [first, last = first!, ...more] = range.split('-').map(seedOf)
  const length = last - first! + 1
  if (more.length > 0 || length < 1 || length > SEEDS_MAX)
    throw new Error(`${range} is not a range of 1 to ${SEEDS_MAX} seeds`)
  return Array.from({ length }, (_, i) => first! + i)
}

/** Returns the job that the arguments ask for. @throws Error */
function parse(): () => Promise<boolean> {
  const [text, flag] = [{ type: 'string' }, { type: 'boolean' }] as const
  const { values } = parseArgs({
    options: { seed: text, scenario: text, packets: text, seeds: text, bail: flag, list: flag, help: flag },
  })
  const { seed, scenario, packets, seeds, bail = false, list, help } = values
  if (list || help) return async () => (console.log(help ? USAGE : Object.keys(SCENARIOS).join('\n')), true)
  if ((seed ?? scenario ?? seeds) === undefined) throw new Error('pass --seed, --scenario or --seeds')
  if (scenario !== undefined && !Object.hasOwn(SCENARIOS, scenario))
    throw new Error(`there is no scenario ${JSON.stringify(scenario)}`)
  if (seeds === undefined)
    return replay.bind(undefined, select(scenario, seed === undefined ? undefined : seedOf(seed)), packets)
  if ((seed ?? packets) !== undefined) throw new Error('--seeds cannot be combined with --seed or --packets')
  return sweep.bind(undefined, scenario, seeds.split(',').flatMap(seedsOf), bail)
}

let job: (() => Promise<boolean>) | undefined
try {
  job = parse()
} catch (error) {
  console.error(`${(error as Error).message}\n${USAGE}`)
}
process.exitCode = job === undefined ? 2 : Number(!(await job()))
