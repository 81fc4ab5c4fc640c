/**
 * State exchange (anti-entropy) between two members; see the diagram in messages.ts. Acks pings, compares views and
 * sends each side what it lacks. If a message is full, status updates have priority because they are small and urgent.
 * Records follow in random order, so that none is starved.
 */
import type { GossipConfig } from '../config.ts'
import {
  EMPTY_DELTA,
  isEmptyDelta,
  type Digest,
  type DigestEntry,
  type Message,
  RECORDS_MAX,
  STATUS_UPDATES_MAX,
  type Delta,
  type StatusUpdate,
  type ShortId,
} from './messages.ts'
import type { Channel } from '../network.ts'
import type { PendingUpdate } from './broadcasts.ts'
import type { Roster } from './roster.ts'
import type { Settings } from './settings.ts'
import type { LoadReport } from '../types.ts'
import { SIGNATURE_BYTES } from './member-record.ts'
import { entryOf, isNewer, type MemberState, type MemberTable } from './member-table.ts'
import { OwnReport, LoadReports } from './load-reports.ts'
import { shuffle } from './failure-detector.ts'
import type { CoreCounters } from '../counters.ts'

type Send = (to: string, channel: Channel, message: Message) => void

export class Exchange {
  readonly #config: GossipConfig
  readonly #roster: Roster
  readonly #settings: Settings
  readonly #report: OwnReport
  readonly #loadReports: LoadReports
  readonly #counters: CoreCounters
  readonly #random: () => number
  readonly #send: Send
  /** Position in the member list at which the next digest continues. */
  #digestCursor = 0

  constructor(
    config: GossipConfig,
    roster: Roster,
    settings: Settings,
    counters: CoreCounters,
    random: () => number,
    send: Send,
  ) {
    this.#settings = settings

    const { reports } = roster.table
    this.#config = config
    this.#roster = roster
    this.#report = new OwnReport(reports, config.reportIntervalMs)
    this.#loadReports = new LoadReports(reports, config.reportBytesMax, counters)
    this.#counters = counters
    this.#random = random
    this.#send = send
  }

  setLoad(report: LoadReport, nowMs: number): void {
    this.#report.setLoad(report, nowMs)
  }

