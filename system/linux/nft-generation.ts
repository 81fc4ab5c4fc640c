/**
 * Reads the nftables ruleset generation (<linux/netfilter/nf_tables.h>). This counter increases with every ruleset
 * change by any tool, including iptables-nft, so changes can be detected without listing the rules.
 *
 *   request    nlmsghdr 16 | nfgenmsg 4: family, version, resource
 *   response   nlmsghdr 16 | nfgenmsg 4 | NFTA_GEN_ID: 32 bits in network byte order | …
 */
import * as libc from './libc.ts'
import { eachAttribute, encodeRequest, fixedHeader, NLM_F_ACK, query, readMessages, withSocket } from './netlink.ts'

/** Kernel ABI constants: nftables message types 15 and 16 of nfnetlink subsystem 10. */
const NFT_NEWGEN = (10 << 8) | 15
const NFT_GETGEN = (10 << 8) | 16
const NFGENMSG_BYTES = 4
const NFTA_GEN_ID = 1

/**
 * Reads the ruleset generation. Does not block: the kernel builds the response during the send call and takes no lock.
 * @returns undefined if the kernel has no nftables or the request fails
 */
export function nftGeneration(): number | undefined {
  let generation: number | undefined
  withSocket(libc.NETLINK_NETFILTER, [], (fd) => {
    // The response is one message followed by an ACK.
    query(fd, requestGeneration, 1, (datagram, bytes, dump) => {
      readMessages(datagram, bytes, dump, (type, body, end) => {
        if (type !== NFT_NEWGEN) return
        eachAttribute(datagram, body + NFGENMSG_BYTES, end, (attribute, from, length) => {
          if (attribute === NFTA_GEN_ID && length === 4) generation = datagram.getUint32(from)
        })
      })
    })
  })
  return generation
}

function requestGeneration(sequence: number): Uint8Array {
  return encodeRequest(NFT_GETGEN, NLM_F_ACK, sequence, fixedHeader(NFGENMSG_BYTES))
}
