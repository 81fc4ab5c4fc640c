/** Observes the floating VIPs of a simulated site on the wire. */
import { ARP_REQUEST, parseArp, whoHas } from '../../datapath/packet/arp.ts'
import { ROUTER } from '../../lab/world/network/router.ts'
import type { Port } from '../../lab/world/network/switch.ts'
import { parseIpv4 } from '../../system/ip/bytes.ts'
import type { Cluster } from './cluster.ts'

/** Returns the VIP of which a node is the preferred owner. */
export const vipOf = (name: string): string => `10.1.0.10${name[1]}`
export const VIP = vipOf('h1')

/** Sends an ARP request from the router's place. @returns the nodes that reply, such as `h1 h2` */
export async function owners(c: Cluster, address = VIP): Promise<string> {
  const lan = c.node('h1').stack.nics[0]!.switch
  const names = new Set<string>()
  const port: Port = {
    owner: ROUTER,
    mac: Uint8Array.of(2, 0, 0, 0xfc, 0, 0),
    receive(frame, from) {
      const arp = parseArp(frame)
      if (arp?.sender === parseIpv4(address) && arp.operation !== ARP_REQUEST && from !== ROUTER) names.add(from)
    },
  }
  lan.plug(port)
  lan.send(port, whoHas(port.mac, parseIpv4('10.1.0.250'), parseIpv4(address)))
  await c.pass(2)
  return [...names].toSorted().join(' ')
}

/** Returns the owners of each node's VIP. */
export async function allOwners(c: Cluster): Promise<string[]> {
  const all: string[] = []
  for (const name of c.names) all.push(await owners(c, vipOf(name)))
  return all
}

/** Lets time pass. @returns the successive owners of `VIP`, without the times in which it had none */
export async function succession(c: Cluster, ms: number): Promise<string[]> {
  const seen = (await c.watch(ms, () => owners(c))).filter((names) => names !== '')
  return seen.filter((names, i) => names !== seen[i - 1])
}

/** Waits until one other node has the VIP of h1. @returns that node */
export async function failover(c: Cluster, withinMs: number): Promise<string> {
  await c.within(withinMs, async () => /^h[2-9]$/u.test(await owners(c)))
  return owners(c)
}

/** Returns the nodes to which the router has sent an address, in order. */
export function routes(c: Cluster, address = VIP): string[] {
  return c.site.world.history.moves.flatMap(({ subject, to }) => (subject === address ? to : []))
}
