/**
 * Closed-loop web client model, as in Surge (P. Barford, M. Crovella, Generating Representative Web Workloads for
 * Network and Server Performance Evaluation, SIGMETRICS 1998). Each user in a fixed population requests an object and
 * then its embedded objects, with short pauses for browser processing (active OFF). The user then reads the page
 * (inactive OFF). A request is sent only after the previous response.
 *
 * Temporal locality is not modeled. It only affects caches, and the lab's servers have none.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { checkRange, type LoadSignals } from './load.ts'
import type { LoadLine } from './report.ts'
import { boundedPareto, indexByShare, randomStream, type Random, zipfShares } from '../simulate/random.ts'
import { draw, pareto, weibull, lognormal } from './distributions.ts'
import {
  WorkClient,
  checkWorkPlan,
  turnsOf,
  type PlannedGet,
  drawServiceMs,
  meanServiceMs,
  type WorkPlan,
} from './work.ts'

/** @throws LabError E_LAB_LOAD that names the wrong parameter */
export function checkSurgePlan(plan: SurgePlan): SurgePlan {
  checkWorkPlan(plan)
  checkRange('users', plan.users, 1, 20_000)
  checkRange('time-scale', plan.timeScale, 0.01, 1_000)
  return plan
}

/** Runs the plan until the measured time is over or it is told to stop, and writes one line. */
export async function runSurge(plan: SurgePlan, signals: LoadSignals, emit: (line: LoadLine) => void): Promise<void> {
  const client = new WorkClient(plan, signals)
  const turn = turnsOf(plan)
  let over = false
  /** Acts as one user. A name is resolved once, as a browser does: all GETs of a user go to the same address. */
  const live = async (user: number) => {
    for (const { offMs, get } of surgeSession(plan, user, turn())) {
      // Users who are idle at the end are not waited for.
      await sleep(offMs, undefined, { ref: false })
      if (over) return
      await client.send(get, performance.now())
    }
  }
  for (let user = 0; user < plan.users; user++) void live(user)
  const summary = await client.measure('closed', plan.users * demandOfUser(plan))
  over = true
  await client.finish()
  emit(summary)
}

/**
 * Pauses in which a browser works, in seconds. The paper's parameters are alpha = 1.46 and beta = 0.382. Read as shape and
 * scale, they put 98 % of the pauses below a second, which is where they were measured (M. Crovella, A. Bestavros,
 * Self-Similarity in World Wide Web Traffic, 1997, figure 10).
 */
export const ACTIVE_OFF = weibull(1.46, 0.382)

/** Times of reading, in seconds. The same figure of that paper ends at 3,000. */
const READING = { shape: 1.5, least: 1, most: 3_000 }
export const INACTIVE_OFF = pareto(READING.shape, READING.least, READING.most)

/**
 * Share of objects with others embedded. Of 100 files 30 have others embedded, 38 are embedded, 32 stand alone: of 62
 * objects, 30 have something embedded.
 */
const EMBEDDING_SHARE = 30 / 62
const EMBEDDED_SHAPE = 2.43
const EMBEDDED_MAX = 100

interface Requested {
  /** Size of each file, the most popular first. */
  readonly bytes: readonly number[]
  readonly shares: readonly number[]
}
let known: Requested | undefined

/** Sizes and shares of the files. Computed once, and only where they are needed: it takes a tenth of a second. */
function requested(): Requested {
  if (known === undefined) {
    const files = surgeFiles()
    known = { bytes: files.map(({ bytes }) => bytes), shares: files.map(({ share }) => share) }
  }
  return known
}

export interface SurgePlan extends WorkPlan {
  /** Number of user equivalents. */
  readonly users: number
  /** Divisor of OFF times, so that a run of seconds sees what takes users minutes. */
  readonly timeScale: number
}

/** An idle time, then a GET. */
export interface SurgeStep {
  readonly offMs: number
  readonly get: PlannedGet
}

/** All that a user does, without end: a function of the seed, whatever the servers do. */
export function* surgeSession(plan: SurgePlan, user: number, url: number): Generator<SurgeStep, never> {
  const random = randomStream(plan.seed, `user ${user}`)
  const files = requested()
  const after = (offS: number): SurgeStep => {
    const bytes = files.bytes[indexByShare(random, files.shares)]!
    return {
      offMs: (offS * 1_000) / plan.timeScale,
      get: { url, bytes, serviceMs: drawServiceMs(plan, bytes, random) },
    }
  }
  let offS = restOfReading(random)
  for (;;) {
    yield after(offS)
    for (let left = embeddedFiles(random); left > 0; left--) yield after(draw(ACTIVE_OFF, random))
    offS = draw(INACTIVE_OFF, random)
  }
}

