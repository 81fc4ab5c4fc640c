/**
 * Open-loop web client model, as in SPECweb96. GETs are scheduled at a constant rate regardless of server performance.
 * SPECweb96 used a fixed number of client processes with one GET each, so the number of GETs in flight is limited and
 * the rest are queued. Beyond saturation, the achieved rate levels off and response time stays bounded.
 */
import { randomStream, indexByShare, type Random } from '../simulate/random.ts'
import { checkRange, dueBy, type LoadSignals } from './load.ts'
import type { LoadLine } from './report.ts'
import { WorkClient, type PlannedGet, checkWorkPlan, drawServiceMs, turnsOf, type WorkPlan } from './work.ts'

export interface GetPlan extends WorkPlan {
  /** GET/s that are due. */
  readonly rate: number
  /** Most GETs at a time. */
  readonly inFlightMax: number
  /** Size of every answer, or sizes as in SPECweb96, see below. */
  readonly bytes: number | 'specweb96'
}

/** @throws LabError E_LAB_LOAD that names the wrong parameter */
export function checkGetPlan(plan: GetPlan): GetPlan {
  checkWorkPlan(plan)
  checkRange('rate', plan.rate, 0.1, 50_000)
  checkRange('in-flight-max', plan.inFlightMax, 1, 20_000)
  if (plan.bytes !== 'specweb96') checkRange('bytes', plan.bytes, 0, 100_000_000)
  return plan
}

/** The GETs in the order in which they are due: a function of the seed, whatever becomes of them. */
export function getsOf(plan: GetPlan): () => PlannedGet {
  const random = randomStream(plan.seed, 'get')
  const turn = turnsOf(plan)
  return () => {
    const bytes = plan.bytes === 'specweb96' ? specwebBytes(random) : plan.bytes
    return { url: turn(), bytes, serviceMs: drawServiceMs(plan, bytes, random) }
  }
}

/** Runs the plan until the measured time is over or it is told to stop, and writes one line. */
export async function runGet(plan: GetPlan, signals: LoadSignals, emit: (line: LoadLine) => void): Promise<void> {
  const client = new WorkClient(plan, signals)
  const next = getsOf(plan)
  const startMs = performance.now()
  const dueMs = (count: number) => startMs + (count * 1_000) / plan.rate
  let sent = 0
  /** Whether so many are under way that what is due has to wait. */
  let full = false
  let over = false
  let timer: NodeJS.Timeout | undefined
  /** Sends what is due as far as there is room. Called when the next one is due, and when there is room again. */
  const sendDue = () => {
    clearTimeout(timer)
    if (over) return
    const due = dueBy(plan.rate, performance.now() - startMs)
    while (sent < due && client.underWay < plan.inFlightMax) {
      void client.send(next(), dueMs(sent++)).then(() => full && sendDue())
    }
    full = client.underWay >= plan.inFlightMax
    if (!full) timer = setTimeout(sendDue, Math.max(0, dueMs(sent) - performance.now()))
  }
  sendDue()
  const summary = await client.measure('open', plan.rate)
  over = true
  clearTimeout(timer)
  await client.finish()
  emit(summary)
}

/*
 * Sizes of answers as in SPECweb96 (www.spec.org/osg/web96/workload.html): four classes of files, nine sizes in each, one
 * to nine times a tenth of the class's end. There, requests lean towards the middle of a class; here its nine sizes are
 * equally likely, which has the same mean.
 */

/** Shares of the classes in all requests. */
const SHARES = [0.35, 0.5, 0.14, 0.01]
/** Least size in the first class, bytes; that of each other class is ten times larger. */
const LEAST = 102.4
const SIZES = 9

function specwebBytes(random: Random): number {
  const least = LEAST * 10 ** indexByShare(random, SHARES)
  return Math.round(least * (1 + Math.floor(random() * SIZES)))
}
