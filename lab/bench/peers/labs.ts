/**
 * Creates labs with the same three servers: one with a fourth host for the other load balancers, and one for each DPR
 * datapath. All labs are up at once so that runs can be interleaved. The labs not being measured are idle.
 */
import { DprSetup } from './dpr.ts'
import { IpvsSetup, NftablesSetup } from './kernel-balancers.ts'
import { HAPROXY, NGINX_STREAM, ProxySetup } from './proxies.ts'
import { DirectSetup, SERVERS, serversOf, type Setup } from './setup.ts'
import type { BenchContext } from '../run-bench.ts'
import { LabError } from '../../errors.ts'
import type { Lab } from '../../lab.ts'
import { type DatapathName, labHosts, labSpec, type LabSpecOptions, SERVICE_PORT } from '../../spec.ts'
import { labDown, labUp } from '../../up.ts'

/** Balancers in front of the servers, or an engine of DPR on them. */
export type Ground = DatapathName | 'balancers'

const SERVERS_MS = 30_000
/** Services with a check as HAProxy does it: whether the server accepts a connection. */
const CHECKED = [{ protocol: 'tcp', port: SERVICE_PORT, check: { type: 'tcp' } }]

/**
 * Builds labs, uses them, removes them: also when the use fails or the run is told to end.
 * @param server shell command that serves; the built-in web server unless given
 */
export async function withLabs<T>(
  context: BenchContext,
  grounds: readonly Ground[],
  server: string | undefined,
  use: (labs: readonly Lab[]) => Promise<T>,
): Promise<T> {
  const labs: Lab[] = []
  try {
    for (const ground of grounds) {
      const { signal, progress } = context
      const name = `${context.lab}-${ground}`
      const say = (line: string): void => progress.say(line)
      const lab = await labUp({ ...specOf(ground), server, name, signal, progress: say })
      labs.push(lab)
      if (ground === 'balancers') await startServers(lab, context.signal)
    }
    return await use(labs)
  } finally {
    // Ctrl-C reaches the commands of `labDown`, too; what the first call left over, the second removes.
    await Promise.all(labs.map(({ name }) => labDown(name).catch(() => labDown(name))))
  }
}

function specOf(ground: Ground): LabSpecOptions {
  const segments = 1
  if (ground === 'balancers') return { segments, hostsPerSegment: SERVERS + 1, daemons: false, servers: false }
  const spec: LabSpecOptions = { segments, hostsPerSegment: SERVERS, datapath: ground, policy: 'ring' }
  const services = labHosts(labSpec(spec)).map(({ name }) => [name, { services: CHECKED }])
  return { ...spec, overrides: Object.fromEntries(services) }
}

/** Starts the servers, but none on the balancer's host. */
async function startServers(lab: Lab, signal: AbortSignal): Promise<void> {
  for (const { name } of serversOf(lab)) await lab.startServer(name)
  const addresses = serversOf(lab).map(({ address }) => address)
  const silent = await lab.waitAnswers(addresses, SERVERS_MS, signal)
  if (silent === undefined) return
  const remedy = `run again and check ${lab.paths(silent.host).serverLog}`
  throw new LabError('E_LAB_NOT_READY', `${silent.host}: ${silent.reason}`, remedy)
}

/** Setups whose speed is measured. */
export function setupsOf(lab: Lab): Setup[] {
  if (lab.spec.daemons) return [new DprSetup(lab, 'ring'), new DprSetup(lab, 'above-average')]
  return [new DirectSetup(lab), ...balancers(lab)]
}

/**
 * Setups of which something can die. With the few connections of that experiment the default policy would keep all of them
 * where they arrive; by `ring` every host forwards, as a balancer does.
 */
export function mortalsOf(lab: Lab): Setup[] {
  return lab.spec.daemons ? [new DprSetup(lab, 'ring')] : balancers(lab)
}

function balancers(lab: Lab): Setup[] {
  return [new ProxySetup(lab, HAPROXY), new ProxySetup(lab, NGINX_STREAM), new NftablesSetup(lab), new IpvsSetup(lab)]
}
