/** Scripts a simulated site with floating IPs. The address starts on h1. */
import { expect } from 'vitest'
import type { ApiCall } from '../../lab/world/cloud/api.ts'
import type { DrainJson } from '../../node/base/schema/drain-api.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'

export const VIP = '203.0.113.101'

export function inCloud(
  { hasHairpin = true, ...setup }: Setup & { hasHairpin?: boolean },
  script: (c: Cluster) => Promise<unknown>,
) {
  const prepare = (c: Cluster) => Object.assign(c.site.cloud, { hasHairpin })
  return inCluster({ mode: 'floating-ip', nodes: 2, moves: { moveMs: 6_000 }, prepare, ...setup }, async (c) => {
    await c.pass(7_000)
    await script(c)
  })
}

export const isMove = ({ request }: ApiCall) => request.call === 'assign'
export const moves = (c: Cluster) => c.site.api.calls.filter(isMove)
export const movers = (c: Cluster) => moves(c).map(({ caller }) => caller)
export const receiver = (c: Cluster, address = VIP) => c.site.world.history.holderOf(address)!
export const untaken = async (c: Cluster, name: string) => (await c.get<DrainJson>(name, 'drain')).untaken
export const rowOf = async (c: Cluster, name: string, address = VIP) =>
  (await c.status(name)).addresses.find((row) => row.address === address)!

/** Expects that all nodes name the receiver as the owner, and that it serves clients. */
export async function expectAgreement(c: Cluster, owner = receiver(c), address = VIP): Promise<void> {
  expect(receiver(c, address)).toBe(owner)
  for (const name of c.running) {
    expect(await rowOf(c, name, address), name).toMatchObject({ announcer: owner, floatingIp: { receiver: owner } })
    expect(await c.request(address)).toBeDefined()
  }
}
