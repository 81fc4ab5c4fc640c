/** The faults of the simulator. They and ../isolation-watch.ts record the outages, which decide what they may cost. */
import { PROTOCOL_ICMP } from '../../../system/ip/protocols.ts'
import type { Outage } from '../../invariants/outages.ts'
import { GOSSIP_PORT } from '../../simulate/identities.ts'
import { hasPort, isIpv4, PROTOCOL_AT } from '../network/frames.ts'
import type { DropRule, Hop } from '../network/switch.ts'
import type { SimulatedProcess } from '../time/scheduler.ts'
import { sustained, type StepContext, type StepType } from './step.ts'

/** Peers declare no node dead that stalls for less. */
export const SHORT_STALL_MS = 1_300

/** Entry nodes wait 5 s for the node of a sticky client, if its kernel keeps forwarding. */
const STICKY_STALL_MS = { bpf: 4_500, tun: SHORT_STALL_MS }

export const FAULTS = {
  'power-loss': sustained('NODE loses power', (context) => [outage(context, 'host'), context.node.kill('power')]),
  crash: sustained('the daemon of NODE is killed', (context) => [
    outage(context, 'ineligible'),
    context.node.kill('daemon'),
  ]),
  stall: sustained('the daemon of NODE stalls', (context) => [
    ...(context.durationMs > STICKY_STALL_MS[context.site.world.spec.datapath] ? [outage(context, 'ineligible')] : []),
    stall(context.node.daemon?.process),
  ]),
  'dead-server': sustained('the server of NODE is killed', (context) => [
    outage(context, 'server'),
    context.node.kill('server'),
  ]),
  // A failed check ends the sessions of a service with `shutdown-sessions`.
  'hung-server': sustained('the server of NODE hangs', (context) => [
    outage(context, 'server', ['db']),
    stall(context.node.server),
  ]),

  isolation: isolating('NODE is disconnected', involves),
  'no-transmit': isolating('frames from NODE are dropped', ({ from }, node) => from === node),
  'no-receive': isolating('frames to NODE are dropped', ({ to }, node) => to === node),
  'dead-port': isolating(
    'the public port of NODE drops all frames',
    (hop, node) => hop.via !== 'private' && involves(hop, node),
  ),

  partition: partitioning('NODE cannot reach its peers', ({ node }, hop) => involves(hop, node.name)),
  split: partitioning(
    'NODE and PEER cannot reach the other nodes',
    ({ node, peer }, hop) => involves(hop, node.name) !== involves(hop, peer.name),
  ),
  partial: partitioning(
    'NODE and PEER cannot reach each other',
    ({ node, peer }, hop) => involves(hop, node.name) && involves(hop, peer.name),
  ),
  'one-way': partitioning(
    'frames from NODE to PEER are dropped',
    ({ node, peer }, { from, to }) => from === node.name && to === peer.name,
  ),
  gossip: partitioning(
    'gossip of NODE is blocked',
    ({ node }, hop, frame) => involves(hop, node.name) && hasPort(frame, GOSSIP_PORT),
  ),
  'gossip-and-ping': partitioning(
    'gossip and ping of NODE are blocked',
    ({ node }, hop, frame) =>
      involves(hop, node.name) &&
      (hasPort(frame, GOSSIP_PORT) || (isIpv4(frame) && frame[PROTOCOL_AT] === PROTOCOL_ICMP)),
  ),
  'client-loss': sustained('frames from clients are dropped', (context) => [
    drop(context, ({ from }) => from === 'client'),
  ]),

  'api-down': sustained("the provider's API is down", (context) => [breakApi(context, 'down')]),
  'api-wrong': sustained("the provider's API confirms moves that do not happen", (context) => [
    breakApi(context, 'wrong'),
  ]),
} satisfies Record<string, StepType>

export function outage({ site, node }: StepContext, what: Outage['what'], services?: readonly string[]): () => void {
  return site.world.history.outage(node.name, what, services)
}

function involves({ from, to }: Hop, node: string): boolean {
  return from === node || to === node
}

function drop({ site }: StepContext, rule: DropRule): () => void {
  return site.world.topology.fabric.drop(rule)
}

function stall(process: SimulatedProcess | undefined): () => void {
  process?.stall()
  return () => process?.resume()
}

function breakApi({ site: { api } }: StepContext, kind: 'down' | 'wrong'): () => void {
  const fault = { kind }
  api.faults.add(fault)
  return () => void api.faults.delete(fault)
}

/** Makes a fault that cuts a node off from its clients. */
function isolating(text: string, drops: (hop: Hop, node: string) => boolean): StepType {
  return sustained(text, (context) => [...unreachable(context), drop(context, (hop) => drops(hop, context.node.name))])
}

/** Makes a fault that drops only frames between nodes. */
function partitioning(text: string, drops: (context: StepContext, hop: Hop, frame: Uint8Array) => boolean): StepType {
  return sustained(text, (context) => {
    const { nics } = context.site.world.topology
    return [
      ...unreachable(context),
      drop(context, (hop, frame) => nics.has(hop.from) && nics.has(hop.to) && drops(context, hop, frame)),
    ]
  })
}

/** Records that every node may be unreachable for some entry node. */
function unreachable(context: StepContext): (() => void)[] {
  return context.site.nodes.map((node) => outage({ ...context, node }, 'ineligible'))
}
