/**
 * Decides which node receives one floating IP, as this node's contribution to the sightings in the member records.
 * Pure. Arriving packets outweigh the API, which may confirm a move seconds before it takes effect.
 *
 *   packets arrive here, and the address is expected ──────────────────▶ this node, proven
 *   this node receives, no packets, the API has confirmed a peer ──────▶ that peer, unproven
 *   the API has confirmed this node, and no live node receives ────────▶ this node, unproven
 *
 * Unexpected packets are *stray*. They follow a manual move, but any neighbor can also forge them, so they count only if
 * the address works nowhere else:
 *
 *   this node receives, no packets, a peer has stray packets ──────────▶ that peer, unproven
 *   stray packets arrive here, and the receiver is dead and silent ────▶ this node, proven
 */
import { VERSION_MAX } from '../../../../gossip/checks.ts'
import type { Member, Sighting } from '../../../../gossip/types.ts'
import { present } from '../../../state/claims.ts'
import { floatingIpOf, later, latestSighting } from '../../../state/floating-ips.ts'

/** Packets that arrive this soon after the address has left were already on their way. */
const IN_FLIGHT_MS = 300
/** Time without packets after which the API is believed: three lost probes. It doubles when the API was wrong. */
const QUIET_MS = 600
const QUIET_MAX_MS = 10_000
/** How long packets may still arrive after a move that only the API has confirmed. AWS takes 5 to 6 s. */
const UNPROVEN_MS = 15_000
/** For how long a stray packet is advertised. This also limits the record updates that forged packets cause. */
const STRAY_MS = 3_000
/** For how long packets at the previous receiver can refute a move that the API and packets have shown. */
const REFUTABLE_MS = 2_000

export interface ReceiverInput {
  members: readonly Member[]
  /** Id of the node whose claim the provider has confirmed, if there is one. */
  assignee: string | undefined
  isClaimant: boolean
  /** Whether packets for the address have arrived since the last call. */
  hasArrived: boolean
  /** Whether the network returns this node's arrival probes, so that silence proves that the address has left. */
  hasHairpin: boolean
  /** Whether stray packets count if no live node is the receiver. */
  trustsStrayPackets: boolean
}

export class Receiver {
  readonly #address: string
  readonly #self: string
  readonly #moveTimeoutMs: number
  #sighting: Sighting | undefined
  #isOwnSighting = false
  #changedMs: number
  #arrivedMs: number
  /** The last time at which this node claimed or received the address. */
  #involvedMs = -Infinity
  #quietMs = QUIET_MS
  /** Whether the address has left this node by the API's word, and no packet has proven the move yet. */
  #hasHandedOn = false
  /** When this node abandoned a move whose packets have not arrived since. */
  #abandonedMs = -Infinity
  /** Whether the receiver is a live node that advertises no sighting, as after a reboot. */
  #isReceiverUnaware = false
  /** The last time at which packets arrived although nothing was moving the address here. */
  surprisedMs = -Infinity
  /** Since when a peer has advertised stray packets while this node is the receiver. */
  #contestedMs: number | undefined
  /** Whether only stray packets have made this node the receiver. That gives later ones no credit. */
  #isByStrayPackets = false
  /** Whether this node has yielded without the proof of lost probes. Any packet then brings the address back. */
  #mayHaveYieldedWrongly = false
  /** The peer to whose stray packets this node has yielded in the latest update. */
  yieldedTo: Member | undefined

  constructor(address: string, self: string, moveTimeoutMs: number, saved: Sighting | undefined, nowMs: number) {
    this.#address = address
    this.#self = self
    this.#moveTimeoutMs = moveTimeoutMs
    this.#sighting = saved
    this.#changedMs = nowMs
    this.#arrivedMs = nowMs
  }

  get sighting(): Sighting | undefined {
    return this.#sighting
  }

  get isHere(): boolean {
    return this.#sighting?.receiver === this.#self
  }

  /** Whether this node's record must carry the sighting, even if it has no claim. */
  get isReporter(): boolean {
    return this.#isOwnSighting || this.isHere || this.#isReceiverUnaware
  }

