/**
 * Learns each node's capacity from the reported response times and computes the cluster's average load
 * (docs/design/requests.md).
 *
 *     usual      baseline response time of a healthy node without queueing
 *     capacity   configured capacity × usual ÷ max(usual, the node's response time)
 *     load       requests in flight; on a faster node, each request counts as if it took the baseline time
 *
 * A slow or queueing node therefore gets fewer requests, and a node that fails fast gets no more than a healthy one.
 */
import type { RequestLoad } from './request-load.ts'

export interface ReportingNode {
  /** Whether the node is included in the cluster's average load. */
  inService: boolean
  /** Configured relative weight. */
  capacity: number
  /**
   * Number of open flows, from which the load of a node without `requests` is estimated. If undefined, the node is
   * assumed to have the mean load.
   */
  flows: number | undefined
  /** Absent for a node that cannot measure requests, or whose report is stale. */
  requests?: RequestLoad | undefined
  /** At most 1: the factor on the capacity while the node has few samples, from its other services. */
  priorSpeed?: number
  /** Stalled requests that cannot be explained as long polls. */
  stalled?: number
}

export interface LearnedNode {
  inService: boolean
  /** Requests in flight. */
  load: number
  /**
   * The part of `load` that is not in flight: stalled requests, and an amount for a node that responds faster than the
   * baseline, so that a node that fails fast does not look idle.
   */
  padding: number
  /** Relative capacity; the median node has 1. */
  capacity: number
  /** Relative capacity from the configuration alone. */
  configured: number
  /** Expected response time; 0 if no node has reported one. */
  responseMs: number
}

export interface LearnedCluster {
  /** Nodes in input order. */
  nodes: LearnedNode[]
  /** Requests in flight per unit of capacity. */
  average: number
  /** Baseline response time of a healthy node without queueing. */
  usualMs: number
}

/**
 * A node's expected response time is a blend of its own measurement and the cluster median. At this `precision` (see
 * request-load.ts), both have equal weight.
 */
const PRIOR_PRECISION = 8
/** The long-term response time is updated only if most nodes report at least this precision (±20 %). */
const PRECISE = 25
/** Smoothing time constants for increases and decreases of the long-term response time. */
const RISE_MS = 120_000
const FALL_MS = 30_000
/** A node that responds this many times faster than the baseline is assumed to be returning errors. */
const FAILURE_RATIO = 5
const CAPACITY_MIN = 1 / 64
const CAPACITY_MAX = 64

export class CapacityLearner {
  #longTermMs = 0

  /** @param slackMs added to all response times when they are compared, so that small differences do not count */
  learn(reporting: readonly ReportingNode[], elapsedMs: number, slackMs = 0): LearnedCluster {
    const measured = reporting.filter(({ inService, requests }) => inService && requests !== undefined)
    const timed = measured.map(({ requests }) => requests!).filter(({ responseMs }) => responseMs > 0)
    const medianMs = medianOf(timed.map(({ responseMs }) => responseMs))
    const preciseMs = timed.filter(({ precision }) => precision >= PRECISE).map(({ responseMs }) => responseMs)
    if (preciseMs.length * 2 > measured.length) this.#follow(preciseMs, elapsedMs)
    const longTermMs = this.#longTermMs || medianMs
    const timesMs = timed.map((requests) => expectedMs(requests, medianMs))
    const usualMs = Math.min(medianMs, Math.max(longTermMs, fastestOf(timesMs, medianMs, longTermMs)))
    const configuredUnit =
      medians(reporting.filter(({ inService }) => inService).map(({ capacity }) => capacity))[1] || 1
    const flows = sum(measured, (node) => node.flows ?? 0)
    const inFlight = sum(measured, (node) => node.requests!.inFlight)
    const requestsPerFlow = flows > inFlight ? inFlight / flows : 1
    const nodes = reporting.map((node): LearnedNode => {
      const { inService, capacity, flows: own, requests, priorSpeed = 1, stalled = 0 } = node
      const responseMs = expectedMs(requests, medianMs)
      const padding = stalled + (requests ? (requests.rate * Math.max(0, usualMs - requests.responseMs)) / 1_000 : 0)
      const estimate = own === undefined ? inFlight / Math.max(1, measured.length) : own * requestsPerFlow
      const speed = responseMs > usualMs ? (usualMs + slackMs) / (responseMs + slackMs) : 1
      // By Little's law, stalled requests lengthen the mean wait in proportion to their number.
      const stalling = 1 + stalled / Math.max(1, requests?.inFlight ?? 0)
      return {
        inService,
        load: (requests?.inFlight ?? estimate) + padding,
        padding,
        configured: capacity / configuredUnit,
        capacity: (capacity * speed * priorSpeed ** (1 - trustIn(requests))) / stalling,
        responseMs,
      }
    })
    const serving = nodes.filter(({ inService }) => inService)
    const unit = medians(serving.map(({ capacity }) => capacity))[1] || 1
    for (const node of nodes) node.capacity = Math.min(CAPACITY_MAX, Math.max(CAPACITY_MIN, node.capacity / unit))
    const capacity = sum(serving, (node) => node.capacity)
    return { nodes, usualMs, average: capacity > 0 ? sum(serving, (node) => node.load) / capacity : 0 }
  }

