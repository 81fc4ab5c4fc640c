/**
 * IP addresses as values: CIDR blocks (RFC 4632) and special-purpose ranges. IPv4 is an unsigned 32-bit number and IPv6
 * is a bigint, so the type identifies the address family and `<` sorts IPv4 first.
 */
import { isIPv4 } from 'node:net'
import { isInvalidClient } from '../../../system/ip/client-address.ts'
import { formatIpv4, formatIpv6, isIpv6Text, parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'

export type Ip = number | bigint

export interface IpBlock<Address extends Ip = Ip> {
  /** First address. */
  base: Address
  prefixLength: number
}

const IPV6_BITS = 128

/** Parses an IP address. Returns undefined if the text is invalid or has a zone ID. */
export function parseIp(text: string): Ip | undefined {
  const bytes = isIpv6Text(text) ? parseIpv6(text) : undefined
  return bytes === undefined ? parseIpv4Address(text) : BigInt(`0x${Buffer.from(bytes).toString('hex')}`)
}

/** Like `parseIp`, but only for IPv4. */
export function parseIpv4Address(text: string): number | undefined {
  return isIPv4(text) ? parseIpv4(text) : undefined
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

/** Like `parseIpBlock`, but only for IPv4. */
export function parseIpv4Block(text: string): IpBlock<number> | undefined {
  return isIpv6Text(text) ? undefined : (parseIpBlock(text) as IpBlock<number> | undefined)
}

export function ipBlockOf(address: Ip, prefixLength: number): IpBlock {
  if (typeof address === 'number') return { base: address - (address % 2 ** (32 - prefixLength)), prefixLength }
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

const ALL_LENGTHS = Array.from({ length: 129 }, (_, length) => length)

/** Lists the blocks that contain `inner`, including `inner` itself. @param lengths the prefix lengths to consider */
export function enclosingBlocks(inner: string, lengths: Iterable<number> = ALL_LENGTHS): string[] {
  const { base, prefixLength } = parseIpBlock(inner)!
  return [...lengths].filter((length) => length <= prefixLength).map((length) => formatIpBlock(ipBlockOf(base, length)))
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

/** Whether `text` is the broadcast address of an interface's subnet. A /31 (RFC 3021) and a /32 have none. */
export function isBroadcastOf(text: string, own: { address: string; prefixLength: number }): boolean {
  const address = parseIpv4Address(own.address)
  if (address === undefined || own.prefixLength >= 31) return false
  return parseIpv4Address(text) === (address | (0xffff_ffff >>> own.prefixLength)) >>> 0
}

/** Whether an IPv4 address is an ordinary unicast address: not in 0.0.0.0/8, loopback, multicast or broadcast. */
export function isUnicast(address: number): boolean {
  return !isInvalidClient(address)
}

/** Private networks (RFC 1918) and shared address space (RFC 6598). */
const PRIVATE = ['10.0.0.0/8', '172.16.0.0/12', '192.168.0.0/16', '100.64.0.0/10'].map((text) => parseIpBlock(text)!)

/** Whether the text is an IPv4 address that is not routed on the internet. */
export function isPrivateIpv4(text: string): boolean {
  const address = parseIpv4Address(text)
  return address !== undefined && PRIVATE.some((block) => isIn(block, address))
}

/** Whether the text is an IPv4 address that can be reached from the internet. */
export function isPublicIpv4(text: string): boolean {
  const address = parseIpv4Address(text)
  return address !== undefined && isUnicast(address) && !isPrivateIpv4(text) && !text.startsWith('169.254.')
}
