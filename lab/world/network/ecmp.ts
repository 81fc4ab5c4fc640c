/** Spreads the flows of an anycast VIP over the nodes that announce it, as a router with BGP and BFD does. */
import { u32 } from '../../../system/ip/bytes.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import type { SimulatedNode } from '../machine/node.ts'
import type { World } from '../world.ts'
import { DESTINATION_AT, L4_AT, SOURCE_AT } from './frames.ts'

const BFD_INTERVAL_MS = 300
const BFD_TIMEOUT_MS = 900

export function routeAnycast(
  { scheduler, topology, timeline }: World,
  vip: number,
  nodes: readonly SimulatedNode[],
): void {
  const heardMs = new Map<SimulatedNode, number>()
  let nextHops: number[] = []
  const poll = (): void => {
    for (const node of nodes) {
      if (node.isConnected) heardMs.set(node, node.stack.filters!.routes().includes(vip) ? scheduler.now() : -Infinity)
    }
    const routed = nodes.filter((node) => scheduler.now() - (heardMs.get(node) ?? -Infinity) < BFD_TIMEOUT_MS)
    const before = nextHops.join()
    nextHops = routed.map(({ spec }) => parseIpv4(spec.publicAddress))
    if (nextHops.join() !== before) timeline.add('router', `next hops: ${routed.map(({ name }) => name).join(', ')}`)
    scheduler.after(BFD_INTERVAL_MS, poll)
  }
  poll()
  topology.router.nextHop = (frame) => {
    const destination = u32(frame, DESTINATION_AT)
    if (destination !== vip) return destination
    const hash = Math.imul(u32(frame, SOURCE_AT) ^ (u32(frame, L4_AT) >>> 11), 0x9e37_79b1) >>> 16
    return nextHops[hash % nextHops.length]
  }
}
