/** Two-node labs with the default settings, and the same hosts without DPR. */
import { onEveryHost } from '../../overrides.ts'
import { TWO_NODES } from '../compare.ts'
import type { Abortable, RunContext } from '../context.ts'
import { benchLab, untilConverged } from '../labs.ts'
import type { Lab } from '../../lab.ts'
import type { LabSpec } from '../../spec.ts'

/** Generous, because a busy machine needs long to load a daemon from its sources. */
const START_TIMEOUT_MS = 120_000

export const ADDRESS_MODES = ['floating-vip', 'node-ip'] as const
export type AddressMode = (typeof ADDRESS_MODES)[number]

/** Node-IP mode as in `dpr init`, except that the lab's `encryption` applies. */
export const NODE_IP = { publishNodeAddress: true, tunnels: 'udp', published: [], publishedRanges: [] }

/** Returns a lab's overrides. @param changed sections that differ from the defaults */
export function initSettings(mode: AddressMode, changed: object = {}): LabSpec['overrides'] {
  return onEveryHost(TWO_NODES, { ...(mode === 'node-ip' && NODE_IP), ...changed })
}

/** Creates a second lab, whose hosts run the web server but no DPR. */
export function plainLab(context: RunContext, name = 'plain'): Promise<Lab> {
  return benchLab(context, { ...TWO_NODES, name: `${context.options.lab}-${name}`, daemons: false })
}

/**
 * Starts the daemons of a lab that was created without them, and waits until an address responds.
 * @param dpr the `dpr` command of any version; by default this one
 */
export async function startDaemons({ signal }: Abortable, lab: Lab, address: string, dpr?: string): Promise<void> {
  const names = lab.hosts.map(({ name }) => name)
  // The wrapper gets this version's command line, and replaces its first word.
  const wrapper = dpr === undefined ? [] : ['sh', '-c', 'shift; exec "$0" "$@"', dpr]
  for (const name of names) await lab.startDaemon(name, wrapper)
  await untilConverged(lab, names, START_TIMEOUT_MS, signal)
  const missing = await lab.waitAnswers([address], START_TIMEOUT_MS, signal)
  if (missing !== undefined) throw new Error(`${lab.name}: ${missing.reason}`)
}
