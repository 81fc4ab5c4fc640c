/**
 * The normal response of a server at one address, and the rules by which it is learned and replaced. Pure. Times are
 * Unix times, because they must survive a reboot. docs/design/learned-checks.md gives the reasons.
 */
import { z } from 'zod'
import type { Report } from './messages.ts'
import { classOf, isChange, isCoveredBy, isSame, isUnrouted, responseSchema, type Response } from './response.ts'

/** A response must last this long to be learned. That is three checks at the default interval. */
const STABLE_MS = 1_500
/** An improvement must last this long if it could be a maintenance page. */
const PROBATION_MS = 600_000
/** A response that suggests a missing application is replaced after this fraction of the time that it has lasted. */
const PROBATION_PART = 0.1
/** How long an acceptance waits for its release, and how long the release can then be rolled back. */
export const ACCEPTANCE_MS = 3_600_000
const ACCEPTED_MAX = 8

export const baselineSchema = z.object({
  normal: responseSchema,
  sinceMs: z.number(),
  /** The previous normal response, if the operator has accepted this one. */
  replaced: responseSchema.optional(),
  /** Set while `normal` is that of the peers, and the local server has not given it. */
  isBorrowed: z.boolean().optional(),
  /** Accepted responses that the server has not given yet. */
  accepted: z.array(z.object({ response: responseSchema, atMs: z.number() })).optional(),
})
export type Baseline = z.infer<typeof baselineSchema>

export function hasChanged(baseline: Baseline, response: Response, nowMs: number): boolean {
  return (
    isChange(response, baseline.normal) &&
    !isAccepted(baseline, response, nowMs) &&
    !isRollback(baseline, response, nowMs)
  )
}

function isAccepted({ normal, accepted = [] }: Baseline, given: Response, nowMs: number): boolean {
  return accepted.some(
    ({ response: { status, defects }, atMs }) =>
      isRecent(atMs, nowMs) && isCoveredBy(given, { status, defects: [...defects, ...normal.defects] }),
  )
}

/** A crashing release must not pass for a rollback. */
function isRollback({ replaced, sinceMs }: Baseline, response: Response, nowMs: number): boolean {
  return isSame(response, replaced) && !isMissing(response) && isRecent(sinceMs, nowMs)
}

/** Whether a response is typical of a proxy without its application. */
function isMissing(response: Response): boolean {
  return isUnrouted(response) || response.status === 'not-http'
}

/** Whether a baseline stems from an application's response, so that the loss of the application is a change. */
export function knowsApplication(baseline: Baseline | undefined): boolean {
  return [baseline?.normal, baseline?.replaced].some((response) => response !== undefined && !isUnrouted(response))
}

/** A clock that is set back must not prolong an acceptance without limit. */
function isRecent(atMs: number, nowMs: number): boolean {
  return Math.abs(nowMs - atMs) < ACCEPTANCE_MS
}

export function withoutAcceptance(baseline: Baseline, response: Response): Baseline {
  const isOther = (one: { response: Response }): boolean => classOf(one.response) !== classOf(response)
  return { ...baseline, accepted: baseline.accepted?.filter(isOther) }
}

export function withAcceptance(baseline: Baseline, response: Response, atMs: number): Baseline {
  if (!isChange(response, baseline.normal)) return baseline
  const others = baseline.accepted?.filter((one) => !isSame(one.response, response)) ?? []
  return { ...baseline, accepted: [...others, { response, atMs }].slice(-ACCEPTED_MAX) }
}

/** Whether a peer serves clients with a response that would be normal here. */
export function isWitness({ isServing, rows }: Report, normal: Response): boolean {
  return isServing && rows.every((row) => !row.isChanged) && rows.some((row) => !isChange(row.response, normal))
}

export interface Observation {
  response: Response
  /** How long the server has given this response. */
  forMs: number
  nowMs: number
  /** The reports of the peers that check the same page, and have not borrowed their baselines. */
  peers: readonly Report[]
  /** Whether all nodes should give the same response at all addresses. */
  isUniform: boolean
  /** Whether the server is suspected of being broken, as during a deploy. Only acceptances apply then. */
  isSuspect: boolean
  /** Whether a deploy is about to run its command. The release must be as good as this response. */
  isBeforeDeploy?: boolean
}

/** Returns the baseline after a response; the same object if nothing has changed. */
export function afterResponse(baseline: Baseline | undefined, observation: Observation): Baseline | undefined {
  const { response, forMs, nowMs, peers, isSuspect } = observation
  const learned = { normal: response, sinceMs: nowMs }
  const isStable = forMs >= STABLE_MS
  const mayLearn = isStable && !isSuspect
  if (baseline === undefined) return borrowed(observation) ?? (mayLearn ? learned : undefined)
  const { normal, isBorrowed = false } = baseline
  const accepted = withoutAcceptance(baseline, response).accepted
  if (isRollback(baseline, response, nowMs)) return isStable ? { ...learned, accepted } : baseline
  if (!isChange(response, normal)) {
    const isDue = isBorrowed || (!isSame(response, normal) && forMs >= probationMs(baseline, observation))
    return mayLearn && isDue ? { ...learned, accepted } : baseline
  }
  if (isAccepted(baseline, response, nowMs))
    return isStable ? { ...learned, accepted, replaced: isBorrowed ? undefined : normal } : baseline
  const alike = peers.filter(({ rows }) => rows.every((row) => isSame(response, row.normal)))
  if (alike.some(({ rows }) => rows.some((row) => row.isAccepted))) return withAcceptance(baseline, response, nowMs)
  if (isBorrowed) {
    if (borrowed(observation) !== undefined) return baseline
    return mayLearn && (alike.length > 0 || !observation.isUniform || !mayBorrow(response)) ? learned : baseline
  }
  // This node was the exception, for example with a web server's default page, and now responds like the others.
  return mayLearn && alike.length > peers.length / 2 ? learned : baseline
}

function probationMs({ normal, sinceMs }: Baseline, { response, forMs, nowMs, isBeforeDeploy }: Observation): number {
  if (classOf(response) === classOf(normal) || (isBeforeDeploy && normal.status !== 401)) return 0
  return isMissing(normal) ? Math.min(PROBATION_MS, PROBATION_PART * (nowMs - forMs - sinceMs)) : PROBATION_MS
}

/** Whether a first response suggests that the node has joined before its application was ready. */
export function mayBorrow(response: Response): boolean {
  return (classOf(response) !== 'ok' && response.status !== 401) || response.defects.includes('expired')
}

/** Returns the normal response of most peers, if it is better than this server's first response. */
function borrowed({ response, peers, isUniform, nowMs }: Observation): Baseline | undefined {
  if (!isUniform || !mayBorrow(response)) return undefined
  const lenders = peers.filter(({ rows }) => rows.every(({ normal }) => !mayBorrow(normal)))
  if (lenders.length <= peers.length / 2) return undefined
  return { normal: lenders[0]!.rows[0]!.normal, sinceMs: nowMs, isBorrowed: true }
}
