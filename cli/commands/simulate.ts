/** `dpr simulate`: simulates a cluster of any size in virtual time and prints a report. */
import { accessSync, constants, statSync } from 'node:fs'
import { dirname } from 'node:path'
import { Command, Flags } from '@oclif/core'
import type { SimulationSpec } from '../../lab/simulate/spec.ts'
import { POLICY_NAMES } from '../../node/base/config/keys.ts'
import { NodeError } from '../../node/base/errors.ts'
import { milliseconds, namesOf, share, wholeNumber } from '../quantities.ts'

const NETWORKS = ['streams', 'datagrams'] as const satisfies readonly SimulationSpec['network'][]
const ARRIVALS = ['uniform', 'skewed', 'one', 'none'] as const satisfies readonly SimulationSpec['arrivals'][]

export default class Simulate extends Command {
  static override summary = 'Simulate a cluster of any size in virtual time.'
  static override description =
    "Runs the daemon's real membership and policy code over a simulated network. After the cluster forms, flows " +
    'arrive and nodes stall or fail as the flags specify. The report shows failure detection time, false ' +
    'positives, gossip overhead, the age of load reports, and how well each policy balances. The same options ' +
    'always produce the same output. Does not need root.'
  static override examples = [
    '<%= config.bin %> simulate --members 1000 --arrivals skewed --loss 2% --kill 10 --seed 7',
    '<%= config.bin %> simulate --members 50 --stall 500ms --stall-every 2s --arrivals none',
    '<%= config.bin %> simulate --arrivals one --policy all --plot policies.svg',
  ]
  static override flags = {
    members: Flags.string({ summary: 'number of nodes', helpValue: 'NUMBER', default: '100' }),
    duration: Flags.string({ summary: 'virtual time after the cluster has formed', helpValue: 'TIME', default: '60s' }),
    seed: Flags.string({ summary: 'random seed', helpValue: 'NUMBER', default: '1' }),
    network: Flags.option({ options: NETWORKS })({
      summary: 'streams: TCP, where loss causes delay; datagrams: messages are lost, duplicated and reordered',
      default: 'streams',
    }),
    latency: Flags.string({
      summary: 'minimum one-way latency; queuing adds 50 % on average',
      helpValue: 'TIME',
      default: '0.2ms',
    }),
    loss: Flags.string({ summary: 'packet loss rate', helpValue: 'SHARE', default: '0%' }),
    arrivals: Flags.option({ options: ARRIVALS })({
      summary: 'distribution of new flows over the nodes: uniform, skewed (Zipf), all on one node, or none',
      default: 'uniform',
    }),
    policy: Flags.string({
      summary: 'policies to compare, each in its own simulation, or all',
      helpValue: 'NAME,…|all',
      default: 'above-average',
    }),
    kill: Flags.string({
      summary: 'number of daemons killed at once, a quarter into the run',
      helpValue: 'NUMBER',
      default: '0',
    }),
    crash: Flags.string({
      summary: 'number of hosts that lose power at once, halfway through the run',
      helpValue: 'NUMBER',
      default: '0',
    }),
    stall: Flags.string({ summary: 'duration of each process stall', helpValue: 'TIME', default: '0ms' }),
    'stall-every': Flags.string({ summary: 'interval between process stalls', helpValue: 'TIME', default: '2s' }),
    plot: Flags.string({ summary: 'write charts to this SVG file', helpValue: 'FILE' }),
    json: Flags.boolean({ summary: 'print the report as JSON, with all series' }),
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(Simulate)
    const options: Partial<SimulationSpec> = {
      members: wholeNumber('members', flags.members),
      durationMs: milliseconds('duration', flags.duration),
      seed: wholeNumber('seed', flags.seed),
      network: flags.network,
      latencyMs: milliseconds('latency', flags.latency),
      loss: share('loss', flags.loss),
      arrivals: flags.arrivals,
      policies: namesOf('policy', flags.policy, POLICY_NAMES),
      kill: wholeNumber('kill', flags.kill),
      crash: wholeNumber('crash', flags.crash),
      stallMs: milliseconds('stall', flags.stall),
      stallEveryMs: milliseconds('stall-every', flags['stall-every']),
    }
    const spec = await checked(options)
    if (flags.plot !== undefined) checkWritable(flags.plot)
    // Load the charting package first. If the package is not installed, the command then fails before the simulation
    // instead of after it.
    const clusterStates = flags.plot === undefined ? undefined : await import('../../lab/simulate/plot.ts')
    const { writeFileAtomic } = await import('../../node/host/files/atomic-file.ts')
    const { simulate } = await import('../../lab/simulate/simulate.ts')
    const { renderSimulation } = await import('../render-simulation.ts')

    const startMs = performance.now()
    const report = await simulate(spec, (done) => this.#progress(done))
    this.#progress(1)
    this.log(flags.json ? JSON.stringify(report) : renderSimulation(report))
    if (flags.plot !== undefined && clusterStates !== undefined) {
      writeFileAtomic(flags.plot, clusterStates.plot(report), { mode: 0o644 })
    }
    // The elapsed time goes to stderr, which keeps the report deterministic.
    this.logToStderr(`took ${((performance.now() - startMs) / 1_000).toFixed(1)} s`)
  }

  #progress(done: number): void {
    if (!process.stderr.isTTY) return
    process.stderr.write(done < 1 ? `\r${Math.floor(done * 100)} %` : '\r     \r')
  }
}

/** Checks that the file is writable before a simulation that may take minutes. */
function checkWritable(file: string): void {
  try {
    accessSync(dirname(file), constants.W_OK)
    if (statSync(file, { throwIfNoEntry: false })?.isDirectory() === true) throw new Error('it is a directory')
  } catch (cause) {
    throw new NodeError('E_FILE_UNWRITABLE', `cannot write the plot ${file}`, { cause })
  }
}

/** Validates the options, and reports an invalid one by its flag name. */
async function checked(options: Partial<SimulationSpec>): Promise<SimulationSpec> {
  const { simulationSpec } = await import('../../lab/simulate/spec.ts')
  const { LabError } = await import('../../lab/errors.ts')
  try {
    return simulationSpec(options)
  } catch (error) {
    if (!(error instanceof LabError)) throw error
    const [what, right] = error.message.split('; ')
    throw new NodeError('E_USAGE', `--${what}`, { remedy: right ?? error.remedy, cause: error })
  }
}
