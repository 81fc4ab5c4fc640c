/**
 * Guesses of `dpr init` about its host where no flag says it: a name, addresses, which seeds are on other networks, and what
 * starts the daemon.
 */
import { existsSync, readFileSync } from 'node:fs'
import { hostname, networkInterfaces } from 'node:os'
import { canonicalIp, ipBlockOf, isIn, parseIpPrefix } from '../node/config/ip.ts'
import { CONFIG_FILE_DEFAULT } from '../node/config/keys.ts'
import { splitEndpoint } from '../node/config/values.ts'

/** The host's name without its domain, with whatever a node name may not hold left out. */
export function guessName(host: string = hostname()): string {
  const label = host.split('.', 1)[0]!.replaceAll(/[^A-Za-z0-9_-]/gu, '')
  return label.slice(0, 63).replaceAll(/^[-_]+|[-_]+$/gu, '') || 'node'
}

/** Directories of units, as in systemd.unit(5); of those that the system brings, distributions have the one or the other. */
const UNIT_DIRECTORIES = ['/etc/systemd/system', '/usr/lib/systemd/system', '/lib/systemd/system']

/**
 * The command that starts the daemon with this configuration. A unit reads the usual one, and would start a second daemon
 * beside one that was started by hand.
 */
export function startCommand(configFile: string, exists: (path: string) => boolean = existsSync): string {
  if (configFile !== CONFIG_FILE_DEFAULT) return `dpr node start --config ${configFile}`
  // sd_booted(3) tells by this directory whether systemd runs.
  const hasUnit = exists('/run/systemd/system') && UNIT_DIRECTORIES.some((path) => exists(`${path}/dpr.service`))
  return hasUnit ? 'systemctl start dpr' : 'dpr node start'
}

/** An interface by name, with its addresses. */
type Interfaces = ReturnType<typeof networkInterfaces>

/**
 * Guesses the node address: that of an interface with a default route, IPv4, else IPv6. Without any such route, the first IPv4
 * address that is none of loopback.
 */
export function guessNodeAddress(
  interfaces = networkInterfaces(),
  routed = [defaultRouteInterface(networkTable('route')), defaultIpv6Interface(networkTable('ipv6_route'))],
  passing = passingAddresses(networkTable('if_inet6')),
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

/** Guesses an IPv4 node address: as `guessNodeAddress` without IPv6, and a link-local address as the last resort. */
export function guessIpv4Address(
  interfaces = networkInterfaces(),
  preferred = defaultRouteInterface(networkTable('route')),
): string | undefined {
  const all = [interfaces[preferred ?? ''], ...Object.values(interfaces)].flatMap((entries = []) => entries)
  const ipv4 = all.filter(({ family, internal }) => family === 'IPv4' && !internal).map(({ address }) => address)
  return ipv4.find((address) => !address.startsWith('169.254.')) ?? ipv4[0]
}

/** Guesses the IPv6 address, that of the default route's interface; undefined if it has none, or several. */
export function guessIpv6Address(
  interfaces = networkInterfaces(),
  preferred = defaultRouteInterface(networkTable('route')),
  passing = passingAddresses(networkTable('if_inet6')),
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
const PASSING = 0x21

/**
 * Addresses that are given up after hours (RFC 8981), or are deprecated already.
 * @param known the text of /proc/net/if_inet6: `Address Index Length Scope Flags Iface`
 */
export function passingAddresses(known: string): ReadonlySet<string> {
  return new Set(
    known.split('\n').flatMap((line) => {
      const [digits = '', , , , flags = ''] = line.trim().split(/\s+/u)
      const isPassing = (Number.parseInt(flags, 16) & PASSING) !== 0
      return isPassing ? canonicalIp(digits.replaceAll(/(.{4})(?!$)/gu, '$1:')) : []
    }),
  )
}

/** Returns the seeds, ADDRESS:PORT, that are on no network of this host. */
export function elsewhere(seeds: readonly string[], interfaces = networkInterfaces()): string[] {
  const networks = Object.values(interfaces)
    .flatMap((entries = []) => entries)
    .flatMap(({ cidr }) => parseIpPrefix(cidr ?? '') ?? [])
    .map(({ address, prefixLength }) => ipBlockOf(address, prefixLength))
  return seeds.filter((seed) => {
    const { ip } = splitEndpoint(seed)!
    return !networks.some((network) => isIn(network, ip))
  })
}

/**
 * Interface of the default route for IPv4.
 * @param routes the text of /proc/net/route: a head, then `Iface Destination Gateway Flags … Mask`, in little-endian hex
 */
export function defaultRouteInterface(routes: string): string | undefined {
  const fields = routes.split('\n').map((line) => line.trim().split(/\s+/u))
  return fields.find(([, destination, , , , , , mask]) => destination === '00000000' && mask === '00000000')?.[0]
}

/** Interface of the default route for IPv6. @param routes the text of /proc/net/ipv6_route: `Destination Length … Iface` */
export function defaultIpv6Interface(routes: string): string | undefined {
  const fields = routes.split('\n').map((line) => line.trim().split(/\s+/u))
  return fields.find((route) => /^0{32}$/u.test(route[0]!) && route[1] === '00' && route.at(-1) !== 'lo')?.at(-1)
}

/** Text of a table of the network; empty if it cannot be read. @param name of a file in /proc/net */
function networkTable(name: string): string {
  try {
    return readFileSync(`/proc/net/${name}`, 'utf8')
  } catch {
    return ''
  }
}
