/**
 * Parses IPv4 addresses and CIDR blocks (RFC 4632). Parsing is strict: no leading zeros (some tools read
 * 010 as octal 8), no shorthand, and no host bits in a block.
 */
import { isIPv4 } from 'node:net'
import { parseIpv4 } from '../../datapath/packet/bytes.ts'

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

/** Whether the address is an ordinary unicast address: not in 0.0.0.0/8, loopback, multicast or broadcast. */
export function isUnicast(address: number): boolean {
  const first = address >>> 24
  return first !== 0 && first !== 127 && first >>> 4 !== 14 && address !== 0xffff_ffff
}
