/** Invariant 7: every outage that the status shows is also in a survivor's log, and so is its end. */
import type { ConditionJson } from '../../node/base/conditions/condition.ts'
import type { ConditionReading, History, LogLine } from './history.ts'
import type { Violation } from './invariants.ts'

/** The reports in a status are of slightly different times, and a daemon may notice a change a second later. */
const SKEW_MS = 3_000
/** A daemon that has begun to serve first waits for its peers. */
const STARTUP_MS = 12_000
/** After this many ends a condition flaps, and its next end may be postponed. */
const FLAPPING_ENDS = 4
/** With these conditions, the queried node may not know that an outage has ended. */
const BLIND = new Set(['node-dead', 'daemon-down'])

type Identity = Pick<ConditionJson, 'code' | 'subject'>

export function* unloggedOutages(history: History): Generator<Violation> {
  for (const reading of history.readings) {
    const { atMs, node, conditions } = reading
    for (const one of conditions.filter((some) => isOutage(some) && some.explainedBy === undefined)) {
      const { code, about, subject, reportedBy } = one
      const witness = reportedBy ?? (about === 'node' && !BLIND.has(code) ? subject : node)
      const log = survivorLog(history, reading, witness)
      const isNear = ({ fromMs, toMs }: Period): boolean => fromMs <= atMs + SKEW_MS && toMs >= atMs - SKEW_MS
      if (log === undefined || periodsOf(log, one).some(isNear)) continue
      const text = `${node} showed ${code} for ${subject}, which ${witness} did not log`
      yield { invariant: 'outages are logged', fromMs: atMs, atMs, text }
    }
  }
}

export function* unloggedEnds(history: History): Generator<Violation> {
  for (const reading of history.readings) {
    const { atMs, node, conditions } = reading
    const log = survivorLog(history, reading, node)
    if (log === undefined || conditions.some(({ code }) => BLIND.has(code))) continue
    for (const { fields } of log.filter((line) => isOutage(line.fields) && !isEnd(line))) {
      const { code = '', subject = '' } = fields
      if (conditions.some((one) => one.code === code && one.subject === subject)) continue
      const ends = linesAbout(log, { code, subject }).filter((line) => isEnd(line) && line.atMs <= atMs)
      const open = periodsOf(log, { code, subject }).find(({ fromMs, toMs }) => fromMs < atMs - SKEW_MS && toMs > atMs)
      if (open === undefined || ends.length >= FLAPPING_ENDS) continue
      const text = `${node} no longer showed ${code} for ${subject}, but did not log its end`
      yield { invariant: 'outages are logged', fromMs: open.fromMs, atMs, text }
    }
  }
}

function isOutage({ severity, about }: Partial<Record<'severity' | 'about', string | undefined>>): boolean {
  return severity === 'critical' || (severity === 'warning' && (about === 'address' || about === 'service'))
}

function isEnd({ event }: LogLine): boolean {
  return event === 'condition-cleared'
}

interface Period {
  fromMs: number
  toMs: number
}

function linesAbout(log: readonly LogLine[], { code, subject }: Identity): LogLine[] {
  return log.filter(({ fields }) => fields['code'] === code && fields['subject'] === subject)
}

/** Returns the periods in which a log says that a condition holds, with a warning or with its cause. */
function periodsOf(log: readonly LogLine[], condition: Identity): Period[] {
  const lines = linesAbout(log, condition)
  return lines.flatMap((start, at) => {
    if (start.level === 'info' && start.fields['explainedBy'] === undefined) return []
    const end = lines.slice(at).find((line) => isEnd(line) && line.fields['key'] === start.fields['key'])
    return { fromMs: start.atMs, toMs: end?.atMs ?? Infinity }
  })
}

/** Returns the log of a node's current daemon, unless that is gone, starting, stalled or exiting. */
function survivorLog(history: History, reading: ConditionReading, name: string): LogLine[] | undefined {
  const { atMs, conditions, uptimesMs } = reading
  const uptimeMs = uptimesMs.get(name)
  if (uptimeMs === undefined) return undefined
  if (conditions.some(({ code, subject }) => code === 'node-stalled' && subject === name)) return undefined
  const log = history.logLines.filter((line) => line.node === name && line.atMs >= atMs - uptimeMs - SKEW_MS)
  const start = log.findLastIndex((line) => line.event === 'started' && line.atMs < atMs - STARTUP_MS)
  const isExiting = log.slice(start).some((line) => /^(?:restarting|stopping)$/u.test(line.event) && line.atMs <= atMs)
  return start < 0 || isExiting ? undefined : log.slice(start)
}
