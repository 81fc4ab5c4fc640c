/** The faults of the simulator. Network faults record no outages, because those follow from the network's state. */
import { PROTOCOL_ICMP } from '../../../system/ip/protocols.ts'
import type { Outage } from '../../invariants/outages.ts'
import { GOSSIP_PORT } from '../../simulate/identities.ts'
import { hasPort, isIpv4, PROTOCOL_AT } from '../network/frames.ts'
import type { DropRule, Hop } from '../network/switch.ts'
import type { SimulatedProcess } from '../time/scheduler.ts'
import { onAllNodes, sustained, type StepContext, type StepType } from './step.ts'

/** Peers declare no node dead that stalls for less. */
export const SHORT_STALL_MS = 1_300

/** Entry nodes wait 5 s for the node of a sticky client, if its kernel keeps forwarding. */
const STICKY_STALL_MS = { bpf: 4_500, tun: SHORT_STALL_MS }

const LOSS = 0.05
const JITTER_MS = 30

const POWER_LOSS = sustained('NODE loses power', (context) => [outage(context, 'host'), context.node.kill('power')])

export const FAULTS = {
  'power-loss': POWER_LOSS,
  'power-all': onAllNodes('all nodes lose power', POWER_LOSS.run),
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

  'carrier-loss': sustained('the link of NODE goes down', (context) => [
    drop(context, (hop) => involves(hop, context.node.name)),
    context.node.unplug(),
  ]),
  'packet-loss': impairing('NODE loses 5 % of its frames', (draw) => (draw < LOSS ? Infinity : 0)),
  jitter: impairing('the frames of NODE are delayed by up to 30 ms', (draw) => draw * JITTER_MS),
  'dead-router': sustained('the router is dead', (context) => [
    drop(context, (hop) => !context.site.world.topology.isSwitched(hop)),
  ]),
  'split-switch': sustained('NODE and, of four or more nodes, PEER lose the router and the other nodes', (context) => {
    const { site, node, peer } = context
    const side = site.nodes.length < 4 ? [node.name] : [node.name, peer.name]
    const staysInside = (hop: Hop): boolean =>
      side.includes(hop.from) && side.includes(hop.to) && site.world.topology.isSwitched(hop)
    return [drop(context, (hop) => side.some((name) => involves(hop, name)) && !staysInside(hop))]
  }),

  partition: cutting('NODE cannot reach its peers', ({ node }, hop) => involves(hop, node.name)),
  split: cutting(
    'NODE and PEER cannot reach the other nodes',
    ({ node, peer }, hop) => involves(hop, node.name) !== involves(hop, peer.name),
  ),
  partial: cutting(
    'NODE and PEER cannot reach each other',
    ({ node, peer }, hop) => involves(hop, node.name) && involves(hop, peer.name),
  ),
  'one-way': cutting(
    'frames from NODE to PEER are dropped',
    ({ node, peer }, { from, to }) => from === node.name && to === peer.name,
  ),
  'blind-partition': partitioning('NODE cannot reach its peers, even through the router', ({ node }, hop) =>
    involves(hop, node.name),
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
  return sustained(text, (context) => [drop(context, (hop) => drops(hop, context.node.name))])
}

/** Makes a fault that drops only frames between nodes. */
function partitioning(text: string, drops: (context: StepContext, hop: Hop, frame: Uint8Array) => boolean): StepType {
  return sustained(text, (context) => {
    const { nics } = context.site.world.topology
    return [drop(context, (hop, frame) => nics.has(hop.from) && nics.has(hop.to) && drops(context, hop, frame))]
  })
}

/** Like `partitioning`, but a node still reaches a peer's VIP or floating IP through the router, as clients do. */
function cutting(text: string, drops: (context: StepContext, hop: Hop) => boolean): StepType {
  return partitioning(text, (context, hop) => hop.isClientPath !== true && drops(context, hop))
}

/** Makes a fault of a node's ports. `delayMsOf` gets a random number from 0 to 1 for each frame. */
function impairing(text: string, delayMsOf: (draw: number) => number): StepType {
  return sustained(text, ({ site: { world }, node }) => {
    const random = world.random(`${text} ${node.name} ${world.scheduler.now()}`)
    return [world.topology.fabric.impair({ machine: node.name, delayMs: () => delayMsOf(random()) })]
  })
}
