/**
 * Wire encoding of services that a member serves on only some VIPs. `services` lists such a service
 * as refused. A cluster may have a thousand VIPs, so the field is a bitmap
 * over the record's `accepts` list: IPv4 addresses first, then IPv6.
 *
 *     unserved:  list of maps { protocol, port, health, ipv6?, at: bit n of byte n >> 3 for address n }
 *     unservedOffers:  the same, with the offer's id
 */
import { isBytes, isRecord } from '../checks.ts'
import type { ServiceRecord, UnservedRecord } from '../types.ts'

/**
 * Maximum services in the `unserved` field. Peers treat any further partly available service as refused on all VIPs.
 * With a thousand VIPs, the bitmaps take 2 KiB.
 */
export const UNSERVED_MAX = 16
const AT_BYTES_MAX = 128

/** @param accepts the accepted VIPs, in the order in which a decoded record lists them */
export function packUnserved(unserved: readonly UnservedRecord[], accepts: readonly string[]): object[] {
  const places = new Map(accepts.map((address, place) => [address, place]))
  return unserved.map(({ addresses, ...service }) => {
    const known = addresses.flatMap((address) => places.get(address) ?? [])
    const at = new Uint8Array((Math.max(-1, ...known) >> 3) + 1)
    for (const place of known) at[place >> 3]! |= 1 << (place & 7)
    return { ...service, at }
  })
}

/** Parses the output of `packUnserved`. Returns undefined if it is malformed. Entries may keep unknown fields. */
export function readUnserved<Service extends ServiceRecord>(
  value: unknown,
  accepts: readonly string[],
  isService: (value: unknown) => value is Service,
): (Service & UnservedRecord)[] | undefined {
  if (!Array.isArray(value) || value.length > UNSERVED_MAX) return undefined
  const read: (Service & UnservedRecord)[] = []
  for (const one of value as unknown[]) {
    const at = isRecord(one) ? one['at'] : undefined
    if (!isService(one) || !isBytes(at, 0, AT_BYTES_MAX)) return undefined
    read.push({ ...one, addresses: accepts.filter((_, place) => ((at[place >> 3] ?? 0) & (1 << (place & 7))) !== 0) })
  }
  return read
}
