/**
 * Auto-detection for `dpr init` and `dpr join`: the node name, node IPs, which seeds are on other subnets, and how to
 * start the daemon.
 */
import { existsSync, readFileSync } from 'node:fs'
import { hostname, networkInterfaces } from 'node:os'
import { canonicalIp, ipBlockOf, isIn, parseIpPrefix } from '../node/base/config/ip.ts'
import { CONFIG_FILE_DEFAULT } from '../node/base/config/keys.ts'
import { splitEndpoint } from '../node/base/config/values.ts'
import type { VpnAddress } from '../node/host/links/vpn-setup.ts'
import { isUnitUsed } from '../node/host/boot/systemd-unit.ts'

/** Returns the hostname without its domain and without characters that are invalid in a node name. */
export function guessName(host: string = hostname()): string {
  const label = host.split('.', 1)[0]!.replaceAll(/[^A-Za-z0-9_-]/gu, '')
  return label.slice(0, 63).replaceAll(/^[-_]+|[-_]+$/gu, '') || 'node'
}

/**
 * Returns the command that starts the daemon with this configuration. If the systemd unit is installed, the command
 * starts the unit, because a manually started daemon would conflict with it. The unit reads only the default
 * configuration file, so any other file needs `dpr node start`.
 */
export function startCommand(configFile: string, exists: (path: string) => boolean = existsSync): string {
  if (configFile !== CONFIG_FILE_DEFAULT) return `dpr node start --config ${configFile}`
  return isUnitUsed(configFile, exists) ? 'systemctl start dpr' : 'dpr node start'
}

/** Addresses by interface name. */
type Interfaces = ReturnType<typeof networkInterfaces>

export interface HostNetwork {
  interfaces: Interfaces
  /** The interfaces of the IPv4 and the IPv6 default route. */
  routed: readonly (string | undefined)[]
  vpns?: readonly VpnAddress[]
}

export function vpnWith(nodeAddress: string, { vpns = [] }: HostNetwork): VpnAddress | undefined {
  return vpns.find(({ address }) => address === nodeAddress)
}

export function readHostNetwork(): HostNetwork {
  const routed = [defaultRouteInterface(networkTable('route')), defaultIpv6Interface(networkTable('ipv6_route'))]
  return { interfaces: networkInterfaces(), routed }
}

/**
 * Detects the node IP: an IPv4 address, or else an IPv6 address, of an interface with a default route. Falls back to
 * the first non-loopback IPv4 address.
 */
export function guessNodeAddress(
  interfaces = networkInterfaces(),
  routed = readHostNetwork().routed,
  passing = temporaryAddresses(networkTable('if_inet6')),
): string | undefined {
  const ipv4Of = (entries: Interfaces[string] = []) =>
    entries.find(({ family, internal, address }) => family === 'IPv4' && !internal && !address.startsWith('169.254.'))
      ?.address
  const onRoutes = routed.map((name) => interfaces[name ?? ''])
  const candidates = [
    ...onRoutes.map(ipv4Of),
    ...routed.map((name) => globalIpv6Of(interfaces, name, passing)[0]),
    ...Object.values(interfaces).map(ipv4Of),
  ]
  return candidates.find((address) => address !== undefined)
}

/**
 * Detects an IPv4 node IP. Like `guessNodeAddress`, but ignores IPv6 and uses a link-local address as the last resort.
 */
export function guessIpv4Address(
  interfaces = networkInterfaces(),
  preferred = defaultRouteInterface(networkTable('route')),
): string | undefined {
  const all = [interfaces[preferred ?? ''], ...Object.values(interfaces)].flatMap((entries = []) => entries)
  const ipv4 = all.filter(({ family, internal }) => family === 'IPv4' && !internal).map(({ address }) => address)
  return ipv4.find((address) => !address.startsWith('169.254.')) ?? ipv4[0]
}

/**
 * Returns the global IPv6 address of the interface that has the default route. Returns undefined if the interface has
 * no such address or several.
 */
export function guessIpv6Address(
  interfaces = networkInterfaces(),
  preferred = defaultRouteInterface(networkTable('route')),
  passing = temporaryAddresses(networkTable('if_inet6')),
): string | undefined {
  const global = globalIpv6Of(interfaces, preferred, passing)
  return global.length === 1 ? global[0] : undefined
}

