/** Finds the IPv6 address that stands for the node IP where the configuration has none, as in floating-VIP mode. */
import { formatIpv6 } from '../../../system/ip/ip-text.ts'

/** IFA_F_TEMPORARY, IFA_F_DADFAILED, IFA_F_DEPRECATED and IFA_F_TENTATIVE. */
const UNUSABLE = 0x01 | 0x08 | 0x20 | 0x40
const SCOPE_GLOBAL = '00'

/**
 * Returns the lowest stable global address of the first interface that has one. Pure.
 * @param listing the text of /proc/net/if_inet6
 */
export function stableIpv6Of(
  listing: string,
  interfaces: readonly string[],
  vips: readonly string[],
): string | undefined {
  const usable = listing
    .split('\n')
    .toSorted()
    .flatMap((line) => {
      const [hex, , , scope, flags = '', name = ''] = line.trim().split(/\s+/u)
      if (!interfaces.includes(name) || scope !== SCOPE_GLOBAL || (Number.parseInt(flags, 16) & UNUSABLE) !== 0)
        return []
      const address = formatIpv6(Buffer.from(hex!, 'hex'))
      return vips.includes(address) ? [] : { name, address }
    })
  return interfaces.flatMap((own) => usable.find(({ name }) => name === own)?.address ?? [])[0]
}
