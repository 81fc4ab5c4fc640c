/**
 * Reads the nftables ruleset generation (<linux/netfilter/nf_tables.h>). This counter increases with every ruleset
 * change by any tool, including iptables-nft, so changes can be detected without listing the rules.
 *
 *   request    nlmsghdr 16 | nfgenmsg 4: family, version, resource
 *   response   nlmsghdr 16 | nfgenmsg 4 | NFTA_GEN_ID: 32 bits in network byte order | …
 */
import * as libc from './libc.ts'
import {
  dumpProgress,
  eachAttribute,
  finishRequest,
  NLM_F_ACK,
  NLM_F_REQUEST,
  NLMSG_HEADER_BYTES,
  readMessages,
} from './netlink.ts'

/** Kernel ABI constants: nftables message types 15 and 16 of nfnetlink subsystem 10. */
const NFT_NEWGEN = (10 << 8) | 15
const NFT_GETGEN = (10 << 8) | 16
const NFGENMSG_BYTES = 4
const NFTA_GEN_ID = 1

const memory = new libc.NativeMemory(512)

/**
 * Reads the ruleset generation. Does not block: the kernel builds the response during the send call and takes no lock.
 * @returns undefined if the kernel has no nftables or the request fails
 */
export function nftGeneration(): number | undefined {
  const fd = libc.socket(libc.AF_NETLINK, libc.SOCK_RAW | libc.SOCK_CLOEXEC, libc.NETLINK_NETFILTER)
  if (fd < 0) return undefined
  try {
    const request = new DataView(new ArrayBuffer(NLMSG_HEADER_BYTES + NFGENMSG_BYTES))
    // The response is one message followed by an ACK.
    memory.bytes.set(finishRequest(request, NFT_GETGEN, NLM_F_REQUEST | NLM_F_ACK, 1))
    if (libc.send(fd, memory.address, request.byteLength, 0) !== request.byteLength) return undefined
    const length = libc.recvfrom(fd, memory.address, memory.bytes.length, libc.MSG_DONTWAIT, 0, 0)
    return length < 0 ? undefined : generationIn(memory.view, length)
  } finally {
    libc.close(fd)
  }
}

function generationIn(datagram: DataView, bytes: number): number | undefined {
  let generation: number | undefined
  readMessages(datagram, bytes, dumpProgress(1), (type, body, end) => {
    if (type !== NFT_NEWGEN) return
    eachAttribute(datagram, body + NFGENMSG_BYTES, end, (attribute, from, length) => {
      if (attribute === NFTA_GEN_ID && length === 4) generation = datagram.getUint32(from)
    })
  })
  return generation
}
