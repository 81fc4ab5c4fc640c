/** Pure functions that derive saturation, speedup and the gap to the ideal from the data points. */
import type { Point } from './measure.ts'
import { type Configuration, HOST_CAPACITY, SATURATED_RATE, SATURATED_USERS, scaled, TWO_HOSTS } from './plan.ts'
import { median } from '../statistics.ts'
import type { DatapathName } from '../../spec.ts'

/** Smallest share of the requested GET/s that counts as keeping up; the paper's figure of delays leaves out what is below. */
const KEPT_UP = 0.97

/** Points of one curve without problems, in the order of their load. */
export function curveOf(
  points: readonly Point[],
  datapath: DatapathName | null,
  configuration: Configuration,
  kind: 'get' | 'surge',
): Point[] {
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

/**
 * Achieved GET/s ÷ those of two hosts without DPR where both are saturated: the median over the loads, each with the
 * baseline's at the same load. undefined if there is no such pair.
 */
export function saturation(
  points: readonly Point[],
  datapath: DatapathName,
  configuration: Configuration,
): number | undefined {
  const baseline = new Map(curveOf(points, null, TWO_HOSTS, 'get').map((point) => [loadOf(point), point.achievedPerS]))
  const ratios = curveOf(points, datapath, configuration, 'get').flatMap((point) => {
    const reference = baseline.get(loadOf(point))
    return loadOf(point) < SATURATED_RATE || reference === undefined ? [] : [point.achievedPerS / reference]
  })
  return ratios.length === 0 ? undefined : median(ratios)
}

/** Mean achieved GET/s where saturation has set in, as the paper took its peaks. */
export function peak(
  points: readonly Point[],
  datapath: DatapathName | null,
  configuration: Configuration,
): number | undefined {
  const saturated = curveOf(points, datapath, configuration, 'surge').filter(
    (point) => loadOf(point) >= SATURATED_USERS,
  )
  if (saturated.length === 0) return undefined
  return saturated.reduce((sum, { achievedPerS }) => sum + achievedPerS, 0) / saturated.length
}

/** Peak ÷ that of one host without DPR, times the number of servers. */
export function speedup(
  points: readonly Point[],
  datapath: DatapathName,
  configuration: Configuration,
): number | undefined {
  const [ours, single] = [peak(points, datapath, configuration), peak(points, null, scaled(null, 1))]
  return ours === undefined || single === undefined ? undefined : ours / (single * configuration.servers)
}

/**
 * The daemons' CPU time for a GET ÷ what a host has for one when it is saturated. Servers here wait instead of working, so DPR
 * takes nothing from them; on hosts whose processors are full it would take this share.
 */
export function processorShare(
  points: readonly Point[],
  datapath: DatapathName,
  configuration: Configuration,
): number | undefined {
  const saturated = curveOf(points, datapath, configuration, 'get').filter((point) => loadOf(point) >= SATURATED_RATE)
  if (saturated.length === 0) return undefined
  const msPerGet = 1_000 / HOST_CAPACITY.getsPerSecond
  return median(saturated.map(({ daemonMsPerGet }) => daemonMsPerGet)) / msPerGet
}
