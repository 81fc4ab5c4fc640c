/**
 * The member table: each member's signed record, latest load report and status. Records are ordered by (incarnation,
 * version) and older ones are ignored, so a replay has no effect. The table also maintains the aggregates needed for
 * every message: the view hash, the live members and the recently changed members. A simulated cluster of a thousand
 * nodes holds a million entries, so entries are flat and share data where possible.
 */
import type { Accusation } from './accusations.ts'
import { isSignedBy, type ParsedRecord, type SignedRecord } from './member-record.ts'
import type { Verifier } from './identity.ts'
import { shortId, type DigestEntry, type ShortId } from './messages.ts'
import { ringPositionsOf } from './overlay.ts'
import type { DeadReason, DialFinding, Member, MemberRecord, MemberStatus } from '../types.ts'
import { ReportTable } from './load-reports.ts'
import { LOAD_UNIT, requestsOf, sourceName } from './load-report-codec.ts'

export interface MemberState {
  readonly id: string
  readonly key: ShortId
  /** The member's position on each overlay ring. */
  readonly places: Uint32Array
  record: MemberRecord
  recordVersion: number
  signed: SignedRecord
  /**
   * Start of the new member's probe grace period. −∞ once a connection has closed or failed, which ends the grace
   * period.
   */
  introducedMs: number
  /** Time of the last message received directly from the member. */
  heardAtMs: number
  /** Time of the last dial to which the member's kernel did not respond. */
  hostSilentAtMs: number
  /** Result of the last failed dial since `heardAtMs`. */
  dial: DialFinding | undefined
  status: MemberStatus
  deadReason: DeadReason | undefined
  statusSinceMs: number
  /** Accusations against this incarnation; empty while alive. Immutable: `Suspicions.keep` replaces the array. */
  accusations: Accusation[]
  /** Result of `evidenceOf` for the accusations. */
  evidence: number
  /**
   * True shortly before the member is removed from the list. While true, the member is not gossiped, so that peers that
   * have already removed it do not add it back.
   */
  quiet: boolean
  /**
   * True if the record was loaded from disk and no peer has confirmed it yet. Such a member is listed as dead and is
   * `quiet`, and any peer's version of it replaces it.
   */
  isRestored: boolean
  /** The member's contribution to the view hash. */
  hash: number
  /** `slot` is the index in `all` and the row in `reports`. `presentAt` is the index in `present`, or -1. */
  slot: number
  presentAt: number
}

export type AdmitVerdict =
  | { change: 'none' }
  | { change: 'refused'; reason: 'short id' | 'members' | 'signature' }
  | { change: 'new' | 'incarnation' | 'version'; state: MemberState }

/** Length of the list of recently changed members, which have priority in digests. */
const RECENT_MAX = 16

export class MemberTable {
  /** All members, in no particular order. */
  readonly all: readonly MemberState[]
  /** Alive and suspect members other than this node, in no particular order. */
  readonly present: readonly MemberState[]
  /** Latest report of each member; row = `slot`. This node's own is row 0. */
  readonly reports = new ReportTable()
  /** Recently changed members, most recent first. */
  readonly recent: readonly MemberState[]
  readonly #all: MemberState[] = []
  readonly #present: MemberState[] = []
  readonly #recent: MemberState[] = []
  readonly #byId = new Map<string, MemberState>()
  readonly #self: MemberState
  readonly #membersMax: number
  readonly #verify: Verifier
  #viewHash = 0

  constructor(self: MemberState, membersMax: number, verify: Verifier) {
    this.all = this.#all
    this.present = this.#present
    this.recent = this.#recent
    this.#self = self
    this.#membersMax = membersMax
    this.#verify = verify
    this.#insert(self, self.introducedMs)
  }

  get(id: string): MemberState | undefined {
    return this.#byId.get(id)
  }

  byKey(key: ShortId): MemberState | undefined {
    return this.#all[this.reports.find(key)]
  }

