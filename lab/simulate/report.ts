/**
 * Simulation report as plain data, byte-identical for the same seed. Times are in ms of virtual time. Pure functions
 * derive detection times, false positives and traffic from the recorded events.
 */
import type { PolicyName } from '../../policy/types.ts'
import type { SimulatedCluster } from './cluster.ts'
import { simulatedName } from './identities.ts'
import type { Death, FalsePositive } from './ledger.ts'
import { distribution, quantiles, round, type Quantiles } from './quantiles.ts'
import type { TablePace } from './routing-tables.ts'
import type { SimulationSpec } from './spec.ts'
import type { TrafficTotals } from './traffic.ts'

/** Points [value, share of all values at or below it]. */
type Distribution = readonly (readonly [number, number])[]

export interface DeathReport {
  member: string
  kind: 'daemon' | 'host'
  /** Time of the death, since the cluster had formed. */
  atMs: number
  /** Time until the first, half, and all of the members that were up had noticed; null: they have not. */
  firstMs: number | null
  medianMs: number | null
  allMs: number | null
  /** Members that were up at the end and had not noticed. */
  unaware: number
}

/** Figures for the deaths of one kind, over all pairs of a death and a member that was up at the end. */
export interface KindReport {
  noticed: Quantiles
  distribution: Distribution
  /** Longest time until all had noticed one of the deaths; null: some never did. */
  allMs: number | null
}

interface DetectionReport {
  deaths: DeathReport[]
  /** Deaths of daemons that were killed: their ports refuse. */
  daemons: KindReport | null
  /** Deaths of hosts without power: silence. */
  hosts: KindReport | null
}

interface FalseAlarmReport {
  memberHours: number
  /** Times that members stood still. */
  stalls: number
  /** Living, reachable members that somebody declared dead; each counts once for all who said so. */
  deaths: { stalled: number; awake: number }
  /** Wrong verdicts behind these deaths, each pair of accuser and accused on its own. */
  verdicts: { stalled: number; awake: number }
  /** Distinct members among the wrongly dead. */
  membersDeclaredDead: number
  awakeDeathsPerMemberHour: number
  /** Times that somebody suspected a member that was up, reachable and awake. */
  suspicions: number
  /** Wrong verdicts while the cluster formed; not counted above. */
  whileForming: number
}

/** Bytes per member and second. */
interface Rates {
  payloadSent: number
  payloadReceived: number
  wireSent: number
  wireReceived: number
  framesSent: number
}

interface TrafficReport {
  mean: Rates
  /** Largest wire rate of any single member, sent or received. */
  wireMost: number
  /** Payload and wire bytes per member in each second: [end of the second, payload sent, wire sent]. */
  series: readonly (readonly [number, number, number])[]
}

export interface PolicyReport {
  policy: PolicyName
  /** Largest ÷ mean active flows, averaged over the second half of the time, and the worst of it. */
  imbalance: number
  imbalanceWorst: number
  /** Share of the flows of the second half that were redirected. */
  redirected: number
  arrived: number
  /** Flows sent to hosts that had lost power. */
  misdirected: number
  /** Points [ms, largest ÷ mean]. */
  series: readonly (readonly [number, number])[]
  /** Points [ms, share redirected since the last point]. */
  redirectedSeries: readonly (readonly [number, number])[]
}

/** One run: membership, and the flows under one policy. */
export interface RunReport {
  /** Time until every member saw all others alive; null: not in time. */
  formedAfterMs: number | null
  detection: DetectionReport
  falseAlarms: FalseAlarmReport
  traffic: TrafficReport
  /** Age of others' load reports in members' views, ms. */
  reportAge: Quantiles & { distribution: Distribution }
  flows: PolicyReport | undefined
  /** Events of the virtual clock. */
  events: number
}

export interface SimulationReport extends Omit<RunReport, 'flows'> {
  spec: SimulationSpec
  /** How often hosts made their routing tables anew. */
  tablePace: TablePace
  /** Reports of the policies, in the order asked for; empty without arrivals. Membership is reported from the first one's run. */
  policies: PolicyReport[]
}

