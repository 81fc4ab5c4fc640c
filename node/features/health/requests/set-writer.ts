/** Computes the terms of one score set from the load reports, and writes them to the datapath. */
import { RULE_REPORTS } from '../../../../datapath/requests/layout.generated.ts'
import type { LiveChoice } from '../../../../datapath/requests/live-choice.ts'
import type { RequestFigures } from '../../../../gossip/types.ts'
import { connectionWeights } from '../../../../policy/requests/fresh-rule.ts'
import {
  CapacityLearner,
  type LearnedCluster,
  type ReportingNode,
} from '../../../../policy/requests/learned-capacity.ts'
import { type LiveTerms, liveTerms, type OwnFacts } from '../../../../policy/requests/live-terms.ts'
import {
  connectionOutlook,
  nearPenalty,
  slackMsOf,
  StormWatch,
  withConnections,
} from '../../../../policy/requests/open-connections.ts'
import type { ServiceLoad } from '../../../../policy/requests/service-load.ts'
import type { ServiceMix } from '../../../../policy/requests/service-mix.ts'
import { NO_SERVICE_LOAD, serviceReports } from '../../../../policy/requests/service-reports.ts'
import { type ClusterFacts, FreshWriter } from './fresh-writer.ts'
import type { OwnService } from './own-service.ts'
import { ShareHistory } from './share-history.ts'

/** The cluster as a whole, at one time. The arrays are in the same order. */
export interface ClusterLoads extends ClusterFacts {
  readonly elapsedMs: number
  /** Whether the meter was read since the previous update. */
  readonly isNewReading: boolean
  readonly reporting: readonly (ReportingNode & { requests?: RequestFigures | undefined })[]
  readonly learned: LearnedCluster
  readonly mix: ServiceMix
  readonly refuseAbove: number
}

/** The shared set spreads the connections of this period, which is ample for a new service to get its own set. */
const RECENT_MS = 2_000

export class SetWriter {
  /** See the function of this name in serving-nodes.ts. */
  allowsFreshCounts = false
  readonly #fresh: FreshWriter
  readonly #choice: LiveChoice
  readonly #history = new ShareHistory()
  readonly #learner = new CapacityLearner()
  readonly #storm = new StormWatch()
  #wasIdle = false

  constructor(choice: LiveChoice) {
    this.#choice = choice
    this.#fresh = new FreshWriter(choice)
  }

  /**
   * Writes the shared set, which follows the load of the whole nodes.
   * @returns the score up to which this node keeps new connections
   */
  writeShared(loads: ClusterLoads, uncounted: number): number {
    const { nowMs, indices, reporting, learned, margin } = loads
    const facts = this.#facts(loads, uncounted)
    const live = liveTerms(learned, facts, margin)
    const marks = indices.map((member) => this.#choice.opened(member))
    if (loads.refuseAbove === Infinity) {
      const before = this.#history.at(nowMs - RECENT_MS)?.opened
      const connections = indices.map((member, i) => Math.max(0, (marks[i]! - (before?.[member] ?? marks[i]!)) | 0))
      const { quiet } = connectionOutlook(reporting, 1)
      this.#write(
        withConnections(live, learned, connections, { persistence: quiet, quiet }, facts, margin),
        loads,
        marks,
      )
    } else this.#write(live, loads, marks)
    return Math.min(live.limits.keepUpTo, loads.refuseAbove)
  }

  /** @param isForced whether anything but the load reports may have changed */
  writeService(loads: ClusterLoads, service: OwnService, inService: readonly boolean[], isForced: boolean): void {
    const { nowMs, self, indices, agesMs, margin } = loads
    const listings = loads.reporting.map(({ requests }, i) => ({
      inService: inService[i]!,
      load: i === self ? service.load : listedLoad(requests, service.key),
      priorSpeed: loads.mix.speedWithout(requests?.detail?.services ?? [], service.key),
    }))
    const isIdle = service.activity === 0 && listings.every(({ load }) => load === NO_SERVICE_LOAD)
    if (isIdle && this.#wasIdle && !isForced) return
    this.#wasIdle = isIdle
    const reporting = serviceReports(listings, loads.reporting)
    const persistence = listings.reduce((least, { load }) => Math.min(least, load?.persistence ?? 1), 1)
    const facts = { ...this.#facts(loads, service.uncounted), silentMs: service.silence.durationMs }
    const marks = indices.map((member) => this.#choice.opened(member))
    const connections = reporting.map(({ flows }, i) => {
      const atReport = this.#history.at(nowMs - agesMs[i]!)?.opened[indices[i]!] ?? marks[i]!
      return flows === undefined ? undefined : Math.max(0, flows + ((marks[i]! - atReport) | 0))
    })
    const storm = this.#storm.follow(reporting, connections, service.opening, loads.elapsedMs)
    const outlook = storm ?? connectionOutlook(reporting, persistence)
    const learned = this.#learner.learn(reporting, loads.elapsedMs, slackMsOf(outlook))
    const live = liveTerms(learned, facts, margin)
    this.#write(withConnections(live, learned, connections, outlook, facts, margin), loads, marks)
    if (this.allowsFreshCounts && this.#choice.fresh.isOn) {
      const reports = listings.map(({ load }) => load)
      const penalties = live.terms.map(({ penalty }) => nearPenalty(penalty, outlook))
      const weights = connectionWeights(learned.nodes, service.times.balancedBy === 'busy-connections')
      const traffic = { isHeavy: outlook.isHeavy === true, arrivals: service.newFlows }
      this.#fresh.write(loads, { cluster: learned, reports, connections, marks, penalties, weights, ...traffic })
    } else this.#choice.setRule(RULE_REPORTS)
  }

  #facts({ nowMs, isNewReading, self, indices, agesMs, rttsMs }: ClusterLoads, uncounted: number): OwnFacts {
    if (isNewReading) this.#history.record(nowMs, indices, this.#choice)
    return {
      self,
      uncounted,
      shareAtReport: (i) => this.#history.at(nowMs - agesMs[i]!)?.shares[indices[i]!] ?? 0,
      rttMs: (i) => rttsMs[i]!,
    }
  }

  #write({ terms, limits }: LiveTerms, { indices, refuseAbove }: ClusterLoads, marks: readonly number[]): void {
    terms.forEach((one, i) => this.#choice.setTerms(indices[i]!, one, marks[i]))
    this.#choice.setLimits(limits, refuseAbove)
  }
}

function listedLoad(requests: RequestFigures | undefined, wanted: number): ServiceLoad | undefined {
  const detail = requests?.detail
  return (
    detail?.services.find(({ key }) => key === wanted) ?? (detail?.isComplete === true ? NO_SERVICE_LOAD : undefined)
  )
}
