/**
 * Interfaces without an Ethernet header (docs/vpn.md). In node-IP mode, DPR balances on a WireGuard or TUN interface that
 * has the node IP. On any other such interface its filters match nothing, so clients reach the local server. Pure.
 */
import { formatMac, NO_MAC, put16, put32 } from '../../../system/ip/bytes.ts'
import type { KernelLink } from '../../../system/linux/links.ts'
import { LOOPBACK_IFINDEX } from '../../../system/ip/protocols.ts'
import type { Config } from '../../base/config/keys.ts'

/** See filters-layout.h. */
const VPN_MAC_PREFIX = 0x0644

/** An Ethernet interface with a router. It replaces the VPN interface when ARP must show that the host is connected. */
export interface Underlay {
  interface: string
  ifindex: number
  mac: string
  address: string
}

export interface VpnFacts {
  /** Set on the VPN interface on which DPR balances. */
  vpn?: { underlay: Underlay | undefined }
}

type Link = Pick<KernelLink, 'ifindex' | 'mac'>

export function lacksEthernet({ ifindex, mac }: Link): boolean {
  // `lo` has an Ethernet header, but no MAC.
  return mac === NO_MAC && ifindex !== LOOPBACK_IFINDEX
}

/** Returns the destination MAC that the datapath sees on an interface. Mirrors `add_ethernet` in vpn.h. */
export function frameMac(link: Link): string {
  if (!lacksEthernet(link)) return link.mac
  const mac = new Uint8Array(6)
  put16(mac, 0, VPN_MAC_PREFIX)
  put32(mac, 2, link.ifindex)
  return formatMac(mac)
}

export function withVpnFacts(
  links: readonly KernelLink[],
  { nodeAddress, publishNodeAddress }: Pick<Config, 'nodeAddress'> & Partial<Pick<Config, 'publishNodeAddress'>>,
  hasRouter: (name: string) => boolean,
): (KernelLink & VpnFacts)[] {
  return links.map((link) => {
    if (!link.isVpn || !publishNodeAddress || link.addresses.every(({ address }) => address !== nodeAddress))
      return link
    const nic = links.find(({ name, mac, addresses }) => mac !== NO_MAC && addresses.length > 0 && hasRouter(name))
    const underlay = nic && {
      interface: nic.name,
      ifindex: nic.ifindex,
      mac: nic.mac,
      address: nic.addresses[0]!.address,
    }
    return { ...link, vpn: { underlay } }
  })
}

/** Returns the attachments for ARP probes: a VPN interface that is the only one is replaced by its underlay. */
export function withUnderlay<Attached extends Underlay & VpnFacts>(
  attachments: readonly Attached[],
): readonly Attached[] {
  return attachments.every(lacksEthernet) ? attachments.map((own) => ({ ...own, ...own.vpn?.underlay })) : attachments
}
