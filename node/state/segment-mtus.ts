/**
 * Computes the maximum packet size that clients may send to a service address. With direct server return (DSR), the
 * backend node advertises an MSS based on its own MTU. But client packets first reach the VIP owner, whose NIC silently
 * drops oversized frames. The limit is therefore the smallest MTU of all possible owners, because connections keep
 * their MSS across a failover. Pure.
 */
import type { Member } from '../../gossip/types.ts'
import { isClaimed, present, segmentsFor, type Vip } from './claims.ts'
import { someOf } from '../base/format.ts'

/** Smallest MTU on each L2 segment, in bytes, including nodes that are dead or have left. */
export type SegmentMtus = ReadonlyMap<string, number>

export function segmentMtus(members: readonly Member[]): SegmentMtus {
  const smallest = new Map<string, number>()
  for (const { record } of members) {
    for (const { segment, mtu } of record.attachments) {
      smallest.set(segment, Math.min(mtu, smallest.get(segment) ?? mtu))
    }
  }
  return smallest
}

/**
 * Returns the largest packet size, in bytes, that every possible owner of the address can receive; Infinity if unknown.
 */
export function arrivingMtu(vip: Vip, mtus: SegmentMtus): number {
  // Packets for an anycast address or node IP can arrive on any interface of the nodes that have the address.
  if (!isClaimed(vip)) {
    return Math.min(...vip.preferredOwners.flatMap(({ record }) => record.attachments.map(({ mtu }) => mtu)))
  }
  const segments = segmentsFor(vip, undefined)
  // If the preferred owner's segment is unknown, consider all segments.
  return Math.min(
    ...(segments.size === 0 ? mtus.values() : [...segments].map((segment) => mtus.get(segment) ?? Infinity)),
  )
}

/** Returns a warning for each L2 segment on which live nodes have different MTUs. */
export function mtuWarnings(members: readonly Member[]): string[] {
  const segments = new Map<string, Map<number, string[]>>()
  for (const { record } of members.filter(present)) {
    for (const { segment, mtu } of record.attachments) {
      const named = segments.getOrInsertComputed(segment, () => new Map())
      named.getOrInsert(mtu, []).push(record.name)
    }
  }
  return [...segments]
    .filter(([, names]) => names.size > 1)
    .map(([segment, names]) => {
      const each = [...names].toSorted(([a], [b]) => a - b).map(([mtu, some]) => `${mtu} on ${someOf(some, 3)}`)
      const harm =
        'TCP connections use the smallest MTU, but an interface with a smaller MTU drops larger UDP datagrams'
      return `the MTUs on segment ${segment} differ (${each.join('; ')}): ${harm}`
    })
}
