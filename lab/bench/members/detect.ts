/**
 * Measures the time until all other nodes in a five-node cluster detect a failure. One failure is a killed daemon,
 * which peers detect from the refused port. The other is a switch port that goes down, which peers detect by timeout.
 * Both are repeated with 15 % packet loss on every host. Nodes are polled every 10 ms, so a result can be too high by
 * 10 ms plus one response time. The timer always starts before the fault is injected.
 */
import { Agent } from 'node:http'
import type { DeadReason } from '../../../gossip/types.ts'
import type { PeerJson } from '../../../node/base/schema/control-api.ts'
import { type LossCount, lossProblems, MEMBERS, openFiveMembers, startLoss, untilAllAlive } from './five-members.ts'
import { pauseRun, type RunContext, scoped } from '../context.ts'
import { fixed } from '../format.ts'
import { readPage } from '../labs.ts'
import { type BenchResult, failedChecks, type ResultTable, SERIES_COLUMNS, tableOf, verdictOf } from '../tables.ts'
import type { Lab } from '../../lab.ts'

const POLL_MS = 10
const DEADLINE_MS = 15_000
/** Pause before each fault, in which the members' awareness scores and backoffs recover. */
const SETTLE_MS = 3_000
/** Target for the median under packet loss, in seconds. */
const MEDIAN_UNDER_LOSS = 3

/** The keys are the `fault` field of the JSON output. The targets are in seconds, and apply without packet loss. */
const FAULTS = {
  'daemon killed': {
    label: 'daemon killed',
    target: { median: 0.3, max: undefined },
    expectedReason: 'daemon-only',
    inject: (lab: Lab, victim: string) => lab.killDaemon(victim, 'SIGKILL'),
    repair: (lab: Lab, victim: string) => lab.startDaemon(victim),
  },
  'host silently cut': {
    label: 'host disconnected',
    target: { median: 1.9, max: 2.6 },
    expectedReason: 'silent',
    inject: (lab: Lab, victim: string) => lab.killHost(victim),
    repair: (lab: Lab, victim: string) => lab.restoreHost(victim),
  },
}
type Fault = keyof typeof FAULTS
const FAULT_NAMES = Object.keys(FAULTS) as Fault[]

interface Seen {
  observer: string
  /** Undefined if the observer did not detect the failure before the deadline. */
  afterMs: number | undefined
  reason: DeadReason | undefined
  /** Healthy nodes that the observer declared dead meanwhile. */
  wrong: string[]
}

export interface Round {
  fault: Fault
  lossy: boolean
  victim: string
  /** Time to inject the fault. The result is too high by at most this much. */
  actMs: number
  seen: Seen[]
}

export async function bench(context: RunContext): Promise<BenchResult> {
  const lab = await openFiveMembers(context)
  const rounds = await runRounds(context, lab, false)
  const endLoss = await startLoss(lab)
  rounds.push(...(await runRounds(context, lab, true)))
  const loss = await endLoss()
  return { sections: [detectTable(rounds, loss)], raw: { rounds, loss } }
}

async function runRounds(context: RunContext, lab: Lab, lossy: boolean): Promise<Round[]> {
  const rounds: Round[] = []
  for (const fault of FAULT_NAMES) {
    for (let i = 0; i < context.options.rounds; i++) {
      const victim = MEMBERS[i % MEMBERS.length]!
      await pauseRun(context, SETTLE_MS)
      const round = { fault, lossy, victim, ...(await scoped(context, (scope) => inject(scope, lab, fault, victim))) }
      rounds.push(round)
      context.say(`  ${nameOf(round)}, ${victim}: detected by all nodes after ${show(detectedAfter(round))}`)
      await FAULTS[fault].repair(lab, victim)
      await untilAllAlive(context, lab)
    }
  }
  return rounds
}

