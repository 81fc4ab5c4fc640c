/**
 * Parses and formats IPv4 addresses and CIDR blocks (RFC 4632). Parsing is strict: no leading zeros (some tools read
 * 010 as octal 8), no shorthand, and no host bits in a block.
 */

export interface Block {
  /** First address, unsigned 32-bit. */
  base: number
  /** 0 to 32. */
  prefixLength: number
}

const DECIMAL = /^(?:0|[1-9]\d{0,2})$/u

/** Parses a dotted quad into an unsigned 32-bit number. Returns undefined if the text is invalid. */
export function parseAddress(text: string): number | undefined {
  const parts = text.split('.')
  if (parts.length !== 4) return undefined
  let address = 0
  for (const part of parts) {
    if (!DECIMAL.test(part) || Number(part) > 255) return undefined
    address = address * 256 + Number(part)
  }
  return address
}

export function formatAddress(address: number): string {
  return [address >>> 24, (address >>> 16) & 255, (address >>> 8) & 255, address & 255].join('.')
}

/** Parses an interface address in ADDRESS/LENGTH form. Host bits may be set. */
export function parsePrefix(text: string): { address: number; prefixLength: number } | undefined {
  const [addressText, prefixText, ...rest] = text.split('/')
  if (addressText === undefined || prefixText === undefined || rest.length > 0) return undefined
  const address = parseAddress(addressText)
  if (address === undefined || !DECIMAL.test(prefixText) || Number(prefixText) > 32) return undefined
  return { address, prefixLength: Number(prefixText) }
}

/** Parses a CIDR block. Returns undefined if host bits are set. */
export function parseBlock(text: string): Block | undefined {
  const prefix = parsePrefix(text)
  if (prefix === undefined) return undefined
  const block = blockOf(prefix.address, prefix.prefixLength)
  return block.base === prefix.address ? block : undefined
}

export function blockOf(address: number, prefixLength: number): Block {
  const size = 2 ** (32 - prefixLength)
  return { base: address - (address % size), prefixLength }
}

export function formatBlock(block: Block): string {
  return `${formatAddress(block.base)}/${block.prefixLength}`
}

export function contains(block: Block, address: number): boolean {
  return blockOf(address, block.prefixLength).base === block.base
}

/** Returns the smallest block that contains all the addresses. The list must not be empty. */
export function coveringBlock(addresses: readonly number[]): Block {
  let prefixLength = 32
  while (!addresses.every((address) => contains(blockOf(addresses[0]!, prefixLength), address))) prefixLength--
  return blockOf(addresses[0]!, prefixLength)
}

/** Whether the address is an ordinary unicast address: not in 0.0.0.0/8, loopback, multicast or broadcast. */
export function isUnicast(address: number): boolean {
  const first = address >>> 24
  return first !== 0 && first !== 127 && first >>> 4 !== 14 && address !== 0xffff_ffff
}
