/** Hashes of node ids and addresses that are the same on all nodes. */
import { sipHashBytes, sipHashHigh, sipKey } from '../../system/siphash.ts'

/**
 * Fixed key for hashing node ids and addresses. Attackers outside the cluster cannot choose these inputs, so the key
 * need not be secret. A fixed key gives the same hashes on all nodes, even if they started with different cluster keys.
 */
const NAMES_KEY = sipKey(new Uint8Array(16))

export function hashesOf(text: string): readonly [number, number] {
  const low = sipHashBytes(NAMES_KEY, new TextEncoder().encode(text)) >>> 0
  return [low, sipHashHigh() >>> 0]
}

/** Rendezvous hash of an address and a node id. All nodes compute the same value. */
export function rendezvous(address: string, id: string): number {
  return hashesOf(`${address} ${id}`)[0]
}
