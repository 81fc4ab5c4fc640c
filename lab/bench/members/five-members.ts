/**
 * The cluster for membership benchmarks: five nodes on two L2 segments (3 + 2), with optional packet loss. For packet
 * loss, an nftables netdev chain on every host drops a share of all incoming frames, including ARP, handshakes and
 * gossip. A packet and its reply are each lost with that probability. Actual drops are counted, so that a run with the
 * wrong loss rate can be rejected.
 */
import type { RunContext } from '../context.ts'
import { nftCounters } from '../kernel-counts.ts'
import { benchLab, runOn, untilConverged } from '../labs.ts'
import type { Lab } from '../../lab.ts'
import { GOSSIP_PORT, labHosts, labSpec } from '../../spec.ts'

/** All segments of a lab have the same size, so there is a sixth host. It runs nothing and is nobody's seed. */
export const MEMBERS: readonly string[] = ['h1', 'h2', 'h3', 'h4', 'h5']
const SHAPE = { segments: 2, hostsPerSegment: 3, daemons: false, servers: false } as const
const READY_MS = 60_000

const LOSS_SHARE = 0.15
/** Tolerance for the measured loss: three standard deviations at a few thousand packets. */
const TOLERANCE = 0.03
const LOSS_RULES = `table netdev loss {
  chain ingress {
    type filter hook ingress device "eth0" priority 0; policy accept;
    counter
    numgen random mod 1000 < ${LOSS_SHARE * 1_000} counter drop
  }
}
`

export interface LossCount {
  host: string
  arrived: number
  dropped: number
}

/** Creates the cluster. It has no servers, so that only failure detection and gossip are measured. */
export async function openFiveMembers(context: RunContext): Promise<Lab> {
  const hosts = labHosts(labSpec(SHAPE)).filter(({ name }) => MEMBERS.includes(name))
  const seedsOf = (name: string): string[] =>
    hosts.filter((other) => other.name !== name).map(({ address }) => `${address}:${GOSSIP_PORT}`)
  const keysOf = (name: string) => ({ gossip: { port: GOSSIP_PORT, seeds: seedsOf(name) } })
  const overrides = Object.fromEntries(MEMBERS.map((name) => [name, keysOf(name)]))
  const lab = await benchLab(context, { ...SHAPE, overrides })
  for (const name of MEMBERS) await lab.startDaemon(name)
  await untilAllAlive(context, lab)
  return lab
}

export function untilAllAlive({ signal }: RunContext, lab: Lab): Promise<void> {
  return untilConverged(lab, MEMBERS, READY_MS, signal)
}

/** Starts the packet loss. @returns a function that ends it and returns the counts of each host */
export async function startLoss(lab: Lab): Promise<() => Promise<LossCount[]>> {
  for (const host of MEMBERS) await runOn(lab, host, ['nft', '-f', '-'], { input: LOSS_RULES })
  const end = async (host: string): Promise<LossCount> => {
    const [arrived = 0, dropped = 0] = nftCounters(await runOn(lab, host, ['nft', '-j', 'list table netdev loss']))
    await runOn(lab, host, ['nft', 'delete table netdev loss'])
    return { host, arrived, dropped }
  }
  return () => Promise.all(MEMBERS.map(end))
}

export function lossProblems(counts: readonly LossCount[]): string[] {
  return counts
    .filter(({ arrived, dropped }) => arrived === 0 || Math.abs(dropped / arrived - LOSS_SHARE) > TOLERANCE)
    .map(({ host, arrived, dropped }) => `${host} dropped ${dropped} of ${arrived} packets`)
}
