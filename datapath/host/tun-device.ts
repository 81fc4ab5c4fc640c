/** Configures the TUN device so that the kernel accepts the packets from it. */
import type { AddressedInterface } from '../../system/linux/ip.ts'
import { QUIET_IPV6 } from '../../system/linux/sysctl.ts'
import type { HostContext } from './host-context.ts'
import { ownDevices } from '../linux/own-devices.ts'

/**
 * Placeholder address for the TUN device. With rp_filter=2, the kernel drops all packets from a device that has no IPv4
 * address. As a link-scope /32, the address routes nothing and is never selected as a source.
 */
export const DEVICE_ADDRESS = '169.254.77.77'
/**
 * Loose, not 0. The kernel applies the maximum of a device's value and `all`, so with 0, `all`=1 (strict) would take
 * effect and drop client packets.
 */
export const RP_FILTER_LOOSE = 2
/** Maximum MTU that the TUN driver accepts: 65,535 minus the Ethernet header. */
const DEVICE_MTU_MAX = 65_521

export interface TunSettings {
  /** The MAC to which the datapath addresses its frames. */
  mac: string | undefined
  /** The device's MTU is at least as large as that of these interfaces. */
  interfaces: readonly string[]
  hasIpv6: boolean
}

/** @returns false if the device does not exist */
export function keepTunDevice(
  { commands, device: name }: HostContext,
  { mac, interfaces, hasIpv6 }: TunSettings,
  links: ReadonlyMap<string, AddressedInterface>,
): Promise<boolean> {
  const before = (ownDevices.all.find((device) => device.name === name) ?? links.get(name))?.mtu ?? 0
  return ownDevices.keep(commands, {
    name,
    mac,
    mtu: Math.min(Math.max(before, ...interfaces.map((one) => links.get(one)?.mtu ?? 0)), DEVICE_MTU_MAX),
    address: { address: DEVICE_ADDRESS, prefixLength: 32 },
    ipv4: { rp_filter: RP_FILTER_LOOSE },
    ipv6: hasIpv6 ? QUIET_IPV6 : { disable_ipv6: 1 },
  })
}
