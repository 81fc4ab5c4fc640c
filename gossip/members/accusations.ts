/**
 * An accusation is a signed SWIM suspect message: the accuser reports that it could not reach a member. Declaring a
 * member dead normally takes two accusers, and the signature prevents one member from posing as both. An accusation
 * applies only to the incarnation that it names, so a higher incarnation refutes it. The `bucket` field is the
 * accuser's monotonic time in seconds. It is used to detect replays and is never compared with another node's clock.
 *
 *     signed: "dpr-gossip-accusation-1" 00 ‖ array [accused, incarnation, accuser, accuser's incarnation, bucket, kind]
 */
import { packValue } from './bounded-msgpack.ts'
import type { Signer, Verifier } from './identity.ts'

/**
 * Kind of accusation. `refused` means that the gossip port returned a TCP RST, so the host is up but its daemon is not.
 */
export type AccusationKind = 'silent' | 'refused'

export interface Accusation {
  accused: string
  incarnation: number
  accuser: string
  accuserIncarnation: number
  bucket: number
  kind: AccusationKind
  signature: Uint8Array
}

const BUCKET_MS = 1_000
const DOMAIN = Buffer.from('dpr-gossip-accusation-1\0')

export function accuse(
  accused: { id: string; incarnation: number },
  accuserIncarnation: number,
  kind: AccusationKind,
  nowMs: number,
  signer: Signer,
): Accusation {
  const bucket = Math.max(0, Math.floor(nowMs / BUCKET_MS))
  const body = {
    accused: accused.id,
    incarnation: accused.incarnation,
    accuser: signer.id,
    accuserIncarnation,
    bucket,
    kind,
  }
  return { ...body, signature: signer.sign(signedBytes(body)) }
}

export function isGenuine(accusation: Accusation, verify: Verifier): boolean {
  return verify(accusation.accuser, signedBytes(accusation), accusation.signature)
}

function signedBytes(a: Omit<Accusation, 'signature'>): Uint8Array {
  return Buffer.concat([
    DOMAIN,
    packValue([a.accused, a.incarnation, a.accuser, a.accuserIncarnation, a.bucket, a.kind === 'refused' ? 1 : 0]),
  ])
}

/**
 * Replay window, in seconds of the accuser's clock. An accusation is rejected as a replay if it is more than this much
 * older than the accuser's latest accusation. The window is longer than any suspicion timeout.
 */
const BUCKETS_BACK_MAX = 30

interface Account {
  incarnation: number
  bucket: number
  /** The second, on the receiver's clock, to which `count` applies. */
  second: number
  count: number
}

/** Per-accuser rate limit and replay protection. */
export class AccuserLimits {
  readonly #perSecondMax: number
  readonly #accounts = new Map<string, Account>()

  constructor(perSecondMax: number) {
    this.#perSecondMax = perSecondMax
  }

  /** Counts a verified accusation. Returns `replay` if it is much older than the accuser's latest. */
  admit({ accuser, accuserIncarnation, bucket }: Accusation, nowMs: number): 'admitted' | 'replay' | 'too many' {
    const second = Math.floor(nowMs / 1_000)
    const account = this.#accounts.getOrInsert(accuser, { incarnation: accuserIncarnation, bucket, second, count: 0 })
    // The timestamps (`bucket`) are comparable only within one incarnation of the accuser, because its monotonic clock
    // may have restarted at zero.
    if (accuserIncarnation > account.incarnation) account.bucket = bucket
    if (accuserIncarnation === account.incarnation && bucket < account.bucket - BUCKETS_BACK_MAX) return 'replay'
    account.incarnation = Math.max(account.incarnation, accuserIncarnation)
    account.bucket = Math.max(account.bucket, bucket)
    if (account.second !== second) Object.assign(account, { second, count: 0 })
    return ++account.count <= this.#perSecondMax ? 'admitted' : 'too many'
  }

  forget(accuser: string): void {
    this.#accounts.delete(accuser)
  }
}

/**
 * Maximum accusations stored per suspect. This is also the maximum of `accusersWanted`, and is small enough for all of
 * them to fit in a message.
 */
export const ACCUSATIONS_KEPT_MAX = 4

/**
 * Adds an accusation to the list for the same incarnation. The list is sorted (`refused` first, then by accuser id) and
 * truncated, so all members keep the same entries regardless of arrival order. Returns undefined if nothing changes.
 */
export function withAccusation(kept: readonly Accusation[], accusation: Accusation): Accusation[] | undefined {
  const same = kept.find((a) => a.accuser === accusation.accuser)
  if (same !== undefined && (same.kind === 'refused' || accusation.kind === 'silent')) return undefined
  const next = kept.filter((a) => a !== same)
  // Copy the signature, because a view into the received frame would keep the whole frame in memory.
  const own = { ...accusation, signature: new Uint8Array(accusation.signature) }
  next.push(own)
  next.sort((a, b) => (rank(a) < rank(b) ? -1 : 1))
  const dropped = next.length > ACCUSATIONS_KEPT_MAX ? next.pop() : undefined
  return dropped === own ? undefined : next
}

function rank(accusation: Accusation): string {
  return `${accusation.kind === 'refused' ? 0 : 1} ${accusation.accuser}`
}

/**
 * Fixed results of `evidenceOf`, which further accusations do not change. PROVEN: enough accusers got a TCP RST.
 * AGREED: enough accusers got no response.
 */
const PROVEN = 0xffff_ffff
const AGREED = 0xffff_fffe

/**
 * Hashes the accusations against a member for comparison in digests (sum of FNV-1a over accuser and kind). Once
 * `wanted` accusers agree, the hash no longer depends on who they are. Otherwise one failure in a cluster of a thousand
 * would cause thousands of updates.
 */
export function evidenceOf(kept: readonly Accusation[], wanted: number): number {
  let sum = 0
  let refusals = 0
  for (const accusation of kept) {
    if (accusation.kind === 'refused') refusals++
    let hash = accusation.kind === 'refused' ? 0x811c9dc5 : 0x01000193
    for (let i = 0; i < accusation.accuser.length; i++) {
      hash = Math.imul(hash ^ accusation.accuser.charCodeAt(i), 0x01000193)
    }
    sum = (sum + (hash >>> 0)) >>> 0
  }
  if (refusals >= wanted) return PROVEN
  return kept.length >= wanted && refusals === 0 ? AGREED : sum
}
