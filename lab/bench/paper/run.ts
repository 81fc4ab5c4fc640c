/** `dpr bench paper`: the experiments of section 4, point by point, on real clusters in network namespaces. */
import { measure, type Point } from './measure.ts'
import { cellSeconds, FULL, HOST_CAPACITY, LAB_SECONDS, type LabPlan, planOf, QUICK, secondsOf } from './plan.ts'
import { describeLoad, reportOf } from './report.ts'
import { scoped } from '../context.ts'
import { openLab, setPolicy } from '../labs.ts'
import type { Report } from '../report.ts'
import type { BenchContext } from '../run-bench.ts'
import type { DatapathName } from '../../spec.ts'

/** Flows at which a host is full: its workers, plus a queue of a few hundred milliseconds. */
const FULL_AT = 64

export async function runPaper(datapaths: readonly DatapathName[], context: BenchContext): Promise<Report> {
  const plan = planOf(datapaths, context.quick ? QUICK : FULL)
  context.progress.begin(secondsOf(plan))
  const points: Point[] = []
  for (const lab of plan) points.push(...(await scoped(context, (scope) => measureLab(lab, scope))))
  return reportOf(points, datapaths)
}

async function measureLab(
  { engine: datapath, hosts, warmUps, cells }: LabPlan,
  context: BenchContext,
): Promise<Point[]> {
  const { progress } = context
  progress.say(`${datapath ?? 'no DPR'}: a cluster of ${hosts} hosts`)
  const lab = await openLab(context, {
    name: context.lab,
    segments: 1,
    hostsPerSegment: hosts,
    fullAt: FULL_AT,
    capacity: { workers: HOST_CAPACITY.workers },
    ...(datapath === null ? { daemons: false } : { datapath }),
    progress: progress.say,
  })
  progress.advance(LAB_SECONDS)
  for (const cell of warmUps) {
    await measure(lab, cell, context)
    progress.advance(cellSeconds(cell))
  }
  const points: Point[] = []
  for (const [i, cell] of cells.entries()) {
    const { name, policy } = cell.configuration
    if (policy !== null && policy !== cells[i - 1]?.configuration.policy) await setPolicy(lab, policy, context.signal)
    progress.say(`${datapath ?? 'no DPR'}: ${name}, ${describeLoad(cell)}`)
    points.push(await measure(lab, cell, context))
    progress.advance(cellSeconds(cell))
  }
  return points
}