  get isFull(): boolean {
    return this.#all.length >= this.#membersMax
  }

  /** Hash of all records and statuses. Excludes load reports and members that are about to be forgotten. */
  get viewHash(): number {
    return this.#viewHash
  }

  /**
   * Whether a record is newer than the stored one, or confirms a record that was loaded from disk. Does not verify the
   * signature.
   */
  isNewerRecord({ record, version }: ParsedRecord): boolean {
    const state = this.#byId.get(record.id)
    if (state === undefined) return true
    if (state.isRestored) return !isNewer(state.record.incarnation, state.recordVersion, record.incarnation, version)
    return isNewer(record.incarnation, version, state.record.incarnation, state.recordVersion)
  }

  /**
   * Stores a record if it is newer than the stored one. Only newer records have their signature verified, so each (id,
   * incarnation, version) is verified once.
   */
  admit(parsed: ParsedRecord, signed: SignedRecord, nowMs: number): AdmitVerdict {
    if (!this.isNewerRecord(parsed)) return { change: 'none' }
    const { record, version } = parsed
    const state = this.#byId.get(record.id)
    if (state === undefined) {
      if (this.byKey(shortId(record.id)) !== undefined) return { change: 'refused', reason: 'short id' }
      if (this.isFull) return { change: 'refused', reason: 'members' }
    }
    if (!isSignedBy(record.id, signed, this.#verify)) return { change: 'refused', reason: 'signature' }
    if (state === undefined) return { change: 'new', state: this.#insert(newState(parsed, signed, nowMs), nowMs) }
    const reborn = record.incarnation > state.record.incarnation
    state.record = record
    state.recordVersion = version
    state.signed = signed
    if (reborn) this.reports.beginIncarnation(state.slot, record.incarnation)
    return { change: reborn ? 'incarnation' : 'version', state }
  }

  /** Gives a restored member the state of a member that has just become known. */
  confirm(state: MemberState, hasLeft: boolean, nowMs: number): void {
    state.isRestored = false
    state.status = hasLeft ? 'left' : 'alive'
    state.deadReason = undefined
    state.statusSinceMs = nowMs
    state.introducedMs = nowMs
    this.changed(state)
  }

  remove(state: MemberState): void {
    this.#byId.delete(state.id)
    this.#setPresent(state, false)
    this.#viewHash = (this.#viewHash - state.hash) >>> 0
    const last = this.#all.pop()!
    if (last !== state) {
      this.#all[state.slot] = last
      last.slot = state.slot
    }
    this.reports.remove(state.slot)
    const recentAt = this.#recent.indexOf(state)
    if (recentAt >= 0) this.#recent.splice(recentAt, 1)
  }

  /**
   * Updates the aggregates for a member. Call it after any change to its record, status, accusations or `quiet` flag.
   */
  changed(state: MemberState): void {
    this.#rehash(state)
    this.reports.setGossiped(state.slot, isPresent(state))
    if (state === this.#self) this.reports.beginIncarnation(state.slot, state.record.incarnation)
    this.#setPresent(state, state !== this.#self && isPresent(state))
    const recentAt = this.#recent.indexOf(state)
    if (recentAt >= 0) this.#recent.splice(recentAt, 1)
    else if (this.#recent.length === RECENT_MAX) this.#recent.pop()
    if (!state.quiet) this.#recent.unshift(state)
  }

  #insert(state: MemberState, nowMs: number): MemberState {
    state.slot = this.#all.push(state) - 1
    this.#byId.set(state.id, state)
    this.reports.append(state.key, state.record.incarnation, nowMs)
    this.changed(state)
    return state
  }

  #rehash(state: MemberState): void {
    const hash = state.quiet ? 0 : entryHash(entryOf(state))
    this.#viewHash = (this.#viewHash - state.hash + hash) >>> 0
    state.hash = hash
  }

  #setPresent(state: MemberState, present: boolean): void {
    if (present === state.presentAt >= 0) return
    if (present) {
      state.presentAt = this.#present.push(state) - 1
      return
    }
    const last = this.#present.pop()!
    if (last !== state) {
      this.#present[state.presentAt] = last
      last.presentAt = state.presentAt
    }
    state.presentAt = -1
  }
}

const NOTHING: Accusation[] = Object.freeze<Accusation[]>([]) as Accusation[]

export function newState(parsed: ParsedRecord, signed: SignedRecord, nowMs: number): MemberState {
  const { id } = parsed.record
  return {
    id,
    key: shortId(id),
    places: ringPositionsOf(id),
    record: parsed.record,
    recordVersion: parsed.version,
    signed,
    introducedMs: nowMs,
    heardAtMs: -Infinity,
    hostSilentAtMs: -Infinity,
    dial: undefined,
    status: parsed.left ? 'left' : 'alive',
    deadReason: undefined,
    statusSinceMs: nowMs,
    accusations: NOTHING,
    evidence: 0,
    quiet: false,
    isRestored: false,
    hash: 0,
    slot: -1,
    presentAt: -1,
  }
}

export function entryOf(state: MemberState): DigestEntry {
  return {
    key: state.key,
    incarnation: state.record.incarnation,
    recordVersion: state.recordVersion,
    status: state.status,
    evidence: state.evidence,
  }
}

export function isPresent(state: MemberState): boolean {
  return state.status === 'alive' || state.status === 'suspect'
}

export function isNewer(incarnation: number, version: number, heldIncarnation: number, heldVersion: number): boolean {
  return incarnation > heldIncarnation || (incarnation === heldIncarnation && version > heldVersion)
}

/** Builds the public view of a member. Called for every member in every control loop iteration. */
export function toMember(state: MemberState, reports: ReportTable, nowMs: number): Member {
  const { slot, deadReason, accusations } = state
  const member: Member = {
    record: state.record,
    report: {
      load: reports.loadUnits(slot) * LOAD_UNIT,
      source: sourceName(reports.kind(slot), reports.tail(slot)),
      ageMs: Math.max(0, nowMs - reports.sampledAtMs(slot)),
    },
    status: state.status,
    self: slot === 0,
    reportVersion: reports.version(slot),
    statusSinceMs: state.statusSinceMs,
  }
  const requests = requestsOf(reports.kind(slot), reports.tail(slot))
  if (requests !== undefined) member.report.requests = requests
  if (deadReason !== undefined) member.deadReason = deadReason
  if (state.dial !== undefined) member.dial = state.dial
  if (state.isRestored) member.isRestored = true
  if (state.status === 'suspect') member.accusers = accusations.length
  return member
}

const STATUS_CODES = { alive: 0, suspect: 1, dead: 2, left: 3 } as const

/**
 * A member's contribution to the view hash. The view hash is the sum (mod 2^32) of these values, so it can be updated
 * in O(1). Two nodes with equal view hashes have the same records and statuses. A collision has a probability of 2^-32
 * and ends with the next change.
 */
function entryHash({ key, incarnation, recordVersion, status, evidence }: DigestEntry): number {
  let hash = 0x811c9dc5
  hash = mix(hash, key)
  hash = mix(hash, Math.floor(key / 2 ** 32))
  hash = mix(hash, incarnation)
  hash = mix(hash, Math.floor(incarnation / 2 ** 32))
  hash = mix(hash, recordVersion)
  hash = mix(hash, STATUS_CODES[status])
  hash = mix(hash, evidence)
  hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b)
  return (hash ^ (hash >>> 13)) >>> 0
}

/** One round of 32-bit MurmurHash3. Only the lowest 32 bits of `word` are used. */
function mix(hash: number, word: number): number {
  const k = Math.imul(word, 0xcc9e2d51)
  const h = hash ^ Math.imul((k << 15) | (k >>> 17), 0x1b873593)
  return (Math.imul((h << 13) | (h >>> 19), 5) + 0xe6546b64) | 0
}
