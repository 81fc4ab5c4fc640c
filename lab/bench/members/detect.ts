/**
 * Measures the time until all other nodes in a five-node cluster detect a failure. One failure is a killed daemon,
 * which peers detect from the refused port. The other is a switch port that goes down, which peers detect by timeout.
 * Both are repeated with 15 % packet loss on every host. Nodes are polled every 10 ms, so a result can be too high by
 * 10 ms plus one response time. The timer always starts before the fault is injected.
 */
import type { DeadReason } from '../../../gossip/types.ts'
import {
  LOSS_SHARE,
  type LossCount,
  lossCounts,
  lossProblems,
  MemberPoll,
  members,
  untilWhole,
  withFiveMembers,
  withLoss,
} from './five-members.ts'
import { summarize, type Summary } from '../statistics.ts'
import {
  type BenchResult,
  pauseRun,
  percent,
  type ResultTable,
  type Row,
  type RunContext,
  summaryCells,
} from '../tables.ts'
import type { Lab } from '../../lab.ts'

const POLL_MS = 10
const DEADLINE_MS = 15_000
/** Time after a fault is mended: awareness and backoff of the members calm down before the next one. */
const SETTLE_MS = 3_000

/** Targets in seconds. */
interface Target {
  median: number
  max?: number
}

interface Fault {
  name: string
  /** Targets without loss and under it. */
  target: Target
  targetUnderLoss: Target
  /** Reason for the death that an observer should find. */
  reason: DeadReason
  make(lab: Lab, victim: string): Promise<void>
  repair(lab: Lab, victim: string): Promise<void>
}

const FAULTS: readonly Fault[] = [
  {
    name: 'daemon killed',
    target: { median: 0.3 },
    targetUnderLoss: { median: 3 },
    reason: 'daemon-only',
    make: (lab, victim) => lab.killDaemon(victim, 'SIGKILL'),
    repair: (lab, victim) => lab.startDaemon(victim),
  },
  {
    name: 'host silently cut',
    target: { median: 1.9, max: 2.6 },
    targetUnderLoss: { median: 3 },
    reason: 'silent',
    make: (lab, victim) => lab.killHost(victim),
    repair: (lab, victim) => lab.restoreHost(victim),
  },
]

interface Seen {
  observer: string
  /** Time since the clock started; undefined if the observer did not see the death within the deadline. */
  afterMs: number | undefined
  reason: DeadReason | undefined
  /** Living members that the observer took for dead meanwhile. */
  wrong: string[]
}

export interface Round {
  fault: string
  lossy: boolean
  victim: string
  /** Time until the fault was made: the most by which the figure is too large on that account. */
  actMs: number
  seen: Seen[]
}

export async function benchDetect(context: RunContext): Promise<BenchResult> {
  return withFiveMembers(context, async (lab) => {
    await pauseRun(context, SETTLE_MS)
    const rounds = await runRounds(context, lab, false)
    const { lossy, loss } = await withLoss(lab, members(lab), async () => {
      await pauseRun(context, SETTLE_MS)
      return { lossy: await runRounds(context, lab, true), loss: await lossCounts(lab, members(lab)) }
    })
    const all = [...rounds, ...lossy]
    return { sections: [detectSection(all, loss)], raw: { rounds: all, loss } }
  })
}

async function runRounds(context: RunContext, lab: Lab, lossy: boolean): Promise<Round[]> {
  const rounds: Round[] = []
  for (const fault of FAULTS) {
    for (let i = 0; i < context.options.rounds; i++) {
      const names = members(lab)
      const round = await runRound(context, lab, fault, lossy, names[i % names.length]!)
      rounds.push(round)
      context.say(
        `  ${nameOf(fault, lossy)}, ${round.victim}: detected by all nodes after ${shown(seenByAllMs(round))}`,
      )
    }
  }
  return rounds
}

function nameOf({ name }: { name: string }, lossy: boolean): string {
  const label = name === 'host silently cut' ? 'host disconnected' : name
  return lossy ? `${label}, ${percent(LOSS_SHARE)} loss` : label
}

