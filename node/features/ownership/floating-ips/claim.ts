/**
 * This node's claim to one floating IP. Every step follows a fresh read of the assignment, which also proves that this
 * node is not isolated. takeover.ts says what a read permits. Pure.
 *
 *   no owner, or the owner yields ─▶ wait for this node's turn ─▶ read ─▶ claim ─▶ assign ─▶ read ─▶ assigned
 *   packets arrive unexpectedly ───▶ read ─▶ claim, if the address is assigned to this node
 *   owner ─▶ read periodically, and when packets stop arriving ─▶ keep, assign again, or release
 */
import { VERSION_MAX } from '../../../../gossip/checks.ts'
import type { Member } from '../../../../gossip/types.ts'
import { reasonText, type ClaimReason } from '../vips/own-claims.ts'
import { NodeError } from '../../../base/errors.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import { backOffMs } from '../../../host/provider-api/retry.ts'
import { outranks, previousOf, type Claimants, type PreviousVipOwner } from '../../../state/claims.ts'
import { FITNESS, fitnessOf, isFitter } from '../../../state/fitness.ts'
import { floatingIpOf } from '../../../state/floating-ips.ts'
import { rendezvous } from '../../../state/name-hashes.ts'
import { candidatesFor, TURN_MS, yieldsTo } from './candidates.ts'
import type { FloatingUplink } from '../../reachability/floating-uplink.ts'
import type { MoveRetries } from './move-retries.ts'
import type { MoveTimer } from './move-timer.ts'
import type { Failure, Reading } from './provider-calls.ts'
import type { Receiver } from './receiver.ts'
import type { TakeoverInput, Takeovers, Verdict } from './takeover.ts'

/** Maximum age of a read that a claim or a move may rely on. */
const FRESH_MS = 1_000
/** Time for a claim to spread before the move, if another candidate may have claimed too. */
const SPREAD_MS = 500
/** When a partition heals, a peer's claim can arrive before it has refuted its death. This is the time for that. */
const REFUTATION_MS = 5_000
/** When the API or a first peer answers again, the owner's network may be back too. The owner gets this long to show it. */
const RECONNECT_MS = 3_000
/** Failed moves after which the address is left to a peer, and for how long. */
const ATTEMPTS_MAX = 3
const GIVEN_UP_MS = 60_000
/** Longest pause between two attempts to move: if all nodes would fail alike, and otherwise. */
const SHARED_RETRY_MAX_MS = 8_000
const RETRY_MAX_MS = 60_000
/** Longest pause between the reads that unexpected packets cause. */
const SURPRISE_MAX_MS = 600_000

export interface Held {
  epoch: number
  sinceMs: number
  previous: PreviousVipOwner | undefined
  /** Whether the latest read showed the address on this node's server. */
  isAssigned: boolean
  /** Whether packets arrived here at the last update. */
  wasHere: boolean
  /** Aborts the running API call. */
  call: AbortController | undefined
  /** The server that the move takes the address from. */
  from: string | undefined
  attempts: number
  /** Earliest time of the next attempt. */
  retryMs: number
  /** The next step needs a read that starts at or after this time. Infinity if the periodic reads are enough. */
  readDueMs: number
  judged: Reading | undefined
}

export interface ClaimParts {
  address: string
  receiver: Receiver
  takeovers: Takeovers
  timer: MoveTimer
  path: FloatingUplink
  retries: MoveRetries
  assign: (signal: AbortSignal, isRepair?: boolean) => Promise<Failure | undefined>
  record: (event: RecordedEvent, level?: 'warn') => void
  /** Called when an API call has ended. */
  changed: () => void
  nowMs: () => number
}

export interface ClaimInput extends TakeoverInput {
  claimants: Claimants
  reading: Reading | undefined
  /** Whether reads have been failing or hanging for seconds. */
  isApiLost: boolean
  /** False while this node holds another address that has the same anchor. */
  hasFreeAnchor: boolean
}

