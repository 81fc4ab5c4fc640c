/**
 * Balancing with load source `requests` (docs/design/requests.md). Every control loop round, it estimates each node's
 * capacity from the load reports and writes the score parameters that the datapath uses to place new connections.
 */
import type { RequestMeter } from '../../datapath/requests/request-meter.ts'
import { Admission } from '../../policy/requests/admission.ts'
import { CapacityLearner, type ReportingNode } from '../../policy/requests/learned-capacity.ts'
import { DISTANT_MS, liveTerms } from '../../policy/requests/live-terms.ts'
import type { RequestLoad } from '../../policy/requests/request-load.ts'
import type { PolicyView } from '../../policy/types.ts'
import type { Config } from '../config/keys.ts'
import { REPORT_STALE_MS } from '../constants.ts'
import { Memo } from '../memo.ts'
import type { ClusterState, KnownMember } from '../state/cluster-state.ts'
import type { Slots } from '../routing/slots.ts'
import { type RequestState, poolKey } from '../state/inputs.ts'
import type { ServiceGroup, ServiceState } from '../state/service-state.ts'
import { type MeterAccess, OwnRequests } from './own-requests.ts'
import type { ServiceFigures } from './service-times.ts'
import { ShareHistory } from './share-history.ts'

/**
 * Queueing delay that is treated as 100 % load. policy/eligibility.ts uses that load to decide whether the healthy
 * nodes can absorb the traffic of the failing nodes. Health checks start to time out at about twice this delay.
 */
const FULL_QUEUE_MS = 1_000

const NO_METER: MeterAccess = { meter: undefined, seesReplies: () => false, monotonicMs: () => 0 }

export class RequestBalancer {
  /** Undefined while load is measured in flows. */
  state: RequestState | undefined
  readonly #meter: RequestMeter | undefined
  readonly #own: OwnRequests
  readonly #shares = new ShareHistory()
  readonly #admission = new Admission()
  readonly #isPlacing = new Memo<boolean>()
  /** By member index, the place of a service that the node served last time, which saves a search; −1 if none. */
  readonly #servedAt: number[] = []
  #learner = new CapacityLearner()
  #load: RequestLoad | undefined
  #learnedMs = -Infinity

  constructor(access = NO_METER) {
    this.#meter = access.meter
    this.#own = new OwnRequests(access)
  }

