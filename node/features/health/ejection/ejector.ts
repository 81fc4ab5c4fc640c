/**
 * Connects the outlier detectors, one per service and address family, to the control plane: feeds them handshake counts
 * and the cluster state, records their decisions as events, and provides the restrictions for the routing tables.
 */
import type { HandshakeClients, HandshakeCounts } from '../../../../datapath/datapath.ts'
import { isSameFlow, type FlowTuple } from '../../../../datapath/flows/flow.ts'
import type { EjectionStage } from '../../../base/schema/control-api.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import { poolKey, type Ejection, type EjectionState, NO_EJECTIONS } from '../../../state/inputs.ts'
import type { ServiceGroup } from '../../../state/service-state.ts'
import type { Service } from '../../../state/services/service.ts'
import type { ServiceTable } from '../../../state/services/table.ts'
import type { Diagnosis } from './diagnosis.ts'
import { ejectedText, restoredText } from './ejection-text.ts'
import { NO_COUNTS, type Counts, HISTORY_MS } from './handshake-history.ts'
import { OutlierDetector, type Candidate, type Change } from './outlier-detector.ts'

/**
 * Number of flows with a retransmitted SYN that are remembered per service, so that repeated retransmissions of one
 * flow are counted as one failure.
 */
const RETRANSMITTED_MAX = 32
const UNKNOWN_CLIENTS: HandshakeClients = { started: 0, failed: 0, completed: 0 }

/** The backend nodes of one service and address family. */
interface Pool {
  /** Name of the service. */
  readonly service: string
  readonly isIpv6: boolean
  readonly detector: OutlierDetector
  readonly ejected: Map<string, { ejection: Ejection; isAnnounced: boolean }>
  /** Sample flows for diagnosing failures, by node id. */
  readonly samples: Map<string, Record<'started' | 'retransmitted', FlowTuple | undefined>>
  readonly retransmitted: FlowTuple[]
  /** The membership from which the detector's candidates were taken. */
  membershipState: ClusterState['membershipState'] | undefined
  /** The nodes that have started a handshake since their last completed one, with the number still open. */
  readonly unfinished: Map<string, number>
  /** Times of the last report, and of the last one with a retransmitted or refused SYN. */
  reportedMs: number
  failedMs: number
}

export class Ejector {
  readonly #diagnosis: Pick<Diagnosis, 'stageOf'>
  readonly #emit: (event: RecordedEvent, level: 'info' | 'warn') => void
  readonly #pools = new Map<string, Pool>()
  /** The pools that may have something to decide. The others cost nothing. */
  readonly #active = new Set<Pool>()
  #clusterState: ClusterState | undefined
  #state = NO_EJECTIONS
  #stateText = '[[],[]]'
  #total = 0

  constructor(diagnosis: Pick<Diagnosis, 'stageOf'>, emit: (event: RecordedEvent, level: 'info' | 'warn') => void) {
    this.#diagnosis = diagnosis
    this.#emit = emit
  }

  get state(): EjectionState {
    return this.#state
  }

  /** Whether all recent handshakes have completed, so that `evaluate` has nothing to decide. */
  get isIdle(): boolean {
    return this.#active.size === 0
  }

  /**
   * Records the datapath's handshake counts.
   * @returns true if a node on trial received new flows; call `evaluate` immediately in that case, so that the trial
   * ends after only a few flows
   */
  observe(rows: readonly HandshakeCounts[], nowMs: number): boolean {
    const clusterState = this.#clusterState
    if (clusterState === undefined) return false
    const ids = new Map(clusterState.known.map(({ index, id }) => [index, id]))
    let isUrgent = false
    for (const row of rows) {
      const id = ids.get(row.member)
      const pool = this.#poolOf(clusterState, row)
      if (id === undefined || pool === undefined) continue
      this.#observe(pool, id, withoutRepeats(pool, row), row.clients, nowMs)
      keepSample(pool, id, row)
      isUrgent ||= row.started > 0 && pool.detector.isOnTrial(id)
    }
    return isUrgent
  }

  observeLocalUdp(port: number, isIpv6: boolean, isAnswered: boolean, nowMs: number): void {
    const clusterState = this.#clusterState
    if (clusterState === undefined) return
    const counts = { ...NO_COUNTS, started: 1, completed: isAnswered ? 1 : 0 }
    const pool = this.#poolOf(clusterState, { protocol: 17, port, isIpv6 })
    if (pool !== undefined) this.#observe(pool, clusterState.self.id, counts, UNKNOWN_CLIENTS, nowMs)
  }

