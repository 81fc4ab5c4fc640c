/**
 * Decides whether a correctly signed document is of this node's cluster (docs/design/configuration.md#one-cluster).
 * The header names the cluster key at the time of signing. That proves nothing once the key is retired, and a header of
 * 0.4.0 names no key, so such a document needs other evidence. Pure.
 */
import { isConcurrent, isNewer, type DocumentHeader } from './document.ts'

/** What this node knows without asking a peer. */
export interface Standing {
  /** Fingerprints of the cluster keys that the node accepts. */
  keys: readonly string[]
  current: DocumentHeader | undefined
  /** Whether `current` is known to be of this cluster. */
  isConfirmed: boolean
  /** Whether the node has seen that the cluster has no document. */
  usesFiles: boolean
}

/** What this node has observed of the peers that advertise a document. */
export interface Holders {
  /** Whether they are more than half of all members. */
  areMajority: boolean
  /** Whether one of them was no peer before this start, as after a move to another cluster. */
  includeNewPeer: boolean
  /** Whether the document was signed while one of them was a peer. */
  werePresent: boolean
}

export const NO_HOLDERS: Holders = { areMajority: false, includeNewPeer: false, werePresent: false }

export function namesKey({ cluster }: DocumentHeader, keys: readonly string[]): boolean {
  return cluster !== undefined && keys.includes(cluster)
}

export function haveCommonKey(some: readonly string[] | undefined, others: readonly string[]): boolean {
  return some?.some((key) => others.includes(key)) === true
}

/** Whether two documents are of one cluster, so that their versions are comparable. */
export function areComparable(a: DocumentHeader, b: DocumentHeader, keys: readonly string[]): boolean {
  if (a.cluster === undefined || b.cluster === undefined) return haveCommonAncestor(a, b)
  return a.cluster === b.cluster || (namesKey(a, keys) && namesKey(b, keys))
}

/** @param holders is called only if the header alone does not decide */
export function isOfCluster(header: DocumentHeader, standing: Standing, holders: () => Holders): boolean {
  const { keys, current, isConfirmed, usesFiles } = standing
  if (namesKey(header, keys)) return true
  const isUnnamed = header.cluster === undefined
  if (current === undefined) return !usesFiles || holders().areMajority || (isUnnamed && holders().werePresent)
  if (isConfirmed) {
    if (areComparable(header, current, keys)) return true
    // Documents of 0.4.0 that are many versions apart, or concurrent first ones, list no common ancestor.
    return current.cluster === undefined && isConcurrent(current, header) && holders().areMajority
  }
  // A cluster that was cloned from this one has the same ancestors, but one member must not replay an old version.
  if (haveCommonAncestor(header, current)) return isNewer(header, current) || holders().areMajority
  return holders().includeNewPeer || holders().areMajority
}

function haveCommonAncestor(a: DocumentHeader, b: DocumentHeader): boolean {
  return !new Set([a.hash, ...a.ancestors]).isDisjointFrom(new Set([b.hash, ...b.ancestors]))
}
