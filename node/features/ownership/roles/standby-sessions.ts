/**
 * Finds the sessions on this node while another node has the role. With `shutdown-sessions` it ends them,
 * and otherwise it reports their number. It acts on the current roles and not on their changes, so it also covers a role
 * that was lost while the daemon was down.
 */
import { findOffer } from '../../../../gossip/offers.ts'
import type { MemberRecord } from '../../../../gossip/types.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { shutsDownSessions } from '../../../base/config/gates.ts'
import { selectedOf } from '../../../routing/group-table.ts'
import type { ClusterState, KnownMember } from '../../../state/cluster-state.ts'
import { isTooOld } from '../../../state/old-peers.ts'
import { groupAt, type ServiceGroup, type ServiceState } from '../../../state/service-state.ts'
import { differingKeys, hashesOf } from '../../../state/services/advertised.ts'
import type { Service } from '../../../state/services/service.ts'
import type { PeerServices } from '../../access/peer-services.ts'
import { isRunning } from '../../health/evidence/probe-plan.ts'
import { addressesOf, hasRoles } from './roles.ts'

/** Time for all entry nodes to learn of the new role, so that a client that is reset does not come back here. */
const FIRST_SCAN_MS = 500
/** A stale entry node can still add sessions, so scans that find none continue at doubling intervals up to the maximum. */
const SCAN_EVERY_MS = { min: 1_000, max: 8_000 }
/** Service keys that have no effect on which node has the role. */
const NO_SELECTION_KEYS = new Set(['allow', 'deny', 'onMarkedDown', 'policy', 'affinity'])

export interface StandbySessionsParts {
  peers: Pick<PeerServices, 'keysOf'>
  /** Counts the established connections of a service at these addresses; undefined after a failure. */
  countSessions: (service: Service, addresses: readonly string[]) => Promise<number | undefined>
  /** Resets them. Never rejects. @param why completes "this node ..." */
  endSessions: (service: Service, addresses: readonly string[], why: string) => Promise<void>
}

interface LostRole {
  service: Service
  addresses: readonly string[]
  successor: KnownMember
}

interface Scans {
  role: LostRole
  dueMs: number
  intervalMs: number
  /** Sessions that remain open. */
  count: number
}

export class StandbySessions {
  readonly #parts: StandbySessionsParts
  /** By service name. */
  #scans = new Map<string, Scans>()
  #cluster: ClusterState | undefined
  #liveNodes = 0
  #isScanning = false

  constructor(parts: StandbySessionsParts) {
    this.#parts = parts
  }

  get conditions(): Condition[] {
    return [...this.#scans].flatMap(([name, { role, count }]): Condition | [] => {
      if (count === 0) return []
      const sessions = count === 1 ? '1 session' : `${count} sessions`
      const text = `${name} still has ${sessions} on this node, although ${role.successor.record.name} gets its new connections`
      return { code: 'sessions-on-standby', subject: name, text }
    })
  }

  /** Call it several times a second. @param states of the services with a gate that this node runs */
  tick(cluster: ClusterState, states: readonly ServiceState[], nowMs: number): void {
    if (cluster.isStale) return
    if (cluster !== this.#cluster) this.#follow(cluster, states, nowMs)
    const [first] = [...this.#scans.values()].filter(({ dueMs }) => dueMs <= nowMs).sort((a, b) => a.dueMs - b.dueMs)
    if (first !== undefined && !this.#isScanning) void this.#scan(first, nowMs)
  }

  #follow(cluster: ClusterState, states: readonly ServiceState[], nowMs: number): void {
    const known = this.#scans
    const liveNodes = cluster.members.filter(isRunning).length
    const start = { dueMs: nowMs + FIRST_SCAN_MS, intervalMs: SCAN_EVERY_MS.min }
    this.#scans = new Map()
    for (const role of states.flatMap((state) => lostRoleOf(cluster, state) ?? [])) {
      const scans = known.get(role.service.name) ?? { role, count: 0, ...start }
      // An entry node that returns may have sent its clients here.
      const mayHaveMore = liveNodes > this.#liveNodes || role.addresses.length > scans.role.addresses.length
      this.#scans.set(role.service.name, Object.assign(scans, { role }, mayHaveMore && start))
    }
    this.#cluster = cluster
    this.#liveNodes = liveNodes
  }

  async #scan(scans: Scans, nowMs: number): Promise<void> {
    const { countSessions, endSessions, peers } = this.#parts
    this.#isScanning = true
    let count = await countSessions(scans.role.service, scans.role.addresses)
    scans.intervalMs = count === 0 ? 2 * scans.intervalMs : SCAN_EVERY_MS.min
    scans.dueMs = scans.intervalMs > SCAN_EVERY_MS.max ? Infinity : nowMs + scans.intervalMs
    const { service, addresses, successor } = scans.role
    if (count !== 0 && this.#scans.get(service.name) === scans && mustEnd(scans.role, peers)) {
      await endSessions(service, addresses, `has lost its role to ${successor.record.name}`)
      count = await countSessions(service, addresses)
    }
    scans.count = count ?? scans.count
    this.#isScanning = false
  }
}

function lostRoleOf(cluster: ClusterState, state: ServiceState): LostRole | undefined {
  const { service } = state
  if (service.protocol !== 'tcp' || !hasRoles(state) || !(cluster.own.announces || cluster.self.drains))
    return undefined
  // A server that fails in one address family leaves only that family to another node.
  const lost = [...Map.groupBy(addressesOf(service, cluster), (address) => groupAt(state, address))].flatMap(
    ([group, addresses]) => {
      const successor = successorIn(cluster, service, group)
      return successor === undefined ? [] : { successor, addresses }
    },
  )
  return lost[0] && { service, successor: lost[0].successor, addresses: lost.flatMap(({ addresses }) => addresses) }
}

/** Regular nodes share one role, and so do backups. A node that is only drained has not lost it to its equals. */
function successorIn(cluster: ClusterState, service: Service, group: ServiceGroup): KnownMember | undefined {
  const own = group.backends.get(cluster.self.index)
  // A failed check has ended the sessions of its time, but one can begin later, in the moment of a crash.
  if (own === undefined || (own.health !== 'healthy' && !shutsDownSessions(service))) return undefined
  return selectedOf(cluster, group).find(
    ({ member, index }) =>
      !member.self &&
      isRunning(member) &&
      (group.selection!.isSingle || group.backends.get(index)!.role!.isBackup !== own.role!.isBackup),
  )
}

function mustEnd({ service, successor: { member } }: LostRole, peers: StandbySessionsParts['peers']): boolean {
  return shutsDownSessions(service) && !isTooOld(member.record) && selectsAlike(service, member.record, peers)
}

/** Nodes with different settings may each select the other. */
function selectsAlike(service: Service, peer: MemberRecord, peers: StandbySessionsParts['peers']): boolean {
  const { id, digest } = hashesOf(service)
  const offer = findOffer(peer.offers, id)
  if (offer === undefined || offer.digest === digest) return offer !== undefined
  const keys = peers.keysOf(peer, id)
  return typeof keys === 'object' && differingKeys(service, keys).every((key) => NO_SELECTION_KEYS.has(key))
}
