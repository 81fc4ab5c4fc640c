/**
 * This node's own member record, and its reaction to gossip about itself. Only the node itself can raise its
 * incarnation. It does so to refute a suspicion (SWIM, section 4.2), or to supersede a record from an earlier run after
 * a restart or a clock step backwards.
 */
import { TokenBucket } from '../../system/token-bucket.ts'
import { VERSION_MAX } from '../checks.ts'
import { GossipError } from '../errors.ts'
import {
  isSignedBy,
  parseRecord,
  signRecord,
  wrongField,
  type ParsedRecord,
  type SignedRecord,
} from './member-record.ts'
import type { Signer, Verifier } from './identity.ts'
import { newState, type MemberState } from './member-table.ts'
import type { MemberRecord, OwnRecord } from '../types.ts'
import type { GossipConfig } from '../config.ts'
import { PROTOCOL_VERSION, type DigestEntry } from './messages.ts'
import type { Awareness, StallDetector } from './local-health.ts'
import type { CoreCounters } from '../counters.ts'

export class OwnMember {
  readonly state: MemberState
  readonly #signer: Signer
  readonly #software: string

  /** Signs the first record. Throws GossipError E_GOSSIP_FACTS. */
  constructor(signer: Signer, software: string, record: OwnRecord, incarnation: number, nowMs: number) {
    this.#signer = signer
    this.#software = software
    const { parsed, signed } = this.#sign(record, incarnation, 1, false)
    this.state = newState(parsed, signed, nowMs)
  }

  /** Replaces the record within this incarnation. Throws GossipError E_GOSSIP_FACTS. */
  setRecord(record: OwnRecord): void {
    const { record: held, status } = this.state
    this.#replace(record, held.incarnation, this.state.recordVersion + 1, status === 'left')
  }

  /** Raises the incarnation, which invalidates all suspicions of the previous one. */
  raiseIncarnation(above: number): void {
    const incarnation = Math.min(VERSION_MAX, Math.max(above, this.state.record.incarnation) + 1)
    this.#replace(this.state.record, incarnation, 1, false)
  }

  leave(nowMs: number): void {
    this.#replace(this.state.record, this.state.record.incarnation, this.state.recordVersion + 1, true)
    this.state.status = 'left'
    this.state.statusSinceMs = nowMs
  }

  /**
   * Whether a received record with this node's id conflicts with the current record: its content differs, and its
   * version is the same or newer. If its signature is valid, it comes from an earlier run or from another node with the
   * same id.
   */
  isConflicting(parsed: ParsedRecord, signed: SignedRecord): boolean {
    const { incarnation } = this.state.record
    const theirs = parsed.record.incarnation
    if (theirs < incarnation || (theirs === incarnation && parsed.version < this.state.recordVersion)) return false
    return Buffer.compare(signed.bytes, this.state.signed.bytes) !== 0
  }

  #replace(record: OwnRecord, incarnation: number, version: number, left: boolean): void {
    const { parsed, signed } = this.#sign(record, incarnation, version, left)
    this.state.record = parsed.record
    this.state.recordVersion = version
    this.state.signed = signed
  }

  #sign(
    record: OwnRecord,
    incarnation: number,
    version: number,
    left: boolean,
  ): { parsed: ParsedRecord; signed: SignedRecord } {
    const full: MemberRecord = {
      ...record,
      id: this.#signer.id,
      incarnation,
      protocol: { min: PROTOCOL_VERSION, max: PROTOCOL_VERSION },
      software: this.#software,
    }
    const wrong = wrongField({ ...full })
    if (wrong !== undefined) {
      throw new GossipError(
        'E_GOSSIP_FACTS',
        `invalid ${wrong} in this node's gossip record: ${JSON.stringify(full[wrong])}`,
        `Correct the setting that determines ${wrong}: the value is out of range or too long for gossip.`,
      )
    }
    const signed = signRecord({ record: full, version, left }, this.#signer)
    const verdict = parseRecord(signed.bytes)
    if (!verdict.ok) {
      throw new GossipError(
        'E_GOSSIP_FACTS',
        `this node's gossip record is invalid (${verdict.reason})`,
        'Configure fewer addresses or services on this node.',
      )
    }
    return { parsed: verdict.parsed, signed }
  }
}

