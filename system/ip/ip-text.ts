/**
 * The one parser and formatter of IP addresses. `node:net` decides what is valid: no octal, hexadecimal or short IPv4
 * forms. The canonical IPv6 form (RFC 5952) comes from the runtime's URL parser. Addresses are compared and hashed as
 * text, so that form must never change.
 */
import { isIPv4, isIPv6 } from 'node:net'
import { u16 } from './bytes.ts'
import { ipv6Number } from './ipv6-number.ts'

/**
 * Parses a dotted quad into an unsigned 32-bit number.
 * @throws RangeError if the address is invalid
 */
export function parseIpv4(text: string): number {
  if (!isIPv4(text)) throw new RangeError(`"${text}" is not an IPv4 address`)
  return text.split('.').reduce((address, part) => address * 256 + Number(part), 0)
}

export function formatIpv4(address: number): string {
  return `${address >>> 24}.${(address >>> 16) & 255}.${(address >>> 8) & 255}.${address & 255}`
}

/** Parses an IPv6 address in any notation into 16 bytes. Returns undefined if it is invalid or has a zone ID. */
export function parseIpv6(text: string): Uint8Array<ArrayBuffer> | undefined {
  if (!isIPv6(text) || text.includes('%')) return undefined
  const bytes = new Uint8Array(16)
  ipv6Groups(text).forEach((group, i) => {
    bytes[2 * i] = group >>> 8
    bytes[2 * i + 1] = group
  })
  return bytes
}

/** Returns the eight 16-bit groups of a valid IPv6 address. */
export function ipv6Groups(text: string): number[] {
  const parts = (text.includes('.') ? canonical(text) : text).split(':')
  const groups = [0, 0, 0, 0, 0, 0, 0, 0]
  // The parts after `::` count from the end.
  let shift = 0
  parts.forEach((part, i) => {
    if (part === '') shift = groups.length - parts.length
    else groups[i + shift] = parseInt(part, 16)
  })
  return groups
}

/** Formats an IPv6 address in canonical form (RFC 5952): lower case, with the longest run of zeros compressed. */
export function formatIpv6(bytes: Uint8Array, at = 0): string {
  return canonical([0, 2, 4, 6, 8, 10, 12, 14].map((offset) => u16(bytes, at + offset).toString(16)).join(':'))
}

/** Whether a value is an IPv6 address in canonical form. */
export function isCanonicalIpv6(value: unknown): value is string {
  return typeof value === 'string' && /^[\da-f:]{2,39}$/u.test(value) && isIPv6(value) && canonical(value) === value
}

/** Whether an address string is IPv6. */
export function isIpv6Text(address: string): boolean {
  return address.includes(':')
}

/**
 * Returns the 32-bit number that identifies an address in tables, messages and snapshots (ipv6-number.ts).
 * @throws RangeError if the address is invalid
 */
export function ipNumber(text: string): number {
  const ipv6 = isIpv6Text(text) ? parseIpv6(text) : undefined
  return ipv6 === undefined ? parseIpv4(text) : ipv6Number(ipv6, 0)
}

function canonical(text: string): string {
  return new URL(`http://[${text}]`).hostname.slice(1, -1)
}

/** Returns the 4 or 16 bytes of a valid address. */
export function ipBytes(address: string): Uint8Array<ArrayBuffer> {
  return parseIpv6(address) ?? Uint8Array.from(address.split('.'), Number)
}

/** Formats an address of 4 or 16 bytes. */
export function formatIp(bytes: Uint8Array): string {
  return bytes.length === 4 ? bytes.join('.') : formatIpv6(bytes)
}
