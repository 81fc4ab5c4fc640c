/**
 * Reads the nftables ruleset generation (<linux/netfilter/nf_tables.h>). This counter increases with every ruleset
 * change by any tool, including iptables-nft, so changes can be detected without listing the rules.
 *
 *   request    nlmsghdr 16 | nfgenmsg 4: family, version, resource
 *   response   nlmsghdr 16 | nfgenmsg 4 | NFTA_GEN_ID: 32 bits in network byte order | …
 */
import { u32 } from '../ip/bytes.ts'
import * as libc from './libc.ts'
import { fixedHeader, NLM_F_ACK, textAttribute } from './netlink.ts'
import { requestAttribute } from './netlink-request.ts'

/** Kernel ABI constants: nftables message types 4 and 16 of nfnetlink subsystem 10. */
const NFT_GETCHAIN = (10 << 8) | 4
const NFT_GETGEN = (10 << 8) | 16
const NFGENMSG_BYTES = 4
const NFPROTO = { inet: 1, ip: 2, ip6: 10 }
const NFTA = { generation: 1, table: 1, chain: 3 }
const REQUEST = { protocol: libc.NETLINK_NETFILTER, flags: NLM_F_ACK, header: fixedHeader(NFGENMSG_BYTES) }

/**
 * Reads the ruleset generation. Does not block: the kernel builds the response during the send call and takes no lock.
 * @returns undefined if the kernel has no nftables or the request fails
 */
export function nftGeneration(): number | undefined {
  const [value] = requestAttribute({ ...REQUEST, type: NFT_GETGEN }, [], [NFTA.generation])
  return value && u32(value, 0)
}

export function hasNftChain(family: keyof typeof NFPROTO, table: string, chain: string): boolean {
  const header = fixedHeader(NFGENMSG_BYTES, NFPROTO[family])
  const names = [textAttribute(NFTA.table, table), textAttribute(NFTA.chain, chain)]
  return requestAttribute({ ...REQUEST, type: NFT_GETCHAIN, header }, names, [NFTA.chain]).length > 0
}
