/**
 * The keyed hash for client affinity. All nodes and the eBPF programs (`affinity_hash` in config.h) must compute the
 * same value, also across versions. It needs to be uniform but not secret, because a client can see which node serves
 * it. The MurmurHash3 finalizer is therefore used instead of SipHash, with seeds that do not reveal the cluster key.
 */
import { sipHash4, sipHashHigh, type SipKey } from '../../system/siphash.ts'

/** Separates the seeds from other uses of the key: "affi". */
const PURPOSE = 0x6166_6669

export type AffinitySeeds = readonly [number, number]

export function affinitySeeds(key: SipKey): AffinitySeeds {
  return [sipHash4(key, 0, 0, 0, PURPOSE), sipHashHigh()]
}

/** Hashes the first 64 bits of an address. For IPv4, `second` is 0. Returns an unsigned number. */
export function affinityHash(seeds: AffinitySeeds, first: number, second: number): number {
  return mix((mix(first ^ seeds[0]) + (second ^ seeds[1])) | 0) >>> 0
}

/** The MurmurHash3 finalizer, `mix` in frame.h. */
export function mix(word: number): number {
  const once = Math.imul(word ^ (word >>> 16), 0x85eb_ca6b)
  const twice = Math.imul(once ^ (once >>> 13), 0xc2b2_ae35)
  return twice ^ (twice >>> 16)
}
