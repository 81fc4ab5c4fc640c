/**
 * Runs one scenario on a cluster and evaluates it. In addition to the scenario's own assertions, these invariants must
 * hold: a connection is lost or reset only if its host failed, no data is lost or corrupted, each VIP has one owner,
 * and the cluster returns to its initial state.
 */
import { describeError } from '../../lab/errors.ts'
import { lossesOf, clientFlows, stallsOf, total } from './accounts.ts'
import { SteadyClient, type SteadyLoad } from '../../lab/load/clients.ts'
import type { FaultCluster, Footprint } from './cluster.ts'
import type { Scenario, ScenarioResult } from './scenario.ts'
import { Stage } from './stage.ts'
import { absentBetween, overlapsOf, wrongResets } from './wire/verdicts.ts'
import { eventually } from '../patience.ts'

/** Time after a healing within which two announcers are one again. */
export const HEALED_WITHIN_MS = 3_000
const OPEN_MS = 120_000

export const USUAL_LOAD: SteadyLoad = {
  counts: { echo: 100, idle: 10, receive: 20, upload: 5, download: 5 },
  intervalMs: 200,
}

export interface RunOptions {
  repetitions: number
  say: (line: string) => void
  /** First id of the scenario's connections: unlike those of other clients. */
  firstId: number
}

export async function runScenario(
  cluster: FaultCluster,
  scenario: Scenario,
  { repetitions, say, firstId }: RunOptions,
): Promise<ScenarioResult> {
  const startedMs = Date.now()
  const before = await footprints(cluster)
  const residentBefore = resident(cluster)
  const avoided = scenario.avoids === undefined ? [] : cluster.addressesOf(scenario.avoids)
  const addresses = cluster.addresses().filter((address) => !avoided.includes(address))
  const client = new SteadyClient(cluster.lab, addresses, scenario.load ?? USUAL_LOAD, firstId)
  const stage = new Stage(cluster, client, repetitions, say)
  try {
    await client.untilOpen(OPEN_MS)
    await scenario.run(stage)
  } catch (error) {
    stage.problem(describeError(error))
  }
  await stage.end()
  await attempt(stage, () => cluster.untilWhole())
  await client.end()
  await attempt(stage, () => sameFootprints(cluster, before))
  return judge(cluster, scenario, stage, startedMs, { before: residentBefore, after: resident(cluster) })
}

function judge(
  cluster: FaultCluster,
  scenario: Scenario,
  stage: Stage,
  startedMs: number,
  residentMb: ScenarioResult['residentMb'],
): ScenarioResult {
  const { client, problems } = stage
  const { absences, observer } = cluster
  const losses = lossesOf(client, absences)
  if (total(losses.lost) > 0) {
    problems.push(`lost ${JSON.stringify(losses.lost)} (${JSON.stringify(losses.ways)}) of ${losses.connections}`)
  }
  if (losses.corrupted > 0) problems.push(`${losses.corrupted} connections received corrupted data`)
  if (losses.missingBytes > 0) problems.push(`${losses.missingBytes} bytes were lost`)
  for (const { kind, address, port, code } of losses.unopened.slice(0, 3)) {
    problems.push(`${kind} to ${address} from port ${port} never opened: ${code}`)
  }
  const resets = wrongResets(
    observer.resets.filter(({ atMs }) => atMs >= startedMs),
    clientFlows(client),
    absences,
  )
  for (const { host, port, from, toPort, atMs, flow } of resets.slice(0, 3)) {
    const end = flow.endedMs === undefined ? 'open' : `${Math.round(flow.endedMs - atMs)} ms before its end`
    const way = flow.closed ? 'by its client' : 'not by its client'
    problems.push(`a RST by ${port} for ${from} to client port ${toPort} served by ${host}, ${end}, ${way}`)
  }
  const { outside, afterHealMs, words } = vipOwners(cluster, startedMs)
  problems.push(...words)
  const present = (host: string) => !absentBetween(absences, host, startedMs, Infinity)
  return {
    name: scenario.name,
    title: scenario.title,
    rows: scenario.rows ?? [],
    problems,
    seconds: Math.round((Date.now() - startedMs) / 1_000),
    losses,
    stalls: stallsOf(client, ({ host }) => present(host), stage.firstMs, Infinity),
    measured: stage.measured,
    overlaps: outside,
    overlapAfterHealMs: afterHealMs,
    wrongResets: resets.length,
    residentMb,
    lagMsMax: Math.max(0, ...client.seconds.map(({ lagMsMax }) => lagMsMax)),
  }
}

/** Overlaps of announcers: how often, and for how long after a healing, more than one host answered ARP for an address. */
export function vipOwners(
  cluster: FaultCluster,
  sinceMs: number,
): { outside: number; afterHealMs: number; words: string[] } {
  const { observer, heals, lab } = cluster
  const hostOf = new Map(lab.hosts.map(({ mac, name }) => [mac, name]))
  const heard = observer.answers.filter(
    ({ atMs, mac }) => atMs >= sinceMs && !absentBetween(cluster.muted, hostOf.get(mac) ?? mac, atMs, atMs),
  )
  let [outside, afterHealMs] = [0, 0]
  const words: string[] = []
  for (const { address, side, macs, fromMs, toMs, questions } of overlapsOf(heard)) {
    const healMs = heals.findLast((heal) => heal.fromMs - 50 <= fromMs)?.toMs
    const lasted = healMs === undefined ? Infinity : toMs - healMs
    if (lasted <= HEALED_WITHIN_MS) {
      afterHealMs = Math.max(afterHealMs, lasted)
      continue
    }
    outside += questions
    const who = macs.map((mac) => hostOf.get(mac) ?? mac).join(' and ')
    const since = healMs === undefined ? '' : `, until ${Math.round(lasted)} ms after healing`
    words.push(`${who} both answered for ${address} on ${side} for ${Math.round(toMs - fromMs)} ms${since}`)
  }
  return { outside, afterHealMs: Math.round(afterHealMs), words }
}

async function footprints(cluster: FaultCluster): Promise<Map<string, Footprint>> {
  const all = await Promise.all(
    [...cluster.running].map(async (host) => [host, await cluster.footprint(host)] as const),
  )
  return new Map(all)
}

/**
 * Waits until the hosts hold what they held before: a daemon that is back a moment ago may still be removing what its guard put
 * there.
 */
async function sameFootprints(cluster: FaultCluster, before: ReadonlyMap<string, Footprint>): Promise<void> {
  let words = ''
  await eventually(
    'the hosts are back in their initial state',
    async () => {
      const now = await footprints(cluster)
      words = differences(before, now)
      return words === ''
    },
    Boolean,
  ).catch(() => {
    throw new Error(`leaked state: ${words}`)
  })
}

function differences(before: ReadonlyMap<string, Footprint>, now: ReadonlyMap<string, Footprint>): string {
  const words: string[] = []
  for (const [host, was] of before) {
    const is = now.get(host)!
    for (const key of ['processes', 'filters', 'nft', 'addresses'] as const) {
      const [a, b] = [JSON.stringify(was[key]), JSON.stringify(is[key])]
      if (a !== b) words.push(`${host} ${key}: ${a} → ${b}`)
    }
  }
  return words.join('; ').slice(0, 2_000)
}

function resident(cluster: FaultCluster): number {
  const all = [...cluster.running].filter((host) => cluster.lab.daemonRunning(host))
  return Math.round(all.reduce((sum, host) => sum + cluster.residentMb(host), 0))
}

async function attempt(stage: Stage, what: () => Promise<void>): Promise<void> {
  try {
    await what()
  } catch (error) {
    stage.problem(describeError(error))
  }
}
