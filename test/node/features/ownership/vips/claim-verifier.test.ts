/**
 * Claims that fail ARP verification because the node lies or its ARP replies are lost.
 */
import { describe, expect, it } from 'vitest'
import { VERSION_MAX } from '../../../../../gossip/checks.ts'
import { addressOf, FailoverNetwork } from './failover-network.ts'

const P0 = addressOf(0)
/** Longest time that a takeover from a silent host may take, and a little for the next in line. */
const OUTAGE_MS_MAX = 3_000

async function settled(seed: number, size = 5): Promise<FailoverNetwork> {
  const net = await FailoverNetwork.create(seed, size)
  const isHome = () => net.hosts.every(({ index }) => net.vipOwners(addressOf(index)).join() === String(index))
  expect(net.run(5_000, isHome)).toBe(true)
  net.run(1_000)
  return net
}

/** Runs on. @returns the longest time for which nobody answered for the address, ms, and who answered for it */
function outage(net: FailoverNetwork, address: string, ms: number): { longestMs: number; seen: Set<string> } {
  let longestMs = 0
  let answeredMs = net.nowMs
  const seen = new Set<string>()
  net.run(ms, () => {
    const who = net.answering(address).join(' and ')
    seen.add(who)
    if (who !== '') answeredMs = net.nowMs
    longestMs = Math.max(longestMs, net.nowMs - answeredMs)
    return false
  })
  return { longestMs, seen }
}

const told = (net: FailoverNetwork, index: number) =>
  net
    .host(index)
    .events.filter(({ event }) => event.type === 'unverified')
    .map(({ event }) => event)

describe('a claim without ARP replies', () => {
  it.each([
    { epoch: 7, refusal: 'no' as const },
    { epoch: 7, refusal: 'yes' as const },
    { epoch: VERSION_MAX, refusal: 'no' as const },
    { epoch: VERSION_MAX, refusal: 'yes' as const },
  ])(
    'with epoch $epoch and a release that is only pretended ($refusal): the preferred owner regains and keeps the VIP',
    { tags: 'long' },
    async ({ epoch, refusal }) => {
      const net = await settled(1)
      net.host(4).refusal = refusal
      net.lie(4, [{ address: P0, epoch }])
      const { longestMs, seen } = outage(net, P0, 120_000)
      expect(longestMs).toBeGreaterThan(0)
      expect(longestMs).toBeLessThan(OUTAGE_MS_MAX)
      expect(seen).toEqual(new Set(['0', '']))
      expect(told(net, 0)).toEqual([
        { type: 'unverified', address: P0, member: 'h004', why: `h004 claims the VIP but does not answer ARP for it` },
      ])
      expect(net.host(0).failover.warnings).toEqual([
        `h004 claims ${P0} but does not answer ARP for it: this node ignores the claim`,
      ])
    },
  )

  it('does not take the VIP a second time by raising its epoch repeatedly', async () => {
    const net = await settled(2)
    for (let epoch = 5; epoch < 200; epoch += 10) {
      net.lie(4, [{ address: P0, epoch }])
      const { longestMs } = outage(net, P0, 1_000)
      if (epoch > 35) expect(longestMs, `epoch ${epoch}`).toBe(0)
    }
  })

  it.each([3, VERSION_MAX])(
    'to the VIP of a dead node, with epoch %i: the next candidate takes over',
    { tags: 'long' },
    async (epoch) => {
      for (const seed of [3, 4, 5, 6]) {
        const net = await settled(seed)
        net.killDaemon(0)
        net.lie(4, [{ address: P0, epoch }])
        const { longestMs } = outage(net, P0, 20_000)
        expect(longestMs, `seed ${seed}`).toBeLessThan(OUTAGE_MS_MAX + 1_000)
        net.restart(0)
        expect(outage(net, P0, 20_000).longestMs).toBeLessThan(OUTAGE_MS_MAX)
        expect(net.vipOwners(P0), 'its home is back').toEqual([0])
      }
    },
  )

  it('to all VIPs at once: every VIP is recovered, however many there are', async () => {
    const net = await settled(7)
    const many = Array.from({ length: 80 }, (_, i) => `10.1.9.${i + 11}`)
    net.publish(0, [P0, ...many])
    expect(net.run(5_000, () => many.every((address) => net.vipOwners(address).join() === '0'))).toBe(true)
    net.run(1_000)
    const sent = net.host(0).failover.counts.probesSent
    net.host(4).refusal = 'no'
    net.lie(
      4,
      many.map((address) => ({ address, epoch: 9 })),
    )
    net.run(500)
    expect(many.some((address) => net.answering(address).length > 0)).toBe(false)
    net.run(OUTAGE_MS_MAX - 500)
    expect(many.filter((address) => net.answering(address).join() !== '0')).toEqual([])
    expect(net.host(0).failover.counts.probesSent - sent, 'two for each, as in any takeover').toBeLessThan(3 * 80 + 40)
  })
})

describe('a node whose ARP replies are lost', () => {
  // The candidates verify the claim on independent schedules. If the second could get its turn first, both could claim at once.
  it.each([
    ['stays alive', Infinity],
    ['then dies', 900],
  ])('and that %s loses its VIP to the first candidate, whichever candidate notices first', async (_, diesAfterMs) => {
    const claimants = new Set<string>()
    let wasNoticedByOthersFirst = false
    for (let phaseMs = 10_000; phaseMs < 40_000; phaseMs += 1_900) {
      const net = await settled(8)
      // Lost probes shift the schedules against each other.
      net.arpLoss = 0.2
      net.run(phaseMs)
      net.arpLoss = 0
      net.run(1_000)
      net.arpDropped.add(0)
      const noticing = () => net.hosts.find(({ index }) => told(net, index).length > 0)?.index
      expect(net.run(15_000, () => noticing() !== undefined)).toBe(true)
      const first = noticing()
      if (!net.run(Math.min(diesAfterMs, 5_000), () => net.answering(P0).length > 0)) net.killDaemon(0)
      expect(net.run(5_000, () => net.answering(P0).length > 0)).toBe(true)
      claimants.add(net.answering(P0).join())
      wasNoticedByOthersFirst ||= net.answering(P0)[0] !== first
    }
    expect([claimants.size, wasNoticedByOthersFirst]).toEqual([1, true])
  })
})
