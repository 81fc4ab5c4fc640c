/** `npm run simulate`: runs whole daemons in a simulated world. Exit code: 1 after a failure, 2 for wrong arguments. */
import { availableParallelism } from 'node:os'
import { parseArgs } from 'node:util'
import type { Plan } from '../../lab/world/plan.ts'
import { runPlan } from '../../lab/world/run.ts'
import { formatEntry } from '../../lab/world/timeline.ts'
import { chosenOverlaps } from './overlaps.ts'
import { causeOf, failuresOf, summaryOf } from './report.ts'
import { SCENARIOS } from './scenarios.ts'
import { planOf, type Selection, selectorOf } from './selection.ts'
import { SINGLE_FAULTS } from './single-faults.ts'
import { sweep } from './sweep.ts'

const USAGE = `usage: npm run simulate -- OPTION... [FILTER...]
One run, with its timeline:
  --seed N          a random run
  --scenario NAME   a named run; with --seed or --seeds, only its timing varies
  --packets TEXT    add the frames whose description contains TEXT, such as :40012 or ARP
Many runs, of which the failures are printed:
  --single-faults   every kind of fault and operation on each kind of site
  --overlaps        long faults with a restart, crash, stop, join or drain inside
  --scenarios       the scripted scenarios
  FILTER            a regular expression that selects among their names, such as ^vip-2/ or stall.*35s
  --seeds A-B,C     random runs
  --list            print the names instead
  --jobs N          the number of worker processes; default: one per core
  --out FILE        write one JSON line per run
  --bail            start no further run after a failure`
const SEEDS_MAX = 1_000_000

const SETS = {
  'single-faults': () => SINGLE_FAULTS.map(({ name }) => name),
  overlaps: () => chosenOverlaps().map(({ name }) => name),
  scenarios: () => Object.keys(SCENARIOS),
}
type SetName = keyof typeof SETS

async function replay(plan: Plan, selector: string, packets: string | undefined): Promise<boolean> {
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

function namesOf(sets: readonly SetName[], filters: readonly string[]): string[] {
  const patterns = filters.map((filter) => new RegExp(filter, 'u'))
  const names = sets
    .flatMap((set) => SETS[set]())
    .filter((name) => patterns.length === 0 || patterns.some((pattern) => pattern.test(name)))
  if (names.length === 0) throw new Error(`no name matches ${filters.join(' or ')}`)
  return names
}

/** Returns the job that the arguments ask for. @throws Error */
function parse(): () => Promise<boolean> {
  const [text, flag] = [{ type: 'string' }, { type: 'boolean' }] as const
  const { values, positionals: filters } = parseArgs({
    options: {
      seed: text,
      scenario: text,
      packets: text,
      seeds: text,
      jobs: text,
      out: text,
      'single-faults': flag,
      overlaps: flag,
      scenarios: flag,
      bail: flag,
      list: flag,
      help: flag,
    },
    allowPositionals: true,
  })
  const { seed, scenario, packets, seeds, jobs = `${availableParallelism()}`, out, bail = false, list, help } = values
  const sets = (Object.keys(SETS) as SetName[]).filter((set) => values[set])
  const print = (lines: string) => async () => (console.log(lines), true)
  if (help) return print(USAGE)
  if (list) return print(namesOf(sets.length > 0 ? sets : ['scenarios'], filters).join('\n'))
  if (!/^[1-9]\d{0,2}$/u.test(jobs)) throw new Error('--jobs needs a number from 1 to 999')
  const sweepOf = (selections: Selection[]) => () => sweep(selections, { jobs: Number(jobs), bail, out })
  if (sets.length > 0) {
    if ((seed ?? scenario ?? seeds ?? packets) !== undefined)
      throw new Error(`--${sets[0]} cannot be combined with --seed, --seeds, --scenario or --packets`)
    return sweepOf(namesOf(sets, filters).map((name) => ({ scenario: name })))
  }
  if (filters.length > 0) throw new Error('a filter needs --single-faults, --overlaps or --scenarios')
  const withSeed = (one: number): Selection => (scenario === undefined ? { seed: one } : { scenario, seed: one })
  if (seeds !== undefined) {
    if ((seed ?? packets) !== undefined) throw new Error('--seeds cannot be combined with --seed or --packets')
    if (scenario !== undefined) planOf({ scenario })
    return sweepOf(seeds.split(',').flatMap(seedsOf).map(withSeed))
  }
  if ((seed ?? scenario) === undefined) throw new Error('select the runs')
  if (out !== undefined) throw new Error('--out is for many runs')
  const selection = seed === undefined ? { scenario: scenario! } : withSeed(seedOf(seed))
  return replay.bind(undefined, planOf(selection), selectorOf(selection), packets)
}

let job: (() => Promise<boolean>) | undefined
try {
  job = parse()
} catch (error) {
  console.error(`${(error as Error).message}\n${USAGE}`)
}
process.exitCode = job === undefined ? 2 : Number(!(await job()))
