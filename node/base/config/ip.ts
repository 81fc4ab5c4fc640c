/**
 * IPv4 and IPv6 addresses and CIDR blocks, for VIPs and client addresses. IPv4 is a number as in ipv4.ts and IPv6 is a
 * bigint, so the type identifies the address family and `<` sorts IPv4 first. IPv6 text follows RFC 5952.
 */
import { formatIpv4 } from '../../../system/ip/bytes.ts'
import { formatIpv6, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { blockOf as ipv4BlockOf, parseAddress, type Block } from './ipv4.ts'

export type Ip = number | bigint

export type IpBlock = Block | Ipv6Block

interface Ipv6Block {
  /** First address. */
  base: bigint
  /** 0 to 128. */
  prefixLength: number
}

const IPV6_BITS = 128

/** Parses an IP address. Returns undefined if the text is invalid or has a zone ID. */
export function parseIp(text: string): Ip | undefined {
  if (!text.includes(':')) return parseAddress(text)
  const bytes = parseIpv6(text)
  return bytes === undefined ? undefined : BigInt(`0x${Buffer.from(bytes).toString('hex')}`)
}

export function formatIp(address: Ip): string {
  if (typeof address === 'number') return formatIpv4(address)
  return formatIpv6(Buffer.from(address.toString(16).padStart(IPV6_BITS / 4, '0'), 'hex'))
}

/** Parses ADDRESS/LENGTH. Host bits may be set. */
export function parseIpPrefix(text: string): { address: Ip; prefixLength: number } | undefined {
  const [, addressText, prefixText] = /^([^/]+)\/(0|[1-9]\d{0,2})$/u.exec(text) ?? []
  const address = addressText === undefined ? undefined : parseIp(addressText)
  const prefixLength = Number(prefixText)
  if (address === undefined || prefixLength > bitsOf(address)) return undefined
  return { address, prefixLength }
}

/** Parses ADDRESS/LENGTH. Returns undefined if host bits are set. */
export function parseIpBlock(text: string): IpBlock | undefined {
  const prefix = parseIpPrefix(text)
  if (prefix === undefined) return undefined
  const block = ipBlockOf(prefix.address, prefix.prefixLength)
  return block.base === prefix.address ? block : undefined
}

export function ipBlockOf(address: Ip, prefixLength: number): IpBlock {
  if (typeof address === 'number') return ipv4BlockOf(address, prefixLength)
  const hostBits = BigInt(IPV6_BITS - prefixLength)
  return { base: (address >> hostBits) << hostBits, prefixLength }
}

export function formatIpBlock({ base, prefixLength }: IpBlock): string {
  return `${formatIp(base)}/${prefixLength}`
}

/** Whether the block contains the address. Always false if the address families differ. */
export function isIn(block: IpBlock, address: Ip): boolean {
  return typeof block.base === typeof address && ipBlockOf(address, block.prefixLength).base === block.base
}

/** Returns, for each address family present, the smallest block that contains all addresses of that family. */
export function coveringBlocks(addresses: readonly Ip[]): IpBlock[] {
  return ['number', 'bigint'].flatMap((type) => {
    const family = addresses.filter((address) => typeof address === type)
    const [first] = family
    if (first === undefined) return []
    let prefixLength = bitsOf(first)
    while (!family.every((address) => isIn(ipBlockOf(first, prefixLength), address))) prefixLength--
    return [ipBlockOf(first, prefixLength)]
  })
}

function bitsOf(address: Ip): number {
  return typeof address === 'number' ? 32 : IPV6_BITS
}

/** Returns an address or block in canonical form. Other text is returned unchanged. */
export function canonicalIp(text: string): string {
  const [address, ...prefix] = text.split('/')
  const ip = parseIp(address!)
  return ip === undefined ? text : [formatIp(ip), ...prefix].join('/')
}

/**
 * IPv6 ranges that clients cannot connect to (RFC 4291, 2.4). The documentation range 2001:db8::/32 is allowed, because
 * labs use it.
 */
const SPECIAL = [
  ['::/128', 'the unspecified address'],
  ['::1/128', 'loopback'],
  ['::/32', 'reserved'],
  ['fe80::/10', 'link-local'],
  ['ff00::/8', 'multicast'],
].map(([block, name]) => ({ block: parseIpBlock(block!)!, name: name! }))
const MAPPED = parseIpBlock('::ffff:0:0/96')!

/** Returns the type of a special-purpose IPv6 address, or undefined for an ordinary unicast address. */
export function specialIpv6(address: bigint): string | undefined {
  return SPECIAL.find(({ block }) => isIn(block, address))?.name
}

/** Returns the IPv4 address inside an IPv4-mapped IPv6 address (RFC 4291, 2.5.5.2). */
export function mappedIpv4(address: bigint): number | undefined {
  return isIn(MAPPED, address) ? Number(address & 0xffff_ffffn) : undefined
}
