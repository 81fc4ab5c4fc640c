/** Finds the settings that cannot work on interfaces without an Ethernet header, for init, join, doctor and the daemon. */
import type { KernelLink } from '../../../system/linux/links.ts'
import { ipBlockOf, isIn, parseIp } from '../../base/config/ip.ts'
import type { Config } from '../../base/config/keys.ts'
import { hostAddress } from '../../base/config/placeholder.ts'
import { NodeError } from '../../base/errors.ts'
import { resolveAttachments } from './host-facts.ts'
import { lacksEthernet } from './vpn.ts'
import { encryptionOf } from '../../base/config/encryption.ts'

const USE_ETHERNET = 'use an address of an Ethernet interface as the node IP'
const USE_NODE_IPS = 'on a VPN, use node-IP mode without VIPs (docs/vpn.md)'

/** Returns the error with which to refuse the configuration, if any. Addresses that no interface has yet are accepted. */
export function unsupportedInterface(config: Config, links: readonly KernelLink[]): NodeError | undefined {
  return nodeIpError(config, links) ?? vipError(config, links) ?? tunnelEndError(config, links)
}

export function vpnWithoutBpf(name: string): NodeError {
  return refusal(
    `${name} has no Ethernet header, and this host cannot load the eBPF programs that both datapaths need there`,
    `enable eBPF (see dpr doctor), or ${USE_ETHERNET}`,
  )
}

function nodeIpError(config: Config, links: readonly KernelLink[]): NodeError | undefined {
  const [own, ipv6] = [config.nodeAddress, config.nodeAddressIpv6].map((address) => linkWith(address, links))
  if (config.publishNodeAddress !== true || own === undefined) return undefined
  if (lacksEthernet(own) && !own.isVpn) {
    const found = `node IP ${hostAddress(config)} is on ${own.name}, which is not an Ethernet, WireGuard or TUN interface`
    return refusal(found, USE_ETHERNET)
  }
  if (ipv6 === undefined || ipv6 === own || ![own, ipv6].some(lacksEthernet)) return undefined
  return refusal(
    `nodeAddress is on ${own.name} and nodeAddressIpv6 on ${ipv6.name}, and one of them has no Ethernet header`,
    `set nodeAddressIpv6 to an address of ${own.name}, or remove it`,
  )
}

function vipError({ published }: Config, links: readonly KernelLink[]): NodeError | undefined {
  for (const vip of published) {
    const onLink = links.filter((link) =>
      addressesOf(link).some(
        ({ address, prefixLength }) =>
          address !== vip && isIn(ipBlockOf(parseIp(address)!, prefixLength), parseIp(vip)!),
      ),
    )
    if (onLink.length > 0 && onLink.every(lacksEthernet))
      return refusal(
        `VIP ${vip} is in the subnet of ${onLink[0]!.name}, which has no ARP or NDP to announce it`,
        USE_NODE_IPS,
      )
  }
  return undefined
}

/** Outside node-IP mode, a node IP without Ethernet carries only gossip and DPR's own WireGuard. */
function tunnelEndError(config: Config, links: readonly KernelLink[]): NodeError | undefined {
  const { published, anycast, floatingIps, addressing, attachments } = config
  const own = linkWith(config.nodeAddress, links)
  if (own === undefined || !lacksEthernet(own)) return undefined
  const found = `node IP ${hostAddress(config)} is on ${own.name}, which has no Ethernet header`
  // A listed interface may appear later.
  const listed = attachments.map((wanted) => links.find(({ name }) => name === wanted.interface))
  const used = listed.length > 0 ? listed : resolveAttachments(config, links)
  const hasEthernet = used.some((link) => link === undefined || !lacksEthernet(link))
  if (!hasEthernet && (published.length + anycast.length > 0 || floatingIps !== undefined))
    return refusal(`${found}, so it cannot serve VIPs`, `${USE_NODE_IPS}; otherwise ${USE_ETHERNET}`)
  const needsTunnels = !hasEthernet || floatingIps !== undefined || addressing === 'ipip'
  if (config.publishNodeAddress === true || encryptionOf(config) !== 'none' || !needsTunnels) return undefined
  return refusal(
    `${found}, so it cannot receive the redirected packets of VIPs`,
    `${USE_NODE_IPS}; otherwise ${USE_ETHERNET}`,
  )
}

function linkWith(wanted: string | undefined, links: readonly KernelLink[]): KernelLink | undefined {
  return links.find((link) => addressesOf(link).some(({ address }) => address === wanted))
}

function addressesOf({ addresses, ipv6Addresses = [] }: KernelLink): KernelLink['addresses'] {
  return [...addresses, ...ipv6Addresses]
}

function refusal(message: string, remedy: string): NodeError {
  return new NodeError('E_INTERFACE_UNKNOWN', message, { remedy })
}
