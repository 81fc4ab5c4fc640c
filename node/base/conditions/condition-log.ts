/**
 * Writes the start and the end of every condition to the log and the events. A start is never delayed. Floods are
 * condensed instead of dropped:
 *
 * - The end of a flapping condition is postponed, and its line counts the recurrences.
 * - When many conditions of one code change, they share lines that list their subjects.
 */
import { TokenBuckets } from '../../../system/token-bucket.ts'
import type { EventLog } from '../event-log.ts'
import { someOf } from '../format.ts'
import type { Logger } from '../log.ts'
import type { ConditionJson } from './condition.ts'

const LEVELS = { info: 'info', warning: 'warn', critical: 'error' } as const
type Level = (typeof LEVELS)[keyof typeof LEVELS]
const RANKS = { info: 0, warn: 1, error: 2 }

/** How often one condition may end or become less severe before it counts as flapping. */
const ENDS = { burst: 4, perSecond: 1 / 60, conditionsMax: 8_192 }
/** How many conditions of one code get lines of their own. */
const OWN_LINES = { burst: 16, perSecond: 1 / 10 }
/** Keeps a line far below the 48 KiB at which the journal splits it. */
const SUBJECTS_PER_LINE = 64

interface Logged {
  readonly condition: ConditionJson
  /** The number of conditions with the same code, subject and key. */
  count: number
  /** Whether the condition has ended, and its line is postponed. */
  hasEnded: boolean
  recurred: number
  /** False as long as the condition has only been `info`. */
  readonly isEvent: boolean
}

interface Change {
  readonly type: 'condition-raised' | 'condition-cleared'
  readonly level: Level
  readonly condition: ConditionJson
  readonly recurred: number
  readonly isEvent: boolean
}

export class ConditionLog {
  readonly #log: Pick<Logger, Level>
  readonly #eventLog: Pick<EventLog, 'note'>
  readonly #nowMs: () => number
  readonly #logged = new Map<string, Logged>()
  readonly #ends = new TokenBuckets(ENDS.perSecond, ENDS.burst, ENDS.conditionsMax)
  readonly #ownLines = new TokenBuckets(OWN_LINES.perSecond, OWN_LINES.burst)

  constructor(log: Pick<Logger, Level>, eventLog: Pick<EventLog, 'note'>, nowMs: () => number) {
    this.#log = log
    this.#eventLog = eventLog
    this.#nowMs = nowMs
  }

  /** Logs a condition or its new text at once, because the condition or the daemon may end before the next `follow`. */
  raise(condition: ConditionJson): void {
    const id = idOf(condition)
    const before = this.#logged.get(id)
    if (before !== undefined && !this.#ends.take(id, this.#nowMs())) return
    this.#write([this.#open(id, [condition])])
  }

  /**
   * Takes all conditions that hold now, and logs the differences.
   * @param isKnown false if this node cannot judge the condition at present, which then neither starts nor ends
   */
  follow(conditions: readonly ConditionJson[], isKnown: (condition: ConditionJson) => boolean): void {
    const nowMs = this.#nowMs()
    const active = Map.groupBy(conditions.filter(isKnown), idOf)
    const changes: Change[] = []
    for (const [id, some] of active) {
      const logged = this.#logged.get(id)
      if (logged?.hasEnded === true) logged.recurred++
      const rise = logged === undefined ? 1 : RANKS[levelOf(some[0]!)] - RANKS[levelOf(logged.condition)]
      const differs = rise < 0 || some[0]!.severity !== logged?.condition.severity || some.length > logged.count
      if (rise > 0 || (differs && this.#ends.take(id, nowMs))) changes.push(this.#open(id, some))
      else Object.assign(logged!, { hasEnded: false, count: Math.min(logged!.count, some.length) })
    }
    for (const [id, logged] of this.#logged) {
      const { condition, recurred, isEvent } = logged
      if (active.has(id) || !isKnown(condition)) continue
      logged.hasEnded = true
      if (!this.#ends.take(id, nowMs)) continue
      this.#logged.delete(id)
      changes.push({ type: 'condition-cleared', level: 'info', condition, recurred, isEvent })
    }
    this.#write(changes)
  }

  #open(id: string, some: readonly ConditionJson[]): Change {
    const condition = { ...some[0]!, text: someOf(some.map(({ text }) => text)) }
    const { recurred = 0, isEvent: wasEvent = false } = this.#logged.get(id) ?? {}
    const isEvent = wasEvent || condition.severity !== 'info'
    this.#logged.set(id, { condition, count: some.length, hasEnded: false, recurred: 0, isEvent })
    return { type: 'condition-raised', level: levelOf(condition), condition, recurred, isEvent }
  }

  #write(changes: readonly Change[]): void {
    const kindOf = ({ type, level, condition }: Change) => `${type} ${level} ${condition.code} ${condition.severity}`
    for (const [kind, some] of Map.groupBy(changes, kindOf)) {
      while (some.length > 0)
        this.#line(some.splice(0, this.#ownLines.take(kind, this.#nowMs()) ? 1 : SUBJECTS_PER_LINE))
    }
  }

  #line(some: readonly Change[]): void {
    const { type, level, condition } = some[0]!
    const { code, severity, about, subject, key, text, remedy, explainedBy, reportedBy, event = type } = condition
    const isStart = type === 'condition-raised'
    const recurred = some.reduce((sum, one) => sum + one.recurred, 0)
    const subjects = [...new Set(some.map((one) => one.condition.subject))]
    const keys = some.flatMap((one) => one.condition.key ?? [])
    // The text of a derived condition does not name its subject.
    const own = reportedBy === undefined ? `${subject}: ${text}` : text
    const what = some.length === 1 ? own : `${some.length} times, for ${someOf(keys.length > 0 ? keys : subjects)}`
    const flapping = recurred === 0 ? '' : `; flapping, recurred ${recurred} times since its last line`
    const why = `${isStart ? `${code}: ${what}` : `${code} has ended (was: ${what})`}${flapping}`
    const names = some.length === 1 ? { subject, key } : { subjects, ...(keys.length > 0 && { keys }) }
    const fields = { code, severity, about, ...names, ...(recurred > 0 && { recurred }) }
    if (isStart) this.#log[level]({ event, ...fields, explainedBy, ...(remedy !== '' && { remedy }) }, why)
    else this.#log.info({ event: type, ...fields }, why)
    if (!some.some(({ isEvent }) => isEvent)) return
    this.#eventLog.note({ type, ...(about === 'address' && some.length === 1 && { address: subject }), why })
  }
}

function idOf({ code, subject, key = '' }: ConditionJson): string {
  return `${code} ${subject} ${key}`
}

/** Only the cause raises an alarm, as in the status. */
function levelOf({ severity, explainedBy }: ConditionJson): Level {
  return explainedBy === undefined ? LEVELS[severity] : 'info'
}
