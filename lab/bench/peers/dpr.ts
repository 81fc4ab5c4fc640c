/** The DPR setup: DPR runs on the three servers with three VIPs and no extra host. Each lab uses one datapath. */
import { setTimeout as sleep } from 'node:timers/promises'
import { serversOf, type Setup } from './setup.ts'
import { clusterCounts, daemonSeconds, setPolicy } from '../labs.ts'
import { allPackets, type DatapathCounts, redirectedShare } from '../packet-path.ts'
import { difference } from '../statistics.ts'
import { failedChecks } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import type { PolicyName } from '../../../policy/types.ts'
import { untilTrue } from '../../waiting.ts'

/** Pause before a killed daemon is started again, as docs/dpr.service says. */
const RESTART_MS = 200
const WHOLE_MS = 60_000
/** Time for the last packets of a run, which pass while it is summed up. */
const LAST_PACKETS_MS = 300

const SETTINGS: Readonly<Partial<Record<PolicyName, readonly string[]>>> = {
  ring: [
    'round robin over all servers regardless of load, like the other balancers; a TCP health check of each ' +
      'server every second, down after 2 failures',
  ],
  'above-average': [
    'the default policy: a node serves new connections locally unless its load is above the average; otherwise ' +
      'as above',
  ],
}

export function dprSetup(lab: Lab, policy: PolicyName): Setup {
  const forwarder = serversOf(lab)[0]!.name
  return {
    name: `DPR ${lab.spec.datapath}, ${policy}`,
    lab,
    addresses: serversOf(lab).flatMap(({ published }) => published),
    forwarder,
    settings: SETTINGS[policy] ?? [],
    // The daemons belong to the lab and keep running, so only the policy changes.
    async start({ signal }) {
      await untilTrue('the cluster has converged', () => hasConverged(lab), WHOLE_MS, signal)
      await setPolicy(lab, policy, signal)
    },
    cpuSeconds: () => daemonSeconds(lab),
    async crash() {
      await lab.killDaemon(forwarder, 'SIGKILL')
      await sleep(RESTART_MS)
      await lab.startDaemon(forwarder, ['env', 'DPR_SUPERVISED=1'])
    },
    async watch() {
      const before = await clusterCounts(lab)
      return async (connections) => {
        await sleep(LAST_PACKETS_MS)
        const counts = difference(before, await clusterCounts(lab))
        const { datapath } = await lab.status(forwarder)
        return { problems: dprProblems(counts, connections, policy, datapath), redirected: redirectedShare(counts) }
      }
    },
  }
}

/** Whether every node is alive and eligible, and every VIP is at its preferred owner. */
async function hasConverged(lab: Lab): Promise<boolean> {
  const views = lab.hosts.map(async ({ name, published }) => {
    const [{ announces }, peers] = await Promise.all([lab.status(name), lab.peers(name)])
    const ready = peers.filter(({ status, eligible, mode }) => status === 'alive' && (eligible || mode === null))
    return ready.length === lab.hosts.length && announces.join() === published.join()
  })
  return (await Promise.all(views)).every(Boolean)
}

/**
 * Smallest share of the connections that engines count: a client's port that was used a moment ago need not be a new flow, and
 * some packets pass after the last reading.
 */
const COUNTED_MIN = 0.95
/** Bounds of the share that `ring` redirects: of three equal servers each redirects two thirds; few connections scatter. */
const RING_REDIRECTED = { min: 0.45, max: 0.85 }
/** Packets that may meet the worker of the bpf engine, as a number or as a share of all: path probes and news. */
const SLOW_MAX = 300
const SLOW_SHARE_MAX = 0.01

/** Returns the counters, summed over all nodes, that contradict the policy or the datapath. */
export function dprProblems(
  counts: DatapathCounts,
  connections: number,
  policy: PolicyName,
  datapath: string,
): string[] {
  const [flows, share] = [counts.flowsLocal + counts.flowsRedirected, redirectedShare(counts)]
  const packets = allPackets(counts)
  const slow = packets - counts.packetsBypassed
  const isUneven = policy === 'ring' && (share < RING_REDIRECTED.min || share > RING_REDIRECTED.max)
  const isSlow = datapath === 'bpf' && slow > Math.max(SLOW_MAX, packets * SLOW_SHARE_MAX)
  return failedChecks(
    flows < connections * COUNTED_MIN && `the datapaths saw ${flows} of ${connections} connections`,
    isUneven && `${Math.round(share * 100)} % of all connections were redirected, not two thirds`,
    isSlow && `${slow} of ${packets} packets were handled in user space instead of in eBPF`,
  )
}