  /** Sends a ping. The initial ping on a connection (`isInitial`) includes this node's full record. */
  ping(to: string, seq: number, isInitial: boolean, nowMs: number): void {
    const target = this.#roster.table.get(to)
    const owed: PendingUpdate[] = isInitial || this.#roster.hasLeft ? [fullUpdate(this.#roster.own.state)] : []
    // Piggyback the suspicion on the probe, so that the suspect can refute it in the ack.
    if (target?.status === 'suspect') owed.push({ state: target, record: false, statusUpdate: true })
    const { viewHash } = this.#roster.table
    const delta = owed.length > 0 ? fillDelta(owed, Infinity, nowMs).delta : EMPTY_DELTA
    const reports = this.#reports(nowMs, false)
    // Attach a digest to the initial ping only if it can list all members. In a larger cluster, wait until the ack
    // shows that the member lists differ.
    const { all } = this.#roster.table
    const names = isInitial && !this.#roster.hasLeft && all.length <= this.#config.digestEntriesMax
    const digest = names ? { digest: this.#digest() } : {}
    this.#send(to, 'probe', {
      type: 'ping',
      seq,
      view: viewHash,
      reports,
      delta,
      ...digest,
      settingsHash: this.#settings.hash,
    })
  }

  onPing(nowMs: number, from: string, ping: Extract<Message, { type: 'ping' }>): void {
    const own = this.#roster.own.state
    const { incarnation } = own.record
    this.#roster.merge(ping.delta, from, nowMs)
    this.#mergeReports(ping.reports, nowMs)
    const { owed, wants } = ping.digest === undefined ? noDifference() : this.#compare(ping.digest, nowMs)
    // The ping carried a suspicion of this node. Refute it in the ack.
    if (own.record.incarnation > incarnation && !owed.some(({ state }) => state === own)) owed.push(fullUpdate(own))
    const now = fillDelta(owed, this.#config.probeDeltaBytesMax, nowMs)
    const differs = ping.digest === undefined && ping.view !== this.#roster.table.viewHash
    if (differs) this.#counters.viewsDiffered++
    this.#send(from, 'probe', {
      type: 'ack',
      seq: ping.seq,
      reports: this.#reports(nowMs, true),
      delta: now.delta,
      wants,
      ...(differs ? { digest: this.#digest() } : {}),
      // Send the settings list even if it is empty, because receiving a list makes the peer reply with the settings
      // that this node lacks.
      ...(ping.settingsHash !== this.#settings.hash
        ? { settings: this.#settings.all().map(({ signed }) => signed) }
        : {}),
    })
    if (now.rest.length > 0) this.push(from, now.rest, [], nowMs)
  }

  onAck(nowMs: number, from: string, ack: Extract<Message, { type: 'ack' }>): void {
    this.#roster.merge(ack.delta, from, nowMs)
    this.#mergeReports(ack.reports, nowMs)
    this.#answer(from, ack.digest, ack.wants, nowMs)
  }

  onPush(nowMs: number, from: string, push: Extract<Message, { type: 'push' }>): void {
    this.#roster.merge(push.delta, from, nowMs)
    this.#answer(from, undefined, push.wants, nowMs)
  }

  /** Sends a peer the entries that it lacks or requested, and requests the entries that this node lacks. */
  #answer(to: string, digest: Digest | undefined, wanted: readonly DigestEntry[], nowMs: number): void {
    if (digest === undefined && wanted.length === 0) return
    const { owed, wants } = digest === undefined ? noDifference() : this.#compare(digest, nowMs)
    if (wanted.length > 0) owed.push(...this.#compare({ complete: false, entries: [...wanted] }, nowMs).owed)
    this.push(to, owed, wants, nowMs)
  }

  #compare(digest: Digest, nowMs: number): Difference {
    for (const entry of digest.entries) this.#roster.refutation.onDigestEntry(entry, nowMs)
    const { owed, wants } = difference(this.#roster.table, digest)
    return { owed: shuffle(owed, this.#random), wants }
  }

  #digest(): Digest {
    const { table } = this.#roster
    const max = this.#config.digestEntriesMax
    const digest = digestOf(table, this.#roster.own.state, this.#roster.suspicions.suspects, max, this.#digestCursor)
    this.#digestCursor = (this.#digestCursor + max) % table.all.length
    return digest
  }

  #reports(nowMs: number, answering: boolean): Uint8Array {
    this.#report.refresh(nowMs)
    return this.#loadReports.select(nowMs, answering)
  }

  #mergeReports(block: Uint8Array, nowMs: number): void {
    const claimed = this.#loadReports.merge(block, nowMs)
    if (!this.#report.jumpPast(claimed)) this.#roster.refutation.refute(0, false, nowMs)
  }

  /**
   * Sends a push message with updates and requests, unless both are empty. Updates that do not fit wait for a later
   * exchange.
   */
  push(to: string, owed: PendingUpdate[], wants: DigestEntry[], nowMs: number): void {
    const { delta, bytes } = fillDelta(owed, this.#config.bulkDeltaBytesMax, nowMs)
    if (isEmptyDelta(delta) && wants.length === 0) return
    this.#send(to, bytes > this.#config.probeDeltaBytesMax ? 'bulk' : 'probe', { type: 'push', delta, wants })
  }
}

function noDifference(): Difference {
  return { owed: [], wants: [] }
}

// -- digest comparison ------------------------------------------------------------------------------------------------

interface Difference {
  owed: PendingUpdate[]
  wants: DigestEntry[]
}

/**
 * Compares a peer's digest with the local member table. Duplicate entries for a member are ignored. If the digest is
 * marked complete, the peer does not know the members that it omits, so their records and statuses are sent.
 */
export function difference(table: MemberTable, { complete, entries }: Digest): Difference {
  const owed: PendingUpdate[] = []
  const wants: DigestEntry[] = []
  const named = new Set<ShortId>()
  for (const entry of entries) {
    if (named.has(entry.key)) continue
    named.add(entry.key)
    const state = table.byKey(entry.key)
    if (state === undefined || state.isRestored) {
      if (state !== undefined || !table.isFull) wants.push(unknown(entry.key))
      continue
    }
    const mine = entryOf(state)
    const debt = owes(state, mine, entry)
    if (debt !== undefined) owed.push(debt)
    if (isBehind(mine, entry)) wants.push(mine)
  }
  if (complete) {
    for (const state of table.all) if (!named.has(state.key) && !state.quiet) owed.push(fullUpdate(state))
  }
  return { owed, wants }
}

export function fullUpdate(state: MemberState): PendingUpdate {
  return { state, record: true, statusUpdate: state.status !== 'alive' }
}

function unknown(key: ShortId): DigestEntry {
  return { key, incarnation: 0, recordVersion: 0, status: 'alive', evidence: 0 }
}

function owes(state: MemberState, mine: DigestEntry, theirs: DigestEntry): PendingUpdate | undefined {
  const record = isNewer(mine.incarnation, mine.recordVersion, theirs.incarnation, theirs.recordVersion)
  const statusUpdate =
    mine.incarnation > theirs.incarnation
      ? mine.status !== 'alive'
      : mine.incarnation === theirs.incarnation && knowsWorse(mine, theirs)
  return record || statusUpdate ? { state, record, statusUpdate } : undefined
}

function isBehind(mine: DigestEntry, theirs: DigestEntry): boolean {
  return (
    isNewer(theirs.incarnation, theirs.recordVersion, mine.incarnation, mine.recordVersion) ||
    (theirs.incarnation === mine.incarnation && knowsWorse(theirs, mine))
  )
}

const RANK = { alive: 0, suspect: 1, dead: 2, left: 3 } as const

/**
 * Whether `a` has a worse status, or different accusations, than `b`. Within one incarnation a status only gets worse
 * and accusations only accumulate. `left` is ignored here because it is part of the signed record.
 */
function knowsWorse(a: DigestEntry, b: DigestEntry): boolean {
  if (a.status === 'left' || b.status === 'left') return false
  if (RANK[a.status] !== RANK[b.status]) return RANK[a.status] > RANK[b.status]
  return a.status === 'suspect' && a.evidence !== b.evidence
}

/**
 * Builds a digest of at most `max` entries, in priority order: this node, suspects, recently changed members, and then
 * the rest in round-robin order from `cursor`. The round-robin ensures that every member is eventually compared.
 */
function digestOf(
  table: MemberTable,
  self: MemberState,
  suspects: readonly MemberState[],
  max: number,
  cursor: number,
): Digest {
  const named = new Set([self])
  const { all, recent } = table
  for (const state of suspects) if (named.size < max) named.add(state)
  for (const state of recent) if (!state.quiet && named.size < max) named.add(state)
  let passed = 0
  for (; passed < all.length && named.size < max; passed++) {
    const state = all[(cursor + passed) % all.length]!
    if (!state.quiet) named.add(state)
  }
  return { complete: passed === all.length, entries: [...named].map(entryOf) }
}

/**
 * Fills a delta up to the byte and count limits and returns the remaining updates. A member's status update and record
 * are never split between messages.
 */
export function fillDelta(
  owed: readonly PendingUpdate[],
  bytesMax: number,
  nowMs: number,
): { delta: Delta; bytes: number; rest: PendingUpdate[] } {
  const delta: Delta = { records: [], statusUpdates: [] }
  const rest: PendingUpdate[] = []
  let bytes = 0
  for (const urgent of [true, false]) {
    for (const debt of owed) {
      if (debt.statusUpdate !== urgent) continue
      const size = estimateBytes(debt)
      const isFull = delta.records.length >= RECORDS_MAX || delta.statusUpdates.length >= STATUS_UPDATES_MAX
      if (isFull || (bytes + size > bytesMax && bytes > 0)) {
        rest.push(debt)
        continue
      }
      bytes += size
      if (debt.record) delta.records.push(debt.state.signed)
      const statusUpdate = debt.statusUpdate ? statusUpdateOf(debt.state, nowMs) : undefined
      if (statusUpdate !== undefined) delta.statusUpdates.push(statusUpdate)
    }
  }
  return { delta, bytes, rest }
}

/** Upper estimates of the encoded sizes, assuming headers and 9-byte numbers. */
const NUMBERS_BYTES = 40
const STATUS_UPDATE_BYTES = 2 * NUMBERS_BYTES + 54
const ACCUSATION_BYTES = 54 + SIGNATURE_BYTES + NUMBERS_BYTES

function estimateBytes({ state, record, statusUpdate }: PendingUpdate): number {
  return (
    (record ? state.signed.bytes.length + SIGNATURE_BYTES + 10 : 0) +
    (statusUpdate ? STATUS_UPDATE_BYTES + state.accusations.length * ACCUSATION_BYTES : 0)
  )
}

function statusUpdateOf(state: MemberState, nowMs: number): StatusUpdate | undefined {
  if (state.status === 'alive') return undefined
  return {
    key: state.key,
    incarnation: state.record.incarnation,
    status: state.status,
    deadReason: state.status === 'dead' ? (state.deadReason ?? 'silent') : null,
    ageMs: nowMs - state.statusSinceMs,
    accusations: state.accusations,
  }
}
