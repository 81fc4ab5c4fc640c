/**
 * Reads the nftables ruleset generation (<linux/netfilter/nf_tables.h>). This counter increases with every ruleset
 * change by any tool, including iptables-nft, so changes can be detected without listing the rules.
 *
 * DPR does not subscribe to nftables notifications. With a subscriber, the kernel holds 8 KB for each object of a
 * transaction until its end, so a blocklist of 100,000 addresses would take 800 MB.
 *
 *   request    nlmsghdr 16 | nfgenmsg 4: family, version, resource
 *   response   nlmsghdr 16 | nfgenmsg 4 | NFTA_GEN_ID: 32 bits in network byte order | …
 */
import { u32 } from '../ip/bytes.ts'
import * as libc from './libc.ts'
import { fixedHeader, NLM_F_ACK, NLM_F_DUMP, openSocket, textAttribute } from './netlink.ts'
import { requestAttribute } from './netlink-request.ts'

/** Kernel ABI constants: nftables message types of nfnetlink subsystem 10. */
const NFT_GETTABLE = (10 << 8) | 1
const NFT_GETCHAIN = (10 << 8) | 4
const NFT_GETRULE = (10 << 8) | 7
const NFT_GETGEN = (10 << 8) | 16
const NFGENMSG_BYTES = 4
const NFPROTO = { inet: 1, ip: 2, arp: 3, ip6: 10 }
const NFTA = { generation: 1, table: 1, chain: 3, ruleHandle: 3, tableHandle: 4 }
const REQUEST = { protocol: libc.NETLINK_NETFILTER, flags: NLM_F_ACK, header: fixedHeader(NFGENMSG_BYTES) }

let socket: number | undefined

/** Keeps a socket open for `nftGeneration`, whose main cost is opening one. @returns the function that closes it */
export function keepGenerationSocket(): () => void {
  const fd = openSocket(libc.NETLINK_NETFILTER)
  if (fd < 0) return () => undefined
  socket = fd
  return () => {
    socket = undefined
    libc.close(fd)
  }
}

/**
 * Reads the ruleset generation. Does not block: the kernel builds the response during the send call and takes no lock.
 * @returns undefined if the kernel has no nftables or the request fails
 */
export function nftGeneration(): number | undefined {
  const [value] = requestAttribute({ ...REQUEST, type: NFT_GETGEN }, [], [NFTA.generation], socket)
  return value && u32(value, 0)
}

/**
 * Returns a text that changes when a table is replaced, or a rule is added to it or deleted from it.
 * @param table `FAMILY NAME`
 * @returns undefined if the table is missing or has no rules
 */
export function nftFingerprint(table: string): string | undefined {
  const [family, name] = table.split(' ') as [keyof typeof NFPROTO, string]
  const header = fixedHeader(NFGENMSG_BYTES, NFPROTO[family])
  const handles = (type: number, flags: number, attribute: number) =>
    requestAttribute({ ...REQUEST, type, flags, header }, [textAttribute(NFTA.table, name)], [attribute])
  const rules = handles(NFT_GETRULE, NLM_F_DUMP, NFTA.ruleHandle)
  if (rules.length === 0) return undefined
  return Buffer.concat([...handles(NFT_GETTABLE, NLM_F_ACK, NFTA.tableHandle), ...rules]).toString('latin1')
}

export function hasNftChain(family: keyof typeof NFPROTO, table: string, chain: string): boolean {
  const header = fixedHeader(NFGENMSG_BYTES, NFPROTO[family])
  const names = [textAttribute(NFTA.table, table), textAttribute(NFTA.chain, chain)]
  return requestAttribute({ ...REQUEST, type: NFT_GETCHAIN, header }, names, [NFTA.chain]).length > 0
}
