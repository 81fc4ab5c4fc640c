/** Which addresses a client can have. */
import { isIpv6Number } from './ipv6-number.ts'

/**
 * Whether an IPv4 address is invalid as a client address: 0/8, loopback, multicast or broadcast (RFC 1122, 3.2.1.3).
 * The formerly reserved range 240/4 is allowed, because Linux treats it as unicast and large networks use it
 * internally.
 */
export function isInvalidClient(address: number): boolean {
  const first = address >>> 24
  return first === 0 || first === 127 || first >>> 4 === 14 || address === 0xffff_ffff
}

/** Whether `client` is a valid client address for the service address `vip`. Both are address numbers. */
export function mayBeClientOf(client: number, vip: number): boolean {
  return isIpv6Number(vip) ? isIpv6Number(client) : !isInvalidClient(client)
}