/** Maximum refutations per second. A suspect has more than a second to refute, so a higher rate is never needed. */
const REFUTATIONS_PER_SECOND = 10
/**
 * Burst and rate limit for raising the incarnation to supersede a record from an earlier run or from a node with the
 * same id.
 */
const JUMPS_AT_ONCE = 3
const JUMPS_PER_SECOND = 0.2

interface RefutationParts {
  config: GossipConfig
  own: OwnMember
  verify: Verifier
  awareness: Awareness
  stallDetector: StallDetector
  counters: CoreCounters
  /** Called when this node's record has changed. */
  changed: (nowMs: number) => void
  /** Called, with a rate limit, when another node uses this node's identity. */
  duplicateId: (address: string) => void
}

/**
 * Decides when this node raises its incarnation, either to refute a suspicion or to supersede an old record. Both cases
 * are rate-limited, because the triggering message may be forged. A delay from the rate limit is harmless, because one
 * new incarnation refutes all earlier claims.
 */
export class Refutation {
  readonly #parts: RefutationParts
  readonly #refutations = new TokenBucket(REFUTATIONS_PER_SECOND, REFUTATIONS_PER_SECOND)
  readonly #jumps = new TokenBucket(JUMPS_PER_SECOND, JUMPS_AT_ONCE)
  #duplicateIdReportedMs = -Infinity

  constructor(parts: RefutationParts) {
    this.#parts = parts
  }

  /**
   * Refutes by raising the incarnation. `isProven` is true if a verified accusation shows that this node's acks were
   * late.
   */
  refute(above: number, isProven: boolean, nowMs: number): void {
    const { own, awareness, counters, changed } = this.#parts
    if (own.state.status === 'left' || !this.#refutations.take(nowMs)) return
    own.raiseIncarnation(above)
    if (isProven) awareness.hadToRefute()
    counters.refutations++
    changed(nowMs)
  }

  /**
   * Raises this node's incarnation above the given one. No rate limit applies, because the request comes from a cluster
   * setting: settings have their own rate limit, and a skipped request would not be repeated.
   */
  outlive(incarnation: number, nowMs: number): void {
    const { own, counters, changed } = this.#parts
    if (own.state.status === 'left' || incarnation < own.state.record.incarnation) return
    own.raiseIncarnation(incarnation)
    counters.refutations++
    changed(nowMs)
  }

  /**
   * Refutes a digest entry that lists this node as not alive. The entry is unsigned, so it does not affect local
   * health.
   */
  onDigestEntry(entry: DigestEntry, nowMs: number): void {
    const own = this.#parts.own.state
    if (entry.key !== own.key || entry.incarnation !== own.record.incarnation) return
    if (entry.status !== 'alive') this.refute(entry.incarnation, false, nowMs)
  }

  /**
   * Handles a received record with this node's id. After a restart, peers may have a record from an earlier run, and
   * raising the incarnation once or twice supersedes it. If conflicting records keep arriving, another node has the
   * same id and is raising its incarnation too. In that case, this node reports the duplicate id and keeps raising its
   * incarnation at a limited rate.
   * @returns false if the record is forged
   */
  onOwnRecord(parsed: ParsedRecord, signed: SignedRecord, nowMs: number): boolean {
    const { config, own, verify, stallDetector, changed, duplicateId } = this.#parts
    if (own.state.status === 'left' || !own.isConflicting(parsed, signed)) return true
    if (!isSignedBy(own.state.id, signed, verify)) return false
    if (this.#jumps.take(nowMs)) {
      own.raiseIncarnation(parsed.record.incarnation)
      changed(nowMs)
      return true
    }
    stallDetector.duplicateIdSeen(nowMs)
    if (nowMs - this.#duplicateIdReportedMs >= config.unknownPeerEveryMs) {
      this.#duplicateIdReportedMs = nowMs
      const { gossipAddress, gossipPort } = parsed.record
      duplicateId(`${gossipAddress}:${gossipPort}`)
    }
    return true
  }
}
