/** Lists the source addresses of the nodes' own programs and masqueraded containers, for `Snapshot.nodeSources`. Pure. */
import type { Member } from '../../gossip/types.ts'
import { formatIp, parseIp } from '../base/config/ip.ts'

export function nodeSourcesOf(members: readonly Member[]): string[] {
  const advertised = members.flatMap(
    ({ record: { gossipAddress, gossipIpv6 = [], attachments, sourceAddresses = [] } }) =>
      [
        gossipAddress,
        gossipIpv6,
        sourceAddresses,
        ...attachments.map(({ address, subnets = [] }) => [address, ...subnets.map((cidr) => cidr.split('/')[0]!)]),
      ].flat(),
  )
  // Gossip does not validate `subnets`.
  const valid = advertised.flatMap((text) => parseIp(text) ?? []).map((ip) => formatIp(ip))
  return [...new Set(valid)].toSorted()
}
