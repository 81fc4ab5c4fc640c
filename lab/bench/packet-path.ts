/** Pure checks that use the datapath counters to prove which path the traffic of a run took. */
import { failedChecks } from './tables.ts'
import type { StatusJson } from '../../node/base/schema/control-api.ts'

/**
 * `mac` and `ipip`: h1 redirects to h2. `local`: h1 serves through its datapath. `direct`: the client uses a node IP, which
 * no datapath sees. `hop`: the bare hop forwards, so only h2's datapath sees the packets.
 */
export type PacketPath = 'mac' | 'ipip' | 'local' | 'direct' | 'hop'

export const NO_COUNTS = {
  flowsLocal: 0,
  flowsRedirected: 0,
  flowsReceived: 0,
  packetsLocal: 0,
  packetsMac: 0,
  packetsIpip: 0,
  /** Packets among the above that the kernel handled without the datapath worker. */
  packetsBypassed: 0,
  /** Packets that the eBPF programs punted to the worker. */
  packetsPassed: 0,
  dropped: 0,
}

/** Counters of a datapath, either since its start or during a run. */
export type DatapathCounts = Readonly<typeof NO_COUNTS>
export type BothCounts = Readonly<Record<'h1' | 'h2', DatapathCounts>>

export function countsOf({ counters, packets, events }: StatusJson): DatapathCounts {
  const punted = Object.entries(events).filter(([name]) => name.startsWith('passed'))
  return {
    flowsLocal: counters.local,
    flowsRedirected: counters.redirected,
    flowsReceived: counters.received,
    packetsLocal: packets.local,
    packetsMac: packets.mac,
    packetsIpip: packets.ipip,
    packetsBypassed: events['packetsBypassed'] ?? 0,
    packetsPassed: punted.reduce((sum, [, count]) => sum + count, 0),
    dropped: counters.dropped,
  }
}

export function allPackets({ packetsLocal, packetsMac, packetsIpip }: DatapathCounts): number {
  return packetsLocal + packetsMac + packetsIpip
}

/** Share of new flows that were redirected. */
export function redirectedShare(counts: Pick<DatapathCounts, 'flowsLocal' | 'flowsRedirected'>): number {
  return counts.flowsRedirected / Math.max(1, counts.flowsLocal + counts.flowsRedirected)
}

/**
 * Share of flows that h1 may fail to count. For a few seconds, h2 reports its local flows to a new VIP owner, including
 * bare hop flows. If the client reuses such a port, h1 does not count a new flow.
 */
const UNCOUNTED_SHARE_MAX = 0.01
/** Number of additional flows that h2 may count: the last connections of a proxy from the previous run. */
const LATE_FLOWS_MAX = 5

/**
 * Returns the counters that contradict a path.
 * @param flows number of TCP connections that the client opened at least. A single connection must be counted exactly
 * @param requests number of responses. Each needed at least one packet
 */
export function pathProblems(path: PacketPath, { h1, h2 }: BothCounts, flows: number, requests: number): string[] {
  if (path === 'direct') {
    const packets = allPackets(h1) + allPackets(h2)
    return failedChecks(packets > 0 && `${packets} packets of a direct run went through a datapath`)
  }
  if (path === 'local') {
    return failedChecks(
      h1.flowsLocal < flows && `${h1.flowsLocal} flows stayed on h1, not ${flows}`,
      h1.packetsLocal < requests && `${h1.packetsLocal} packets stayed on h1 for ${requests} requests`,
      h1.flowsRedirected > 0 && `${h1.flowsRedirected} flows were redirected`,
      allPackets(h2) > 0 && `${allPackets(h2)} packets reached h2's datapath`,
    )
  }
  const extraFlows = flows === 1 && h2.flowsReceived > 1 && `h2 received ${h2.flowsReceived} flows, not 1`
  if (path === 'hop') {
    return failedChecks(
      allPackets(h1) > 0 && `h1's datapath saw ${allPackets(h1)} packets meant for the bare hop`,
      h2.flowsReceived < flows && `h2 received ${h2.flowsReceived} flows via the bare hop, not ${flows}`,
      h2.packetsLocal < requests && `${h2.packetsLocal} packets arrived at h2 for ${requests} requests`,
      extraFlows,
    )
  }
  const [packets, others] = path === 'mac' ? [h1.packetsMac, h1.packetsIpip] : [h1.packetsIpip, h1.packetsMac]
  const uncounted = flows * UNCOUNTED_SHARE_MAX
  const late = h2.flowsReceived - h1.flowsRedirected
  const isBalanced = late >= -uncounted && late <= Math.max(LATE_FLOWS_MAX, uncounted)
  return failedChecks(
    h1.flowsRedirected < flows - uncounted && `${h1.flowsRedirected} flows were redirected, not ${flows}`,
    h1.flowsLocal > 0 && `${h1.flowsLocal} flows stayed on h1`,
    !isBalanced && `h2 received ${h2.flowsReceived} of ${h1.flowsRedirected} flows`,
    packets < requests && `${packets} packets were forwarded via ${path} for ${requests} requests`,
    others > 0 && `${others} packets used the wrong forwarding mode`,
    extraFlows,
  )
}

/** Packets that may reach the worker, as a number or as a share of all packets: path probes and delayed flow events. */
const PUNTED_MAX = 100
const PUNTED_SHARE_MAX = 0.001

/** Returns the reasons why a run with the eBPF datapath did not measure the eBPF programs. */
export function bpfProblems(counts: BothCounts): string[] {
  return (['h1', 'h2'] as const).flatMap((host) => {
    const { packetsBypassed, packetsPassed } = counts[host]
    const packets = allPackets(counts[host])
    const limit = Math.max(PUNTED_MAX, packets * PUNTED_SHARE_MAX)
    const slow = packets - packetsBypassed
    return failedChecks(
      slow > limit && `${host} handled ${slow} of ${packets} packets in user space`,
      packetsPassed > limit && `${host} punted ${packetsPassed} packets to user space`,
    )
  })
}
