/** What `dpr init` and `dpr join` detect and refuse on a host with a VPN interface (docs/vpn.md). */
import { addIpv6Addresses, LinkTable, readIpv6Addresses } from '../../../system/linux/links.ts'
import { routeTo } from '../../../system/linux/routes.ts'
import { ipBlockOf, isIn, parseIp, parseIpBlock } from '../../base/config/ip.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { splitEndpoint } from '../../base/config/values.ts'
import { HostTable } from './host-table.ts'
import { unsupportedInterface } from './interface-support.ts'

/** Tailscale assigns /32 addresses from this block (RFC 6598). Other VPNs are assumed to span at least a /24. */
const SHARED_SPACE = parseIpBlock('100.64.0.0/10')!
const PREFIX_LENGTH_MAX = 24

/** An IPv4 address of a VPN interface. */
export interface VpnAddress {
  interface: string
  address: string
  /** The interface's global or unique local IPv6 address, unless it has several. */
  ipv6: string | undefined
  /** Whether a seed is on this VPN. A seed that is only routed through the VPN does not count. */
  hasSeed: boolean
}

export function readVpnAddresses(seeds: readonly string[] = []): VpnAddress[] {
  const ips = seeds.map((seed) => splitEndpoint(seed)?.ip).filter((ip) => typeof ip === 'number')
  const links = addIpv6Addresses(new LinkTable().read(), readIpv6Addresses()).filter(({ isVpn }) => isVpn)
  return links.flatMap(({ name, ifindex, addresses, ipv6Addresses = [] }) => {
    const usable = ipv6Addresses.filter(
      ({ address, isDeprecated }) => /^(?:[23]|f[cd])/u.test(address) && !isDeprecated,
    )
    return addresses.map(({ address, prefixLength }) => {
      const own = parseIp(address)!
      const block = isIn(SHARED_SPACE, own) ? SHARED_SPACE : ipBlockOf(own, Math.min(prefixLength, PREFIX_LENGTH_MAX))
      const hasSeed = ips.some((seed) => isIn(block, seed) && routeTo(seed)?.ifindex === ifindex)
      return { interface: name, address, ipv6: usable.length === 1 ? usable[0]!.address : undefined, hasSeed }
    })
  })
}

/** @throws NodeError E_INTERFACE_UNKNOWN */
export function refuseUnsupportedInterface(config: ConfigFile): void {
  const error = unsupportedInterface(config, new HostTable(config).read())
  if (error !== undefined) throw error
}
