/** The default size of the translation table. */
import { totalmem } from 'node:os'
import { NAT_BUCKET, NAT_WAYS } from './layout.generated.ts'

/** Buckets begin to overflow when the table is a quarter full, and about half of a node's flows need a protected entry. */
const SLOTS_PER_FLOW = 2
/** Spare slots are added up to this size, which suffices for 250,000 redirected connections on one backend node. */
const SPARE_UP_TO = 1_048_576
/** Maximum fraction of the host's memory: 24 MiB on a 4 GiB host. */
const MEMORY_SHARE = 1 / 160
/**
 * Size of the address translation table on a node whose clients connect only to VIPs. The table can be small, because
 * the node translates only flows that peers redirect from their node IPs.
 */
const VIP_TRANSLATIONS = 65_536

/** @param mayTranslateAll false if clients connect only to VIPs */
export function translationEntriesFor(flows: number, mayTranslateAll: boolean, memoryBytes = totalmem()): number {
  const affordable = (memoryBytes * MEMORY_SHARE * NAT_WAYS) / NAT_BUCKET.bytes
  return Math.min(flows * SLOTS_PER_FLOW, mayTranslateAll ? Math.max(flows, SPARE_UP_TO) : VIP_TRANSLATIONS, affordable)
}