  /**
   * Updates the long-term response time, from which the baseline is derived. It falls only if the median is lower, so a
   * single fast node cannot pull it down. It rises only if even the fastest healthy node is slower, so queueing on most
   * nodes cannot push it up.
   */
  #follow(timesMs: readonly number[], elapsedMs: number): void {
    const medianMs = medianOf(timesMs)
    const beforeMs = this.#longTermMs
    const fastestMs = fastestOf(timesMs, medianMs, beforeMs || medianMs)
    if (beforeMs === 0) this.#longTermMs = fastestMs
    else if (medianMs < beforeMs) this.#longTermMs += (medianMs - beforeMs) * Math.min(1, elapsedMs / FALL_MS)
    else if (fastestMs > beforeMs) this.#longTermMs += (fastestMs - beforeMs) * Math.min(1, elapsedMs / RISE_MS)
  }
}

/** Response time of the fastest node, excluding nodes that appear to fail fast. */
function fastestOf(timesMs: readonly number[], medianMs: number, longTermMs: number): number {
  return Math.min(medianMs, ...timesMs.filter((timeMs) => timeMs * FAILURE_RATIO >= longTermMs))
}

/**
 * Returns a node's expected response time. The less precise the node's measurement, the closer the result is to the
 * cluster median. A slow node that gets no traffic therefore drifts back to the median and gets traffic again.
 */
function expectedMs(requests: RequestLoad | undefined, medianMs: number): number {
  if (requests === undefined || requests.responseMs <= 0) return medianMs
  if (medianMs <= 0) return requests.responseMs
  return medianMs * (requests.responseMs / medianMs) ** trustIn(requests)
}

/** The weight of a node's own response time, from 0 to 1. */
function trustIn(requests: RequestLoad | undefined): number {
  return requests === undefined ? 0 : requests.precision / (requests.precision + PRIOR_PRECISION)
}

/**
 * Median response time. Of two middle values it returns the lower, unless that value is so much lower that its node is
 * probably returning errors (`FAILURE_RATIO`).
 */
function medianOf(timesMs: readonly number[]): number {
  const [lower, upper] = medians(timesMs)
  return lower * FAILURE_RATIO < upper ? upper : lower
}

function medians(values: readonly number[]): [lower: number, upper: number] {
  const sorted = Float64Array.from(values).sort()
  return [sorted[(sorted.length - 1) >> 1] ?? 0, sorted[sorted.length >> 1] ?? 0]
}

function sum<Item>(items: readonly Item[], valueOf: (item: Item) => number): number {
  return items.reduce((total, item) => total + valueOf(item), 0)
}
