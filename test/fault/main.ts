/**
 * Runs the fault suite: `npm run faults -- [--only NAME]… [--out FILE] [--repetitions N] [--datapath auto|bpf|tun]
 * [--encryption all] [--list]`. Runs the scenarios in sequence on one cluster, prints each result and a summary table,
 * and writes FILE.json and FILE.md.
 *
 * Exit code: 0 if all scenarios passed, 1 if any failed, 2 for invalid arguments.
 */
import { describeError } from '../../lab/errors.ts'
import { writeFileSync } from 'node:fs'
import { constants } from 'node:os'
import { parseArgs } from 'node:util'
import { machineFacts } from '../../lab/bench/machine.ts'
import type { LabSpec } from '../../lab/spec.ts'
import { labDown } from '../../lab/up.ts'
import { FaultCluster } from './cluster.ts'
import { runScenario } from './runner.ts'
import { SCENARIOS } from './scenarios.ts'
import type { Scenario, ScenarioResult } from './scenario.ts'
import { markdownOf, tableOf } from './table.ts'

const LAB_NAME = 'faults'
/** Number of repetitions, for "Median of 10". */
const REPETITIONS = 10
const IDS_EACH = 100_000

function parsed() {
  return parseArgs({
    options: {
      only: { type: 'string', multiple: true, default: [] },
      out: { type: 'string' },
      repetitions: { type: 'string', default: String(REPETITIONS) },
      list: { type: 'boolean', default: false },
      datapath: { type: 'string', default: 'auto' },
      encryption: { type: 'string', default: 'none' },
    },
  }).values
}

function chosen(only: readonly string[]): readonly Scenario[] {
  const unknown = only.find((name) => !SCENARIOS.some((scenario) => scenario.name === name))
  if (unknown !== undefined) throw new Error(`unknown scenario ${unknown}; --list shows all scenarios`)
  return only.length === 0 ? SCENARIOS : SCENARIOS.filter(({ name }) => only.includes(name))
}

async function runAll(
  scenarios: readonly Scenario[],
  repetitions: number,
  shape: Pick<LabSpec, 'datapath' | 'encryption'>,
): Promise<ScenarioResult[]> {
  const results: ScenarioResult[] = []
  const say = (line: string) => console.error(line)
  let cluster: FaultCluster | undefined
  try {
    for (const [i, scenario] of scenarios.entries()) {
      cluster ??= await FaultCluster.up(LAB_NAME, shape)
      say(`${scenario.name}: ${scenario.title}`)
      const result = await runScenario(cluster, scenario, { repetitions, say, firstId: 1 + i * IDS_EACH })
      results.push(result)
      for (const problem of result.problems) say(`  FAILED: ${problem}`)
      say(`  ${result.problems.length === 0 ? 'passed' : 'failed'}, ${result.seconds} s`)
      // A broken cluster must not break the next scenario.
      if (result.problems.length > 0 && i + 1 < scenarios.length) {
        await cluster.down().catch((error: unknown) => say(`  ${describeError(error)}`))
        cluster = undefined
      }
    }
  } finally {
    await cluster?.down()
  }
  return results
}

async function main(): Promise<number> {
  const { only, out, list, repetitions, datapath, encryption } = parsed()
  if (list) {
    for (const { name, title } of SCENARIOS) console.log(`${name.padEnd(20)} ${title}`)
    return 0
  }
  const scenarios = chosen(only)
  for (const name of ['SIGINT', 'SIGTERM'] as const) {
    process.once(name, () => {
      console.error(`\n${name}: removing the lab`)
      void labDown(LAB_NAME)
        .catch(() => labDown(LAB_NAME))
        .finally(() => process.exit(128 + constants.signals[name]))
    })
  }
  const machine = machineFacts()
  // The lab refuses words that are none of its own.
  const shape = { datapath, encryption } as Pick<LabSpec, 'datapath' | 'encryption'>
  const results = await runAll(scenarios, Number(repetitions), shape)
  const activeDatapath = datapath === 'auto' ? '' : ` --datapath ${datapath}`
  const sealed = encryption === 'none' ? '' : ` --encryption ${encryption}`
  const command = `npm run faults --${activeDatapath}${sealed}${only.map((name) => ` --only ${name}`).join('')}`
  const markdown = markdownOf(results, command)
  console.log(markdown)
  if (out !== undefined) {
    const base = out.replace(/\.(?:json|md)$/, '')
    writeFileSync(
      `${base}.json`,
      `${JSON.stringify({ machine, command, table: tableOf(results), results }, null, 2)}\n`,
    )
    writeFileSync(`${base}.md`, markdown)
  }
  return results.every(({ problems }) => problems.length === 0) ? 0 : 1
}

try {
  process.exitCode = await main()
} catch (error) {
  console.error(describeError(error))
  process.exitCode = 2
}
