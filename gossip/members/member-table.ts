/**
 * Everything this node holds about every member: the signed record as it came, the latest report, and what it thinks
 * of the member. Records are ordered by (incarnation, version); older ones are ignored, so a replay changes nothing.
 * Besides the states themselves, what is asked about all of them with every message is kept
 * up to date here: the hash of the view, who is present, what changed last. A simulated cluster of a thousand holds a
 * million states, so a state is flat and shares what it can.
 */
import type { Accusation } from './accusations.ts'
import { isSignedBy, type ParsedRecord, type SignedRecord } from './member-record.ts'
import type { Verifier } from './identity.ts'
import { shortId, type DigestEntry, type ShortId } from './messages.ts'
import { placesOf } from './overlay.ts'
import type { DeadReason, Member, MemberRecord, MemberStatus } from '../types.ts'
import { ReportTable } from './load-reports.ts'
import { LOAD_UNIT, requestsOf, sourceName } from './load-report-codec.ts'

export interface MemberState {
  readonly id: string
  readonly key: ShortId
  /** Places of the member on the rings of the overlay. */
  readonly places: Uint32Array
  record: MemberRecord
  recordVersion: number
  signed: SignedRecord
  /** When the member was first heard of; −∞ once a link to it was made or failed: then there is nothing to wait for. */
  introducedMs: number
  /** When the member last sent us anything itself. */
  heardAtMs: number
  status: MemberStatus
  deadReason: DeadReason | undefined
  statusSinceMs: number
  /** Accusations against this incarnation; empty while alive. Never changed in place: `Suspicions.keep` replaces them. */
  accusations: Accusation[]
  /** Result of `evidenceOf` for the accusations. */
  evidence: number
  /** Whether the member is about to be forgotten: those who have forgotten it already must not be reminded. */
  quiet: boolean
  /** The member's part of the view hash. */
  hash: number
  /** Place in `all` and row in `reports`; place in `present` (-1: absent). */
  slot: number
  presentAt: number
}

export type AdmitVerdict =
  | { change: 'none' }
  | { change: 'refused'; reason: 'short id' | 'members' | 'signature' }
  | { change: 'new' | 'incarnation' | 'version'; state: MemberState }

/** Most members that count as changed last, in record or status: digests name them first. */
const RECENT_MAX = 16

export class MemberTable {
  /** All members, in no particular order. */
  readonly all: readonly MemberState[]
  /** Members that are alive or suspect, this node left out; in no particular order. */
  readonly present: readonly MemberState[]
  /** Latest report of each member; row = `slot`. This node's own is row 0. */
  readonly reports = new ReportTable()
  /** Members that changed last, latest change first. */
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

  /** Hash of the view: of everything but reports, and of all members but those about to be forgotten. */
  get viewHash(): number {
    return this.#viewHash
  }

  /** Whether a record says more than is held of its member, if it is genuine. */
  isNews({ record, version }: ParsedRecord): boolean {
    const state = this.#byId.get(record.id)
    if (state === undefined) return true
    return isNewer(record.incarnation, version, state.record.incarnation, state.recordVersion)
  }

  /** Takes in a record. Its signature is checked only if it is news, so once per (id, incarnation, version). */
  admit(parsed: ParsedRecord, signed: SignedRecord, nowMs: number): AdmitVerdict {
    if (!this.isNews(parsed)) return { change: 'none' }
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
    if (reborn) this.reports.beginLife(state.slot, record.incarnation)
    return { change: reborn ? 'incarnation' : 'version', state }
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

  /** Brings the table in line with a member. To be called after any change of its record, status, accusations or quietness. */
  changed(state: MemberState): void {
    this.#rehash(state)
    this.reports.setTold(state.slot, isPresent(state))
    if (state === this.#self) this.reports.beginLife(state.slot, state.record.incarnation)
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
    places: placesOf(id),
    record: parsed.record,
    recordVersion: parsed.version,
    signed,
    introducedMs: nowMs,
    heardAtMs: -Infinity,
    status: parsed.left ? 'left' : 'alive',
    deadReason: undefined,
    statusSinceMs: nowMs,
    accusations: NOTHING,
    evidence: 0,
    quiet: false,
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

/** Member as callers see it; made for each member in each control round. */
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
  if (state.status === 'suspect') member.accusers = accusations.length
  return member
}

const STATUS_CODES = { alive: 0, suspect: 1, dead: 2, left: 3 } as const

/**
 * A member's part of the view hash, which is one number for a whole view but its load reports, the sum (mod 2^32) of a hash
 * per member, so that it is kept up to date in O(1). Two nodes whose numbers agree hold the same records and statuses, but
 * for one chance in 2^32, which ends with the next change of anything.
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

/** One round of MurmurHash3 (32 bits); of larger numbers the lowest 32 bits count. */
function mix(hash: number, word: number): number {
  const k = Math.imul(word, 0xcc9e2d51)
  const h = hash ^ Math.imul((k << 15) | (k >>> 17), 0x1b873593)
  return (Math.imul((h << 13) | (h >>> 19), 5) + 0xe6546b64) | 0
}