export class FloatingIpClaim {
  readonly #parts: ClaimParts
  held: Held | undefined
  /** The next step needs a read that starts at or after this time. */
  readDueMs = Infinity
  /** Number of candidates ahead of this node, while the address needs a new owner. */
  place: number | undefined
  /** Why the address cannot move to this node, or why this node leaves it where it is. */
  problem: string | undefined
  #givenUpUntilMs = -Infinity
  /** The last time at which no candidate was allowed to take the address. The turns start afterwards. */
  #blockedMs = -Infinity
  /** When this node last had no live peer. */
  #aloneMs = -Infinity
  /** The last time at which the address was left to a node beyond a partition, and the last claim known then. */
  #partitioned: { atMs: number; epoch?: number | undefined } = { atMs: -Infinity }
  /** Why the address needs a new owner, and since when. */
  #need: { key: string; sinceMs: number } | undefined
  /** Since when a draining owner has been waiting for the address to arrive. */
  #arrivingMs: number | undefined
  #surprise = { dueMs: -Infinity, count: 0 }
  #epochMax: number

  /** @param epoch the previous daemon's claim, or 0 */
  constructor(parts: ClaimParts, epoch: number) {
    this.#parts = parts
    this.#epochMax = epoch
    if (epoch > 0) this.held = heldSince(epoch, undefined, parts.nowMs())
    if (epoch > 0 && !parts.receiver.isHere) parts.timer.start(parts.nowMs())
  }

  hasGivenUp(nowMs: number): boolean {
    return nowMs < this.#givenUpUntilMs
  }

  update(input: ClaimInput): void {
    const { address, takeovers, path, receiver } = this.#parts
    const { claimants, self, isActive, nowMs } = input
    const { first } = claimants
    if (input.members.every((member) => member.self || member.status !== 'alive')) this.#aloneMs = nowMs
    this.#epochMax = Math.max(this.#epochMax, claimants.epochMax)
    takeovers.see(input, this.held ? self : first?.member, this.held !== undefined && (path.isCutOff || !isActive))
    if (this.held !== undefined && receiver.yieldedTo !== undefined)
      this.#release(`its packets arrive at ${receiver.yieldedTo.record.name}`, receiver.yieldedTo)
    if (this.held !== undefined && first !== undefined) {
      const [theirs, ours] = [first.member.record, self.record]
      if (outranks(address, { epoch: first.epoch, id: theirs.id }, { ...this.held, id: ours.id }, rendezvous))
        this.#release(`${theirs.name} has a higher-ranking claim (epoch ${first.epoch})`, first.member)
    }
    this.readDueMs = Infinity
    this.place = undefined
    if (isActive && this.held === undefined) this.#consider(input, nowMs)
    if (isActive && this.held !== undefined) this.#keep(this.held, input, nowMs)
  }

