/**
 * Checks for false positives in failure detection. Five healthy nodes run for several minutes while each host drops 15
 * % of incoming packets. The benchmark reads the daemon logs, which record every status change. Polling could miss a
 * brief one.
 */
import { closeSync, fstatSync, openSync, readSync, statSync } from 'node:fs'
import {
  type LossCount,
  lossCounts,
  lossProblems,
  members,
  untilWhole,
  withFiveMembers,
  withLoss,
} from './five-members.ts'
import { type BenchResult, count, pauseRun, type ResultTable, type Row, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'

/** Minutes that a verdict needs: in fewer the absence of deaths is a look, not a result. */
const MINUTES_WANTED = 10
const SAY_EVERY_MS = 60_000
const LOG_BYTES_MAX = 64 * 1024 * 1024

interface StatusChange {
  observer: string
  member: string
  status: string
  /** Wall clock of the log line, ms. */
  atMs: number
}

export interface Calm {
  minutes: number
  changes: StatusChange[]
  loss: LossCount[]
  /** Daemons whose logs have holes: what is missing might have been a death. */
  incomplete: string[]
}

interface Reading {
  changes: StatusChange[]
  incomplete: string[]
}

export async function benchCalm(context: RunContext): Promise<BenchResult> {
  return withFiveMembers(context, async (lab) => {
    const names = members(lab)
    const offsets = new Map(names.map((name) => [name, logSize(lab, name)]))
    const calm = await withLoss(lab, names, async (): Promise<Calm> => {
      const startedMs = performance.now()
      const untilMs = startedMs + context.options.minutes * 60_000
      while (performance.now() < untilMs) {
        await pauseRun(context, Math.min(SAY_EVERY_MS, untilMs - performance.now()))
        const dead = readLogs(lab, offsets).changes.filter(({ status }) => status === 'dead').length
        context.say(`  after ${minutesSince(startedMs).toFixed(1)} minutes: ${dead} false positives`)
      }
      const minutes = minutesSince(startedMs)
      return { minutes, ...readLogs(lab, offsets), loss: await lossCounts(lab, names) }
    })
    // A member that ended, or was never heard again, would have passed for calm.
    await untilWhole(context, lab)
    return { sections: [calmSection(calm)], raw: calm }
  })
}

function minutesSince(startedMs: number): number {
  return (performance.now() - startedMs) / 60_000
}

function logSize(lab: Lab, name: string): number {
  return statSync(lab.paths(name).daemonLog).size
}

function readLogs(lab: Lab, offsets: ReadonlyMap<string, number>): Reading {
  const logs = [...offsets].map(([name, offset]) => [name, readFrom(lab.paths(name).daemonLog, offset)] as const)
  return {
    changes: logs.flatMap(([name, log]) => parseChanges(name, log)),
    incomplete: logs.filter(([, log]) => log.includes('"log-lines-dropped"')).map(([name]) => name),
  }
}

function readFrom(path: string, offset: number): string {
  const file = openSync(path, 'r')
  try {
    const bytes = Buffer.alloc(Math.min(LOG_BYTES_MAX, fstatSync(file).size - offset))
    readSync(file, bytes, 0, bytes.length, offset)
    return bytes.toString()
  } finally {
    closeSync(file)
  }
}

/** The changes of status in a daemon's log; lines that are cut off or no JSON are none. */
export function parseChanges(observer: string, log: string): StatusChange[] {
  return log.split('\n').flatMap((line) => {
    if (!line.includes('"member-status"')) return []
    try {
      const { event, member, status, time } = JSON.parse(line) as Record<string, unknown>
      if (event !== 'member-status' || typeof member !== 'string' || typeof status !== 'string') return []
      return [{ observer, member, status, atMs: Date.parse(String(time)) }]
    } catch {
      return []
    }
  })
}

export function calmSection({ minutes, changes, loss, incomplete }: Calm): ResultTable {
  const times = (status: string): number => changes.filter((change) => change.status === status).length
  const problems = [...lossProblems(loss), ...incomplete.map((name) => `the log of ${name} has gaps`)]
  const deaths = times('dead')
  const verdict = deaths > 0 ? 'missed' : minutes >= MINUTES_WANTED ? 'met' : 'open'
  const row: Row =
    problems.length > 0
      ? { name: 'five nodes, 15 % loss', refused: problems }
      : {
          name: 'five nodes, 15 % loss',
          cells: ['0', count(deaths), verdict, minutes.toFixed(1), count(times('suspect')), shownLoss(loss)],
        }
  const wrong = changes.filter(({ status }) => status === 'dead')
  return {
    title: 'Healthy nodes falsely declared dead at 15 % packet loss',
    how: 'Read from the logs of all five daemons. No node fails, and every host drops 15 % of incoming frames.',
    columns: ['target', 'false positives', 'verdict', 'minutes', 'suspicions', 'measured loss'],
    rows: [row],
    remarks: [...new Set(wrong.map(({ observer, member }) => `${observer} declared ${member} dead`))],
  }
}

function shownLoss(loss: readonly LossCount[]): string {
  const sum = (of: (one: LossCount) => number): number => loss.reduce((total, one) => total + of(one), 0)
  return `${((100 * sum(({ dropped }) => dropped)) / sum(({ arrived }) => arrived)).toFixed(1)} % of ${count(sum(({ arrived }) => arrived))}`
}
