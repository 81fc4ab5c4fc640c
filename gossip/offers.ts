/**
 * Service offers: the state of each of a member's services, in its record. A member can have over a thousand services,
 * so offers stay packed in memory too, and are found by binary search.
 *
 *     offers:  entry size (1 byte), then the entries in order of id. Later versions may append fields to an entry.
 *     entry:   id (5 bytes), digest (3), state (1), share (2); big-endian
 *     state:   bits 0 and 1: health; bits 2 and 3: IPv6 health; bit 4: the member runs the service; bit 5: hung;
 *              bit 6: withdrawn; bit 7: stopping
 *
 * Every bit pattern of an entry is valid, so only the length needs validation.
 */
import { isBytes } from './checks.ts'
import type { ServiceRecord } from './types.ts'

type Health = ServiceRecord['health']

export interface Offer {
  /** Hash of the service's name, at most `OFFER_ID_MAX`. */
  id: number
  /** 24-bit hash of the service's definition. It reveals disagreement, and finds a service that has been renamed. */
  digest: number
  /** False if the member knows the service but does not run it. */
  runs: boolean
  /** Worst health across all VIPs. */
  health: Health
  ipv6: Health
  /** Set if the server answers nothing. Applies only where its health is `failing`. */
  isHung?: true
  /** Set if the service was removed, and stays only until its connections end. */
  isWithdrawn?: true
  /** Set while a stop or a deploy may end the service here at any moment, before a health check can notice. */
  isStopping?: true
  /** The member's fixed share of new connections, in thousandths. Absent if the policy determines its share. */
  share?: number
}

export const OFFER_ID_BYTES = 5
export const OFFER_DIGEST_BYTES = 3
export const OFFER_ID_MAX = 2 ** (8 * OFFER_ID_BYTES) - 1
/** Maximum offers per member: 1,024 services, and others that are being withdrawn after a reload. */
export const OFFERS_MAX = 1_280
export const SHARE_WHOLE = 1_000
const [DIGEST, STATE, SHARE, ENTRY_BYTES] = [5, 8, 9, 11]
const ENTRY_BYTES_MAX = 32
const HEALTH: readonly Health[] = ['healthy', 'failing', 'refused', 'refused']
const RUNS = 16
const HUNG = 32
const WITHDRAWN = 64
const STOPPING = 128
const NO_SHARE = 0xffff

export function packOffers(offers: readonly Offer[]): Uint8Array {
  const bytes = Buffer.alloc(1 + offers.length * ENTRY_BYTES)
  bytes[0] = ENTRY_BYTES
  for (const [i, offer] of offers.toSorted((a, b) => a.id - b.id).entries()) {
    const at = 1 + i * ENTRY_BYTES
    bytes.writeUIntBE(offer.id, at, OFFER_ID_BYTES)
    bytes.writeUIntBE(offer.digest, at + DIGEST, OFFER_DIGEST_BYTES)
    const flags =
      (offer.runs ? RUNS : 0) |
      (offer.isHung ? HUNG : 0) |
      (offer.isWithdrawn ? WITHDRAWN : 0) |
      (offer.isStopping ? STOPPING : 0)
    bytes[at + STATE] = HEALTH.indexOf(offer.health) | (HEALTH.indexOf(offer.ipv6) << 2) | flags
    bytes.writeUInt16BE(offer.share ?? NO_SHARE, at + SHARE)
  }
  return new Uint8Array(bytes)
}

export function isOffers(value: unknown): value is Uint8Array {
  if (!isBytes(value, 1, 1 + OFFERS_MAX * ENTRY_BYTES_MAX) || value[0]! < ENTRY_BYTES) return false
  return Number.isInteger(countOffers(value)) && countOffers(value) <= OFFERS_MAX
}

export function countOffers(offers: Uint8Array): number {
  return (offers.length - 1) / offers[0]!
}

/** Whether there are offers, and all have `isStopping`. */
export function areAllStopping(offers: Uint8Array): boolean {
  for (let at = 1; at < offers.length; at += offers[0]!) if ((offers[at + STATE]! & STOPPING) === 0) return false
  return countOffers(offers) > 0
}

/** Whether two members have the same ids and digests. */
export function haveSameDefinitions(a: Uint8Array, b: Uint8Array): boolean {
  if (countOffers(a) !== countOffers(b)) return false
  for (let inA = 1, inB = 1; inA < a.length; inA += a[0]!, inB += b[0]!) {
    for (let i = 0; i < STATE; i++) if (a[inA + i] !== b[inB + i]) return false
  }
  return true
}

export function offerIds(offers: Uint8Array): number[] {
  return Array.from({ length: countOffers(offers) }, (_, i) => readNumber(offers, 1 + i * offers[0]!, OFFER_ID_BYTES))
}

/** @param offers bytes that `isOffers` accepts */
export function findOffer(offers: Uint8Array, id: number): Offer | undefined {
  for (let low = 0, high = countOffers(offers); low < high;) {
    const middle = (low + high) >>> 1
    const at = 1 + middle * offers[0]!
    const found = readNumber(offers, at, OFFER_ID_BYTES)
    if (found === id) return readOffer(offers, at, id)
    if (found < id) low = middle + 1
    else high = middle
  }
  return undefined
}

/** Returns the first offer with this digest. The search is linear, so use it only if `findOffer` has failed. */
export function findOfferByDigest(offers: Uint8Array, digest: number): Offer | undefined {
  for (let at = 1; at < offers.length; at += offers[0]!) {
    if (readNumber(offers, at + DIGEST, OFFER_DIGEST_BYTES) === digest)
      return readOffer(offers, at, readNumber(offers, at, OFFER_ID_BYTES))
  }
  return undefined
}

function readOffer(offers: Uint8Array, at: number, id: number): Offer {
  const state = offers[at + STATE]!
  const share = readNumber(offers, at + SHARE, 2)
  return {
    id,
    digest: readNumber(offers, at + DIGEST, OFFER_DIGEST_BYTES),
    runs: (state & RUNS) !== 0,
    health: HEALTH[state & 3]!,
    ipv6: HEALTH[(state >> 2) & 3]!,
    ...((state & HUNG) !== 0 && { isHung: true }),
    ...((state & WITHDRAWN) !== 0 && { isWithdrawn: true }),
    ...((state & STOPPING) !== 0 && { isStopping: true }),
    ...(share <= SHARE_WHOLE && { share }),
  }
}

function readNumber(bytes: Uint8Array, at: number, length: number): number {
  let value = 0
  for (let i = 0; i < length; i++) value = value * 256 + bytes[at + i]!
  return value
}
