/**
 * Parses IPv4 addresses and CIDR blocks (RFC 4632). Parsing is strict: no leading zeros (some tools read
 * 010 as octal 8), no shorthand, and no host bits in a block.
 */
import { isIPv4 } from 'node:net'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'

export interface Block {
  /** First address, unsigned 32-bit. */
  base: number
  /** 0 to 32. */
  prefixLength: number
}

/** Parses a dotted quad into an unsigned 32-bit number. Returns undefined if the text is invalid. */
export function parseAddress(text: string): number | undefined {
  return isIPv4(text) ? parseIpv4(text) : undefined
}

/** Parses a CIDR block. Returns undefined if host bits are set. */
export function parseBlock(text: string): Block | undefined {
  const [, addressText = '', prefixText] = /^([^/]+)\/([12]?\d|3[0-2])$/u.exec(text) ?? []
  const address = parseAddress(addressText)
  if (address === undefined) return undefined
  const block = blockOf(address, Number(prefixText))
  return block.base === address ? block : undefined
}

export function blockOf(address: number, prefixLength: number): Block {
  const size = 2 ** (32 - prefixLength)
  return { base: address - (address % size), prefixLength }
}

/** Whether `text` is the broadcast address of an interface's subnet. A /31 (RFC 3021) and a /32 have none. */
export function isBroadcastOf(text: string, own: { address: string; prefixLength: number }): boolean {
  const address = parseAddress(own.address)
  if (address === undefined || own.prefixLength >= 31) return false
  return parseAddress(text) === blockOf(address, own.prefixLength).base + 2 ** (32 - own.prefixLength) - 1
}

/** Whether the address is an ordinary unicast address: not in 0.0.0.0/8, loopback, multicast or broadcast. */
export function isUnicast(address: number): boolean {
  const first = address >>> 24
  return first !== 0 && first !== 127 && first >>> 4 !== 14 && address !== 0xffff_ffff
}

/** Private networks (RFC 1918) and shared address space (RFC 6598). */
const PRIVATE = ['10.0.0.0/8', '172.16.0.0/12', '192.168.0.0/16', '100.64.0.0/10'].map((text) => parseBlock(text)!)

/** Whether the text is an IPv4 address that is not routed on the internet. */
export function isPrivateIpv4(text: string): boolean {
  const address = parseAddress(text)
  return address !== undefined && PRIVATE.some(({ base, prefixLength }) => blockOf(address, prefixLength).base === base)
}

/** Whether the text is an IPv4 address that can be reached from the internet. */
export function isPublicIpv4(text: string): boolean {
  const address = parseAddress(text)
  return address !== undefined && isUnicast(address) && !isPrivateIpv4(text) && !text.startsWith('169.254.')
}
