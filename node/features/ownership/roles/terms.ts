/**
 * This node's claim to be the primary or active node of one service (`MemberRecord.roles`). Entry nodes
 * select the highest term. The sides of a partition start from the same term, and each adds a step that grows with its
 * right to the role, so the winner is settled before they meet (docs/design/primary.md#terms). No I/O.
 */
import type { Member } from '../../../../gossip/types.ts'
import { rankOf, runsOn, type Service } from '../../../state/services/service.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { shownHealth, type ServiceState } from '../../../state/service-state.ts'
import type { Contact, Reach } from './contact.ts'
import { activeNodesOf, termOf } from './roles.ts'

/** The term of a claim that loses to every other. */
const PROVISIONAL = 1
/** All other terms are multiples of this. */
const UNIT = 16
/** In units. They are far apart, so that repeated steps of one kind do not add up to the next. */
const STEPS = { nothing: 0, witness: 1, defense: 2 ** 6, majority: 2 ** 12, promotion: 2 ** 14 }
/** Time in which a starting node receives all member records from its first peers. */
const RECORDS_MS = 1_000

interface ClaimInput {
  cluster: ClusterState
  state: ServiceState
  contact: Pick<Contact, 'reach' | 'isIsolated' | 'isCatchingUp' | 'hasOutlastedPeer'>
  isHealthy: boolean
  /** Whether the server was a standby until now. */
  wasStandby: boolean
  nowMs: number
}

export class RoleClaim {
  /** 0 without a claim. */
  term: number
  /** Whether another node is the primary although this node's check passes. */
  isOutranked = false
  /** The largest step that the claim has taken. */
  #step: number
  #raisedMs = -Infinity
  #majoritySinceMs = Infinity
  /** A node withdraws its term with its claim, but a partitioned peer still builds on it. */
  #highest = 0
  /** What has happened since the check of a single-primary service began to pass. */
  #history: 'nothing' | 'served' | 'lost' = 'nothing'

  /** @param term that of the previous daemon */
  constructor(term: number) {
    this.term = term
    this.#step = term > PROVISIONAL ? STEPS.majority : 0
  }

  update(input: ClaimInput): void {
    const { service, group } = input.state
    this.isOutranked = false
    if (group.selection?.isSticky !== true) return this.#withdraw()
    for (const member of input.cluster.members) this.#highest = Math.max(this.#highest, termOf(member, service))
    if (service.mode === 'single-primary') this.#followCheck(input)
    else this.#followSelection(input)
  }

  /** `single-primary`: a promoted standby displaces the primary. Any other server only fills a vacancy. */
  #followCheck(input: ClaimInput): void {
    const { cluster, state, contact, isHealthy, wasStandby, nowMs } = input
    if (!isHealthy) {
      this.#history = 'nothing'
      return this.#withdraw()
    }
    if (wasStandby && !contact.isIsolated) this.#raise(STEPS.promotion, nowMs)
    const rival = activeNodesOf(cluster, state)!.find(
      (node) => !node.member.self && shownHealth(state, node).health === 'healthy',
    )
    // The cluster state may not have this node's latest term yet.
    this.isOutranked = rival !== undefined && termOf(cluster.self.member, state.service) >= this.term
    if (rival !== undefined) {
      if (!this.isOutranked || rival.status !== 'alive' || termOf(rival.member, state.service) < this.term) return
      // A primary keeps its term in a switchover. A passing check without a term raises the alert at once.
      if (this.#history === 'served' && this.term > PROVISIONAL) return
      this.#history = 'lost'
      return this.#withdraw()
    }
    if (contact.isCatchingUp) return
    const isMissed = (member: Member): boolean => member.status === 'dead' && termOf(member, state.service) > 0
    // A server that has lost to the primary only stands in while that node is unreachable.
    if (this.#history !== 'lost' || !cluster.members.some(isMissed)) this.#history = 'served'
    this.#claim(contact.reach === 'majority' && this.#history === 'served' ? 'majority' : 'nothing', input)
  }

  /** `failback: false`: the selected node claims the role, so that a recovered node does not displace it. */
  #followSelection(input: ClaimInput): void {
    const { cluster, state, contact, nowMs } = input
    if (!cluster.own.announces || !cluster.mayAnnounce || cluster.isStale) return
    if (!activeNodesOf(cluster, state)!.includes(cluster.self)) return this.#withdraw()
    if (cluster.isAwaiting && this.term === 0 && !this.#mayClaimEarly(input)) return
    this.#claim(contact.reach, input)
    if (this.#step >= STEPS.majority && contact.hasOutlastedPeer(this.#raisedMs)) this.#raise(STEPS.defense, nowMs)
  }

  /** A node that has just started may not know the active node yet, and lets preferred nodes start too. */
  #mayClaimEarly({ cluster, state: { service }, contact, nowMs }: ClaimInput): boolean {
    if (rankOf(service, cluster.config).rank > 0) return hasMetPreferred(cluster, service)
    this.#majoritySinceMs = contact.reach === 'majority' ? Math.min(this.#majoritySinceMs, nowMs) : Infinity
    return nowMs - this.#majoritySinceMs >= RECORDS_MS
  }

  #claim(reach: Reach, { cluster, state, nowMs }: ClaimInput): void {
    if (STEPS[reach] > this.#step) return this.#raise(STEPS[reach], nowMs)
    // A tie could displace the node that has the role.
    if (this.term === 0 && cluster.members.every((one) => one.self || termOf(one, state.service) !== PROVISIONAL))
      this.term = PROVISIONAL
  }

  #raise(step: number, nowMs: number): void {
    const units = Math.floor(Math.max(this.#highest, this.term) / UNIT) + step
    this.term = Math.min(units * UNIT, Number.MAX_SAFE_INTEGER)
    this.#step = Math.max(this.#step, step)
    this.#raisedMs = nowMs
  }

  #withdraw(): void {
    this.term = 0
    this.#step = 0
  }
}

function hasMetPreferred({ config, members }: ClusterState, service: Service): boolean {
  const { rank } = rankOf(service, config)
  return members.some(
    ({ status, record }) => status === 'alive' && runsOn(service, record) && rankOf(service, record).rank < rank,
  )
}
