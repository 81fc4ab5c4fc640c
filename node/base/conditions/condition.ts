/** Conditions as plain data, and the rule by which one explains another. This module also runs in the browser. */
import {
  CONDITIONS,
  conditionType,
  type ConditionCode,
  type ConditionSeverity,
  type NamedKind,
  type SubjectKind,
} from './table.ts'

/** A condition as its producer describes it. */
export interface Condition {
  code: ConditionCode
  /** The node, address or service. Omitted for this node and for the cluster. */
  subject?: string
  /** Distinguishes conditions with the same code and subject, such as two unsaved files. */
  key?: string
  /** May change while the condition lasts. */
  text: string
  /** Replaces the remedy of the table. */
  remedy?: string
  /** The cause alone, for a table cell. */
  reason?: string
  /** The names that explanations match. The default is the subject, and for `node` otherwise the reporting node. */
  related?: { [Kind in NamedKind]?: readonly string[] | undefined }
  /** Start of the condition in ms of CLOCK_BOOTTIME, if the producer knows it. The default is its first sighting. */
  sinceMs?: number
  /** Set if planned work explains the condition at present, which makes it `info`. */
  isPlanned?: boolean
  /** The `event` of the log line for its start, if the manual has a name for that line. */
  event?: string
}

/** An active condition in the control API. Field names are stable. */
export interface ConditionJson {
  code: string
  severity: ConditionSeverity
  about: SubjectKind
  /** Empty for the cluster. */
  subject: string
  /** As in `Condition`. Only the log gets these two fields. */
  key?: string
  event?: string
  text: string
  /** Empty if `text` includes the advice. */
  remedy: string
  forMs: number | null
  reason?: string | undefined
  related?: Condition['related'] | undefined
  /** The node that raised the condition. Absent if the condition is derived from the cluster state. */
  reportedBy?: string
  /** Code of an active condition that is shown instead of this one. */
  explainedBy?: string
}

export function conditionJson(condition: Condition, forMs: number | null, reportedBy?: string): ConditionJson {
  const { code, key, event, text, reason, related } = condition
  const { severity, about, remedy, textAdvises, plannedMs = 0 } = CONDITIONS[code]
  return {
    code,
    severity: condition.isPlanned === true || Math.max(0, forMs ?? 0) < plannedMs ? 'info' : severity,
    about,
    subject: condition.subject ?? (about === 'node' ? reportedBy : undefined) ?? '',
    ...(key !== undefined && { key }),
    ...(event !== undefined && { event }),
    text,
    remedy: condition.remedy ?? (textAdvises ? '' : remedy),
    forMs,
    ...(reason !== undefined && { reason }),
    ...(related && { related }),
    ...(reportedBy !== undefined && { reportedBy }),
  }
}

/** Makes one condition of each text. */
export function withCode(code: ConditionCode, texts: readonly string[], subject?: string): Condition[] {
  return texts.map((text) => ({ code, text, ...(subject !== undefined && { subject }) }))
}

/** Whether the condition is listed in `warnings`. */
export function isWarning({ code, severity }: ConditionJson): boolean {
  return severity !== 'info' && conditionType(code)?.category !== 'none'
}

/** Formats `text; remedy` for the terminal. */
export function withRemedy(text: string, remedy: string): string {
  return remedy === '' ? text : `${text}; ${remedy.replaceAll('`', '')}`
}

/** Sets `explainedBy` on each condition whose causes are in the list. */
export function withExplanations(all: readonly ConditionJson[]): ConditionJson[] {
  const byCode = Map.groupBy(all, ({ code }) => code)
  return all.map((one) => {
    const rules = Object.entries(conditionType(one.code)?.explainedBy ?? {})
    const rule = rules.find(([code, shared]) => isCovered(one, byCode.get(code) ?? [], shared))
    return rule === undefined ? one : { ...one, explainedBy: rule[0] }
  })
}

function isCovered(
  effect: ConditionJson,
  causes: readonly ConditionJson[],
  [kind, ...rest]: readonly NamedKind[],
): boolean {
  if (kind === undefined) return causes.length > 0
  const names = namesOf(effect, kind)
  const causesAt = (name: string) => causes.filter((cause) => namesOf(cause, kind).includes(name))
  return names.length > 0 && names.every((name) => isCovered(effect, causesAt(name), rest))
}

function namesOf({ about, subject, related, reportedBy }: ConditionJson, kind: NamedKind): readonly string[] {
  const name = about === kind ? subject : kind === 'node' ? reportedBy : undefined
  return related?.[kind] ?? (name === undefined ? [] : [name])
}