  #observe(pool: Pool, id: string, counts: Counts, clients: HandshakeClients, nowMs: number): void {
    const clusterState = this.#clusterState!
    // An inactive pool has no ejected nodes, so nothing is restored here.
    if (!this.#active.has(pool) && pool.membershipState !== clusterState.membershipState)
      this.#setCandidates(pool, clusterState)
    pool.detector.observe(id, counts, clients, nowMs)
    const { started, completed, retransmitted, refused } = counts
    // A report in which everything completed shows that the node works, whatever became of earlier handshakes.
    const open = (completed > 0 && completed >= started ? 0 : (pool.unfinished.get(id) ?? 0)) + started - completed
    if (open > 0) pool.unfinished.set(id, open)
    else pool.unfinished.delete(id)
    pool.reportedMs = nowMs
    if (retransmitted + refused > 0) pool.failedMs = nowMs
    // A success matters too, because it can show that another node's failures were its own.
    if (mayDecide(pool, nowMs)) this.#active.add(pool)
  }

  #setCandidates(pool: Pool, clusterState: ClusterState): Change[] {
    const candidates = candidatesOf(clusterState, pool)
    pool.membershipState = clusterState.membershipState
    pool.detector.hasAffinity = groupOf(clusterState, pool)!.affinity !== undefined
    if (pool.samples.size > candidates.length) pool.samples.clear()
    for (const id of pool.unfinished.keys()) if (!candidates.some((one) => one.id === id)) pool.unfinished.delete(id)
    return pool.detector.setCandidates(candidates)
  }

  /** Runs the outlier detectors. @returns whether `state` differs from the ejections in the given cluster state */
  evaluate(clusterState: ClusterState): boolean {
    const { services, membershipState, isStale, nowMs } = clusterState
    const before = this.#clusterState
    this.#clusterState = clusterState
    if (isStale || services.table !== before?.services.table || membershipState !== before.membershipState) {
      for (const [key, pool] of this.#pools) {
        if (isStale) pool.detector.discardEvidence()
        if (groupOf(clusterState, pool) !== undefined) continue
        this.#pools.delete(key)
        this.#active.delete(pool)
      }
    }
    for (const pool of this.#active) {
      const changes = [...this.#setCandidates(pool, clusterState), ...pool.detector.evaluate(nowMs)]
      for (const change of changes) this.#apply(pool, change, clusterState)
      if (!mayDecide(pool, nowMs)) this.#active.delete(pool)
    }
    this.#updateState()
    return this.#state !== clusterState.ejections
  }

  /**
   * Returns undefined for a service that is not configured. Pools are created on demand, so idle services cost nothing.
   */
  #poolOf(
    clusterState: ClusterState,
    row: Pick<HandshakeCounts, 'protocol' | 'port' | 'address' | 'isIpv6'>,
  ): Pool | undefined {
    const { isIpv6 } = row
    const found = serviceOfRow(clusterState.services.table, row)
    if (found === undefined) return undefined
    const service = found.name
    const key = poolKey(service, isIpv6)
    const known = this.#pools.get(key)
    if (known !== undefined) return known
    if (groupOf(clusterState, { service, isIpv6 }) === undefined) return undefined
    const detector = new OutlierDetector(found.protocol)
    const evidence = {
      samples: new Map(),
      retransmitted: [],
      membershipState: undefined,
      reportedMs: -Infinity,
      failedMs: -Infinity,
    }
    const pool = { service, isIpv6, detector, ejected: new Map(), unfinished: new Map(), ...evidence }
    this.#pools.set(key, pool)
    return pool
  }

  #apply(pool: Pool, change: Change, { known, nowMs }: ClusterState): void {
    const { id } = change
    if (change.type === 'restored') {
      const { ejection } = pool.ejected.get(id)!
      pool.ejected.delete(id)
      this.#emit({ type: 'restored', member: ejection.node, why: restoredText(ejection, change.reason) }, 'info')
      return
    }
    if (change.type === 'ejected') {
      const ejection: Ejection = {
        node: known.find((one) => one.id === id)!.member.record.name,
        id,
        service: pool.service,
        family: pool.isIpv6 ? 'ipv6' : 'ipv4',
        stage: 'unknown',
        sinceMs: nowMs,
      }
      pool.ejected.set(id, { ejection, isAnnounced: false })
      this.#total++
    }
    void this.#diagnose(pool, id, change.counts)
  }

  /** Emits the `ejected` event once the failure stage is known. The ejection itself is already in effect. */
  async #diagnose(pool: Pool, id: string, counts: Counts): Promise<void> {
    const entry = pool.ejected.get(id)!
    const stage: EjectionStage = await this.#diagnosis.stageOf(id, counts, sampleOf(pool, id, counts))
    if (pool.ejected.get(id) !== entry) return
    if (entry.isAnnounced && (stage === 'unknown' || stage === entry.ejection.stage)) return
    entry.ejection = { ...entry.ejection, stage }
    entry.isAnnounced = true
    this.#emit({ type: 'ejected', member: entry.ejection.node, why: ejectedText(entry.ejection) }, 'warn')
  }

  #updateState(): void {
    if (this.#active.size === 0 && this.#state.ejected.length + this.#state.restrictions.size === 0) return
    const pools = [...this.#active]
    const restrictions = pools
      .map(({ service, isIpv6, detector }) => [poolKey(service, isIpv6), detector.restrictions()] as const)
      .filter(([, byId]) => byId.size > 0)
    const ejected = pools.flatMap((pool) => [...pool.ejected.values()].map(({ ejection }) => ejection))
    const text = JSON.stringify([restrictions.map(([key, byId]) => [key, [...byId]]), ejected])
    if (text === this.#stateText) return
    this.#stateText = text
    this.#state = { restrictions: new Map(restrictions), ejected, total: this.#total }
  }
}

export function serviceOfRow(
  table: ServiceTable,
  { protocol, port, address }: Pick<HandshakeCounts, 'protocol' | 'port' | 'address'>,
): Service | undefined {
  return table.find(protocol === 6 ? 'tcp' : 'udp', port, address === undefined ? undefined : table.vipOf(address))
}

function mayDecide({ detector, unfinished, reportedMs, failedMs }: Pool, nowMs: number): boolean {
  return detector.isExcluding || nowMs - (unfinished.size > 0 ? reportedMs : failedMs) < HISTORY_MS
}

type PoolName = Pick<Pool, 'service' | 'isIpv6'>

/** Returns undefined if the service or its address family is not in use. */
function groupOf(
  { services: { table, states } }: ClusterState,
  { service, isIpv6 }: PoolName,
): ServiceGroup | undefined {
  const state = states[table.placeOf(service)]
  return isIpv6 ? state?.ipv6Group : state?.group
}

/** Returns the live nodes. */
function candidatesOf(clusterState: ClusterState, pool: PoolName): Candidate[] {
  const { backends } = groupOf(clusterState, pool)!
  const { known, nowMs } = clusterState
  return known.flatMap(({ policy, member }): Candidate[] => {
    const { id, index, self, status, draining, reachable, reportAgeMs } = policy
    if (status === 'dead' || status === 'left') return []
    const { bootId, incarnation } = member.record
    const isAvailable = status === 'alive' && backends.has(index) && !draining && reachable
    return [{ id, life: `${bootId} ${incarnation}`, isSelf: self, isAvailable, heardMs: nowMs - reportAgeMs }]
  })
}

/**
 * Returns the handshake counts, with retransmissions set to zero if the last retransmitted flow was already counted as
 * a failure.
 */
function withoutRepeats({ retransmitted }: Pool, row: HandshakeCounts): Counts {
  const flow = row.lastRetransmitted
  if (flow === undefined || row.retransmitted === 0) return row
  if (retransmitted.some((one) => isSameFlow(one, flow))) return { ...row, retransmitted: 0 }
  if (retransmitted.push(flow) > RETRANSMITTED_MAX) retransmitted.shift()
  return row
}

function keepSample({ samples }: Pool, id: string, { lastStarted, lastRetransmitted }: HandshakeCounts): void {
  const known = samples.get(id)
  samples.set(id, { started: lastStarted ?? known?.started, retransmitted: lastRetransmitted ?? known?.retransmitted })
}

/**
 * Picks the failed flow to look up on the backend node. Normally this is the latest flow, because its half-open socket
 * may exist for only a second. During a SYN flood the latest flow is probably spoofed, so a flow with a retransmitted
 * SYN is used instead.
 */
function sampleOf({ samples }: Pool, id: string, { started, retransmitted }: Counts): FlowTuple | undefined {
  const sample = samples.get(id)
  const isFlooded = retransmitted > 0 && retransmitted < started / 10
  return isFlooded ? sample?.retransmitted : sample?.started
}
