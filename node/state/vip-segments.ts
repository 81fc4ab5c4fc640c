/** Finds the L2 segment of a VIP from member records. Only the nodes on that segment can own the VIP. Pure. */
import type { Attachment, Member } from '../../gossip/types.ts'
import { isIn, parseIp, parseIpBlock, parseIpv4Address } from '../base/config/ip.ts'
import { longestMatch } from '../host/links/pool-subnets.ts'

/**
 * Returns the segment of the interface whose subnet contains a VIP, or else whose address has the longest common prefix
 * with it. Any other IPv6 VIP belongs to the first interface, which has the node IP.
 */
export function segmentOf(
  address: string,
  attachments: readonly Pick<Attachment, 'segment' | 'address' | 'subnets'>[],
): string | undefined {
  const hasSubnets = attachments.length > 1 && attachments.some(({ subnets }) => subnets !== undefined)
  const onLink = hasSubnets ? longestMatch(address, attachments) : undefined
  if (onLink !== undefined) return onLink.attachment.segment
  const value = attachments.length > 1 ? parseIpv4Address(address) : undefined
  if (value === undefined) return attachments[0]?.segment
  let best: { segment: string; bits: number } | undefined
  for (const own of attachments) {
    const bits = Math.clz32((parseIpv4Address(own.address)! ^ value) >>> 0)
    if (best === undefined || bits > best.bits) best = { segment: own.segment, bits }
  }
  return best?.segment
}

/**
 * Returns a function that finds the segment of a VIP whose preferred owner lacks the subnet, for example because it has
 * booted without its second NIC. A neighbor shows this: it is on the segment that the preferred owner would use, and has
 * the VIP's subnet on another one.
 */
export function missingSegmentFinder(
  members: readonly Member[],
): (address: string, preferredOwner: Member) => string | undefined {
  const multihomed = members.filter(({ record }) => record.attachments.length > 1)
  const neighbours = new Map<Member, Member[]>()
  return (address, preferredOwner) => {
    const { attachments } = preferredOwner.record
    if (multihomed.length === 0 || attachments.every(({ subnets }) => subnets === undefined)) return undefined
    if (!neighbours.has(preferredOwner)) neighbours.set(preferredOwner, otherwiseAttached(preferredOwner, multihomed))
    const assumed = segmentOf(address, attachments)
    const ownLength = longestMatch(address, attachments)?.subnet.prefixLength ?? -1
    const [best] = neighbours
      .get(preferredOwner)!
      .filter(({ record }) => record.attachments.some(({ segment }) => segment === assumed))
      .flatMap(({ record }) => longestMatch(address, record.attachments) ?? [])
      .filter(({ attachment, subnet }) => attachment.segment !== assumed && subnet.prefixLength > ownLength)
      .toSorted(
        (a, b) =>
          b.subnet.prefixLength - a.subnet.prefixLength || (a.attachment.segment < b.attachment.segment ? -1 : 1),
      )
    return best?.attachment.segment
  }
}

/**
 * Returns a node's neighbors that are on a further segment. Only a verified node IP in one of the node's subnets makes a
 * neighbor, so that a malicious node gains nothing that ARP spoofing would not give it.
 */
function otherwiseAttached(preferredOwner: Member, members: readonly Member[]): Member[] {
  const segments = new Set(preferredOwner.record.attachments.map(({ segment }) => segment))
  const subnets = [...segments].flatMap((segment) => parseIpBlock(segment) ?? [])
  return members.filter(
    ({ self, metAt, record: { gossipAddress, attachments } }) =>
      attachments.some(({ segment }) => !segments.has(segment)) &&
      (self || metAt === gossipAddress) &&
      subnets.some((subnet) => isIn(subnet, parseIp(gossipAddress)!)),
  )
}
