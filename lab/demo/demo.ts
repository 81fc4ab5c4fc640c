/** Runs the demo on a real cluster if this machine allows one, and otherwise in the simulator. */
import { extname, join } from 'node:path'
import { Worker } from 'node:worker_threads'
import { isInstalled } from '../command.ts'
import { LabError } from '../errors.ts'
import { missingPrivileges } from '../privileges.ts'
import { checkName } from '../spec.ts'
import { unlessEnded } from '../waiting.ts'
import type { ClusterOptions } from './cluster.ts'
import { type DemoOutput, say } from './output.ts'
import { runReal } from './real.ts'
import { type DemoClaim, demoClaims, type DemoFacts, summary } from './report.ts'

/** The programs that the real cluster runs, with their Debian packages. */
const PACKAGES = { ip: 'iproute2', tc: 'iproute2', nft: 'nftables', sysctl: 'procps' }

export interface DemoOptions extends ClusterOptions, DemoOutput {
  readonly name: string
  /** Selects the simulator even if a real cluster could run. */
  readonly isSimulated: boolean
  /** How the user calls `dpr`. */
  readonly program: string
}

/**
 * Runs the demo and cleans up, whatever happens.
 * @returns the claims; the demo succeeded if all held
 * @throws LabError, E_LAB_INTERRUPTED among others, when the demo did not come to its end
 */
export async function runDemo(options: DemoOptions): Promise<DemoClaim[]> {
  checkName(options.name)
  const why = whySimulated(options)
  say(
    options,
    why === undefined
      ? 'Real cluster: four daemons and real traffic in network namespaces on this machine.'
      : `Simulated cluster: ${why.reason}. For a real one, ${why.remedy}`,
    'DPR: four servers balance their own load, without a load balancer tier or a leader.',
  )
  const facts = await (why === undefined ? runReal(options) : runInThread(options))
  const claims = demoClaims(facts)
  say(options, '', ...summary(facts, claims))
  return claims
}

function whySimulated({ isSimulated, program }: DemoOptions): { reason: string; remedy: string } | undefined {
  if (isSimulated) return { reason: 'as requested', remedy: 'run as root without --simulated.' }
  const reason = missingPrivileges()
  if (reason !== undefined)
    return { reason, remedy: process.getuid?.() === 0 ? 'use root on a host.' : `run: sudo ${program} lab demo` }
  const missing = Object.entries(PACKAGES).filter(([name]) => !isInstalled(name))
  if (missing.length === 0) return undefined
  return {
    reason: `no ${missing.map(([name]) => name).join(', ')}`,
    remedy: `install ${[...new Set(missing.map(([, name]) => name))].join(', ')}.`,
  }
}

/** A simulation never yields to the event loop, so in the main thread it would block signals and write errors. */
async function runInThread({ datapath, isRented, write, signal }: DemoOptions): Promise<DemoFacts> {
  say({ write }, '  the real daemon runs on a simulated kernel, network and clock; all figures are simulated')
  const file = join(import.meta.dirname, `simulated-main${extname(import.meta.filename)}`)
  await using worker = new Worker(file, { workerData: { datapath, isRented } satisfies ClusterOptions })
  const facts = new Promise<DemoFacts>((resolve, reject) => {
    worker.on('message', (message: string | DemoFacts) =>
      typeof message === 'string' ? write(message) : resolve(message),
    )
    worker.on('error', reject)
  })
  try {
    return await unlessEnded(signal, facts)
  } catch (cause) {
    if (!signal.aborted) throw cause
    throw new LabError('E_LAB_INTERRUPTED', 'interrupted', 'the simulation left nothing to remove', cause)
  }
}