  #consider(input: ClaimInput, nowMs: number): void {
    const { address, receiver } = this.#parts
    const { claimants, members, self, reading } = input
    const owner = claimants.first?.member
    if (owner !== undefined && !yieldsTo(owner.record, self.record, address)) {
      this.#need = this.#arrivingMs = undefined
      this.#partitioned.atMs = -Infinity
      if (!this.hasGivenUp(nowMs)) this.problem = undefined
      this.#adoptIfAssigned(owner, input, nowMs)
      return
    }
    const isUnfit = owner !== undefined && isFitter(self.record, owner.record, address)
    const isCutOff = isUnfit && fitnessOf(owner.record, address) === FITNESS.cutOff
    // A draining owner finishes its own move first. Otherwise the address could land there after it has stopped.
    const isArriving = owner !== undefined && !isCutOff && receiver.sighting?.receiver !== owner.record.id
    if (!isArriving) this.#arrivingMs = undefined
    else if (nowMs - (this.#arrivingMs ??= nowMs) < this.#parts.timer.timeoutMs) return
    const line = candidatesFor(address, members, owner === undefined ? receiver.sighting?.receiver : undefined)
    const place = line.findIndex((member) => member.self)
    if (place < 0) return
    this.place = place
    const key = owner?.record.id ?? `after ${receiver.sighting?.receiver}`
    if (this.#need?.key !== key) this.#need = { key, sinceMs: nowMs }
    const verdict = this.#verdict(input)
    // After a reboot, only the API shows that the address is here. Its clients fail until this node claims it.
    // A draining receiver serves without a claim, and must not fetch back an address that has just left it.
    const isHere = receiver.isHere ? !self.record.draining : verdict?.do === 'keep'
    const isAdopting = isHere && owner === undefined
    const waitMs = isAdopting ? 0 : place * TURN_MS
    const startMs = this.#need.sinceMs
    this.readDueMs = Math.min(startMs + waitMs, this.#surpriseDueMs(reading))
    const mayShareOutage = isCutOff || (owner === undefined && line.length === 1)
    if (mayShareOutage && input.isApiLost && nowMs - this.#need.sinceMs >= RECONNECT_MS)
      this.#blockedMs = nowMs + RECONNECT_MS
    if (isCutOff) this.#blockedMs = Math.max(this.#blockedMs, this.#aloneMs + RECONNECT_MS)
    if (verdict === undefined || reading!.startedMs < this.#need.sinceMs) return
    const isFresh = nowMs - reading!.endedMs <= FRESH_MS
    if (verdict.do === 'wait' || verdict.do === 'leave') {
      this.#blockedMs = nowMs
      this.#setProblem(verdict.why)
      if (verdict.do === 'leave' && verdict.holder?.status === 'dead')
        this.#partitioned = { atMs: nowMs, epoch: claimants.gone?.epoch }
      if (verdict.do === 'leave' && owner === undefined && isFresh)
        receiver.report(verdict.holder?.record.id, false, nowMs)
      return
    }
    const isNewClaim = claimants.gone !== undefined && claimants.gone.epoch !== this.#partitioned.epoch
    const refutedMs = isNewClaim ? this.#partitioned.atMs + REFUTATION_MS : -Infinity
    const isDue = nowMs >= Math.max(startMs, this.#blockedMs, refutedMs) + waitMs
    if (verdict.do === 'take' && !(isDue && input.hasFreeAnchor && !this.hasGivenUp(nowMs))) return
    // The provider may not show the move of a restarting owner yet.
    const gone = owner === undefined ? claimants.gone?.member : undefined
    if (gone !== undefined && this.#resumesMove(gone, input)) this.#blockedMs = nowMs
    else if (!isFresh) this.readDueMs = nowMs
    else {
      const last = owner ?? claimants.gone?.member
      const previous = last && previousOf(last, owner === undefined ? last.status : 'drained')
      const reason: ClaimReason = owner === undefined ? 'took-over' : 'drained'
      const fault = isCutOff ? 'clients cannot reach' : 'reaches no backend node'
      const taken =
        previous && (isUnfit ? `failover from ${previous.name}, which ${fault}` : reasonText(reason, previous))
      const why = verdict.do === 'keep' ? ADOPTED : (taken ?? UNOWNED)
      const isUncontested = place === 0 && line.every(({ record }) => floatingIpOf(record, address)!.isReady)
      this.#claim(previous, why, nowMs).retryMs = isUncontested ? nowMs : nowMs + SPREAD_MS
    }
  }

  /** Whether an owner has begun a planned restart before its move was confirmed. Its next daemon keeps the claim. */
  #resumesMove(owner: Member, { isRestarting }: ClaimInput): boolean {
    const { record } = owner
    return (
      record.restartLeaseMs > 0 &&
      isRestarting(owner) &&
      floatingIpOf(record, this.#parts.address)?.isAssigned === false
    )
  }

  /** Follows an assignment to this node that somebody else has made, without waiting for the owner's next read. */
  #adoptIfAssigned(owner: Member, input: ClaimInput, nowMs: number): void {
    const { address, receiver } = this.#parts
    const { reading } = input
    // During the owner's move, the provider still shows the server that the address is leaving.
    if (!floatingIpOf(owner.record, address)!.isAssigned) return
    this.readDueMs = this.#surpriseDueMs(reading)
    if (this.#verdict(input)?.do !== 'keep' || nowMs - reading!.endedMs > FRESH_MS) return
    if (reading!.startedMs - receiver.surprisedMs > FRESH_MS) return
    this.#claim(previousOf(owner, 'drained'), ADOPTED, nowMs)
    receiver.report(input.self.record.id, true, nowMs)
  }

  /** Returns when to read because of unexpected packets. Each read that finds no move doubles the pause. */
  #surpriseDueMs(reading: Reading | undefined): number {
    const { surprisedMs } = this.#parts.receiver
    const { dueMs, count } = this.#surprise
    const readMs = reading?.startedMs ?? -Infinity
    if (readMs < dueMs) return dueMs
    if (surprisedMs <= readMs + (count === 0 ? 0 : backOffMs(count, SURPRISE_MAX_MS))) return Infinity
    this.#surprise = { dueMs: surprisedMs, count: surprisedMs - dueMs > 2 * SURPRISE_MAX_MS ? 1 : count + 1 }
    return surprisedMs
  }

  #keep(held: Held, input: ClaimInput, nowMs: number): void {
    const { receiver, takeovers, path, retries } = this.#parts
    const { reading } = input
    if (held.call !== undefined) return
    const isHere = receiver.isHere && !path.areProbesLost
    if ((held.wasHere && !isHere) || (retries.isDue && this.#verdict(input) !== undefined))
      held.readDueMs = Math.min(held.readDueMs, nowMs)
    held.wasHere = isHere
    this.readDueMs = held.readDueMs
    const isDue = held.readDueMs === Infinity || (reading?.startedMs ?? -Infinity) >= held.readDueMs
    if (reading === held.judged || !isDue) return
    held.judged = reading
    this.readDueMs = held.readDueMs = Infinity
    const verdict = this.#verdict(input)
    if (verdict === undefined) return
    held.isAssigned = verdict.do === 'keep'
    if (verdict.do === 'keep') {
      takeovers.confirmed(held.from, input.members)
      Object.assign(held, { from: undefined, attempts: 0 })
      this.problem = undefined
      if (retries.isDue) void this.#assignAgain(held, input)
    } else if (verdict.do === 'take') this.#move(held, input, nowMs)
    else if (verdict.do === 'wait' && verdict.holder === undefined) this.#setProblem(verdict.why)
    else {
      const { holder, why } = verdict
      this.#release(`the address is assigned to ${holder?.record.name ?? 'another server'}`, holder)
      this.#setProblem(why)
      receiver.report(holder?.record.id, false, nowMs)
    }
  }

  #move(held: Held, { reading, members }: ClaimInput, nowMs: number): void {
    const { address, receiver, timer } = this.#parts
    // The provider may show a finished move late, so an attempt has failed only if the read after the pause says so.
    if (nowMs < held.retryMs || nowMs - reading!.endedMs > FRESH_MS) {
      this.readDueMs = held.readDueMs = Math.max(nowMs, held.retryMs)
      return
    }
    if (held.attempts > 0 && this.problem === undefined)
      this.#setProblem('the provider accepted the move, but did not apply it')
    const isReady = ({ self, record }: Member): boolean => !self && floatingIpOf(record, address)!.isReady
    if (held.attempts >= ATTEMPTS_MAX && candidatesFor(address, members).some(isReady)) {
      this.#givenUpUntilMs = nowMs + GIVEN_UP_MS
      this.#release(`${held.attempts} attempts to move the address have failed`, undefined)
      return
    }
    held.from = serverOf(reading!, address)
    // Somebody has taken the address from this node.
    if (receiver.isHere && held.attempts === 0) receiver.report(undefined, false, nowMs)
    timer.start(nowMs)
    void this.#assign(held)
  }

  async #assign(held: Held): Promise<void> {
    const { assign, changed } = this.#parts
    held.call = new AbortController()
    const failure = await assign(held.call.signal)
    if (this.held === held) this.#moved(held, failure)
    changed()
  }

  /** Repeats a move that the provider has confirmed, but that brings no packets. */
  async #assignAgain(held: Held, { members }: ClaimInput): Promise<void> {
    const { address, assign, changed, record, path, receiver, retries, timer, nowMs } = this.#parts
    const isSuccessor = (one: Member): boolean => !one.self && fitnessOf(one.record, address) !== FITNESS.cutOff
    if (!retries.begin(candidatesFor(address, members).some(isSuccessor))) return
    record(
      { type: 'move-failed', address, why: 'it is assigned to this node, but no packets arrive; assigning it again' },
      'warn',
    )
    const startedMs = nowMs()
    timer.probe(startedMs)
    held.call = new AbortController()
    // A repair could interrupt clients that still arrive, such as those of the previous receiver.
    const failure = await assign(held.call.signal, path.missesClients && receiver.isHere)
    held.call = undefined
    // A repair that fails halfway leaves the address unassigned.
    if (failure !== undefined) held.readDueMs = nowMs()
    retries.ended(nowMs() - startedMs)
    if (this.held === held) this.#setProblem(failure?.why)
    changed()
  }

  #moved(held: Held, failure: Failure | undefined): void {
    const nowMs = this.#parts.nowMs()
    held.call = undefined
    if (failure === undefined) this.problem = undefined
    else this.#setProblem(failure.why)
    if (failure?.isShared === true) {
      held.retryMs = nowMs + Math.min(SHARED_RETRY_MAX_MS, Math.max(FRESH_MS, (nowMs - held.sinceMs) / 8))
    } else held.retryMs = nowMs + backOffMs(++held.attempts, RETRY_MAX_MS)
    held.readDueMs = failure === undefined ? nowMs : held.retryMs
  }

  #verdict(input: ClaimInput): Verdict | undefined {
    const { address, takeovers } = this.#parts
    const assignment = input.reading?.byAddress.get(address)
    return assignment === undefined || assignment instanceof NodeError
      ? undefined
      : takeovers.verdict(assignment.server, input)
  }

  #claim(previous: PreviousVipOwner | undefined, why: string, nowMs: number): Held {
    const { address, record, timer } = this.#parts
    timer.lastMs = undefined
    timer.probe(nowMs)
    const epoch = (this.#epochMax = Math.min(VERSION_MAX, this.#epochMax + 1))
    this.#need = undefined
    this.#surprise.count = 0
    this.problem = undefined
    record({ type: 'claimed', address, ...(previous && { member: previous.name }), epoch, why })
    return (this.held = { ...heldSince(epoch, previous, nowMs), readDueMs: Infinity })
  }

  #release(why: string, to: Member | undefined): void {
    const { address, receiver, record, timer, nowMs } = this.#parts
    // The provider carries out this node's move even if a peer has requested another since.
    if (to !== undefined && timer.isUnproven) receiver.expect(nowMs())
    timer.cancel()
    const { epoch, call } = this.held!
    call?.abort()
    this.held = undefined
    record({ type: 'released', address, ...(to && { member: to.record.name }), epoch, why })
  }

  #setProblem(why: string | undefined): void {
    const { address, record } = this.#parts
    if (why !== undefined && why !== this.problem) record({ type: 'move-failed', address, why }, 'warn')
    this.problem = why
  }
}

const ADOPTED = 'the address is assigned to this node'
const UNOWNED = 'the address is assigned to no live node'

function heldSince(epoch: number, previous: PreviousVipOwner | undefined, nowMs: number): Held {
  const move = { wasHere: false, call: undefined, from: undefined, attempts: 0, retryMs: nowMs }
  return { epoch, sinceMs: nowMs, previous, isAssigned: false, ...move, readDueMs: nowMs, judged: undefined }
}

function serverOf({ byAddress }: Reading, address: string): string | undefined {
  const assignment = byAddress.get(address)
  return assignment instanceof NodeError ? undefined : assignment?.server
}
