/**
 * The member list. Merges received records and status updates, and emits membership events. Status transitions of other
 * members are in member-status.ts. This node's reaction to gossip about itself is in own-member.ts.
 */
import { setNewest } from '../../system/bounded-map.ts'
import { TokenBuckets } from '../../system/token-bucket.ts'
import { isGenuine } from './accusations.ts'
import type { GossipConfig } from '../config.ts'
import { isSignedBy, type RecordReader, type ParsedRecord, type SignedRecord } from './member-record.ts'
import type { Signer, Verifier } from './identity.ts'
import { shortId, type Delta, type StatusUpdate } from './messages.ts'
import { Overlay } from './overlay.ts'
import { type OwnMember, Refutation } from './own-member.ts'
import { MemberTable, isPresent, toMember, type AdmitVerdict, type MemberState } from './member-table.ts'
import type { ForgetReason, Member, MemberRecord, MembershipEvent, OwnRecord } from '../types.ts'
import type { Awareness, StallDetector } from './local-health.ts'
import { type AccusationResult, MemberStatuses, type StatusActions, Suspicions } from './member-status.ts'
import type { CoreCounters } from '../counters.ts'

/** A message with more records than this is treated as bulk reconciliation, and its records are not rebroadcast. */
const BROADCAST_RECORDS_MAX = 16

const ACCUSATION_COUNTERS: Readonly<Record<AccusationResult, keyof CoreCounters>> = {
  taken: 'accusationsTaken',
  known: 'accusationsKnown',
  stranger: 'accusationsFromStrangers',
  outdated: 'accusationsOutdated',
  forged: 'accusationsForged',
  replay: 'accusationsReplayed',
  'too many': 'accusationsTooMany',
}

/** Callbacks for the roster's side effects. */
interface RosterActions extends Pick<StatusActions, 'broadcast' | 'warn'> {
  emit(event: MembershipEvent): void
  /**
   * Sends a member its own last known record and an update that declares this incarnation dead. The member responds by
   * raising its incarnation above both.
   */
  contradict(id: string, incarnation: number, last: SignedRecord): void
  /** Probes a member immediately. */
  probe(id: string, nowMs: number): void
  /**
   * Reports a peer that sent an invalid signature. Members verify signatures before relaying, so the peer is malicious
   * and must be disconnected.
   */
  forged(from: string): void
}

interface RosterParts {
  config: GossipConfig
  signer: Signer
  verify: Verifier
  readRecord: RecordReader
  admits: (id: string) => boolean
  /** Records of members that `forget` removed in an earlier run. */
  dismissed: readonly SignedRecord[]
  own: OwnMember
  awareness: Awareness
  stallDetector: StallDetector
  counters: CoreCounters
  actions: RosterActions
}

interface Dismissed {
  /** Records up to this incarnation are ignored. -1 if the member was removed in an earlier run of this node. */
  incarnation: number
  /** Last record of the member. */
  signed: SignedRecord
}

export class Roster {
  readonly own: OwnMember
  readonly table: MemberTable
  readonly suspicions: Suspicions
  readonly overlay: Overlay
  readonly statuses: MemberStatuses
  readonly refutation: Refutation
  readonly #parts: RosterParts
  readonly #config: GossipConfig
  readonly #counters: CoreCounters
  readonly #actions: RosterActions
  #byName: MemberState[] | undefined
  /** Signature verifications per sender, which take 0.1 ms each. Skipped items are sent again in a later exchange. */
  readonly #limits: TokenBuckets
  /**
   * Observed remote addresses of connected peers, by id. The latest address is first, followed by earlier ones that the
   * peer also advertises.
   */
  readonly #metAt = new Map<string, readonly string[]>()
  /** Members removed by `forget`, by id. */
  readonly #dismissed = new Map<string, Dismissed>()

