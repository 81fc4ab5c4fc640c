/** Shows a simulated machine's interfaces and routes as netlink does. The machine has no IPv6. */
import { DEVICE_ADDRESS } from '../../../datapath/host/tun-device.ts'
import { ANYCAST_DEVICE } from '../../../datapath/host/interfaces.ts'
import type { HostInterfaces } from '../../../node/host/interfaces.ts'
import { formatMac } from '../../../system/ip/bytes.ts'
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'
import type { KernelLink } from '../../../system/linux/links.ts'
import { LOOPBACK_IFINDEX } from '../../../system/ip/protocols.ts'
import type { Process } from '../machine/kernel.ts'
import type { Stack } from '../machine/stack.ts'

const NO_MAC = '00:00:00:00:00:00'
const DEVICE_IFINDEX = 100

export function simulatedInterfaces(stack: Stack, process: Process): HostInterfaces {
  const { nics } = stack
  const neighbours = (name: string) => nics.find((nic) => nic.name === name)?.arp.known() ?? []
  const addresses = Object.fromEntries(
    nics.map((nic) => [
      nic.name,
      listed(nic.addresses, nic.prefixLength).map(({ address, prefixLength }) => {
        return {
          address,
          family: 'IPv4' as const,
          cidr: `${address}/${prefixLength}`,
          mac: formatMac(nic.mac),
          internal: false,
        }
      }),
    ]),
  )
  let hadCarrier = stack.hasCarrier
  return {
    table: ({ datapath, anycast }) => ({
      open: () => undefined,
      changed() {
        const isChanged = hadCarrier !== stack.hasCarrier
        hadCarrier = stack.hasCarrier
        return isChanged
      },
      onChange: (listener) => void (stack.onCarrier = () => void process.post(listener)),
      read: () => linksOf(stack, datapath.device, new Set(anycast.map(parseIpv4))),
      close: () => undefined,
    }),
    addresses: () => addresses,
    ipv6Listing: () => '',
    reachOf: (address) =>
      stack.hasCarrier && nics.some((nic) => nic.addresses.includes(parseIpv4(address))) ? stack.reach : 'missing',
    hasRoutingDaemon: () => true,
    routes: {
      gatewaysOf: (name) => stack.gatewaysOf(name),
      ipv6GatewaysOf: () => [],
      ipv6: () => ({ toClients: false, gateways: [] }),
      routeKind: () => (stack.hasCarrier ? 'default' : 'none'),
      defaultInterface: () => nics[0]!.ifindex,
      neighboursOf: (name, max) =>
        neighbours(name)
          .slice(0, max)
          .map(([address]) => formatIpv4(address)),
      macsOf: (name, wanted) =>
        neighbours(name).flatMap(([address, mac]) => (wanted.includes(formatIpv4(address)) ? formatMac(mac) : [])),
    },
  }
}

function linksOf(stack: Stack, device: string, anycast: ReadonlySet<number>): KernelLink[] {
  const filters = stack.filters!
  const { loopback, deviceMac } = filters
  const links = [
    { name: 'lo', ifindex: LOOPBACK_IFINDEX, mac: NO_MAC, addresses: listed(loopback.difference(anycast)) },
    ...stack.nics.map(({ name, ifindex, mac, addresses, prefixLength }) => {
      return {
        name,
        ifindex,
        mac: formatMac(mac),
        addresses: [...listed(addresses, prefixLength), ...listed(filters.answered())],
      }
    }),
  ]
  if (deviceMac !== undefined)
    links.push({
      name: device,
      ifindex: DEVICE_IFINDEX,
      mac: deviceMac,
      addresses: listed([parseIpv4(DEVICE_ADDRESS)]),
    })
  if (!loopback.isDisjointFrom(anycast))
    links.push({ name: ANYCAST_DEVICE, ifindex: DEVICE_IFINDEX + 1, mac: NO_MAC, addresses: listed(anycast) })
  return links.map((link) => ({
    ...link,
    mtu: 1_500,
    up: stack.hasCarrier || stack.nics.every(({ name }) => name !== link.name),
  }))
}

function listed(addresses: Iterable<number>, prefixLength = 32): KernelLink['addresses'] {
  return Array.from(addresses, (address) => ({ address: formatIpv4(address), prefixLength }))
}
