/** Pure functions that derive saturation, speedup and the gap to the ideal from the data points. */
import type { Point } from './measure.ts'
import { type Configuration, HOST_CAPACITY, SATURATED_RATE, SATURATED_USERS, scaled, TWO_HOSTS } from './plan.ts'
import { median, sum } from '../statistics.ts'
import type { DatapathName } from '../../spec.ts'

/** Smallest share of the requested GET/s that counts as keeping up; the paper's figure of delays leaves out what is below. */
const KEPT_UP = 0.97

/** Selects the points of one configuration. The datapath is null without DPR. */
type Variant = [points: readonly Point[], datapath: DatapathName | null, configuration: Configuration]
export type Curve = [...Variant, kind: 'get' | 'surge']

/** Returns the valid points of one curve, ordered by load. */
export function curveOf(...[points, datapath, configuration, kind]: Curve): Point[] {
  return points
    .filter(
      ({ cell, problems }) =>
        problems.length === 0 &&
        cell.engine === datapath &&
        cell.load.kind === kind &&
        cell.configuration.name === configuration.name,
    )
    .toSorted((a, b) => loadOf(a) - loadOf(b))
}

/** Load of a point: requested GET/s, or user equivalents for each server. */
export function loadOf({ cell: { load } }: Point): number {
  return load.kind === 'get' ? load.rate : load.users
}

export function keptUp({ achievedPerS, requestedPerS }: Point): boolean {
  return requestedPerS === null || achievedPerS >= KEPT_UP * requestedPerS
}

/** Returns the points of a curve at which the servers are saturated. */
function saturated(...curve: Curve): Point[] {
  return curveOf(...curve).filter((point) => loadOf(point) >= (curve[3] === 'get' ? SATURATED_RATE : SATURATED_USERS))
}

/** Returns the mean achieved GET/s at saturation, which is how the paper took its peaks. */
export function peak(...curve: Curve): number | undefined {
  const points = saturated(...curve)
  return points.length === 0 ? undefined : sum(points, ({ achievedPerS }) => achievedPerS) / points.length
}

/** Returns achieved GET/s ÷ those of two hosts without DPR at the same load, as the median over the saturated loads. */
export function saturation(...[points, ...variant]: Variant): number | undefined {
  const baseline = new Map(curveOf(points, null, TWO_HOSTS, 'get').map((point) => [loadOf(point), point.achievedPerS]))
  const ratios = saturated(points, ...variant, 'get')
    .filter((point) => baseline.has(loadOf(point)))
    .map((point) => point.achievedPerS / baseline.get(loadOf(point))!)
  return ratios.length === 0 ? undefined : median(ratios)
}

/** Returns the peak ÷ the ideal, which is the peak of one host without DPR times the number of servers. */
export function speedup(...[points, datapath, configuration]: Variant): number | undefined {
  const [ours, single] = [peak(points, datapath, configuration, 'surge'), peak(points, null, scaled(null, 1), 'surge')]
  return ours === undefined || single === undefined ? undefined : ours / (single * configuration.servers)
}

/**
 * Returns the daemons' CPU time per GET ÷ a saturated host's time per GET. The servers sleep instead of computing, so DPR
 * takes nothing from them. It would take this share from CPU-bound servers.
 */
export function processorShare(...variant: Variant): number | undefined {
  const times = saturated(...variant, 'get').map(({ daemonMsPerGet }) => daemonMsPerGet)
  return times.length === 0 ? undefined : (median(times) * HOST_CAPACITY.getsPerSecond) / 1_000
}
