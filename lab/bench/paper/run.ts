/** `dpr bench paper`: the experiments of section 4, point by point, on real clusters in network namespaces. */
import { setPolicy, withLab } from '../labs.ts'
import { measure, type Point } from './measure.ts'
import {
  type Cell,
  cellSeconds,
  FULL,
  HOST_CAPACITY,
  LAB_SECONDS,
  type LabPlan,
  planOf,
  QUICK,
  secondsOf,
} from './plan.ts'
import { reportOf } from './report.ts'
import type { Report } from '../report.ts'
import type { BenchContext } from '../run-bench.ts'
import type { DatapathName } from '../../spec.ts'

interface PaperOptions {
  readonly datapaths: readonly DatapathName[]
}

export async function runPaper({ datapaths }: PaperOptions, context: BenchContext): Promise<Report> {
  const pace = context.quick ? QUICK : FULL
  const plan = planOf(datapaths, pace)
  context.progress.begin(secondsOf(plan))
  const points: Point[] = []
  for (const lab of plan) points.push(...(await measureLab(lab, context)))
  return reportOf(points, datapaths)
}

async function measureLab(plan: LabPlan, context: BenchContext): Promise<Point[]> {
  const { progress } = context
  progress.say(`${plan.engine ?? 'no DPR'}: a cluster of ${plan.hosts} hosts`)
  return withLab(clusterOf(plan, context), async (lab) => {
    progress.advance(LAB_SECONDS)
    const points: Point[] = []
    let policy = null
    for (const cell of plan.cells) {
      const wanted = cell.configuration.policy
      if (wanted !== null && wanted !== policy) await setPolicy(lab, wanted, context.signal)
      policy = wanted
      progress.say(describe(cell))
      points.push(await measure(lab, cell, context))
      progress.advance(cellSeconds(cell))
    }
    return points
  })
}

function describe({ engine: datapath, configuration, load }: Cell): string {
  const asked = load.kind === 'get' ? `${load.rate} GET/s` : `${load.users} users per server`
  return `${datapath ?? 'no DPR'}: ${configuration.name}, ${asked}`
}

/** Flows at which a host is full: what its workers and a queue of some hundred milliseconds hold. */
const FULL_AT = 64

/** The cluster that many points are measured on. */
function clusterOf({ engine: datapath, hosts }: LabPlan, { signal, lab: name, progress }: BenchContext) {
  return {
    name,
    segments: 1,
    hostsPerSegment: hosts,
    daemons: datapath !== null,
    fullAt: FULL_AT,
    capacity: { workers: HOST_CAPACITY.workers },
    ...(datapath === null ? {} : { datapath }),
    signal,
    progress: (line: string) => progress.say(line),
  }
}
