/**
 * Load models. Open loop: requests are scheduled at a constant rate regardless of server performance, as from many
 * independent clients. Each request holds its connection for an exponentially distributed service time (Little's law:
 * rate × mean hold time = mean active flows). Closed loop: each of N clients sends its next request after the previous
 * response.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { LabError } from '../errors.ts'
import { RequestReport, type LoadLine } from './report.ts'
import { type Outcome, requestOnce } from './request.ts'

/** Most connections that are open at any time; requests that are due beyond it fail as `overload` and are not sent. */
const IN_FLIGHT_MAX = 20_000
/** How often the open model looks for requests that are due; the latency counts from the due time. */
const TICK_MS = 2
/** Longest hold, in means: the exponential distribution has no end, but a lab does. */
const HOLD_MEANS_MAX = 8

export interface LoadPlan {
  /** Model of the load. `open`: `rate` requests per second. `closed`: `concurrency` at any time. */
  readonly model:
    { readonly kind: 'open'; readonly rate: number } | { readonly kind: 'closed'; readonly concurrency: number }
  /** URLs, used in turn, as clients of a round-robin DNS name would. */
  readonly urls: readonly string[]
  /** Mean service time, ms; 0 = the URL as it is, else `/hold` of its host. */
  readonly holdMs: number
  readonly durationMs: number
  /** Most requests; the load ends after that many. */
  readonly count: number
  /** Limit for one request, its service time not counted, ms. */
  readonly timeoutMs: number
  /** Seed of the service times. */
  readonly seed: number
}

/** Two ways to end early: `stop` lets what is under way finish, `abort` does not. */
export interface LoadSignals {
  readonly stop: AbortSignal
  readonly abort: AbortSignal
}

/** @throws LabError E_LAB_LOAD that names the wrong parameter */
export function checkLoadPlan(plan: LoadPlan): LoadPlan {
  const { model } = plan
  checkUrls(plan.urls)
  if (model.kind === 'open') checkRange('rate', model.rate, 0.1, 50_000)
  else checkRange('concurrency', model.concurrency, 1, IN_FLIGHT_MAX)
  checkRange('hold-ms', plan.holdMs, 0, 600_000)
  checkRange('duration-s', plan.durationMs / 1_000, 0.1, 86_400)
  checkRange('count', plan.count, 1, 1_000_000_000)
  checkRange('timeout-ms', plan.timeoutMs, 1, 600_000)
  return plan
}

export function checkUrls(urls: readonly string[]): void {
  if (urls.length === 0) throw invalidLoad('--url is required')
  for (const url of urls)
    if (!URL.canParse(url) || !url.startsWith('http://')) throw invalidLoad(`${url} is not an http URL`)
}

export function checkRange(option: string, value: number, min: number, max: number): void {
  if (!(value >= min && value <= max)) throw invalidLoad(`${option} is ${value}; it must be ${min} to ${max}`)
}

export function invalidLoad(message: string): LabError {
  return new LabError('E_LAB_LOAD', message, 'correct the parameter')
}

/** Runs a load to its end, writing a line a second and a summary last. */
export async function runLoad(plan: LoadPlan, signals: LoadSignals, emit: (line: LoadLine) => void): Promise<void> {
  const startMs = performance.now()
  const report = new RequestReport(startMs)
  const random = mulberry32(plan.seed)
  const ticker = setInterval(() => emit(report.second()), 1_000)
  let next = 0

  /** @param dueMs when it should have been sent, on the monotonic clock */
  const one = async (dueMs: number): Promise<void> => {
    const holdMs = plan.holdMs === 0 ? 0 : exponentialMs(random(), plan.holdMs)
    const url = requestUrl(plan.urls[next++ % plan.urls.length]!, plan.holdMs === 0 ? undefined : holdMs)
    const startedMs = Date.now()
    const overload = report.inFlight >= IN_FLIGHT_MAX
    report.start()
    const outcome: Outcome = overload
      ? { ok: false, kind: 'overload', host: null }
      : await requestOnce(url, plan.timeoutMs + holdMs, signals.abort)
    if (outcome.ok) report.answered(outcome.host, performance.now() - dueMs - holdMs)
    else {
      const { kind, host, clientPort } = outcome
      const line = report.failed({ startedMs, failedMs: Date.now(), kind, host, clientPort })
      if (line !== undefined) emit(line)
    }
  }

  const more = () =>
    !signals.stop.aborted && report.started < plan.count && performance.now() - startMs < plan.durationMs
  try {
    if (plan.model.kind === 'open') await runOpen(plan.model.rate, startMs, plan, signals.stop, one)
    else await runClosed(plan.model.concurrency, more, one)
  } finally {
    clearInterval(ticker)
  }
  emit(report.summary(performance.now()))
}

async function runOpen(
  rate: number,
  startMs: number,
  plan: LoadPlan,
  stop: AbortSignal,
  one: (dueMs: number) => Promise<void>,
): Promise<void> {
  const underWay = new Set<Promise<void>>()
  const total = Math.min(plan.count, Math.ceil((rate * plan.durationMs) / 1_000))
  for (let sent = 0; sent < total && !stop.aborted;) {
    const due = Math.min(total, dueBy(rate, performance.now() - startMs))
    for (; sent < due; sent++) {
      const promise = one(startMs + (sent * 1_000) / rate).finally(() => underWay.delete(promise))
      underWay.add(promise)
    }
    await sleep(TICK_MS)
  }
  await Promise.all(underWay)
}

async function runClosed(
  concurrency: number,
  more: () => boolean,
  one: (dueMs: number) => Promise<void>,
): Promise<void> {
  const client = async () => {
    while (more()) await one(performance.now())
  }
  await Promise.all(Array.from({ length: concurrency }, client))
}

/** How many requests are due after so many milliseconds: the first at 0, then one every 1/rate seconds. */
export function dueBy(rate: number, elapsedMs: number): number {
  return Math.floor((elapsedMs * rate) / 1_000) + 1
}

/**
 * Draws from an exponential distribution by inverse transform sampling: whole milliseconds, bounded.
 * @param uniform in [0, 1)
 */
export function exponentialMs(uniform: number, mean: number): number {
  return Math.round(Math.min(-Math.log(1 - uniform), HOLD_MEANS_MAX) * mean)
}

function requestUrl(text: string, holdMs: number | undefined): URL {
  const url = new URL(text)
  if (holdMs !== undefined) {
    url.pathname = '/hold'
    url.searchParams.set('ms', String(holdMs))
  }
  return url
}

/** A small seeded generator (mulberry32, public domain algorithm): uniform in [0, 1). */
export function mulberry32(seed: number): () => number {
  let state = seed | 0
  return () => {
    state = (state + 0x6d2b79f5) | 0
    let t = Math.imul(state ^ (state >>> 15), 1 | state)
    t = (t + Math.imul(t ^ (t >>> 7), 61 | t)) ^ t
    return ((t ^ (t >>> 14)) >>> 0) / 0x1_0000_0000
  }
}