/**
 * Time of reading that is left at the start: somebody who is met while reading has some of it left. Long times are met more
 * often, in proportion to their length, which for a Pareto distribution means a shape that is smaller by one. So a population
 * is in its steady state from the start, and does not click all at once.
 */
function restOfReading(random: Random): number {
  return random() * boundedPareto(random, READING.shape - 1, READING.least, READING.most)
}

function embeddedFiles(random: Random): number {
  if (random() >= EMBEDDING_SHARE) return 0
  return Math.floor(boundedPareto(random, EMBEDDED_SHAPE, 1, EMBEDDED_MAX + 1))
}

/** Mean number of GETs between two times of reading. */
export function meanObjects(): number {
  // The mean of whole numbers is the sum of the shares that reach 1, 2, 3 …
  const end = (EMBEDDED_MAX + 1) ** -EMBEDDED_SHAPE
  let embedded = 0
  for (let n = 1; n <= EMBEDDED_MAX; n++) embedded += (n ** -EMBEDDED_SHAPE - end) / (1 - end)
  return 1 + EMBEDDING_SHARE * embedded
}

export function meanRequestBytes(): number {
  const { bytes, shares } = requested()
  return bytes.reduce((sum, size, i) => sum + size * shares[i]!, 0)
}

/**
 * GET/s that one user asks of servers that are never busy. Servers that can do C GET/s are saturated by more than about
 * C ÷ this many users.
 */
export function demandOfUser(plan: SurgePlan): number {
  const objects = meanObjects()
  const offMs = ((objects - 1) * ACTIVE_OFF.moment(1) + INACTIVE_OFF.moment(1)) * (1_000 / plan.timeScale)
  return (objects * 1_000) / (offMs + objects * meanServiceMs(plan, meanRequestBytes()))
}

/*
 * The files and how often each is asked for. Three things are given: the sizes of the files, their popularity, and the
 * sizes of what is requested. Giving the right popularity to the right file makes all three true. The files are the same in
 * every run: they lie evenly on their distribution, and only what is asked for is random.
 */

const FILES = 2_000
/** Size at which the body of the sizes ends and the tail begins, bytes. */
const TAIL_FROM = 133_000
const BODY_SHARE = 0.93
/**
 * Size of the largest file, bytes: the paper's tail has no end; ours has, for runs of seconds. One file in 1,600 would be
 * larger.
 */
const FILE_BYTES_MAX = 10_000_000
const ZIPF_EXPONENT = 1
/** Size from which on the sizes of what is requested are Pareto with shape 1, bytes. */
const REQUESTED_LEAST = 1_000

export const BODY = lognormal(9.357, 1.318, TAIL_FROM)
export const TAIL = pareto(1.1, TAIL_FROM, FILE_BYTES_MAX)

interface SurgeFile {
  readonly bytes: number
  /** Share of all requests. */
  readonly share: number
}

/** Files, the most popular first. */
export function surgeFiles(): SurgeFile[] {
  const popularity = zipfShares(FILES, ZIPF_EXPONENT)
  const files: SurgeFile[] = []
  let larger = 0
  for (let i = FILES - 1; i >= 0; i--) {
    const bytes = Math.round(fileBytes((i + 0.5) / FILES))
    // The share of all requests that are for this size or a larger one becomes what it should be, as nearly as possible.
    const share = takeNearest(popularity, Math.min(1, REQUESTED_LEAST / bytes) - larger)
    larger += share
    files.push({ bytes, share })
  }
  return files.sort((a, b) => b.share - a.share)
}

/** Size that this share of all files does not exceed. */
function fileBytes(share: number): number {
  if (share < BODY_SHARE) return BODY.quantile(share / BODY_SHARE)
  return TAIL.quantile((share - BODY_SHARE) / (1 - BODY_SHARE))
}

/** Removes and returns the number that is nearest to `wanted`. */
function takeNearest(numbers: number[], wanted: number): number {
  let nearest = 0
  for (const [i, number] of numbers.entries()) {
    if (Math.abs(number - wanted) < Math.abs(numbers[nearest]! - wanted)) nearest = i
  }
  return numbers.splice(nearest, 1)[0]!
}
