/**
 * Balancing with load source `requests` (docs/design/requests.md). Up to ten times a second, it estimates each node's
 * capacity from the load reports and writes the score sets that the datapath uses to place new connections. A control
 * loop round supplies everything but the loads, so following the loads alone needs no round.
 */
import type { PushCounters } from '../../../../datapath/requests/push-table.ts'
import type { RequestMeter } from '../../../../datapath/requests/request-meter.ts'
import type { LoadReport, Member, RequestFigures } from '../../../../gossip/types.ts'
import { Admission } from '../../../../policy/requests/admission.ts'
import { CapacityLearner, type LearnedCluster } from '../../../../policy/requests/learned-capacity.ts'
import { DISTANT_MS } from '../../../../policy/requests/live-terms.ts'
import { ServiceMix } from '../../../../policy/requests/service-mix.ts'
import type { PolicyView } from '../../../../policy/types.ts'
import type { Config } from '../../../base/config/keys.ts'
import { REPORT_STALE_MS } from '../../../base/constants.ts'
import { Memo } from '../../../base/memo.ts'
import type { ClusterState, KnownMember } from '../../../state/cluster-state.ts'
import type { Slots } from '../../../routing/slots.ts'
import type { RequestState } from '../../../state/inputs.ts'
import { type MeterAccess, OwnRequests } from './own-requests.ts'
import type { OwnService } from './own-service.ts'
import type { ServiceFigures } from './service-times.ts'
import { allowsFreshCounts, FULL_QUEUE_MS, ServingNodes } from './serving-nodes.ts'
import { nextHolders, type SetHolders } from './set-holders.ts'
import { type ClusterLoads, SetWriter } from './set-writer.ts'

const NO_METER: MeterAccess = { meter: undefined, seesReplies: () => false, monotonicMs: () => 0 }

/** What the latest control loop round has decided. The arrays are in the order of `clusterState.known`. */
interface Round extends Pick<ClusterLoads, 'self' | 'indices' | 'rttsMs'> {
  readonly clusterState: ClusterState
  readonly policy: Config['policy']
  readonly isPlacing: boolean
  readonly inService: readonly boolean[]
  /** Filled on demand. */
  readonly byService: Map<OwnService, readonly boolean[] | undefined>
}

export class RequestBalancer {
  /** Undefined while load is measured in flows. */
  state: RequestState | undefined
  readonly #meter: RequestMeter | undefined
  readonly #own: OwnRequests
  readonly #admission = new Admission()
  readonly #serving = new ServingNodes()
  readonly #isPlacing = new Memo<boolean>()
  readonly #assigned = new Memo<void>()
  #learner = new CapacityLearner()
  #holders: SetHolders<OwnService> = []
  #writers: SetWriter[] = []
  #load: RequestFigures | undefined
  #round: Round | undefined
  #learnedMs = -Infinity
  #readings = 0

  constructor(access = NO_METER) {
    this.#meter = access.meter
    this.#own = new OwnRequests(access)
  }

