/**
 * A simulated failover network with one malicious node. That node claims the VIPs of other nodes without answering ARP
 * for them, with any epoch, and raises the epoch whenever it is outranked. It may also pose as the preferred owner,
 * pretend to drain or restart, advertise no segment or another node's MAC, pretend to release a VIP, and stall.
 * Invariant: every VIP of a correct node gets ARP replies.
 */
import { VERSION_MAX } from '../../../../../gossip/checks.ts'
import type { Claim, OwnRecord } from '../../../../../gossip/types.ts'
import { randomStream, type Random } from '../../../../../lab/simulate/random.ts'
import { addressOf, SEGMENT, FailoverNetwork, type FailoverHost } from './failover-network.ts'

const SETTLE_MS = 5_000
/** Longest restart lease that a record can name. */
const RESTART_LEASE_MS = 600_000
const LOOK_MS = 20

/** Time from which an address was unanswered for longest, how long that was, and how long it was unanswered in all, ms. */
export interface Outage {
  address: string
  fromMs: number
  ms: number
  totalMs: number
}

export interface MaliciousNodeLife {
  /** Worst outage of each address, longest first. */
  outages: Outage[]
  timeline: string[]
}

/** @param crash whether an honest daemon is killed and comes back; its address counts, too */
export async function liveWithMaliciousNode(
  seed: number,
  size: number,
  ms: number,
  crash: boolean,
): Promise<MaliciousNodeLife> {
  const net = await FailoverNetwork.create(seed, size)
  const random = randomStream(seed, 'liar')
  const maliciousNode = net.host(size - 1)
  const timeline: string[] = []
  const outages = new Map<string, Outage>()
  const answeredMs = new Map<string, number>()
  net.run(SETTLE_MS)
  const endMs = net.nowMs + ms
  const victim = Math.floor(random() * (size - 1))
  const [downMs, upMs] = crash ? [net.nowMs + ms * 0.3, net.nowMs + ms * 0.7] : [Infinity, Infinity]
  let actMs = net.nowMs
  let lie = drawLie(random, net, maliciousNode)
  while (net.nowMs < endMs) {
    if (net.nowMs >= actMs) {
      lie = drawLie(random, net, maliciousNode)
      actMs = net.nowMs + pick(random, [100, 1_000, 4_000, 15_000])
      timeline.push(`${Math.round(net.nowMs)} ${lie.text}`)
      net.lie(maliciousNode.index, lie.claims(), lie.guise)
      if (random() < 0.1) net.pause(maliciousNode.index, random() * 1_500)
    } else if (lie.isRaised && !isHighest(net, maliciousNode)) net.lie(maliciousNode.index, lie.claims(), lie.guise)
    if (net.isUp(victim) && net.nowMs >= downMs && net.nowMs < upMs) {
      timeline.push(`${Math.round(net.nowMs)} daemon ${victim} is killed`)
      net.killDaemon(victim)
    } else if (!net.isUp(victim) && net.nowMs >= upMs) {
      timeline.push(`${Math.round(net.nowMs)} daemon ${victim} starts`)
      net.restart(victim)
    }
    net.run(LOOK_MS)
    for (let index = 0; index < size - 1; index++) {
      const address = addressOf(index)
      const fromMs = answeredMs.get(address) ?? net.nowMs
      if (net.answering(address).length > 0) {
        answeredMs.set(address, net.nowMs)
        continue
      }
      const worst = outages.get(address) ?? { address, fromMs, ms: 0, totalMs: 0 }
      const ms = net.nowMs - fromMs
      const longest = ms > worst.ms ? { fromMs, ms } : {}
      outages.set(address, { ...worst, ...longest, totalMs: worst.totalMs + LOOK_MS })
    }
  }
  return { outages: [...outages.values()].toSorted((a, b) => b.ms - a.ms), timeline }
}

interface Lie {
  text: string
  claims: () => Claim[]
  guise: Partial<OwnRecord>
  /** Whether the liar raises its epoch whenever somebody goes above it. */
  isRaised: boolean
}

function drawLie(random: Random, net: FailoverNetwork, maliciousNode: FailoverHost): Lie {
  const share = pick(random, [0, 0.1, 0.5, 1])
  const addresses = net.hosts.slice(0, -1).flatMap(({ index }) => (random() < share ? [addressOf(index)] : []))
  const step = pick(random, [1, 5, VERSION_MAX])
  const claims = (): Claim[] =>
    addresses.map((address) => ({ address, epoch: Math.min(VERSION_MAX, epochOf(net, maliciousNode, address) + step) }))
  const other = net.host(Math.floor(random() * (net.hosts.length - 1)))
  const [attachment] = net.cluster
    .host(other.index)
    .core.members(net.nowMs)
    .find(({ self }) => self)!.record.attachments
  const guise: Partial<OwnRecord> = {
    ...(random() < 0.3 && { homes: addresses }),
    ...(random() < 0.2 && { draining: true }),
    ...(random() < 0.2 && { restartLeaseMs: RESTART_LEASE_MS }),
    ...(random() < 0.2 && { gossipAddress: addressOf(other.index) }),
    ...(random() < 0.2 && { attachments: random() < 0.5 ? [] : [{ ...attachment!, segment: SEGMENT }] }),
  }
  maliciousNode.refusal = pick(random, ['honest', 'yes', 'no', 'silence'] as const)
  const isRaised = random() < 0.5
  const text = `claims ${addresses.length} with ${step} more${isRaised ? ', and again' : ''}; ${maliciousNode.refusal}; ${JSON.stringify(guise)}`
  return { text, claims, guise, isRaised }
}

function epochOf(net: FailoverNetwork, maliciousNode: FailoverHost, address: string): number {
  const epochs = net.hosts.flatMap(({ index, failover }) => {
    return index === maliciousNode.index ? [] : (failover.ownClaim(address)?.epoch ?? 0)
  })
  return Math.max(...epochs)
}

function isHighest(net: FailoverNetwork, maliciousNode: FailoverHost): boolean {
  return maliciousNode.lies.every(
    ({ address, epoch }) => epoch === VERSION_MAX || epoch > epochOf(net, maliciousNode, address),
  )
}

function pick<T>(random: Random, choices: readonly T[]): T {
  return choices[Math.floor(random() * choices.length)]!
}