  /** Whether packets arrive here, or may still do so. */
  mayReceive(nowMs: number): boolean {
    const sinceMs = Math.max(this.#abandonedMs, this.#hasHandedOn ? this.#changedMs : -Infinity)
    return this.isHere || nowMs - sinceMs < UNPROVEN_MS
  }

  hasStrayPackets(nowMs: number): boolean {
    return !this.isHere && nowMs - this.surprisedMs < STRAY_MS
  }

  get isContested(): boolean {
    return this.#contestedMs !== undefined
  }

  /** Records that a move to this node may still take effect, although its claim has ended. */
  expect(nowMs: number): void {
    this.#abandonedMs = nowMs
  }

  update(input: ReceiverInput, nowMs: number): void {
    const { members, assignee, isClaimant, hasArrived, trustsStrayPackets } = input
    const latest = later(this.#sighting, latestSighting(this.#address, members))
    if (latest !== this.#sighting) {
      if (this.isHere && !this.#isByStrayPackets) this.#involvedMs = nowMs
      this.#adopt(latest!, false, nowMs)
      if (latest!.isProven && !this.#mayHaveYieldedWrongly) this.#quietMs = QUIET_MS
    }
    this.#isReceiverUnaware = members.some(
      (member) => this.#isLiveReceiver(member) && floatingIpOf(member.record, this.#address)!.sighting === undefined,
    )
    if (isClaimant) this.#isByStrayPackets = false
    if (isClaimant || (this.isHere && !this.#isByStrayPackets)) this.#involvedMs = nowMs
    if (assignee !== undefined || this.isHere) this.#mayHaveYieldedWrongly = false
    const hasLiveReceiver = members.some((member) => this.#isLiveReceiver(member))
    if (hasArrived) this.#arrived(input, nowMs)
    if (this.hasStrayPackets(nowMs) && trustsStrayPackets && !hasLiveReceiver) this.report(this.#self, true, nowMs)
    this.#yieldToStrayPackets(input, nowMs)
    if (assignee === undefined || assignee === this.#sighting?.receiver) return
    if (this.isHere) {
      if (nowMs - this.#arrivedMs >= this.#quietMs) this.report(assignee, false, nowMs)
    } else if (assignee === this.#self && !hasLiveReceiver) {
      this.report(assignee, false, nowMs)
    }
  }

  /** Reports a new receiver, or that no node receives the address. */
  report(receiver: string | undefined, isProven: boolean, nowMs: number): void {
    const known = this.#sighting
    if (known !== undefined && known.receiver === receiver && (known.isProven || !isProven)) return
    const sequence = Math.min(VERSION_MAX, (known?.sequence ?? 0) + 1)
    this.#adopt({ ...(receiver !== undefined && { receiver }), sequence, isProven }, true, nowMs)
  }

  #yieldToStrayPackets({ members, hasHairpin }: ReceiverInput, nowMs: number): void {
    // Without probes, an idle address is silent too, so a peer that can ask the API must do that.
    const contests = ({ self, status, record }: Member): boolean => {
      const entry = floatingIpOf(record, this.#address)
      return !self && status === 'alive' && entry?.hasStrayPackets === true && (hasHairpin || !entry.isReady)
    }
    const peer = this.isHere ? members.find(contests) : undefined
    this.#contestedMs = peer && (this.#contestedMs ?? nowMs)
    const isQuiet = nowMs - Math.max(this.#contestedMs ?? nowMs, this.#arrivedMs) >= this.#quietMs
    this.yieldedTo = isQuiet ? peer : undefined
    if (this.yieldedTo === undefined) return
    this.report(this.yieldedTo.record.id, false, nowMs)
    this.#involvedMs = -Infinity
    this.#mayHaveYieldedWrongly = !hasHairpin
  }

  #arrived({ isClaimant, assignee }: ReceiverInput, nowMs: number): void {
    this.#arrivedMs = nowMs
    if (!this.isHere && !isClaimant && nowMs - this.#changedMs < IN_FLIGHT_MS) return
    const isSettled =
      this.#sighting?.isProven === true &&
      this.#sighting.receiver === assignee &&
      nowMs - this.#changedMs >= REFUTABLE_MS
    const mayReturn = this.#mayHaveYieldedWrongly || (!isSettled && nowMs - this.#involvedMs < this.#moveTimeoutMs)
    if (!isClaimant && !mayReturn && !this.mayReceive(nowMs)) {
      this.surprisedMs = nowMs
      return
    }
    if (this.#hasHandedOn || this.#mayHaveYieldedWrongly) this.#quietMs = Math.min(QUIET_MAX_MS, 2 * this.#quietMs)
    this.#abandonedMs = -Infinity
    this.report(this.#self, true, nowMs)
  }

  #adopt(sighting: Sighting, isOwn: boolean, nowMs: number): void {
    if (!this.isHere) this.#isByStrayPackets = this.hasStrayPackets(nowMs)
    this.#hasHandedOn = !sighting.isProven && sighting.receiver !== this.#self && this.mayReceive(nowMs)
    if (sighting.receiver !== this.#sighting?.receiver) this.#changedMs = nowMs
    this.#sighting = sighting
    this.#isOwnSighting = isOwn
  }

  #isLiveReceiver(member: Member): boolean {
    const { record } = member
    return (
      record.id === this.#sighting?.receiver && present(member) && floatingIpOf(record, this.#address) !== undefined
    )
  }
}
