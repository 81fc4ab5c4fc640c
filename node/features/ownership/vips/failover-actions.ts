/** Inputs and output actions of the VIP failover state machine in failover.ts. */
import type { Member } from '../../../../gossip/types.ts'
import type { SegmentLink } from '../../../host/links/own-links.ts'
import type { Coverage } from '../../../routing/backends.ts'
import type { AddressWatch } from '../../reachability/address-watch.ts'
import type { Service } from '../../../state/services/service.ts'
import type { PreviousVipOwner, Vip } from '../../../state/claims.ts'

/** What this node knows about its own ability to serve a VIP. */
export interface Ability {
  /** Whether the clients' network has been seen to reach this node since this time. If not, it is tested now. */
  isReached: (address: string, sinceMs: number) => boolean
  /** Whether this node has had no fault for long enough to take the VIP from an owner that reports none. */
  isProven: (address: string) => boolean
  /** Whether this node reaches a healthy backend node of any service at the VIP. */
  hasBackend: (address: string) => boolean
  /** Whether this node can forward packets to a peer. */
  hasPathTo: (id: string) => boolean
  coverageOf: (address: string) => Coverage
  /** Time of the latest TCP handshake of a client that has entered here. */
  handshakeMs: (address: string) => number
}

export interface FailoverInput extends Ability {
  members: readonly Member[]
  vips: readonly Vip[]
  links: readonly SegmentLink[]
  /** The services that a VIP's owner must enforce (../../../state/enforcement.ts). */
  enforced: readonly Service[]
  /** Whether this node's datapath can enforce them. */
  canEnforce: boolean
  /** Whether this node may claim VIPs: its host is set up and it is not draining. */
  serving: boolean
  /** Whether this node is ready but drained by the operator. It then claims only VIPs that no other node can take. */
  drained: boolean
  isStale: boolean
  /** See `ClusterState`. The defaults are those of a node that has met its peers. */
  mayAnnounce?: boolean
  isUnjoined?: boolean
  /** Whether an announce hook moves the VIPs. If so, ARP may not show which node has a VIP. */
  isHooked: boolean
  hasMasterHook: boolean
  watch: Pick<AddressWatch, 'viewOf' | 'answerOf'>
  /** Time since the last gossip exchange with any peer; Infinity if there was none. */
  lastExchangeAgeMs: number
  /** Whether the flow sync requested for a VIP has finished or timed out. */
  isPulled: (address: string) => boolean
  /** Like `isPulled`, but false for as long as any live peer's flows are still being pulled. */
  isPulledFromAll: (address: string) => boolean
}

/** An ARP probe that verifies a claim. `target` is the VIP or an address of the claimant's host. */
export interface ClaimProbe {
  address: string
  claimant: string
  target: string
}

export type FailoverAction =
  /** Sends an ARP probe for a VIP, with sender address 0.0.0.0. */
  | { do: 'probe'; address: string; segment: string; waitMs: number }
  /** Sends an ARP probe to verify a peer's claim, for the VIP or for the claimant's own address. */
  | ({ do: 'question'; segment: string; waitMs: number } & ClaimProbe)
  | { do: 'pull'; address: string; epoch: number; previous: PreviousVipOwner | undefined }
  | { do: 'end-pull'; address: string }
  | { do: 'release'; address: string; epoch: number; from: string }
  | { do: 'hook'; hook: 'announce' | 'release'; address: string; epoch: number; reason: string }
  | { do: 'tell'; event: FailoverEvent }

export interface FailoverEvent {
  type: 'claimed' | 'lost' | 'released' | 'given-up' | 'not-claimed' | 'unverified' | 'lapsed' | 'resumed'
  address?: string
  /** Name of the peer involved. */
  member?: string
  epoch?: number
  why: string
}

/** Interval between evaluations while an operation is in progress, ms. */
export const ACTION_STEP_MS = 20

/** Collects the actions of an evaluation and the time at which the next evaluation is due. */
export class FailoverActions {
  /** Deadline for the next evaluation; Infinity if none is needed until the input changes. */
  wakeMs = Infinity
  /**
   * Due time for routine work. Such work gets no timer of its own and waits for the next control loop round, because
   * extra wakeups are expensive in a large cluster.
   */
  routineMs = Infinity
  #list: FailoverAction[] = []

  add(action: FailoverAction): void {
    this.#list.push(action)
  }

  report(event: FailoverEvent): void {
    this.#list.push({ do: 'tell', event })
  }

  wake(atMs: number): void {
    this.wakeMs = Math.min(this.wakeMs, atMs)
  }

  wakeByRound(atMs: number): void {
    this.routineMs = Math.min(this.routineMs, atMs)
  }

  /** Schedules the next evaluation shortly, because an operation is in progress. */
  wakeSoon(nowMs: number): void {
    this.wake(nowMs + ACTION_STEP_MS)
  }

  take(): FailoverAction[] {
    const list = this.#list
    this.#list = []
    return list
  }
}

/** Whether two inputs are equal, ignoring time and loads. */
export function isSameInput(before: FailoverInput, now: FailoverInput): boolean {
  return (
    before.serving === now.serving &&
    before.drained === now.drained &&
    before.isHooked === now.isHooked &&
    before.links === now.links &&
    before.enforced === now.enforced &&
    before.canEnforce === now.canEnforce &&
    before.members.length === now.members.length &&
    before.vips.length === now.vips.length &&
    before.vips.every((vip, i) => vip === now.vips[i] || isSameVip(vip, now.vips[i]!)) &&
    before.members.every((member, i) => isSameMember(member, now.members[i]!))
  )
}

/** The list of VIPs is rebuilt whenever any service changes. */
function isSameVip({ address, preferredOwners }: Vip, now: Vip): boolean {
  const isSameOwner = (preferredOwner: Member, i: number): boolean =>
    isSameMember(preferredOwner, now.preferredOwners[i]!)
  return (
    address === now.address &&
    preferredOwners.length === now.preferredOwners.length &&
    preferredOwners.every(isSameOwner)
  )
}

function isSameMember(before: Member, now: Member): boolean {
  return before.record === now.record && before.status === now.status && before.metAt === now.metAt
}
