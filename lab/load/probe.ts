/**
 * Two modes that only test reachability. `probe` opens new connections in sequence, so that tests can tell when an
 * address went down and came back. `wait` retries addresses until all respond to the client. It is the last readiness
 * check of `dpr lab up`.
 */
import { checkRange, type LoadSignals } from './load.ts'
import { pause } from '../waiting.ts'
import { addressOf, requestOnce, type Outcome } from './request.ts'
import { connect } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import type { LoadLine } from './report.ts'
import { epochMs, type ProbeAttempt, type SteadyLine } from './steady.ts'

interface ProbePlan {
  readonly url: string
  /** Time from the start of one attempt to that of the next, ms. */
  readonly everyMs: number
  /** Limit for one attempt, ms. */
  readonly timeoutMs: number
  readonly durationMs: number
}

/** @throws LabError E_LAB_LOAD that names the wrong parameter */
export function checkProbePlan(plan: ProbePlan): ProbePlan {
  checkRange('interval-ms', plan.everyMs, 1, 60_000)
  checkRange('timeout-ms', plan.timeoutMs, 1, 60_000)
  checkRange('duration-s', plan.durationMs / 1_000, 0.1, 86_400)
  return plan
}

/** The `probe` mode: one new connection after another, whatever became of the one before, a line for each. */
export async function runProbe(plan: ProbePlan, signals: LoadSignals, emit: (line: SteadyLine) => void): Promise<void> {
  const url = new URL(plan.url)
  const deadline = performance.now() + plan.durationMs
  const underWay = new Set<Promise<void>>()
  while (!signals.stop.aborted && performance.now() < deadline) {
    const attempt = probeOnce(url, plan.timeoutMs, signals.abort).then(emit)
    underWay.add(attempt)
    void attempt.finally(() => underWay.delete(attempt))
    await pause(plan.everyMs, signals.stop)
  }
  await Promise.all(underWay)
}

async function probeOnce(url: URL, timeoutMs: number, abort: AbortSignal): Promise<ProbeAttempt> {
  const startedMs = epochMs()
  const outcome = await requestOnce(url, timeoutMs, abort)
  const kind = outcome.ok ? null : outcome.kind
  return { type: 'attempt', startedMs, atMs: epochMs(), ok: outcome.ok, kind, host: outcome.host }
}

/** Limit for one try of `wait`, and the pause between two tries of an address, ms. */
const TRY_MS = 1_000
const PAUSE_MS = 100

/**
 * Tries every URL until it answers; each answer is one line.
 * @param tcp an accepted connection is an answer, for servers that speak something else
 * @returns whether all of them answered in time
 */
export async function waitForAnswers(
  urls: readonly string[],
  tcp: boolean,
  timeoutMs: number,
  stop: AbortSignal,
  emit: (line: LoadLine) => void,
): Promise<boolean> {
  const deadline = performance.now() + timeoutMs
  const answers = await Promise.all(
    urls.map(async (url) => {
      while (!stop.aborted && performance.now() < deadline) {
        const outcome = tcp ? await connectOnce(new URL(url), stop) : await requestOnce(new URL(url), TRY_MS, stop)
        if (outcome.ok) {
          emit({ type: 'answer', url, host: tcp ? null : outcome.host })
          return true
        }
        await sleep(PAUSE_MS)
      }
      return false
    }),
  )
  return answers.every(Boolean)
}

function connectOnce(url: URL, stop: AbortSignal): Promise<Outcome> {
  return new Promise((resolve) => {
    const socket = connect({ host: addressOf(url), port: Number(url.port || '80') })
    const settle = (outcome: Outcome) => {
      socket.destroy()
      resolve(outcome)
    }
    socket.setTimeout(TRY_MS, () => settle({ ok: false, kind: 'timeout', host: null }))
    socket.on('connect', () => settle({ ok: true, host: 'unknown' }))
    socket.on('error', (error: NodeJS.ErrnoException) => settle({ ok: false, kind: error.code ?? 'error', host: null }))
    stop.addEventListener('abort', () => settle({ ok: false, kind: 'stopped', host: null }), { once: true })
  })
}