async function inject(context: RunContext, lab: Lab, fault: Fault, victim: string) {
  const observers = MEMBERS.filter((name) => name !== victim)
  // A new connection for each poll would add load to the machine whose reaction is being timed.
  const agent = new Agent({ keepAlive: true })
  context.defer(() => agent.destroy())
  const deadPeers = async (observer: string): Promise<PeerJson[]> =>
    (JSON.parse(await readPage(lab, observer, '/v1/peers', agent)) as PeerJson[]).filter(
      ({ status }) => status === 'dead',
    )
  for (const observer of observers) await deadPeers(observer)
  const startedMs = performance.now()
  const watch = async (observer: string): Promise<Seen> => {
    const wrong = new Set<string>()
    for (;;) {
      const nextPollMs = performance.now() + POLL_MS
      const dead = await deadPeers(observer)
      const afterMs = performance.now() - startedMs
      for (const { name } of dead) if (name !== victim) wrong.add(name)
      const found = dead.find(({ name }) => name === victim)
      if (found !== undefined) return { observer, afterMs, reason: found.deadReason, wrong: [...wrong] }
      if (afterMs > DEADLINE_MS) return { observer, afterMs: undefined, reason: undefined, wrong: [...wrong] }
      await pauseRun(context, nextPollMs - performance.now())
    }
  }
  const injected = FAULTS[fault].inject(lab, victim).then(() => performance.now() - startedMs)
  const [actMs, ...seen] = await Promise.all([injected, ...observers.map(watch)])
  return { actMs, seen }
}

const show = fixed(2, 's')

function nameOf({ fault, lossy }: Pick<Round, 'fault' | 'lossy'>): string {
  return FAULTS[fault].label + (lossy ? ', 15 % loss' : '')
}

/** Returns the seconds until the last observer detected the failure, or Infinity. */
function detectedAfter({ seen }: Round): number {
  return Math.max(...seen.map(({ afterMs = Infinity }) => afterMs)) / 1_000
}

export function detectTable(all: readonly Round[], loss: readonly LossCount[]): ResultTable {
  const row = (fault: Fault, lossy: boolean) => {
    const { target, expectedReason } = FAULTS[fault]
    const rounds = all.filter((round) => round.fault === fault && round.lossy === lossy)
    const missed = rounds.filter((round) => detectedAfter(round) === Infinity).map(({ victim }) => victim)
    const reasons = rounds.flatMap(({ seen }) => seen.map(({ reason }) => reason))
    return {
      name: nameOf({ fault, lossy }),
      problems: failedChecks(
        ...(lossy ? lossProblems(loss) : []),
        missed.length > 0 && `${missed.join(', ')}: not detected by all nodes within ${DEADLINE_MS} ms`,
      ),
      values: rounds.map(detectedAfter),
      target: { atMost: lossy ? MEDIAN_UNDER_LOSS : target.median },
      maxTarget: lossy ? undefined : target.max,
      expected: `${reasons.filter((reason) => reason === expectedReason).length} of ${reasons.length}`,
      show,
    }
  }
  return tableOf({
    title: 'Time until all nodes detect a failure, 5 nodes on 2 segments (Serf, for comparison: 5.7 s, max 7.9 s)',
    how: `Every surviving node is polled every ${POLL_MS} ms. A round ends when all of them report the failed node as dead.`,
    rows: [false, true].flatMap((lossy) => FAULT_NAMES.map((fault) => row(fault, lossy))),
    columns: {
      ...SERIES_COLUMNS,
      max({ values, maxTarget }) {
        const max = Math.max(...values)
        return maxTarget === undefined
          ? show(max)
          : `${show(max)} (≤ ${show(maxTarget)}: ${verdictOf(max <= maxTarget)})`
      },
      'each round': ({ values }) => values.map(fixed(2)).join(' '),
      'with the expected reason': ({ expected }) => expected,
    },
    remarks: all.flatMap((round) => {
      const wrong = [...new Set(round.seen.flatMap((one) => one.wrong))]
      return failedChecks(
        wrong.length > 0 && `${nameOf(round)}, ${round.victim}: ${wrong.join(', ')} falsely declared dead`,
      )
    }),
  })
}
