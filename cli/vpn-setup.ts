/** What `dpr init` and `dpr join` detect and refuse on a host with a VPN interface (docs/vpn.md). */
import { ipBlockOf, isIn, parseIp, parseIpBlock } from '../node/base/config/ip.ts'
import type { ConfigFile } from '../node/base/config/keys.ts'
import { splitEndpoint } from '../node/base/config/values.ts'
import { HostTable } from '../node/host/links/host-table.ts'
import { unsupportedInterface } from '../node/host/links/interface-support.ts'
import { addIpv6Addresses, LinkTable, readIpv6Addresses, type KernelLink } from '../system/linux/links.ts'
import { routeTo } from '../system/linux/routes.ts'

/** Tailscale assigns /32 addresses from this block (RFC 6598). Other VPNs are assumed to span at least a /24. */
const SHARED_SPACE = parseIpBlock('100.64.0.0/10')!
const PREFIX_LENGTH_MAX = 24

function vpnLinks(): KernelLink[] {
  return addIpv6Addresses(new LinkTable().read(), readIpv6Addresses()).filter(({ isVpn }) => isVpn)
}

/** Returns the VPN interface that has an IPv4 address. */
export function vpnWith(nodeAddress: string): KernelLink | undefined {
  return vpnLinks().find(({ addresses }) => addresses.some(({ address }) => address === nodeAddress))
}

/** Returns the interface's global or unique local IPv6 address, unless it has several. */
export function vpnIpv6Address({ ipv6Addresses = [] }: KernelLink): string | undefined {
  const usable = ipv6Addresses.filter(({ address, isDeprecated }) => /^(?:[23]|f[cd])/u.test(address) && !isDeprecated)
  return usable.length === 1 ? usable[0]!.address : undefined
}

/** Returns this host's address on the VPN of a seed. A seed that is only routed through a VPN does not count. */
export function guessVpnAddress(seeds: readonly string[]): string | undefined {
  const links = vpnLinks()
  const ips = seeds.map((seed) => splitEndpoint(seed)?.ip).filter((ip) => typeof ip === 'number')
  return ips.flatMap((seed) => {
    const { addresses = [] } = links.find(({ ifindex }) => ifindex === routeTo(seed)?.ifindex) ?? {}
    return addresses.filter(({ address, prefixLength }) => {
      const own = parseIp(address)!
      return isIn(
        isIn(SHARED_SPACE, own) ? SHARED_SPACE : ipBlockOf(own, Math.min(prefixLength, PREFIX_LENGTH_MAX)),
        seed,
      )
    })
  })[0]?.address
}

/** @throws NodeError E_INTERFACE_UNKNOWN */
export function refuseUnsupportedInterface(config: ConfigFile): void {
  const error = unsupportedInterface(config, new HostTable(config).read())
  if (error !== undefined) throw error
}
