/** Tells the datapath how one score set uses load pushes (docs/design/requests.md#fresh-counts). */
import {
  RULE_CONNECTIONS,
  RULE_REPORTS,
  RULE_REQUESTS,
  SCORE_ONE,
} from '../../../../datapath/requests/layout.generated.ts'
import type { LiveChoice } from '../../../../datapath/requests/live-choice.ts'
import { paddingOf, type RuleNode, RuleSelector } from '../../../../policy/requests/fresh-rule.ts'
import type { LearnedCluster } from '../../../../policy/requests/learned-capacity.ts'
import { DISTANT_MS, IDLE_SLOWNESS, withMargin } from '../../../../policy/requests/live-terms.ts'
import type { ServiceLoad } from '../../../../policy/requests/service-load.ts'
import { NO_SERVICE_LOAD } from '../../../../policy/requests/service-reports.ts'
import type { PolicySettings } from '../../../../policy/types.ts'

/** The cluster at one time. The arrays are in the same order. */
export interface ClusterFacts {
  readonly nowMs: number
  readonly self: number
  readonly indices: readonly number[]
  readonly rttsMs: readonly number[]
  /** Ages of the load reports. */
  readonly agesMs: readonly number[]
  readonly margin: Pick<PolicySettings, 'tolerance' | 'z'>
}

/** One service according to the load reports. The arrays are in the order of `ClusterFacts`. */
interface ServiceLoads {
  readonly cluster: LearnedCluster
  readonly reports: readonly (ServiceLoad | undefined)[]
  /** Open connections when `LiveChoice.opened` was at the marks. */
  readonly connections: readonly (number | undefined)[]
  readonly marks: readonly number[]
  readonly penalties: readonly number[]
  /** See `connectionWeights`. */
  readonly weights: readonly number[]
  readonly isHeavy: boolean
  readonly arrivals: number
}

/** Reports are smoothed, so one that shows no more load than a push supersedes it only if it is this much newer. */
const REPORT_LAG_MS = 2_000
/** A node with requests in flight repeats its push within this time. */
const REQUESTS_VALID_MS = 1_000

export class FreshWriter {
  readonly #choice: LiveChoice
  readonly #selector = new RuleSelector()
  /** Each peer's latest push, and when it was noticed. By member index. */
  readonly #seen = new Map<number, { stamp: number; atMs: number }>()

  constructor(choice: LiveChoice) {
    this.#choice = choice
  }

  write(
    loads: ClusterFacts,
    { cluster, reports, connections, marks, penalties, weights, ...traffic }: ServiceLoads,
  ): void {
    const { nowMs, self, indices, rttsMs, agesMs, margin } = loads
    const choice = this.#choice
    const nodes: RuleNode[] = []
    let [hasDistantNodes, isKnown] = [false, true]
    for (const [i, member] of indices.entries()) {
      const [learned, reported] = [cluster.nodes[i]!, reports[i] ?? NO_SERVICE_LOAD]
      const isNear = i === self || rttsMs[i]! < DISTANT_MS
      choice.setFreshTerms(member, {
        openBase: Math.round(connections[i] ?? 0) - marks[i]!,
        weight: isNear ? weights[i]! : 0,
        padding: paddingOf(learned, reported),
      })
      const reportsMore =
        choice.fresh.rule === RULE_REQUESTS
          ? reported.inFlight >= choice.fresh.load(member) / SCORE_ONE + 1
          : Math.round(connections[i] ?? 0) > choice.fresh.connections(member)
      this.#expire(member, nowMs, agesMs[i]!, reportsMore)
      if (!learned.inService) continue
      hasDistantNodes ||= !isNear
      if (!isNear) continue
      isKnown &&= reports[i] !== undefined
      const isPushing = i === self || choice.fresh.isPushing(member)
      nodes.push({
        learned,
        reported,
        connections: choice.fresh.connections(member),
        weight: weights[i]!,
        penalty: penalties[i]!,
        isPushing,
      })
    }
    const rule = isKnown ? this.#selector.select({ nodes, hasDistantNodes, ...traffic }, nowMs) : 'reports'
    const { configured } = cluster.nodes[self]!
    if (rule === 'connections') {
      const tolerated = Math.floor(margin.tolerance * choice.fresh.connections(indices[self]!))
      choice.setRule(RULE_CONNECTIONS, tolerated / configured)
    } else if (rule === 'requests') {
      choice.setRule(
        RULE_REQUESTS,
        withMargin(cluster.average, margin) - cluster.average - 1,
        IDLE_SLOWNESS / configured,
      )
    } else choice.setRule(RULE_REPORTS)
  }

  /** @param reportsMore whether the load report exceeds the push. If it is also newer, a later push was lost. */
  #expire(member: number, nowMs: number, reportAgeMs: number, reportsMore: boolean): void {
    const { fresh } = this.#choice
    const stamp = fresh.stamp(member)
    if (this.#seen.get(member)?.stamp !== stamp) this.#seen.set(member, { stamp, atMs: nowMs })
    const validMs = fresh.rule === RULE_REQUESTS ? REQUESTS_VALID_MS : reportAgeMs + REPORT_LAG_MS
    const ageMs = nowMs - this.#seen.get(member)!.atMs
    if (stamp === 0 || ageMs >= validMs || (reportsMore && ageMs >= reportAgeMs)) fresh.supersede(member, stamp)
  }
}