async function runRound(context: RunContext, lab: Lab, fault: Fault, lossy: boolean, victim: string): Promise<Round> {
  const observers = members(lab).filter((name) => name !== victim)
  const polls = observers.map((name) => new MemberPoll(lab.paths(name).socket))
  try {
    for (const poll of polls) await poll.peers()
    const startedMs = performance.now()
    const acted = fault.make(lab, victim).then(() => performance.now() - startedMs)
    const watching = observers.map((observer, i) => watch(context, polls[i]!, observer, victim, startedMs))
    const [actMs, ...seen] = await Promise.all([acted, ...watching])
    return { fault: fault.name, lossy, victim, actMs, seen }
  } finally {
    for (const poll of polls) poll.close()
    if (!context.signal.aborted) {
      await fault.repair(lab, victim)
      await untilWhole(context, lab)
      await pauseRun(context, SETTLE_MS)
    }
  }
}

async function watch(
  context: RunContext,
  poll: MemberPoll,
  observer: string,
  victim: string,
  startedMs: number,
): Promise<Seen> {
  const wrong = new Set<string>()
  for (;;) {
    const askedMs = performance.now()
    const peers = await poll.peers()
    const afterMs = performance.now() - startedMs
    for (const { name, status } of peers) if (name !== victim && status === 'dead') wrong.add(name)
    const dead = peers.find(({ name, status }) => name === victim && status === 'dead')
    if (dead !== undefined) return { observer, afterMs, reason: dead.deadReason, wrong: [...wrong] }
    if (afterMs > DEADLINE_MS) return { observer, afterMs: undefined, reason: undefined, wrong: [...wrong] }
    await pauseRun(context, Math.max(0, POLL_MS - (performance.now() - askedMs)))
  }
}

/** Time after which the last observer saw the death; undefined if one did not. */
export function seenByAllMs({ seen }: Round): number | undefined {
  const times = seen.map(({ afterMs }) => afterMs)
  return times.some((time) => time === undefined) ? undefined : Math.max(...(times as number[]))
}

export function detectSection(rounds: readonly Round[], loss: readonly LossCount[]): ResultTable {
  return {
    title: 'Time until all nodes detect a failure, 5 nodes on 2 segments (Serf, for comparison: 5.7 s, max 7.9 s)',
    how:
      `Every surviving node is polled every ${POLL_MS} ms. A round ends when all of them report the failed ` +
      'node as dead.',
    columns: ['target', 'median', '95 % interval', 'verdict', 'max', 'each round', 'with the expected reason'],
    rows: [false, true].flatMap((lossy) => {
      const problems = lossy ? lossProblems(loss) : []
      return FAULTS.map((fault) =>
        problems.length > 0 ? { name: nameOf(fault, lossy), refused: problems } : rowOf(fault, lossy, rounds),
      )
    }),
    remarks: rounds.flatMap(({ fault, lossy, victim, seen }) => {
      const wrong = [...new Set(seen.flatMap((one) => one.wrong))]
      const where = `${nameOf({ name: fault }, lossy)}, ${victim}`
      return wrong.length === 0 ? [] : [`${where}: ${wrong.join(', ')} falsely declared dead`]
    }),
  }
}

function rowOf(fault: Fault, lossy: boolean, rounds: readonly Round[]): Row {
  const name = nameOf(fault, lossy)
  const target = lossy ? fault.targetUnderLoss : fault.target
  const own = rounds.filter((round) => round.fault === fault.name && round.lossy === lossy)
  const times = own.map(seenByAllMs)
  const missed = own.filter((_round, i) => times[i] === undefined)
  if (missed.length > 0) {
    const victims = missed.map(({ victim }) => victim).join(', ')
    return { name, refused: [`${victims}: not detected by all nodes within ${DEADLINE_MS} ms`] }
  }
  const seconds = (times as number[]).map((ms) => ms / 1_000)
  const summary = summarize(seconds)
  const verdicts = own.flatMap(({ seen }) => seen)
  const expected = verdicts.filter((one) => one.reason === fault.reason).length
  return {
    name,
    cells: [
      ...summaryCells(summary, { atMost: target.median }, inSeconds),
      shownMax(summary, target.max),
      seconds.map((value) => value.toFixed(2)).join(' '),
      `${expected} of ${verdicts.length}`,
    ],
  }
}

function shownMax({ max }: Summary, target: number | undefined): string {
  if (target === undefined) return inSeconds(max)
  return `${inSeconds(max)} (≤ ${inSeconds(target)}: ${max <= target ? 'met' : 'missed'})`
}

function inSeconds(value: number): string {
  return `${value.toFixed(2)} s`
}

function shown(ms: number | undefined): string {
  return ms === undefined ? 'never' : inSeconds(ms / 1_000)
}
