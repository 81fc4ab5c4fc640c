/**
 * Selects the addresses to publish in DNS: those that currently serve clients. Pure; reads the cluster state
 * (node/control/cluster-state.ts).
 *
 *   VIP        included if a node announces it or a failover is in progress
 *   node IP    included if the node is responsive, healthy and not draining
 *
 * A node is removed from DNS as soon as several peers have suspected it for a while, which is before it is declared
 * dead. DNS can react sooner than failover, because a brief false positive is harmless in DNS but would move VIPs.
 * Addresses stay in DNS during a daemon restart, because the host keeps serving. If all addresses of a family appear
 * unhealthy, all are published, because an empty answer is worse than a wrong one, and the fault may be on this node.
 */
import { isIpv6Text } from '../../datapath/packet/ip-text.ts'
import { wanConfig } from '../../gossip/config.ts'
import type { Member } from '../../gossip/types.ts'
import type { AnnouncedAddress } from '../addresses/vip-owners.ts'
import { isClaimed, segmentsFor, shownAddress, successors } from '../addresses/claims.ts'
import type { Config } from '../config/keys.ts'
import { SUSPICION_MIN_MS } from '../constants.ts'
import type { Health } from '../health/service-groups.ts'

/** Fraction of the suspicion timeout after which a suspect node is removed from DNS. */
const SUSPECT_SHARE = 2 / 3
/**
 * Minimum number of peers that must suspect a node before it is removed from DNS. One is not enough, because that peer
 * may itself be isolated.
 */
const ACCUSERS_MIN = 2
/** Grace period for a VIP without an owner during a failover. */
const MOVING_MS = 500

export type DnsInputAddress = Pick<AnnouncedAddress, 'address' | 'own' | 'homes' | 'vipOwners' | 'gone' | 'sinceMs'>

/** The derived state of a node that DNS selection needs. */
export interface DnsInputNode {
  readonly member: Member
  /** Health of each service. */
  readonly health: readonly Health[]
  readonly isReturning: boolean
}

export interface DnsInput {
  readonly nowMs: number
  readonly config: { readonly gossip: Pick<Config['gossip'], 'preset'> }
  readonly members: readonly Member[]
  readonly addresses: readonly DnsInputAddress[]
  readonly known: readonly DnsInputNode[]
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

/**
 * Returns the addresses to publish in DNS, in the order of `clusterState.addresses`.
 * @param before the addresses published so far
 */
export function dnsAddresses(clusterState: DnsInput, before: ReadonlySet<string>): string[] {
  const { nowMs, addresses, known, members } = clusterState
  const hosts = new Map(known.map((host) => [host.member.record.id, host]))
  const hostOf = ({ record }: Member): DnsInputNode | undefined => hosts.get(record.id)
  // Use the current member state, because the cached address rows may have an outdated count of the peers that suspect
  // the node.
  const isThere = (member: Member): boolean => isAnswering(hostOf(member)?.member ?? member, clusterState)
  const serves = (preferredOwner: Member): boolean =>
    isThere(preferredOwner) &&
    !preferredOwner.record.draining &&
    hostOf(preferredOwner)?.health.includes('healthy') === true
  const answers = (row: DnsInputAddress): boolean => {
    if (row.own !== undefined) return row.homes.some(serves)
    if (row.vipOwners.some(isThere)) return true
    const isMoving = row.vipOwners.length > 0 || nowMs - row.sinceMs < MOVING_MS
    return isMoving && before.has(row.address) && canMove(row, members)
  }
  const stays = (row: DnsInputAddress): boolean =>
    before.has(shownAddress(row)) &&
    [...row.homes, ...(row.gone === undefined ? [] : [row.gone])].some((one) => hostOf(one)?.isReturning === true)
  const listed = addresses.map((row) => ({ address: shownAddress(row), isWell: answers(row) || stays(row) }))
  const hasHealthy = { ipv4: false, ipv6: false }
  for (const { address, isWell } of listed) hasHealthy[familyOf(address)] ||= isWell
  return listed.flatMap(({ address, isWell }) => (isWell || !hasHealthy[familyOf(address)] ? [address] : []))
}

/** Whether the address can fail over to another node. */
function canMove(row: DnsInputAddress, members: readonly Member[]): boolean {
  const segments = segmentsFor(row, row.vipOwners[0] ?? row.gone)
  // The order of the successors does not matter.
  return isClaimed(row) && successors(row, segments, members, () => 0).length > 0
}

function familyOf(address: string): 'ipv4' | 'ipv6' {
  return isIpv6Text(address) ? 'ipv6' : 'ipv4'
}