  /** @returns this node's request load; undefined while load is measured in flows */
  measure(config: Parameters<OwnRequests['configure']>[0], slots: Slots): RequestLoad | undefined {
    if (this.#meter?.isClosed === true) return undefined
    this.#own.configure(config, slots)
    return (this.#load = this.#own.measure())
  }

  /** Returns the request statistics of the services that this node runs. */
  figuresOf({ services }: ClusterState): ServiceFigures[] {
    return this.#own.figuresOf(services.states.flatMap(({ service, group }) => (group.isRemote ? [] : service)))
  }

  /** The warning for `dpr status` while flows are counted instead of requests. */
  get warning(): string | undefined {
    const { problem } = this.#own
    return problem && `load source requests: ${problem}; falling back to the flow count`
  }

  /**
   * Writes the score parameters for this control loop round to the datapath. Call it before publishing the snapshot,
   * because the datapath needs parameters for every backend node in the snapshot.
   * @returns the policy's input, adapted to balancing by the number of requests in flight
   */
  balance(clusterState: ClusterState, view: PolicyView, policy: Config['policy']): PolicyView {
    const { known, self, config, engine: datapath, nowMs } = clusterState
    if (this.#meter?.isClosed === true) return view
    this.#meter?.setSelf(self.index)
    if (this.#meter === undefined || this.#load === undefined) {
      this.#meter?.choice.setPlacing(false)
      this.#learner = new CapacityLearner()
      this.state = undefined
      return view
    }
    const { choice } = this.#meter
    const reporting = known.map((member) => this.#reportOf(member, clusterState))
    const cluster = this.#learner.learn(reporting, Math.min(REPORT_STALE_MS, nowMs - this.#learnedMs))
    const own = cluster.nodes[known.indexOf(self)]!
    const indices = known.map(({ index }) => index)
    this.#learnedMs = nowMs
    this.#shares.record(nowMs, indices, (member) => choice.live(member))
    const facts = {
      self: known.indexOf(self),
      uncounted: this.#own.uncounted,
      shareAtReport: (i: number) => this.#shares.at(indices[i]!, nowMs - known[i]!.member.report.ageMs),
      rttMs: (i: number) => rttOf(known[i]!),
    }
    const { terms, keepUpTo } = liveTerms(cluster, facts, policy)
    terms.forEach((one, i) => choice.setTerms(indices[i]!, one))
    const { all } = clusterState.services.table
    const isPlacing = this.#isPlacing.get([all, policy.name], () =>
      (all.length === 0 ? [policy.name] : all.map((service) => service.policy ?? policy.name)).includes(
        'above-average',
      ),
    )
    const limitMs = isPlacing ? config.load.refuseAboveMs : undefined
    const refused = limitMs === undefined ? 0 : (datapath.counters.drops['admission'] ?? 0)
    const refuseAbove = this.#admission.limit(reporting, cluster, limitMs, refused, nowMs)
    choice.setLimits(keepUpTo, refuseAbove)
    choice.setPlacing(isPlacing)
    const nodes = new Map(known.map(({ id }, i) => [id, cluster.nodes[i]!]))
    const localLimit = isPlacing ? Math.max(0, Math.floor(choice.keepUpTo * own.capacity - own.padding)) : undefined
    this.state = { nodes, localLimit, average: cluster.average, isRefusing: Number.isFinite(refuseAbove) }
    return {
      ...view,
      isLive: true,
      ...(Number.isFinite(refuseAbove) && { isRefusing: true as const }),
      members: view.members.map((member, i) => ({
        ...member,
        // Round down to steps of 0.1, so that the routing table is not recomputed every control loop round.
        load: Math.floor((10 * Math.max(0, cluster.nodes[i]!.responseMs - cluster.usualMs)) / FULL_QUEUE_MS) / 10,
        myFlows: 0,
        myFlowsAtReport: 0,
        isDistant: rttOf(known[i]!) >= DISTANT_MS,
      })),
    }
  }

  #reportOf({ member, policy, hasServer }: KnownMember, { services, ejections }: ClusterState): ReportingNode {
    const { report, status, self } = member
    const isFresh = report.ageMs < REPORT_STALE_MS
    // Include a node that fails its health checks because requests are queueing, since it still serves traffic (panic
    // mode). Exclude a node that fails quickly, because it would lower the cluster average.
    const isQueueing = (report.requests?.responseMs ?? 0) >= FULL_QUEUE_MS / 2
    const servesIn = (group: ServiceGroup | undefined, service: string, isIpv6: boolean): boolean => {
      const health = group?.backends.get(policy.index)?.health
      if (health === undefined || (health === 'failing' && !isQueueing)) return false
      return ejections.restrictions.get(poolKey(service, isIpv6))?.get(policy.id)?.share !== 0
    }
    const servesOne = (state: ServiceState | undefined): boolean =>
      state !== undefined &&
      (servesIn(state.group, state.service.name, false) || servesIn(state.ipv6Group, state.service.name, true))
    const { states } = services
    if (hasServer && !servesOne(states[this.#servedAt[policy.index] ?? 0]))
      this.#servedAt[policy.index] = states.findIndex(servesOne)
    const serves = states.length === 0 || (hasServer && this.#servedAt[policy.index] !== -1)
    return {
      inService: (status === 'alive' || status === 'suspect') && !policy.draining && serves,
      capacity: policy.capacity,
      flows: isFresh && report.source === 'flows' ? report.load * policy.capacityFlows : undefined,
      requests: self ? this.#load : isFresh ? report.requests : undefined,
    }
  }
}

function rttOf({ path }: KnownMember): number {
  return path?.probed === undefined || path.mode === undefined ? 0 : path.probed[path.mode].leastRttMicros / 1_000
}
