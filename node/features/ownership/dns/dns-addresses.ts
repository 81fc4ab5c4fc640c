/**
 * Derives the health of each service address from the cluster state (node/state/cluster-state.ts). Pure.
 *
 * A node counts as lost as soon as several peers have suspected it for a while, which is before it is declared dead.
 * DNS can react sooner than failover, because a brief false positive is harmless in DNS but would move VIPs.
 */
import { wanConfig } from '../../../../gossip/config.ts'
import type { Member } from '../../../../gossip/types.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'
import { isClaimed, segmentsFor, shownAddress, successors } from '../../../state/claims.ts'
import { isDraining } from '../../../state/cluster-state.ts'
import type { Config } from '../../../base/config/keys.ts'
import { SUSPICION_MIN_MS } from '../../../base/constants.ts'

/** Fraction of the suspicion timeout after which a suspect node counts as lost. */
const SUSPECT_SHARE = 2 / 3
/** Minimum number of peers that must suspect a node. One is not enough, because that peer may itself be isolated. */
const ACCUSERS_MIN = 2
/** Grace period for a VIP without an owner during a failover. */
const MOVING_MS = 500

export type DnsInputAddress = Pick<
  AnnouncedAddress,
  'address' | 'own' | 'preferredOwners' | 'vipOwners' | 'gone' | 'sinceMs'
>

/** The derived state of a node that DNS failover needs. */
export interface DnsInputNode {
  readonly member: Member
  readonly isReturning: boolean
}

export interface DnsInput {
  readonly nowMs: number
  readonly config: { readonly gossip: Pick<Config['gossip'], 'preset'> }
  readonly members: readonly Member[]
  readonly addresses: readonly DnsInputAddress[]
  readonly known: readonly DnsInputNode[]
  readonly hasHealthyService: (id: string) => boolean
  /** The same object as long as no member record or status changes. */
  readonly membershipState: object
}

export interface AddressHealth {
  address: string
  /**
   * - `up`: a responsive node announces the VIP, or the node IP's node is healthy and not draining.
   * - `drained`: the node IP's node is healthy but drained.
   * - `changing`: a failover or a daemon restart is in progress, and the address keeps working.
   * - `down`: a responsive node reports that it does not serve the address.
   * - `lost`: the address's node is unreachable. It may be down, or this node may be isolated.
   */
  health: 'up' | 'drained' | 'changing' | 'down' | 'lost'
  isNodeIp: boolean
  /** The nodes that serve the address or served it last. */
  nodes: readonly Member[]
}

/** Whether a node is probably reachable by clients, judging by its gossip status. */
export function isAnswering(
  { status, accusers = 0, statusSinceMs }: Member,
  { nowMs, config }: Pick<DnsInput, 'nowMs' | 'config'>,
): boolean {
  if (status !== 'suspect') return status === 'alive'
  const refuteMs = config.gossip.preset === 'wan' ? wanConfig().suspicionMinMs : SUSPICION_MIN_MS
  return accusers < ACCUSERS_MIN || nowMs - statusSinceMs < refuteMs * SUSPECT_SHARE
}

/** Returns the health of all service addresses, in the order of `clusterState.addresses`. */
export function addressHealth(clusterState: DnsInput): AddressHealth[] {
  const { nowMs, addresses, known, members } = clusterState
  const hosts = new Map(known.map((host) => [host.member.record.id, host]))
  const hostOf = ({ record }: Member): DnsInputNode | undefined => hosts.get(record.id)
  // The cached address rows may have an outdated count of the peers that suspect a node.
  const current = (member: Member): Member => hostOf(member)?.member ?? member
  const isThere = (member: Member): boolean => isAnswering(current(member), clusterState)
  const isHealthy = (node: Member): boolean => isThere(node) && clusterState.hasHealthyService(node.record.id)
  const healthOf = (row: DnsInputAddress, nodes: readonly Member[]): AddressHealth['health'] => {
    const healthy = row.own === undefined ? [] : row.preferredOwners.filter(isHealthy)
    if (row.own === undefined ? row.vipOwners.some(isThere) : healthy.some(({ record }) => !record.draining))
      return 'up'
    if (healthy.some(({ record }) => isDraining(record))) return 'drained'
    const isMoving = (row.vipOwners.length > 0 || nowMs - row.sinceMs < MOVING_MS) && canMove(row, members)
    if (isMoving || nodes.some((node) => hostOf(node)?.isReturning === true)) return 'changing'
    const isMissing = (node: Member): boolean => node.status !== 'left' && !isThere(node)
    return (row.own === undefined ? nodes.some(isMissing) : nodes.every(isMissing)) ? 'lost' : 'down'
  }
  return addresses.map((row) => {
    const others = row.own === undefined ? [...row.vipOwners, row.gone ?? []].flat() : []
    const nodes = [...new Set([...row.preferredOwners, ...others].map(current))]
    return { address: shownAddress(row), health: healthOf(row, nodes), isNodeIp: row.own !== undefined, nodes }
  })
}

/** Whether the address can fail over to another node. */
function canMove(row: DnsInputAddress, members: readonly Member[]): boolean {
  if (!isClaimed(row)) return false
  // The order of the successors does not matter.
  return successors(row, segmentsFor(row, row.vipOwners[0] ?? row.gone), members, () => 0).length > 0
}
