/**
 * Checks for false positives in failure detection. Five healthy nodes run for several minutes while each host drops 15
 * % of incoming packets. The benchmark reads the daemon logs, which record every status change. Polling could miss a
 * brief one.
 */
import { readFileSync, statSync } from 'node:fs'
import { type LossCount, lossProblems, MEMBERS, openFiveMembers, startLoss, untilAllAlive } from './five-members.ts'
import { pauseRun, type RunContext } from '../context.ts'
import { count, fixed } from '../format.ts'
import { logEvents } from '../labs.ts'
import { sum } from '../statistics.ts'
import { type BenchResult, type ResultTable, tableOf, verdictOf } from '../tables.ts'

const MINUTES_FOR_A_VERDICT = 10

export interface Calm {
  minutes: number
  /** Status changes of members, with the wall clock time of each log line. */
  changes: { observer: string; member: string; status: string; atMs: number }[]
  loss: LossCount[]
  /** Daemons whose logs have gaps, which could hide a false positive. */
  incomplete: string[]
}

export async function bench(context: RunContext): Promise<BenchResult> {
  const lab = await openFiveMembers(context)
  const files = MEMBERS.map((name) => lab.paths(name).daemonLog)
  const offsets = files.map((file) => statSync(file).size)
  const readLogs = (): Pick<Calm, 'changes' | 'incomplete'> => {
    const logs = files.map((file, i) => readFileSync(file).subarray(offsets[i]).toString())
    const changes = MEMBERS.flatMap((observer, i) =>
      logEvents(logs[i]!, 'member-status').map(({ member, status, atMs }) => {
        return { observer, member: String(member), status: String(status), atMs }
      }),
    )
    return { changes, incomplete: MEMBERS.filter((_, i) => logs[i]!.includes('"log-lines-dropped"')) }
  }
  const endLoss = await startLoss(lab)
  const { minutes } = context.options
  for (let minute = 1; minute <= minutes; minute++) {
    await pauseRun(context, 60_000)
    context.say(`  after ${minute} minutes: ${withStatus(readLogs().changes, 'dead').length} false positives`)
  }
  const calm = { minutes, ...readLogs(), loss: await endLoss() }
  // A daemon that exited or stayed isolated would log no false positives either.
  await untilAllAlive(context, lab)
  return { sections: [calmTable(calm)], raw: calm }
}

function withStatus(changes: Calm['changes'], wanted: string): Calm['changes'] {
  return changes.filter(({ status }) => status === wanted)
}

export function calmTable({ minutes, changes, loss, incomplete }: Calm): ResultTable {
  const deaths = withStatus(changes, 'dead')
  const [arrived, dropped] = [sum(loss, (host) => host.arrived), sum(loss, (host) => host.dropped)]
  const problems = [...lossProblems(loss), ...incomplete.map((name) => `the log of ${name} has gaps`)]
  return tableOf({
    title: 'Healthy nodes falsely declared dead at 15 % packet loss',
    how: 'Read from the logs of all five daemons. No node fails, and every host drops 15 % of incoming frames.',
    rows: [{ name: 'five nodes, 15 % loss', problems }],
    columns: {
      target: () => '0',
      'false positives': () => count(deaths.length),
      verdict: () => verdictOf(deaths.length === 0, minutes >= MINUTES_FOR_A_VERDICT),
      minutes: () => minutes.toFixed(1),
      suspicions: () => count(withStatus(changes, 'suspect').length),
      'measured loss': () => `${fixed(1, '%', 100)(dropped / arrived)} of ${count(arrived)}`,
    },
    remarks: [...new Set(deaths.map(({ observer, member }) => `${observer} declared ${member} dead`))],
  })
}
