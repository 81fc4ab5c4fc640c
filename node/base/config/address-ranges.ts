/** Address ranges, written as a CIDR block or as `FIRST-LAST`. Pure. */
import { formatIpBlock, ipBlockOf, parseIp, parseIpBlock, type Ip, type IpBlock } from './ip.ts'

/** Both ends are included, and have the same address family. */
export interface AddressRange {
  first: Ip
  last: Ip
}

export function parseRange(text: string): AddressRange | undefined {
  const block = parseIpBlock(text)
  if (block !== undefined) return { first: block.base, last: lastOf(block) }
  const ends = text.split('-')
  const [first, last] = ends.map((end) => parseIp(end.trim()))
  if (ends.length !== 2 || first === undefined || last === undefined) return undefined
  return typeof first === typeof last && first <= last ? { first, last } : undefined
}

export function rangeHas({ first, last }: AddressRange, ip: Ip): boolean {
  return typeof ip === typeof first && first <= ip && ip <= last
}

/** Returns the fewest CIDR blocks that contain exactly the range. */
export function blocksOfRange({ first, last }: AddressRange): string[] {
  const blocks: string[] = []
  for (let base = first; base <= last; base++) {
    let block = ipBlockOf(base, typeof base === 'number' ? 32 : 128)
    while (block.prefixLength > 0) {
      const wider = ipBlockOf(base, block.prefixLength - 1)
      if (wider.base !== base || lastOf(wider) > last) break
      block = wider
    }
    blocks.push(formatIpBlock(block))
    base = lastOf(block)
  }
  return blocks
}

function lastOf({ base, prefixLength }: IpBlock): Ip {
  return typeof base === 'number' ? base + 2 ** (32 - prefixLength) - 1 : base + 2n ** BigInt(128 - prefixLength) - 1n
}
