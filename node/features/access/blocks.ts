/** Decides which address blocks may be banned: none that is extremely wide, and none that covers a member. Pure. */
import type { Member } from '../../../gossip/types.ts'
import { formatIp, formatIpBlock, ipBlockOf, isIn, mappedIpv4, parseIp, parseIpBlock } from '../../base/config/ip.ts'
import type { Ip, IpBlock } from '../../base/config/ip.ts'

/** Shortest prefixes. No single organization has a wider block, so a shorter prefix is a typing error. */
export const IPV4_PREFIX_MIN = 8
export const IPV6_PREFIX_MIN = 16
const FIRST_MAPPED = parseIp('::ffff:0:0')!

/** Whether the block is narrow enough. An IPv6 block that contains the IPv4-mapped addresses stands for all of IPv4. */
export function isNarrow(block: IpBlock): boolean {
  if (typeof block.base === 'number') return block.prefixLength >= IPV4_PREFIX_MIN
  return block.prefixLength >= IPV6_PREFIX_MIN && !isIn(block, FIRST_MAPPED) && mappedIpv4(block.base) === undefined
}

/** Whether the value is a narrow block in canonical form. */
export function isBannable(value: unknown): value is string {
  if (typeof value !== 'string') return false
  const block = parseIpBlock(value)
  return block !== undefined && isNarrow(block) && formatIpBlock(block) === value
}

/** Global unicast and unique local addresses. Elsewhere, as with NAT64, one /64 holds unrelated clients. */
const SUBNETTED = ['2000::/3', 'fc00::/7'].map((text) => parseIpBlock(text)!)

/** Returns the /64 of a single IPv6 address, in which a client can choose any address; undefined for other blocks. */
export function subnetOf(block: string): string | undefined {
  if (!block.endsWith('/128')) return undefined
  const { base } = parseIpBlock(block)!
  return SUBNETTED.some((range) => isIn(range, base)) ? formatIpBlock(ipBlockOf(base, 64)) : undefined
}

export interface MemberAddress {
  member: string
  address: string
}

/** Lists every address that a member may connect from. Dead members count too, because they may return. */
export function addressesOf(members: readonly Member[]): MemberAddress[] {
  return members.flatMap(({ record, metAt }) => {
    const { name, gossipAddress, gossipIpv6, attachments, homes, own = [], sourceAddresses = [] } = record
    const vips = homes.filter((address) => own.every(({ inner }) => inner !== address))
    const assigned = [...attachments, ...own].map(({ address }) => address)
    const all = new Set([gossipAddress, gossipIpv6, metAt, ...assigned, ...sourceAddresses, ...vips])
    return [...all].flatMap((address) => (address === undefined ? [] : [{ member: name, address }]))
  })
}

/** Finds a member address in a block, in constant time. */
export class MemberAddresses {
  readonly #addresses: { member: string; ip: Ip }[]
  /** For each prefix length that was queried, the members by network address. */
  readonly #networks = new Map<number, Map<Ip, { member: string; ip: Ip }>>()

  constructor(addresses: readonly MemberAddress[]) {
    this.#addresses = addresses.flatMap(({ member, address }) => {
      const ip = parseIp(address)
      return ip === undefined ? [] : [{ member, ip }]
    })
  }

  within(block: string): MemberAddress | undefined {
    const { base, prefixLength } = parseIpBlock(block)!
    const networks = this.#networks.getOrInsertComputed(prefixLength, () => {
      const fitting = this.#addresses.filter(({ ip }) => typeof ip === 'bigint' || prefixLength <= 32)
      return new Map(fitting.toReversed().map((one) => [ipBlockOf(one.ip, prefixLength).base, one]))
    })
    const found = networks.get(base)
    return found && { member: found.member, address: formatIp(found.ip) }
  }
}
