/** Lists the network namespaces that veth pairs lead to, and their addresses. */
import { formatIp } from '../ip/ip-text.ts'
import { NETLINK_ROUTE } from './libc.ts'
import { NLM_F_DUMP, u32Attribute, u32le } from './netlink.ts'
import { requestAttribute } from './netlink-request.ts'

/** Kernel ABI constants. */
const GET_IDS = { protocol: NETLINK_ROUTE, type: 90, flags: NLM_F_DUMP, header: new Uint8Array(4) }
const GET_ADDRESSES = { protocol: NETLINK_ROUTE, type: 22, flags: NLM_F_DUMP, header: new Uint8Array(8) }
const GET_LINKS = { protocol: NETLINK_ROUTE, type: 18, flags: NLM_F_DUMP, header: new Uint8Array(16) }
const IFLA_LINK_NETNSID = 37
const NETNSA_NSID = 1
const IFA_ADDRESS = 1
const IFA_TARGET_NETNSID = 10

export function hasPeerNamespace(): boolean {
  return requestAttribute(GET_IDS, [], [NETNSA_NSID]).length > 0
}

/** Reads the links, because some kernels end the cheaper dump of the ids after one datagram. */
export function peerNamespaces(): number[] {
  return [...new Set(requestAttribute(GET_LINKS, [], [IFLA_LINK_NETNSID]).map((value) => u32le(value, 0)))]
}

export function addressesIn(namespaceId: number): string[] {
  return requestAttribute(GET_ADDRESSES, [u32Attribute(IFA_TARGET_NETNSID, namespaceId)], [IFA_ADDRESS]).map(formatIp)
}
