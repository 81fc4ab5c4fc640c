/**
 * Lists the cluster's problems, most severe first, each with the affected nodes, its duration and a remedy. The
 * console, `dpr top` and `dpr status --cluster` all show the same texts. This module does no I/O and also runs in the
 * browser.
 */
import { withRemedy, type ConditionJson } from '../../base/conditions/condition.ts'
import type { ClusterJson } from '../../base/schema/cluster-api.ts'
import { duration, someOf, type Severity } from '../../base/format.ts'
import { rankOf, type HostWithStates } from './states.ts'

export interface Problem {
  code: string
  tone: Exclude<Severity, 'good'>
  /** Names of nodes or services, or VIPs. */
  who: readonly string[]
  /** Description of the problem, as a clause. */
  what: string
  /** Duration of the problem in ms; null if unknown. */
  forMs: number | null
  /** Suggested action, with commands in backticks. Empty if `what` already includes the action. */
  remedy: string
  /** Type of console page that has the details. */
  about: 'host' | 'address' | 'service'
}

/** Lists the warnings and critical conditions that no other condition explains. */
export function problems({ conditions = [] }: Pick<ClusterJson, 'conditions'>): Problem[] {
  const shown = conditions.filter(({ severity, explainedBy }) => severity !== 'info' && !explainedBy)
  return together(shown.map(problemOf)).toSorted((a, b) => Number(b.tone === 'bad') - Number(a.tone === 'bad'))
}

/** Formats the `info` conditions: one line per code, however many nodes and subjects have it. */
export function notes(conditions: readonly ConditionJson[] = []): string[] {
  const shown = conditions.filter(({ severity, explainedBy }) => severity === 'info' && !explainedBy)
  return [...Map.groupBy(shown, ({ code }) => code).values()].map((some) => {
    const { text, remedy } = some[0]!
    const others = [...new Set(some.map(({ subject }) => subject))].slice(1)
    return withRemedy(others.length === 0 ? text : `${text} (also ${someOf(others)})`, remedy)
  })
}

/** A reported condition is listed under the reporting node, because its text is written from that node's view. */
function problemOf({ code, severity, about, subject, text, remedy, forMs, reportedBy }: ConditionJson): Problem {
  return {
    code,
    tone: severity === 'critical' ? 'bad' : 'warning',
    who: [reportedBy ?? subject],
    what: text,
    forMs,
    remedy,
    about: reportedBy === undefined && (about === 'address' || about === 'service') ? about : 'host',
  }
}

/** Formats a problem for the terminal: `h2, h3, for 12.0 s: problem; remedy` */
export function problemText({ who, what, forMs, remedy }: Problem): string {
  const since = forMs === null ? '' : `, for ${duration(forMs)}`
  return `${someOf(who)}${since}: ${withRemedy(what, remedy)}`
}

/** Merges identical problems on several nodes into one entry. */
function together(all: readonly Problem[]): Problem[] {
  const groups = Map.groupBy(all, ({ tone, what, remedy }) => JSON.stringify([tone, what, remedy]))
  return [...groups.values()].map((some) => {
    const times = some.flatMap(({ forMs }) => forMs ?? [])
    const who = [...new Set(some.flatMap((one) => one.who))]
    return { ...some[0]!, who, forMs: times.length === 0 ? null : Math.max(...times) }
  })
}

/** Sorts nodes by their most severe state, so that nodes that need attention are at the top of a long list. */
export function worstFirst<Host extends Pick<HostWithStates, 'states'>>(hosts: readonly Host[]): Host[] {
  return hosts.toSorted((a, b) => rankOf(a.states[0]) - rankOf(b.states[0]))
}
