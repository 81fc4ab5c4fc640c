/** Reads interfaces and addresses with ip(8), for code that also changes them with ip(8). */
import type { Commands } from './command.ts'

/** An interface with its addresses. */
export interface AddressedInterface {
  name: string
  ifindex: number
  mtu: number
  /** Addresses without prefix length. */
  addresses: string[]
  /** IPv6 addresses that can be the source of outgoing connections: global and not deprecated. */
  ipv6Sources: string[]
}

interface IpAddressJson {
  ifname?: string
  ifindex?: number
  mtu?: number
  addr_info?: { family?: string; local?: string; scope?: string; deprecated?: boolean }[]
}

/** Reads all interfaces of this network namespace, by name. It uses ip(8) because /sys may show another namespace. */
export async function readInterfaces(commands: Commands): Promise<Map<string, AddressedInterface>> {
  const listed = JSON.parse(await commands.run('ip', ['-j', 'address', 'show'])) as IpAddressJson[]
  const interfaces = new Map<string, AddressedInterface>()
  for (const { ifname, ifindex, mtu, addr_info: there = [] } of listed) {
    if (ifname === undefined || ifindex === undefined) continue
    interfaces.set(ifname, {
      name: ifname,
      ifindex,
      mtu: mtu ?? 0,
      addresses: there.flatMap(({ local = [] }) => local),
      ipv6Sources: there.flatMap(({ family, local = [], scope, deprecated }) =>
        family === 'inet6' && scope === 'global' && deprecated !== true ? local : [],
      ),
    })
  }
  return interfaces
}

/** An interface with its device type. */
export interface Device {
  name: string
  ifindex: number
  /** MAC address. For a non-Ethernet link, the link-layer address that `ip` prints. */
  mac: string
  /** Device type, such as `wireguard`, `tun` or `bridge`; undefined for a physical NIC. */
  kind: string | undefined
  /** The interface alias (ifalias). */
  alias: string | undefined
}

interface IpLinkJson {
  ifname?: string
  ifindex?: number
  address?: string
  ifalias?: string
  linkinfo?: { info_kind?: string }
}

/** Reads every interface. */
export async function readDevices(commands: Commands): Promise<Device[]> {
  const listed = JSON.parse(await commands.run('ip', ['-d', '-j', 'link', 'show'])) as IpLinkJson[]
  return listed.flatMap(({ ifname: name, ifindex, address: mac = '', ifalias: alias, linkinfo }) =>
    name === undefined || ifindex === undefined ? [] : [{ name, ifindex, mac, kind: linkinfo?.info_kind, alias }],
  )
}

/** Reads one interface, or returns undefined if it does not exist. */
export async function readDevice(commands: Commands, name: string): Promise<Device | undefined> {
  return (await readDevices(commands)).find((device) => device.name === name)
}

/** Deletes the interfaces that exist and ignores the others. */
export async function deleteDevices(commands: Commands, names: readonly string[]): Promise<void> {
  for (const name of names) {
    if ((await readDevice(commands, name)) !== undefined) await commands.run('ip', ['link', 'delete', 'dev', name])
  }
}