const MS_PER_HOUR = 3_600_000
export const DISTRIBUTION_POINTS = 101

/** @param up members that were up at the end */
export function detection(deaths: readonly Death[], up: readonly number[], startMs: number): DetectionReport {
  const ofKind = (kind: Death['kind']): KindReport | null => {
    const some = deaths.filter((death) => death.kind === kind)
    return some.length === 0 ? null : kindReport(some, up)
  }
  return {
    deaths: deaths.map((death) => deathReport(death, up, startMs)),
    daemons: ofKind('daemon'),
    hosts: ofKind('host'),
  }
}

export function falseAlarms(
  wrong: readonly FalsePositive[],
  memberMs: number,
  counts: Pick<FalseAlarmReport, 'stalls' | 'suspicions' | 'whileForming'>,
): FalseAlarmReport {
  const memberHours = memberMs / MS_PER_HOUR
  const split = (verdicts: readonly FalsePositive[]): { stalled: number; awake: number } => {
    const stalled = verdicts.filter((verdict) => verdict.stalled).length
    return { stalled, awake: verdicts.length - stalled }
  }
  const deaths = split(wrong.filter((verdict) => verdict.first))
  return {
    memberHours: round(memberHours),
    stalls: counts.stalls,
    deaths,
    verdicts: split(wrong),
    membersDeclaredDead: new Set(wrong.map(({ subject }) => subject)).size,
    awakeDeathsPerMemberHour: round(deaths.awake / memberHours),
    suspicions: counts.suspicions,
    whileForming: counts.whileForming,
  }
}

/** Traffic of the members. Those that died count until they did: the mean is over those that live. */
export function trafficReport(
  cluster: SimulatedCluster,
  before: readonly TrafficTotals[],
  durationMs: number,
  series: TrafficReport['series'],
): TrafficReport {
  const seconds = durationMs / 1_000
  const rates = cluster.up().map((member) => ratesOf(before[member]!, cluster.trafficOf(member), seconds))
  const mean = (key: keyof Rates): number => round(rates.reduce((sum, rate) => sum + rate[key], 0) / rates.length)
  return {
    mean: {
      payloadSent: mean('payloadSent'),
      payloadReceived: mean('payloadReceived'),
      wireSent: mean('wireSent'),
      wireReceived: mean('wireReceived'),
      framesSent: mean('framesSent'),
    },
    wireMost: round(Math.max(...rates.flatMap(({ wireSent, wireReceived }) => [wireSent, wireReceived]))),
    series,
  }
}

function kindReport(deaths: readonly Death[], up: readonly number[]): KindReport {
  const times = deaths.map((death) => noticedTimes(death, up))
  return {
    noticed: quantiles(times.flat()),
    distribution: distribution(times.flat(), DISTRIBUTION_POINTS),
    allMs: times.some(({ length }) => length < up.length) ? null : quantiles(times.flat()).max,
  }
}

function deathReport(death: Death, up: readonly number[], startMs: number): DeathReport {
  const times = noticedTimes(death, up)
  const { count, median, max } = quantiles(times)
  return {
    member: simulatedName(death.subject),
    kind: death.kind,
    atMs: round(death.atMs - startMs),
    firstMs: count === 0 ? null : round(Math.min(...times)),
    medianMs: count === 0 ? null : median,
    allMs: count < up.length ? null : max,
    unaware: up.length - count,
  }
}

function noticedTimes(death: Death, viewers: readonly number[]): number[] {
  return viewers.map((viewer) => death.noticedAfterMs[viewer]!).filter((ms) => !Number.isNaN(ms))
}

function ratesOf(before: TrafficTotals, after: TrafficTotals, seconds: number): Rates {
  const rate = (key: keyof TrafficTotals): number => (after[key] - before[key]) / seconds
  return {
    payloadSent: rate('payloadSent'),
    payloadReceived: rate('payloadReceived'),
    wireSent: rate('wireSent'),
    wireReceived: rate('wireReceived'),
    framesSent: rate('framesSent'),
  }
}
