/**
 * Creates labs with the same three servers: one with a fourth host for the other load balancers, and one for each DPR
 * datapath. All labs are up at once so that runs can be interleaved. The labs not being measured are idle.
 */
import { dprSetup } from './dpr.ts'
import { ipvsSetup, nftablesSetup } from './kernel-balancers.ts'
import { HAPROXY, NGINX_STREAM, proxySetup } from './proxies.ts'
import { directSetup, SERVERS, serversOf, type Setup } from './setup.ts'
import { onEveryHost } from '../../overrides.ts'
import { openLab } from '../labs.ts'
import type { BenchContext } from '../run-bench.ts'
import { LabError } from '../../errors.ts'
import type { Lab } from '../../lab.ts'
import { type DatapathName, SERVICE_PORT } from '../../spec.ts'

/** Balancers in front of the servers, or an engine of DPR on them. */
export type Ground = DatapathName | 'balancers'

const SERVERS_MS = 30_000
/** Services with a check as HAProxy does it: whether the server accepts a connection. */
const CHECKED = [{ protocol: 'tcp', port: SERVICE_PORT, check: { type: 'tcp' } }]

/** @param server shell command that starts the servers; the default is the built-in web server */
export async function openGround(context: BenchContext, ground: Ground, server?: string): Promise<Lab> {
  const common = { segments: 1, server, name: `${context.lab}-${ground}`, progress: context.progress.say }
  if (ground !== 'balancers') {
    const overrides = onEveryHost({ segments: 1, hostsPerSegment: SERVERS }, { services: CHECKED })
    return openLab(context, { ...common, hostsPerSegment: SERVERS, datapath: ground, policy: 'ring', overrides })
  }
  const lab = await openLab(context, { ...common, hostsPerSegment: SERVERS + 1, daemons: false, servers: false })
  // The balancer's host gets no server.
  for (const { name } of serversOf(lab)) await lab.startServer(name)
  const addresses = serversOf(lab).map(({ address }) => address)
  const silent = await lab.waitAnswers(addresses, SERVERS_MS, context.signal)
  if (silent === undefined) return lab
  const remedy = `run again and check ${lab.paths(silent.host).serverLog}`
  throw new LabError('E_LAB_NOT_READY', `${silent.host}: ${silent.reason}`, remedy)
}

/** Setups whose speed is measured. */
export function setupsOf(lab: Lab): Setup[] {
  if (lab.spec.daemons) return [dprSetup(lab, 'ring'), dprSetup(lab, 'above-average')]
  return [directSetup(lab), ...balancers(lab)]
}

/**
 * Setups of which something can die. With the few connections of that experiment the default policy would keep all of them
 * where they arrive; by `ring` every host forwards, as a balancer does.
 */
export function mortalsOf(lab: Lab): Setup[] {
  return lab.spec.daemons ? [dprSetup(lab, 'ring')] : balancers(lab)
}

function balancers(lab: Lab): Setup[] {
  return [proxySetup(lab, HAPROXY), proxySetup(lab, NGINX_STREAM), nftablesSetup(lab), ipvsSetup(lab)]
}