  constructor(parts: RosterParts) {
    const { config, own, verify, counters, actions } = parts
    this.own = own
    this.table = new MemberTable(own.state, config.membersMax, verify)
    this.suspicions = new Suspicions(config, this.table, verify)
    this.overlay = new Overlay(own.state.id, this.table.present, config)
    this.#parts = parts
    this.#config = config
    this.#counters = counters
    this.#actions = actions
    this.#limits = new TokenBuckets(config.signaturesPerSecondMax, 2 * config.membersMax)
    const { table, suspicions, overlay } = this
    this.statuses = new MemberStatuses({
      ...parts,
      table,
      suspicions,
      overlay,
      actions: {
        changed: (state, from, nowMs) => actions.emit({ type: 'status', member: this.#member(state, nowMs), from }),
        forget: (state, reason) => this.#forget(state, reason),
        broadcast: actions.broadcast,
        warn: actions.warn,
      },
    })
    this.refutation = new Refutation({
      ...parts,
      changed: (nowMs) => this.#ownChanged(nowMs),
      duplicateId: (address) => actions.emit({ type: 'twin', address }),
    })
    for (const signed of parts.dismissed) {
      const reading = parts.readRecord(signed)
      if (reading.ok) this.#note(reading.parsed.record.id, { incarnation: -1, signed: reading.signed })
    }
  }

  get hasLeft(): boolean {
    return this.own.state.status === 'left'
  }

  /** Members, ordered by name, then id. */
  members(nowMs: number): Member[] {
    this.#byName ??= this.table.all.toSorted(
      (a, b) => compareText(a.record.name, b.record.name) || compareText(a.id, b.id),
    )
    return this.#byName.map((state) => this.#member(state, nowMs))
  }

  /** Calls `see` for each member, in no particular order. */
  each(nowMs: number, see: (member: Member) => void): void {
    for (const state of this.table.all) see(this.#member(state, nowMs))
  }

  member(id: string, nowMs: number): Member | undefined {
    const state = this.table.get(id)
    return state && this.#member(state, nowMs)
  }

  /**
   * Records the remote address of a connected peer.
   * @returns whether the peer's observed address changed
   */
  met(id: string, address: string): boolean {
    const before = this.#metAt.get(id) ?? []
    if (before[0] === address) return false
    const record = this.table.get(id)?.record
    const met = [address, ...before.filter((one) => one !== address && isNamed(one, record))]
    setNewest(this.#metAt, id, met, 2 * this.#config.membersMax)
    return selectObservedAddress(met, record) !== selectObservedAddress(before, record)
  }

  setRecord(record: OwnRecord, nowMs: number): void {
    this.own.setRecord(record)
    this.#ownChanged(nowMs)
    this.#emitRecord(this.own.state, nowMs)
  }

  leave(nowMs: number): void {
    this.own.leave(nowMs)
    this.#ownChanged(nowMs)
  }

  /** Immediately removes all members that are no longer allowed, regardless of status. */
  expel(nowMs: number): void {
    const { own, admits } = this.#parts
    const expelled = this.table.all.filter(({ id }) => id !== own.state.id && !admits(id))
    for (const state of expelled) this.statuses.expel(state, nowMs)
  }

  /**
   * Removes a dead or departed member, even if it would normally be kept because no other member has its VIPs. To
   * rejoin, the member needs a higher incarnation than in its last signed record. The `incarnation` argument does not
   * affect that threshold.
   * @returns false if the member is live or unknown
   */
  dismiss(id: string, incarnation: number): boolean {
    const state = this.table.get(id)
    if (state === undefined || isPresent(state) || state.record.incarnation > incarnation) return false
    this.#note(id, { incarnation: state.record.incarnation, signed: state.signed })
    this.statuses.dismiss(state)
    return true
  }

  #note(id: string, dismissed: Dismissed): void {
    setNewest(this.#dismissed, id, dismissed, this.#config.membersMax)
  }

  /** The last records of members that `forget` removed and that have not rejoined, oldest first. */
  get dismissed(): SignedRecord[] {
    return [...this.#dismissed].filter(([id]) => this.table.get(id) === undefined).map(([, { signed }]) => signed)
  }

  /**
   * Restores a member that was removed by mistake. The member is listed as dead or departed, and its removal timer
   * starts again.
   * @returns false if the member is already known or no record was kept
   */
  recall(id: string, nowMs: number): boolean {
    const dismissed = this.#dismissed.get(id)
    if (dismissed === undefined || this.table.get(id) !== undefined || !this.#parts.admits(id)) return false
    const reading = this.#parts.readRecord(dismissed.signed)
    const admitted = reading.ok ? this.table.admit(reading.parsed, reading.signed, nowMs) : undefined
    if (admitted?.change !== 'new') return false
    this.#dismissed.delete(id)
    this.#byName = undefined
    const { key, record } = admitted.state
    const death = { status: 'dead', deadReason: 'silent', ageMs: 0, accusations: [] } as const
    const statusUpdate = { key, incarnation: record.incarnation, ...death, accusations: [] }
    this.#introduce(admitted.state, admitted.state.status === 'left' ? undefined : statusUpdate, nowMs)
    return true
  }

  // -- records saved by an earlier run --------------------------------------------------------------------------------

  /**
   * Lists the members that an earlier run saved. They count as dead, because nothing is known about them yet. For
   * `introductionMs` they are not gossiped, so that the view of a running peer replaces them without a refutation.
   * @param downMs time since the records were saved
   */
  restore({ records, statusUpdates }: Delta, downMs: number, nowMs: number): void {
    for (const signed of records) {
      const reading = this.#parts.readRecord(signed)
      if (!reading.ok) continue
      const { record, left } = reading.parsed
      if (!this.#parts.admits(record.id) || this.table.get(record.id) !== undefined) continue
      const saved = statusUpdates.find(({ key }) => key === shortId(record.id))
      const gone = {
        record,
        status: left ? 'left' : 'dead',
        statusSinceMs: nowMs - downMs - (saved?.ageMs ?? 0),
      } as const
      if (!this.statuses.isWorthRestoring(gone, downMs, nowMs)) continue
      const admitted = this.table.admit(reading.parsed, reading.signed, nowMs)
      if (admitted.change !== 'new') continue
      this.#byName = undefined
      this.statuses.restore(admitted.state, gone, saved?.deadReason ?? 'silent', nowMs)
      this.#actions.emit({ type: 'joined', member: this.#member(admitted.state, nowMs) })
    }
  }

  // -- records --------------------------------------------------------------------------------------------------

  merge(delta: Delta, from: string, nowMs: number): void {
    const shouldBroadcast = delta.records.length <= BROADCAST_RECORDS_MAX
    const sender = delta.records.length === 0 ? undefined : this.table.get(from)
    const held = sender?.isRestored === false ? sender.signed : undefined
    for (const signed of delta.records) {
      // The initial ping on each connection repeats the sender's record. Skip it if it is unchanged.
      if (held !== undefined && isSame(held, signed)) continue
      if (!this.#mergeRecord(signed, delta.statusUpdates, from, shouldBroadcast, nowMs)) return
    }
    // Process only one status update per member. Verifying a thousand duplicates would take seconds.
    for (const statusUpdate of new Map(delta.statusUpdates.map((one) => [one.key, one])).values()) {
      if (!this.#mergeStatusUpdate(statusUpdate, from, nowMs)) return
    }
  }

  /** Merges a record. Returns false if the rest of the message must be dropped. */
  #mergeRecord(
    signed: SignedRecord,
    statusUpdates: readonly StatusUpdate[],
    from: string,
    shouldBroadcast: boolean,
    nowMs: number,
  ): boolean {
    const reading = this.#parts.readRecord(signed)
    if (!reading.ok) {
      this.#counters.factsRefused++
      return true
    }
    const { parsed } = reading
    const { id } = parsed.record
    if (id === this.own.state.id) {
      if (!this.own.isConflicting(parsed, reading.signed)) return true
      if (!this.#mayCheck(from, nowMs)) return false
      return this.refutation.onOwnRecord(parsed, reading.signed, nowMs) || this.#isForged(from)
    }
    if (!this.#parts.admits(id) || !this.table.isNewerRecord(parsed)) return true
    const known = this.table.get(id)
    const before = known?.isRestored === false ? known.record : undefined
    const statusUpdate = before === undefined ? statusUpdates.find(({ key }) => key === shortId(id)) : undefined
    const dismissed = this.#dismissed.get(id)
    if (dismissed !== undefined && parsed.record.incarnation <= dismissed.incarnation) {
      // If the removed member sent the record itself, it is alive and was only partitioned. Make it raise its
      // incarnation, so that all members accept it again, including those without a direct connection to it.
      if (from === id) this.#actions.contradict(id, parsed.record.incarnation, dismissed.signed)
      return true
    }
    if (statusUpdate !== undefined && statusUpdate.ageMs >= this.#config.forgetAfterMs) {
      const gone = { record: parsed.record, status: statusUpdate.status, statusSinceMs: nowMs - statusUpdate.ageMs }
      if (!this.statuses.isNeeded(gone, nowMs)) return true
    }
    if (!this.#mayCheck(from, nowMs)) return false
    const admitted = this.#admit(parsed, reading.signed, statusUpdate, nowMs)
    if (admitted.change === 'none') return true
    if (admitted.change === 'refused') {
      this.#counters.factsRefused++
      return admitted.reason !== 'signature' || this.#isForged(from)
    }
    this.#counters.factsAdmitted++
    const { state, change } = admitted
    if (before?.name !== state.record.name) this.#byName = undefined
    if (before === undefined) {
      if (state.isRestored) this.table.confirm(state, parsed.left, nowMs)
      this.#introduce(state, statusUpdate, nowMs)
    } else {
      this.table.changed(state)
      if (parsed.left) this.#depart(state, nowMs)
      else if (change === 'incarnation') this.statuses.become(state, 'alive', undefined, nowMs)
      if (!sameButForIncarnation(before, state.record)) this.#emitRecord(state, nowMs)
    }
    if (shouldBroadcast)
      this.#actions.broadcast({ state, record: true, statusUpdate: state.status !== 'alive' }, from, nowMs)
    return true
  }

  /** Applies the peer's signature verification limit. Records loaded from the local disk are exempt. */
  #mayCheck(from: string, nowMs: number): boolean {
    if (from === this.own.state.id || this.#limits.take(from, nowMs)) return true
    this.#counters.signaturesLimited++
    return false
  }

  /** Counts a forged signature and reports its sender. Always returns false. */
  #isForged(from: string): false {
    this.#counters.signaturesForged++
    if (from !== this.own.state.id) this.#actions.forged(from)
    return false
  }

  /** Stores a record. If the table is full, a live member evicts a dead or departed one. */
  #admit(
    parsed: ParsedRecord,
    signed: SignedRecord,
    statusUpdate: StatusUpdate | undefined,
    nowMs: number,
  ): AdmitVerdict {
    const admitted = this.table.admit(parsed, signed, nowMs)
    if (admitted.change !== 'refused' || admitted.reason !== 'members') return admitted
    const isGone = parsed.left || statusUpdate?.status === 'dead' || statusUpdate?.status === 'left'
    if (isGone) return admitted
    if (!isSignedBy(parsed.record.id, signed, this.#parts.verify)) return { change: 'refused', reason: 'signature' }
    if (!this.statuses.evictOldest()) return admitted
    return this.table.admit(parsed, signed, nowMs)
  }

  #depart(state: MemberState, nowMs: number): void {
    if (state.status !== 'left') this.#counters.departures++
    this.statuses.become(state, 'left', undefined, nowMs)
  }

  /** Adds a member that was unknown or only restored from disk, initially with the status that the sender reports. */
  #introduce(state: MemberState, statusUpdate: StatusUpdate | undefined, nowMs: number): void {
    if (statusUpdate !== undefined && statusUpdate.incarnation === state.record.incarnation) {
      if (statusUpdate.status === 'dead') {
        state.status = 'dead'
        state.deadReason = statusUpdate.deadReason ?? 'silent'
      }
      if (statusUpdate.status !== 'suspect') state.statusSinceMs = nowMs - statusUpdate.ageMs
    }
    if (isPresent(state)) this.overlay.joined(state)
    this.statuses.settle(state)
    this.#actions.emit({ type: 'joined', member: this.#member(state, nowMs) })
  }

  /** Merges a status update. Returns false if the rest of the message must be dropped. */
  #mergeStatusUpdate(statusUpdate: StatusUpdate, from: string, nowMs: number): boolean {
    const own = this.own.state
    if (statusUpdate.key === own.key) {
      if (statusUpdate.incarnation !== own.record.incarnation) return true
      return this.#refuteOwnStatus(statusUpdate, from, nowMs)
    }
    const state = this.table.byKey(statusUpdate.key)
    if (state === undefined || statusUpdate.incarnation !== state.record.incarnation || statusUpdate.status === 'left')
      return true
    if (!isPresent(state)) return true
    const evidence = state.evidence
    for (const accusation of statusUpdate.accusations) {
      if (accusation.accused !== state.id) continue
      const hearing = this.suspicions.receive(accusation, nowMs, () => this.#mayCheck(from, nowMs))
      if (hearing === 'unchecked') return false
      this.#counters[ACCUSATION_COUNTERS[hearing]]++
      if (hearing === 'forged') return this.#isForged(from)
    }
    if (state.accusations.length === 0) return true
    this.statuses.suspect(state, statusUpdate.ageMs, nowMs)
    const shouldBroadcast = state.evidence !== evidence
    if (shouldBroadcast) {
      this.table.changed(state)
      this.#actions.broadcast({ state, record: false, statusUpdate: true }, from, nowMs)
    }
    if (statusUpdate.status === 'dead') this.suspicions.hasten(state, nowMs)
    this.statuses.evaluate(state, from, nowMs)
    if (shouldBroadcast && state.status === 'suspect' && this.overlay.has(state.id))
      this.#actions.probe(state.id, nowMs)
    return true
  }

  /**
   * Refutes a status update that reports this node as not alive. The local health score worsens only if the update has
   * a verified accusation, because the rest of the update is unsigned and could be forged.
   */
  #refuteOwnStatus(statusUpdate: StatusUpdate, from: string, nowMs: number): boolean {
    const accusation = statusUpdate.accusations.find(
      (a) => a.accused === this.own.state.id && this.table.get(a.accuser),
    )
    const isChecked = accusation !== undefined && this.#mayCheck(from, nowMs)
    if (isChecked && !isGenuine(accusation, this.#parts.verify)) return this.#isForged(from)
    this.refutation.refute(statusUpdate.incarnation, isChecked, nowMs)
    return true
  }

  // -- changes --------------------------------------------------------------------------------------------------

  #ownChanged(nowMs: number): void {
    this.#byName = undefined
    this.table.changed(this.own.state)
    this.#actions.broadcast({ state: this.own.state, record: true, statusUpdate: false }, undefined, nowMs)
  }

  #forget(state: MemberState, reason: ForgetReason): void {
    this.table.remove(state)
    this.#metAt.delete(state.id)
    this.#byName = undefined
    this.#actions.emit({ type: 'forgotten', id: state.id, name: state.record.name, reason })
  }

  #member(state: MemberState, nowMs: number): Member {
    const metAt = selectObservedAddress(this.#metAt.get(state.id), state.record)
    const member = toMember(state, this.table.reports, nowMs)
    if (metAt !== undefined) member.metAt = metAt
    return member
  }

  #emitRecord(state: MemberState, nowMs: number): void {
    this.#actions.emit({ type: 'facts', member: this.#member(state, nowMs) })
  }
}

type Places = Pick<MemberRecord, 'gossipAddress' | 'gossipIpv6'>

function isNamed(address: string, record: Places | undefined): boolean {
  return address === record?.gossipAddress || address === record?.gossipIpv6
}

/**
 * Selects a peer's address from the source addresses of its connections. A multihomed host may dial from any of its
 * addresses, so the advertised address is preferred if a connection ever used it.
 */
function selectObservedAddress(addresses: readonly string[] = [], record: Places | undefined): string | undefined {
  return addresses.some((address) => isNamed(address, record)) ? record?.gossipAddress : addresses[0]
}

function isSame(a: SignedRecord, b: SignedRecord): boolean {
  return Buffer.compare(a.signature, b.signature) === 0 && Buffer.compare(a.bytes, b.bytes) === 0
}

function sameButForIncarnation(a: MemberRecord, b: MemberRecord): boolean {
  return JSON.stringify({ ...a, incarnation: 0 }) === JSON.stringify({ ...b, incarnation: 0 })
}

function compareText(a: string, b: string): number {
  return a < b ? -1 : a > b ? 1 : 0
}
