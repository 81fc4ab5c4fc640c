/**
 * Records the outages that network faults cause. Overlapping faults can isolate a host although none does so alone, so
 * this module follows the network's state instead of the steps.
 */
import { ISOLATION_MS_MAX, type Outage } from '../invariants/outages.ts'
import type { SimulatedNode } from './machine/node.ts'
import { NO_DATA } from './network/frames.ts'
import type { Site } from './site.ts'

const POLL_MS = 100
/** A shorter reconnection does not end an isolation, because probes may miss it. */
const GAP_MS = 1_000
/** Peers wait 30 s for a group of nodes that they lose within 10 s. Both limits allow for the time of detection. */
const GROUP = { isolationMsMax: 29_000, withinMs: 5_000 }

interface Isolation {
  fromMs: number
  toMs: number
  /** False if peers had lost the node before, or had not met it. */
  hadDaemon: boolean
  outage?: Outage
}

export function watchIsolations({ world, nodes }: Site): void {
  const { scheduler, history, topology } = world
  const isolations = new Map<string, Isolation>()
  const extend = (node: SimulatedNode, observer: string): Isolation => {
    const [key, nowMs] = [`${node.name} ${observer}`, scheduler.now()]
    if (nowMs - (isolations.get(key)?.toMs ?? -Infinity) > GAP_MS)
      isolations.set(key, { fromMs: nowMs - POLL_MS, toMs: nowMs, hadDaemon: hasDaemon(node) })
    return Object.assign(isolations.get(key)!, { toMs: nowMs })
  }
  const judge = (node: SimulatedNode, isolation: Isolation, limitMs: number): void => {
    const { fromMs, toMs } = isolation
    if (isolation.outage !== undefined) isolation.outage.toMs = toMs + GAP_MS
    else if (toMs - fromMs > limitMs)
      history.outages.push((isolation.outage = { host: node.name, what: 'host', fromMs, toMs }))
  }
  const hasDaemon = ({ daemon }: SimulatedNode): boolean =>
    daemon?.isReady === true && daemon.process.state === 'running'
  const answersProbes = (a: SimulatedNode, b: SimulatedNode): boolean => {
    const via = topology.nics.get(a.name)!.at(-1)!.switch.name
    const drops = (from: string, to: string): boolean => topology.fabric.drops({ from, to, via }, NO_DATA)
    return !drops(a.name, b.name) && !drops(b.name, a.name)
  }
  // Gossip keeps a node alive through a third one.
  const reaches = (a: SimulatedNode, b: SimulatedNode): boolean =>
    b.stack.hasPower &&
    (answersProbes(a, b) ||
      (hasDaemon(b) &&
        nodes.some(
          (via) => hasDaemon(via) && topology.cooperate(a.name, via.name) && topology.cooperate(via.name, b.name),
        )))
  const poll = (): void => {
    for (const node of history.changes.at(-1)?.active.length ? nodes : []) {
      if (!node.isConnected) {
        judge(node, extend(node, 'router'), ISOLATION_MS_MAX)
        continue
      }
      const lost = nodes.filter((peer) => peer !== node && peer.daemon !== undefined && !reaches(node, peer))
      const times = lost.map((peer) => extend(peer, node.name))
      for (const [i, isolation] of times.entries()) {
        const isGroup =
          times.filter(({ fromMs, hadDaemon }) => hadDaemon && Math.abs(fromMs - isolation.fromMs) < GROUP.withinMs)
            .length > 1
        judge(lost[i]!, isolation, isGroup ? GROUP.isolationMsMax : ISOLATION_MS_MAX)
      }
    }
    scheduler.after(POLL_MS, poll)
  }
  poll()
}