function globalIpv6Of(interfaces: Interfaces, name: string | undefined, passing: ReadonlySet<string>): string[] {
  return (interfaces[name ?? ''] ?? [])
    .filter(({ family, address }) => family === 'IPv6' && /^[23]/u.test(address) && !passing.has(canonicalIp(address)))
    .map(({ address }) => address)
}

/** Flags IFA_F_TEMPORARY and IFA_F_DEPRECATED of <linux/if_addr.h>. */
const TEMPORARY_FLAGS = 0x21

/**
 * Returns the IPv6 addresses that are temporary (RFC 8981) or deprecated.
 * @param known contents of /proc/net/if_inet6: `Address Index Length Scope Flags Iface`
 */
export function temporaryAddresses(known: string): ReadonlySet<string> {
  return new Set(
    known.split('\n').flatMap((line) => {
      const [digits = '', , , , flags = ''] = line.trim().split(/\s+/u)
      const isPassing = (Number.parseInt(flags, 16) & TEMPORARY_FLAGS) !== 0
      return isPassing ? canonicalIp(digits.replaceAll(/(.{4})(?!$)/gu, '$1:')) : []
    }),
  )
}

/** Returns the seeds (HOST:PORT) that are not known to be on a directly connected subnet. */
export function remoteSeeds(seeds: readonly string[], interfaces = networkInterfaces()): string[] {
  const networks = Object.values(interfaces)
    .flatMap((entries = []) => entries)
    .flatMap(({ cidr }) => parseIpPrefix(cidr ?? '') ?? [])
    .map(({ address, prefixLength }) => ipBlockOf(address, prefixLength))
  return seeds.filter((seed) => {
    const ip = splitEndpoint(seed)?.ip
    return ip === undefined || !networks.some((network) => isIn(network, ip))
  })
}

/** Returns this host's IPv4 address on the subnet of a seed, if there is one. */
export function guessLocalAddress(seeds: readonly string[], interfaces = networkInterfaces()): string | undefined {
  return Object.values(interfaces)
    .flatMap((entries = []) => entries)
    .filter(({ family, internal, cidr }) => family === 'IPv4' && !internal && cidr?.endsWith('/32') === false)
    .find((entry) => remoteSeeds(seeds, { '': [entry] }).length < seeds.length)?.address
}

/**
 * Returns this host's IPv4 address on the interface with a route to a seed, other than a default route. Some private
 * networks give each host a /32 address and such a route.
 * @param routes contents of /proc/net/route
 */
export function guessRoutedAddress(
  seeds: readonly string[],
  interfaces: Interfaces,
  routes = networkTable('route'),
): string | undefined {
  const numberOf = (hex = ''): number => Buffer.from(hex.padEnd(8, '0'), 'hex').readInt32LE()
  const ips = seeds.map((seed) => splitEndpoint(seed)?.ip).filter((ip) => typeof ip === 'number')
  const [name = ''] =
    routes
      .split('\n')
      .slice(1)
      .map((line) => line.trim().split(/\s+/u))
      .find(
        ([, to, , , , , , mask]) => numberOf(mask) !== 0 && ips.some((ip) => (ip & numberOf(mask)) === numberOf(to)),
      ) ?? []
  return interfaces[name]?.find(({ family, internal }) => family === 'IPv4' && !internal)?.address
}

/**
 * Returns the interface of the IPv4 default route.
 * @param routes contents of /proc/net/route: a header, then `Iface Destination Gateway Flags … Mask` in little-endian
 * hex
 */
export function defaultRouteInterface(routes: string): string | undefined {
  const fields = routes.split('\n').map((line) => line.trim().split(/\s+/u))
  return fields.find(([, destination, , , , , , mask]) => destination === '00000000' && mask === '00000000')?.[0]
}

/**
 * Returns the interface of the IPv6 default route.
 * @param routes contents of /proc/net/ipv6_route: `Destination Length … Iface`
 */
export function defaultIpv6Interface(routes: string): string | undefined {
  const fields = routes.split('\n').map((line) => line.trim().split(/\s+/u))
  return fields.find((route) => /^0{32}$/u.test(route[0]!) && route[1] === '00' && route.at(-1) !== 'lo')?.at(-1)
}

/** Reads a file in /proc/net. Returns '' if it is unreadable. */
function networkTable(name: string): string {
  try {
    return readFileSync(`/proc/net/${name}`, 'utf8')
  } catch {
    return ''
  }
}
