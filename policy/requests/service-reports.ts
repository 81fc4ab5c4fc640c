/**
 * Derives every node's load of one service from the load reports (docs/design/requests.md#load-per-service). A report
 * lists only a node's busiest services.
 */
import type { ReportingNode } from './learned-capacity.ts'
import type { RequestLoad } from './request-load.ts'
import type { ServiceLoad } from './service-load.ts'

/** What a node reports about a service. `load` is undefined if the node may have load that it does not list. */
export interface ServiceListing {
  inService: boolean
  load: ServiceLoad | undefined
  /** See `ReportingNode`. */
  priorSpeed: number
}

export const NO_SERVICE_LOAD: ServiceLoad = {
  inFlight: 0,
  rate: 0,
  responseMs: 0,
  precision: 0,
  connections: 0,
  stalled: 0,
  persistence: 1,
}

/** A node's stalled requests count as load only beyond this many standard deviations of the expected number. */
const STALL_DEVIATIONS = 2
/** The excess is limited to the mean load plus this number, in case the long polls really are all on one node. */
const STALLS_ABOVE_MEAN_MAX = 2

/** @param nodes the reports of the whole nodes, in the order of `listings` */
export function serviceReports(listings: readonly ServiceListing[], nodes: readonly ReportingNode[]): ReportingNode[] {
  const service = { count: 0, inFlight: 0, rate: 0, busyMs: 0, connections: 0, stalled: 0 }
  const whole = { rate: 0, busyMs: 0, flows: 0 }
  listings.forEach(({ inService, load }, i) => {
    const { requests, flows = 0 } = nodes[i]!
    if (!inService || load === undefined || requests === undefined) return
    service.count++
    service.inFlight += load.inFlight
    service.rate += load.rate
    service.busyMs += load.rate * load.responseMs
    service.connections += load.connections
    service.stalled += load.stalled
    whole.rate += requests.rate
    whole.busyMs += requests.rate * requests.responseMs
    whole.flows += flows
  })
  const share = shareOf(service.busyMs, whole.busyMs)
  const rateShare = shareOf(service.rate, whole.rate)
  const scaled = ({ inFlight, rate, responseMs, precision }: RequestLoad): RequestLoad => ({
    inFlight: inFlight * share,
    rate: rate * rateShare,
    responseMs: rateShare > 0 ? (responseMs * share) / rateShare : 0,
    precision,
  })
  return listings.map(({ inService, load, priorSpeed }, i): ReportingNode => {
    const { capacity, flows, requests } = nodes[i]!
    if (load === undefined) {
      const connections = flows === undefined ? undefined : flows * shareOf(service.connections, whole.flows)
      return { inService, capacity, flows: connections, requests: requests && scaled(requests) }
    }
    // Long polls are equally common on all nodes, so the other nodes tell how many of the stalled requests are polls.
    const others = service.connections - (inService ? load.connections : 0)
    const expected =
      others >= 1 ? (load.connections * (service.stalled - (inService ? load.stalled : 0))) / others : Infinity
    const excess = load.stalled - expected - STALL_DEVIATIONS * Math.sqrt(expected)
    return {
      inService,
      capacity,
      flows: load.connections,
      requests: load,
      priorSpeed,
      stalled: Math.max(0, Math.min(excess, service.inFlight / Math.max(1, service.count) + STALLS_ABOVE_MEAN_MAX)),
    }
  })
}

function shareOf(part: number, whole: number): number {
  return whole > 0 ? Math.min(1, part / whole) : 1
}
