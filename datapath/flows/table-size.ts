/** The default size of the flow table, from the memory that the daemon may use. See docs/memory.md. */
import { totalmem } from 'node:os'

/** A server needs at least this much memory for a TLS connection with its socket buffers. */
const HOST_BYTES_PER_ENTRY = 32 * 1_024
/** Even a small host may be the entry node for the flows of its peers, and a smaller table would save little. */
const ENTRIES_MIN = 65_536
/** A host with more flows sets `datapath.flowTableEntries`. */
export const FLOW_ENTRIES_MAX = 1_048_576

/**
 * Returns a power of two. It is the nearest one, because a host reports somewhat less than its nominal memory.
 * @param limitBytes the cgroup's memory limit; 0 if it is unknown
 */
export function flowTableEntriesFor(hostBytes = totalmem(), limitBytes = process.constrainedMemory()): number {
  const entries = Math.min(hostBytes, limitBytes || Infinity) / HOST_BYTES_PER_ENTRY
  return Math.min(FLOW_ENTRIES_MAX, Math.max(ENTRIES_MIN, 2 ** Math.round(Math.log2(entries))))
}
