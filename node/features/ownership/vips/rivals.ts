/**
 * Decides which of two owners keeps a VIP if the router hears both sides of a partition. An unreachable peer on the VIP's
 * segment is a rival: it may be alive and announce the VIP too. The weaker side leaves the periodic announcements to the
 * stronger one. Between equal sides, the newer claim wins. Pure.
 */
import { isDeepStrictEqual } from 'node:util'
import type { Member } from '../../../../gossip/types.ts'
import { coverageOf } from '../../../routing/backends.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { ClaimState } from '../../../state/inputs.ts'
import { shareOf, votersOf } from '../../../state/quorum.ts'
import { changeAt, type ServiceState } from '../../../state/service-state.ts'
import { present } from '../../../state/claims.ts'
import type { FailoverActions, FailoverInput, Side } from './failover-actions.ts'

/** Time after a peer's death in which it may claim a VIP and send its initial announcements. They are not contested. */
const TAKEOVER_MS = 7_000
/** A peer's claim arrives within this time of its return. */
const RETURN_MS = 3_000
const YIELD_MS = 1_000
/**
 * A peer may have missed the health changes of this time before its death verdict, which takes a last survivor about
 * 6 s. If the peer did receive them, both sides yield, which is safer than two winners.
 */
const UNREPORTED_MS = 8_000

/**
 * Compares this node's side with the dead nodes: by whether they serve at all, by size, and then by their services.
 * @param sawLeave whether a peer still lists this node as `left`
 */
export function sideOf(clusterState: ClusterState, address: string, sawLeave: (peer: Member) => boolean): Side {
  const coverage = coverageOf(
    clusterState,
    address,
    (node, others, state) => !isRecoveryUnknown(node, others, state, address),
  )
  if (coverage === 'none' || coverage === 'only') return coverage === 'only' ? 'stronger' : 'weaker'
  const voters = votersOf(clusterState.members)
  const share = shareOf(voters, present)
  if (share !== 'half') return share === 'majority' ? 'stronger' : 'weaker'
  // Without this node's vote, the other half counts itself as a majority.
  if (voters.every((one) => present(one) || sawLeave(one))) return 'weaker'
  return ({ more: 'stronger', comparable: 'equal', fewer: 'weaker' } as const)[coverage]
}

/**
 * Whether the other side last saw a node's server as unhealthy. That side then acts as the stronger one for the whole
 * partition, so this side must not count the recovery. A service that fails closed is exempt, because its recovery may
 * be a promotion, which ends the service on the other side.
 */
function isRecoveryUnknown(node: Member, others: readonly Member[], state: ServiceState, address: string): boolean {
  const change = changeAt(state, address, node.record.id)
  if (change === undefined || state.group.selection?.failsClosed === true) return false
  // A peer that this daemon has never met knows only the health from before the daemon's start.
  const lostMs = Math.max(
    ...others.map(({ metAt, statusSinceMs }) => (metAt === undefined ? -Infinity : statusSinceMs)),
  )
  return change.failedMs < lostMs && lostMs - UNREPORTED_MS < change.sinceMs
}

export interface ContestedClaim {
  readonly segment: string
  readonly sinceMs: number
  readonly paused: boolean
  /** Whether the claim has ever been paused and resumed. */
  hasResumed: boolean
  /** Id of the previous owner, until it is reachable again. */
  displaced: string | undefined
  /** The peers from which this node's announcements take the clients back, and until when their claims lose. */
  readonly overruled: Map<string, number>
}

export class Rivals {
  /** Incremented whenever `current` changes. */
  version = 0
  current: ClaimState['rivals']
  readonly #actions: FailoverActions
  /** Until this time, peers that have returned stay rivals, so that the weaker side does not contest their claims. */
  #yieldsUntilMs = -Infinity

  constructor(actions: FailoverActions) {
    this.#actions = actions
  }

  follow(claims: ReadonlyMap<string, ContestedClaim>, input: FailoverInput, nowMs: number): void {
    const lost = input.members.filter(({ status }) => status === 'suspect' || status === 'dead')
    const [addresses, late, macs] = [new Set<string>(), new Set<string>(), new Set<string>()]
    let isWeaker = false
    for (const [address, claim] of claims) {
      const macOf = ({ record }: Member) => record.attachments.find(({ segment }) => segment === claim.segment)?.mac
      if (!lost.some(({ record }) => record.id === claim.displaced)) claim.displaced = undefined
      for (const [id, untilMs] of claim.overruled) {
        if (nowMs >= untilMs || claim.paused) claim.overruled.delete(id)
        else claim.overruled.set(id, Math.min(untilMs, nowMs + RETURN_MS))
      }
      const near = lost.filter(macOf)
      // Where hooks move the VIPs, announcements take nothing back.
      const side = near.length === 0 || input.isHooked ? 'equal' : input.sideOf(address)
      isWeaker ||= side === 'weaker'
      for (const peer of near.filter((one) => this.#isRival(one, claim, side, nowMs))) {
        addresses.add(address)
        // This node was away, so the peer may already announce the VIP periodically.
        if (claim.hasResumed) late.add(address)
        macs.add(macOf(peer)!)
      }
    }
    this.#yieldsUntilMs = isWeaker ? Infinity : Math.min(this.#yieldsUntilMs, nowMs + YIELD_MS)
    if (!isWeaker && nowMs < this.#yieldsUntilMs) return this.#actions.wake(this.#yieldsUntilMs)
    const rivals = addresses.size === 0 ? undefined : { addresses: [...addresses], late: [...late], macs: [...macs] }
    if (isDeepStrictEqual(rivals, this.current)) return
    this.current = rivals
    this.version++
  }

  #isRival(
    { record: { id }, status, statusSinceMs }: Member,
    claim: ContestedClaim,
    side: Side,
    nowMs: number,
  ): boolean {
    if (id === claim.displaced) return side === 'weaker'
    if (side !== 'stronger' || status !== 'dead') return true
    if (nowMs < statusSinceMs + TAKEOVER_MS) {
      this.#actions.wake(statusSinceMs + TAKEOVER_MS)
      return true
    }
    if (!claim.paused && claim.sinceMs < statusSinceMs) claim.overruled.set(id, Infinity)
    return false
  }
}
