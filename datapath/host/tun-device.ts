/** Configures the TUN device and the WireGuard ingress device so that the kernel accepts the packets from them. */
import { readInterfaces, type AddressedInterface } from '../../system/linux/ip.ts'
import { runBatch } from '../../system/linux/command.ts'
import { interfaceGone, type HostContext } from './host-context.ts'
import type { HostPlan } from './plan.ts'
import { QUIET_IPV6, writeSysctl } from '../../system/linux/sysctl.ts'

/**
 * Placeholder address for the TUN device. With rp_filter=2, the kernel drops all packets from a device that has no IPv4
 * address. As a link-scope /32, the address routes nothing and is never selected as a source.
 */
export const DEVICE_ADDRESS = '169.254.77.77'
const RP_FILTER_LOOSE = 2
/** Maximum MTU that the TUN driver accepts: 65,535 minus the Ethernet header. */
const DEVICE_MTU_MAX = 65_521

type Links = ReadonlyMap<string, AddressedInterface>

/** Sets the sysctls, address and MTU of a new TUN device. @throws HostError E_INTERFACE_GONE */
export async function configureDevice(
  { commands, device }: HostContext,
  interfaces: readonly string[],
  hasIpv6: boolean,
): Promise<void> {
  const links = await readInterfaces(commands)
  if (!links.has(device)) throw interfaceGone(device)
  // Disabling IPv6 removes the addresses that the kernel has autoconfigured on the device.
  await writeSysctl(`net/ipv6/conf/${device}/disable_ipv6`, 1)
  if (!(await keepDeviceOpen(device, hasIpv6))) throw interfaceGone(device)
  const lines = [
    `address replace ${DEVICE_ADDRESS}/32 dev ${device} scope link`,
    `link set dev ${device} mtu ${largestMtu([device, ...interfaces], links)}`,
  ]
  await runBatch(commands, 'ip', lines)
}

export async function raiseDeviceMtu(
  { commands, device }: HostContext,
  interfaces: readonly string[],
  links: Links,
): Promise<void> {
  const mtu = largestMtu([device, ...interfaces], links)
  if (mtu > (links.get(device)?.mtu ?? mtu)) await commands.run('ip', ['link', 'set', 'dev', device, 'mtu', `${mtu}`])
}

/** Returns the largest MTU of these devices, up to the TUN driver's limit. */
function largestMtu(names: readonly string[], links: Links): number {
  return Math.min(Math.max(...names.map((name) => links.get(name)?.mtu ?? 0)), DEVICE_MTU_MAX)
}

/**
 * Sets the TUN device's sysctls so that the kernel does not drop its packets. @returns false if the device does not
 * exist
 */
export async function keepDeviceOpen(device: string, hasIpv6: boolean): Promise<boolean> {
  for (const [name, value] of Object.entries(hasIpv6 ? QUIET_IPV6 : { disable_ipv6: 1 })) {
    await writeSysctl(`net/ipv6/conf/${device}/${name}`, value)
  }
  // Use rp_filter=2 (loose), not 0. The kernel applies the maximum of this value and `all`, so with 0 here, `all`=1
  // (strict) would take effect and drop client packets.
  return writeSysctl(`net/ipv4/conf/${device}/rp_filter`, RP_FILTER_LOOSE)
}

/**
 * Resets rp_filter on the WireGuard ingress device, as `openWgIngress` does. A sysctl reload may have set it to 1
 * (strict).
 */
export async function keepWgIngressesOpen({ interfaces }: HostPlan): Promise<void> {
  for (const { name, isWgIngress } of interfaces) {
    if (isWgIngress === true) await writeSysctl(`net/ipv4/conf/${name}/rp_filter`, RP_FILTER_LOOSE)
  }
}
