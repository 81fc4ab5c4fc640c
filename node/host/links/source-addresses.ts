/**
 * Lists the source addresses that programs on this host may use to connect to a service. Peers recognize this host's
 * clients by them (docs/design/node-ip.md#connections-between-nodes). Pure.
 */
import type { KernelLink } from '../../../system/linux/links.ts'
import { SOURCE_ADDRESSES_MAX } from '../../../gossip/types.ts'
import { isIn, parseIp, parseIpBlock } from '../../base/config/ip.ts'
import type { Config } from '../../base/config/keys.ts'

/** Excluded blocks: placeholder, loopback, link-local, multicast and alias addresses. */
const NO_SOURCES = [
  '0.0.0.0/8',
  '127.0.0.0/8',
  '169.254.0.0/16',
  '224.0.0.0/3',
  '::/3',
  '4000::/2',
  '8000::/2',
  'fe00::/7',
]

export type SourceConfig = Partial<
  Pick<Config, 'publishNodeAddress' | 'publishedRanges' | 'floatingIps' | 'localClients' | 'kubernetes'>
>

/**
 * Lists the host's global addresses except VIPs; empty without node-IP mode, floating IPs or local clients. If there are
 * too many, keeps the ones that the kernel is most likely to use as a source: temporary addresses, then other addresses
 * on DPR's interfaces, then addresses on other interfaces.
 * @param attached indices of the interfaces that DPR uses
 */
export function sourceAddresses(
  { publishNodeAddress, publishedRanges = [], floatingIps, localClients, kubernetes }: SourceConfig,
  interfaces: readonly KernelLink[],
  attached: readonly number[],
): string[] {
  const hasLocalClients = localClients === true && kubernetes === undefined
  if (publishNodeAddress !== true && floatingIps === undefined && !hasLocalClients) return []
  const excluded = [...NO_SOURCES, ...publishedRanges].map((text) => parseIpBlock(text)!)
  const ranked = interfaces.flatMap(({ ifindex, addresses, ipv6Addresses = [] }) => {
    const rank = attached.includes(ifindex) ? 1 : 3
    return [
      ...addresses.map(({ address }) => ({ address, rank })),
      ...ipv6Addresses.map(({ address, isTemporary, isDeprecated }) => ({
        address,
        rank: rank + (isDeprecated ? 1 : isTemporary ? -1 : 0),
      })),
    ]
  })
  const usable = ranked
    .filter(({ address }) => floatingIps?.addresses.includes(address) !== true)
    .filter(({ address }) => !excluded.some((block) => isIn(block, parseIp(address)!)))
    .toSorted((a, b) => a.rank - b.rank)
  return [...new Set(usable.map(({ address }) => address))].slice(0, SOURCE_ADDRESSES_MAX)
}