  /** @returns this node's request load; undefined while load is measured in flows */
  measure(config: Parameters<OwnRequests['configure']>[0], slots: Slots): RequestFigures | undefined {
    if (this.#meter?.isClosed === true) return undefined
    this.#own.configure(config, slots)
    return (this.#load = this.#own.measure())
  }

  /** Returns the request statistics of the services that this node runs. */
  figuresOf({ services }: ClusterState): ServiceFigures[] {
    return this.#own.figuresOf(services.states.flatMap(({ service, group }) => (group.isRemote ? [] : service)))
  }

  get pushes(): PushCounters | undefined {
    return this.#own.push?.counters
  }

  /** Why this node counts flows although its load source is `requests`. */
  get fallback(): string | undefined {
    return this.#own.problem
  }

  /**
   * Writes the score parameters for this control loop round to the datapath. Call it before publishing the snapshot,
   * because the datapath needs parameters for every backend node in the snapshot.
   * @returns the policy's input, adapted to balancing by the number of requests in flight
   */
  balance(clusterState: ClusterState, view: PolicyView, policy: Config['policy']): PolicyView {
    const { known, self, services, nowMs } = clusterState
    const meter = this.#meter
    this.#round = undefined
    if (meter?.isClosed === true) return view
    const indices = known.map(({ index }) => index)
    meter?.setMembers(self.index, Math.max(...indices))
    if (meter === undefined || this.#load === undefined) {
      meter?.sets[0]!.setPlacing(false)
      this.#learner = new CapacityLearner()
      this.#holders = []
      this.#writers = []
      this.#own.push?.follow(clusterState, this.#holders, policy.name)
      this.state = undefined
      return view
    }
    const { all } = services.table
    const isPlacing = this.#isPlacing.get([all, policy.name], () =>
      (all.length === 0 ? [policy.name] : all.map((one) => one.policy ?? policy.name)).includes('above-average'),
    )
    const rttsMs = known.map(rttOf)
    const inService = this.#serving.ofCluster(clusterState)
    const byService = new Map<OwnService, readonly boolean[] | undefined>()
    this.#own.nodes = known.length
    this.#round = { clusterState, policy, isPlacing, self: known.indexOf(self), indices, rttsMs, inService, byService }
    const reports = known.map(({ member }) => member.report)
    const learned = this.#place(meter, this.#round, reports, nowMs)
    meter.sets[0]!.setPlacing(isPlacing)
    return {
      ...view,
      isLive: true,
      ...(this.state!.isRefusing && { isRefusing: true as const }),
      members: view.members.map((member, i) => ({
        ...member,
        // Round down to steps of 0.1, so that the routing table is not recomputed every control loop round.
        load: Math.floor((10 * Math.max(0, learned.nodes[i]!.responseMs - learned.usualMs)) / FULL_QUEUE_MS) / 10,
        myFlows: 0,
        myFlowsAtReport: 0,
        isDistant: rttsMs[i]! >= DISTANT_MS,
      })),
    }
  }

  /**
   * Updates the score parameters from new load reports, between control loop rounds. Call it after `measure`.
   * @param members the same members as in the latest round
   * @returns false if a round is needed instead
   */
  follow(members: readonly Member[], nowMs: number): boolean {
    const [meter, round] = [this.#meter, this.#round]
    if (meter?.isClosed !== false || round === undefined || this.#load === undefined) return false
    const byId = new Map(members.map(({ record, report }) => [record.id, report]))
    const reports = round.clusterState.known.map(({ id, member }) => byId.get(id) ?? member.report)
    this.#place(meter, round, reports, nowMs)
    // Admission control needs the datapath's count of refusals, and its own ring.
    return !this.state!.isRefusing
  }

  #place(meter: RequestMeter, round: Round, reports: readonly LoadReport[], nowMs: number): LearnedCluster {
    const { clusterState, self, isPlacing } = round
    const { known, config, engine: datapath } = clusterState
    const reporting = reports.map((report, i) => {
      const { capacity, capacityFlows } = known[i]!.policy
      const isFresh = report.ageMs < REPORT_STALE_MS
      return {
        inService: round.inService[i]!,
        capacity,
        flows: isFresh && report.source === 'flows' ? report.load * capacityFlows : undefined,
        requests: i === self ? this.#load : isFresh ? report.requests : undefined,
      }
    })
    const elapsedMs = Math.min(REPORT_STALE_MS, nowMs - this.#learnedMs)
    const mix = new ServiceMix(
      reporting.map(({ inService, requests }) => (inService && requests?.detail?.services) || []),
    )
    const comparable = reporting.map((node) => {
      const { requests } = node
      const heaviness = mix.heaviness(requests?.detail?.services ?? [])
      if (requests === undefined || heaviness === 1) return node
      return {
        ...node,
        requests: { ...requests, rate: requests.rate * heaviness, responseMs: requests.responseMs / heaviness },
      }
    })
    const learned = this.#learner.learn(comparable, elapsedMs)
    const limitMs = isPlacing ? config.load.refuseAboveMs : undefined
    const refused = limitMs === undefined ? 0 : (datapath.counters.drops['admission'] ?? 0)
    const refuseAbove = this.#admission.limit(reporting, learned, limitMs, refused, nowMs)
    const keepUpTo = this.#writeSets(meter, round, {
      nowMs,
      elapsedMs,
      isNewReading: this.#readings !== this.#own.readings,
      self,
      indices: round.indices,
      rttsMs: round.rttsMs,
      agesMs: reports.map(({ ageMs }, i) => (i === self ? 0 : ageMs)),
      reporting,
      learned,
      mix,
      margin: round.policy,
      refuseAbove,
    })
    this.#learnedMs = nowMs
    this.#readings = this.#own.readings
    const { capacity, padding } = learned.nodes[self]!
    this.state = {
      nodes: new Map(known.map(({ id }, i) => [id, learned.nodes[i]!])),
      localLimit: isPlacing ? Math.max(0, Math.floor(keepUpTo * capacity - padding)) : undefined,
      average: learned.average,
      isRefusing: Number.isFinite(refuseAbove),
    }
    return learned
  }

  /** @returns the score up to which the shared set keeps new connections on this node */
  #writeSets(meter: RequestMeter, { clusterState, byService, policy }: Round, loads: ClusterLoads): number {
    const { services, active } = this.#own
    const before = this.#holders
    // Admission control limits the load of whole nodes, so it puts all services into the shared set.
    const holders = Number.isFinite(loads.refuseAbove)
      ? []
      : nextHolders(before, active, services.values(), (service) => services.get(service.name) === service)
    this.#holders = holders
    this.#own.push?.follow(clusterState, holders, policy.name)
    holders.forEach((service, set) => {
      if (service === undefined) return
      if (service !== before[set]) this.#writers[set] = new SetWriter(meter.sets[set]!)
      const isNew = !byService.has(service) || service !== before[set]
      if (isNew) byService.set(service, this.#serving.ofService(service.name, clusterState))
      if (isNew)
        this.#writers[set]!.allowsFreshCounts = allowsFreshCounts(service.name, clusterState, policy.slowStartMs)
      const inService = byService.get(service) ?? loads.reporting.map((node) => node.inService)
      this.#writers[set]!.writeService(loads, service, inService, isNew)
    })
    let uncounted = 0
    for (const service of active)
      uncounted += holders.includes(service) ? service.load.inFlight : service.uncountedInNode
    const keepUpTo = (this.#writers[0] ??= new SetWriter(meter.sets[0]!)).writeShared(loads, uncounted)
    this.#assigned.get([services, ...holders], () => meter.assignSets(holders.map((service) => service?.name)))
    return keepUpTo
  }
}

function rttOf({ path }: KnownMember): number {
  return path?.probed === undefined || path.mode === undefined ? 0 : path.probed[path.mode].leastRttMicros / 1_000
}
