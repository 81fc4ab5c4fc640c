/**
 * Gossip-only members, for clusters with more nodes than one machine can run as daemons. They run in a few processes in
 * the client namespace, each with its own node IP. The lab's daemons see them as nodes on a separate L2 segment behind
 * the router.
 */
import type { GossipOnlyMembers } from './gossip-only-members-main.ts'
import { onEveryHost } from '../../overrides.ts'
import { Child, untilReported } from '../child.ts'
import type { RunContext } from '../context.ts'
import { runOn } from '../labs.ts'
import { clusterKeyFile } from '../../files.ts'
import type { Lab } from '../../lab.ts'
import {
  CLIENT_ADDRESS,
  GOSSIP_PORT,
  labSpec,
  type LabSpecOptions,
  serviceAddressesOf,
  publishedRanges,
} from '../../spec.ts'

const PROCESSES = 3
/** Members that start at a time, four per process. Each one connects to many others. */
const BATCH = 4 * PROCESSES
const NODE_IPS = '10.8.0.0/24'
const VIP_RANGES = ['10.8.1.0/24', '2001:db8:0:8::/64']
/** The first members, which start before all other nodes. */
const SEEDS = [1, 2, 3].map((index) => `10.8.0.${index}:${GOSSIP_PORT}`)

/** Configures the daemons of a lab to join the gossip-only members and to accept their VIPs. */
export function withGossipOnlyMembers(options: LabSpecOptions): LabSpecOptions {
  const ranges = [...publishedRanges(labSpec(options)), ...VIP_RANGES]
  const keys = { gossip: { port: GOSSIP_PORT, seeds: SEEDS }, publishedRanges: ranges }
  return { ...options, overrides: onEveryHost(options, keys) }
}

/**
 * Starts the members and waits until they see each other.
 * @returns a function that waits until each member sees a number of nodes alive, with working paths to all of them
 */
export async function startGossipOnlyMembers(context: RunContext, lab: Lab, count: number) {
  const members = Array.from({ length: count }, (_, i) => i + 1).map((index) => ({
    index,
    address: `10.8.0.${index}`,
    published: [`10.8.1.${index}`, `2001:db8:0:8::${index}`],
  }))
  const module = 'members/gossip-only-members-main'
  const options = { namespace: lab.namespace('client'), isService: true }
  const children = Array.from({ length: PROCESSES }, () => new Child<GossipOnlyMembers>(context, module, options))
  const untilConverged = (nodes: number): Promise<void> =>
    untilReported(context, children, ({ fewestAlive, closed }) => fewestAlive === nodes && closed === 0)
  const input = members.map(({ address }) => `addr add ${address}/32 dev lo\n`).join('')
  await runOn(lab, 'client', ['ip', '-batch', '-'], { input })
  await runOn(lab, 'router', ['ip', 'route', 'add', NODE_IPS, 'via', CLIENT_ADDRESS])
  const accepts = [...members.flatMap(({ published }) => published), ...lab.hosts.flatMap(serviceAddressesOf)]
  const cluster = { clusterKeyFile: clusterKeyFile(lab.name), seeds: SEEDS, accepts }
  for (let from = 0; from < count; from += BATCH) {
    const batch = members.slice(from, from + BATCH)
    const startShare = async (child: Child<GossipOnlyMembers>, i: number): Promise<void> => {
      for (const member of batch)
        if (member.index % PROCESSES === i) await child.call('start', { ...member, ...cluster })
    }
    await Promise.all(children.map(startShare))
    await untilConverged(from + batch.length)
    context.say(`  ${from + batch.length} gossip-only members have joined`)
  }
  return untilConverged
}
