/** Observes the floating VIPs of a simulated site on the wire. */
import { answeringNodes } from '../../lab/world/owner-watch.ts'
import type { Cluster } from './cluster.ts'

/** Returns the VIP of which a node is the preferred owner. */
export const vipOf = (name: string): string => `10.1.0.10${name[1]}`
export const VIP = vipOf('h1')

/** Sends ARP requests from the router's place. @returns the nodes that reply for each address, such as `h1 h2` */
export async function allOwners(c: Cluster, addresses: readonly string[] = c.names.map(vipOf)): Promise<string[]> {
  return (await answeringNodes(c.site, addresses, 2)).map((names) => names.join(' '))
}

export async function owners(c: Cluster, address = VIP): Promise<string> {
  return (await allOwners(c, [address]))[0]!
}

/** Lets time pass. @returns the longest time for which an address had no owner */
export async function longestOutageMs(c: Cluster, ms: number, addresses = [VIP]): Promise<number> {
  const answeredMs = addresses.map(() => c.nowMs)
  let longestMs = 0
  await c.watch(ms, async () => {
    for (const [i, names] of (await allOwners(c, addresses)).entries()) if (names !== '') answeredMs[i] = c.nowMs
    longestMs = Math.max(longestMs, c.nowMs - Math.min(...answeredMs))
  })
  return longestMs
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
