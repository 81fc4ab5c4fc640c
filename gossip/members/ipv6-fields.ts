/**
 * Wire encoding of IPv6 VIPs in a member record. In memory, a record's lists hold IPv4 and IPv6 addresses as strings.
 * On the wire, those lists have only IPv4 addresses, and IPv6 has a separate field.
 * The field is binary, so a record fits as many IPv6 as IPv4 addresses.
 *
 *     ipv6:  map { homes: 16 bytes each, announces: 16 bytes and the epoch as uint64 each, accepts: 16 bytes each }
 */
import { formatIpv6, ipBytes } from '../../system/ip/ip-text.ts'
import { isBytes, isRecord } from '../checks.ts'
import type { Claim, MemberRecord } from '../types.ts'

const ADDRESS_BYTES = 16
const CLAIM_BYTES = 24

type Lists = Pick<MemberRecord, 'homes' | 'announces' | 'accepts'>

/** Moves IPv6 addresses into the `ipv6` field. A record without IPv6 addresses is returned unchanged. */
export function splitIpv6<Record extends Lists>(record: Record): Record | (Record & { ipv6: object }) {
  const { homes, announces, accepts } = record
  const isApart = (address: string): boolean => address.includes(':')
  const isAny = homes.some(isApart) || accepts.some(isApart) || announces.some(({ address }) => isApart(address))
  if (!isAny) return record
  return {
    ...record,
    homes: homes.filter((address) => !isApart(address)),
    announces: announces.filter(({ address }) => !isApart(address)),
    accepts: accepts.filter((address) => !isApart(address)),
    ipv6: {
      homes: Buffer.concat(homes.filter(isApart).map(ipBytes)),
      announces: Buffer.concat(announces.filter(({ address }) => isApart(address)).map(claimBytes)),
      accepts: Buffer.concat(accepts.filter(isApart).map(ipBytes)),
    },
  }
}

/** Merges the `ipv6` field of a received record into its address lists. Returns undefined if the field is malformed. */
export function joinIpv6({ homes, announces, accepts }: Lists, ipv6: unknown): Lists | undefined {
  if (ipv6 === undefined) return { homes, announces, accepts }
  if (!isRecord(ipv6)) return undefined
  const { homes: homeBytes, announces: claimsBytes, accepts: acceptBytes } = ipv6
  const isRight = isItems(homeBytes, ADDRESS_BYTES) && isItems(claimsBytes, CLAIM_BYTES)
  if (!isRight || !isItems(acceptBytes, ADDRESS_BYTES)) return undefined
  return {
    homes: [...homes, ...itemsOf(homeBytes, ADDRESS_BYTES, textAt)],
    announces: [...announces, ...itemsOf(claimsBytes, CLAIM_BYTES, claimAt)],
    accepts: [...accepts, ...itemsOf(acceptBytes, ADDRESS_BYTES, textAt)],
  }
}

function isItems(value: unknown, each: number): value is Uint8Array {
  return isBytes(value, 0, Infinity) && value.length % each === 0
}

function itemsOf<Item>(bytes: Uint8Array, each: number, read: (view: DataView, at: number) => Item): Item[] {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length)
  return Array.from({ length: bytes.length / each }, (_, i) => read(view, i * each))
}

/**
 * Cache of formatted addresses, keyed by their bytes as a latin1 string. All members accept the same VIPs, so most
 * lookups hit.
 */
const texts = new Map<string, string>()
/** Cache size: four times the maximum number of VIPs in a cluster. */
const TEXTS_MAX = 4_096

function textAt(view: DataView, at: number): string {
  const bytes = Buffer.from(view.buffer, view.byteOffset + at, ADDRESS_BYTES)
  const key = bytes.toString('latin1')
  if (texts.size >= TEXTS_MAX) texts.clear()
  return texts.getOrInsertComputed(key, () => formatIpv6(bytes))
}

function claimAt(view: DataView, at: number): Claim {
  return { address: textAt(view, at), epoch: Number(view.getBigUint64(at + ADDRESS_BYTES)) }
}

function claimBytes({ address, epoch }: Claim): Buffer {
  const bytes = Buffer.concat([ipBytes(address), Buffer.alloc(CLAIM_BYTES - ADDRESS_BYTES)])
  bytes.writeBigUInt64BE(BigInt(epoch), ADDRESS_BYTES)
  return bytes
}
