/** Entry file: IP and MAC addresses. Pure, and light enough for every command. */
export { ALIAS_RANGE, aliasAddressOf, isAliasAddress } from './packet/alias-address.ts'
export { formatIpv4, formatMac, parseIpv4, parseMac, u32 } from './packet/bytes.ts'
export { formatIpv6, ipNumber, isIpv6Text, parseIpv6 } from './packet/ip-text.ts'
export { isIpv6Number } from './packet/ipv6-number.ts'
