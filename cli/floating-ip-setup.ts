/**
 * What `dpr init` and `dpr join` detect for floating IPs: the anchors and the interfaces. Only the host's own addresses
 * and routes are read, never a metadata service.
 */
import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { items, type FlagValues } from '../node/base/config/config.ts'
import { anchorAdvice, needsAnchor } from '../node/base/config/floating-ip-keys.ts'
import { canonicalIp, isPrivateIpv4, isPublicIpv4, parseIpv4Address } from '../node/base/config/ip.ts'
import type { ConfigFile, FloatingIpSettings } from '../node/base/config/keys.ts'
import {
  configuredFloatingIps,
  missingKeyFileRemedy,
  usesKeyFile,
} from '../node/interfaces/doctor/floating-ip-advice.ts'
import { NodeError } from '../node/base/errors.ts'
import { readHostNetwork, type HostNetwork } from './host-guesses.ts'
import { vipInterfaces } from './vip-subnets.ts'

/** The cluster-wide keys, before validation. */
export interface WantedFloatingIps {
  provider: string
  addresses: readonly string[]
}

/** The flags that describe one host's access to the provider. */
export const PROVIDER_HOST_FLAGS = [
  'anchor',
  'provider-credentials',
  'provider-key-file',
  'provider-hook',
  'provider-endpoint',
]

/** Reads `--floating-ip` and `--provider`. @throws NodeError E_USAGE if a flag lacks the flag that it depends on */
export function wantedFloatingIps(flags: FlagValues): WantedFloatingIps | undefined {
  const addresses = flags['floating-ip']
  const provider = flags['provider']?.trim().toLowerCase()
  if (addresses === undefined) {
    refuseProviderFlags(flags, 'without --floating-ip', 'add --floating-ip ADDRESS')
    return undefined
  }
  if (provider === undefined) throw missingFlag('--floating-ip', '--provider hetzner, digitalocean, aws or hook')
  if (provider === 'aws' && flags['region'] === undefined) throw missingFlag('--provider aws', '--region')
  if (provider === 'hook' && flags['provider-hook'] === undefined)
    throw missingFlag('--provider hook', '--provider-hook')
  if (provider === 'hook' && flags['provider-key-file'] !== undefined) {
    const remedy = 'remove the flag, and let the hook read its own credentials'
    throw new NodeError('E_USAGE', '--provider-key-file has no effect with --provider hook', { remedy })
  }
  refuseUnusedKeyFile(flags)
  return { provider, addresses: items(addresses).map(canonicalIp) }
}

/** @param shared the cluster's `floatingIps.credentials` @throws NodeError E_USAGE */
export function refuseUnusedKeyFile(flags: FlagValues, shared?: unknown): void {
  if (
    (flags['provider-credentials']?.trim().toLowerCase() ?? shared) !== 'instance-role' ||
    flags['provider-key-file'] === undefined
  )
    return
  const remedy = 'remove the flag, or use --provider-credentials key-file'
  throw new NodeError('E_USAGE', '--provider-key-file has no effect with an instance role', { remedy })
}

function missingFlag(given: string, needed: string): NodeError {
  return new NodeError('E_USAGE', `${given} needs another flag`, { remedy: `add ${needed}` })
}

/** @throws NodeError E_USAGE if any flag for floating IPs is given */
export function refuseProviderFlags(flags: FlagValues, why: string, remedy: string): void {
  const surplus = ['provider', 'region', 'provider-reads-per-hour', ...PROVIDER_HOST_FLAGS].find(
    (name) => flags[name] !== undefined,
  )
  if (surplus !== undefined) throw new NodeError('E_USAGE', `--${surplus} has no effect ${why}`, { remedy })
}

/**
 * Returns the host's network without the floating IPs, so that none of them becomes the node IP or an anchor. Addresses
 * with a label such as `eth0:1` count for their interface.
 */
export function ownNetwork({ provider, addresses }: WantedFloatingIps, network: HostNetwork): HostNetwork {
  const interfaces: HostNetwork['interfaces'] = {}
  for (const [label, entries = []] of Object.entries(network.interfaces)) {
    const own = (interfaces[label.split(':', 1)[0]!] ??= [])
    own.push(...entries.filter(({ address }) => !addresses.includes(canonicalIp(address))))
    // A Droplet's anchor IP must not become the node IP, because other Droplets cannot reach it.
    if (provider === 'digitalocean') own.sort((a, b) => +isPrivateIpv4(a.address) - +isPrivateIpv4(b.address))
    // amazon-ec2-net-utils adds secondary IPs as /32, possibly before DHCP adds the primary one.
    if (provider === 'aws') own.sort((a, b) => Number(a.cidr?.endsWith('/32')) - Number(b.cidr?.endsWith('/32')))
  }
  return { ...network, interfaces }
}

/**
 * Returns the keys that differ between hosts, and the flags with `--anchor` expanded to pairs.
 * @param network see `ownNetwork`
 * @throws NodeError E_USAGE if an anchor is needed, but is neither given nor found
 */
export function floatingIpHostKeys(
  wanted: WantedFloatingIps,
  {
    nodeAddress,
    clusterKeyFile,
    publishedRanges = [],
  }: Pick<ConfigFile, 'nodeAddress' | 'clusterKeyFile'> & { publishedRanges?: string[] },
  flags: FlagValues,
  { interfaces, routed }: HostNetwork,
): { keys: Pick<ConfigFile, 'attachments'> & { floatingIps: Partial<FloatingIpSettings> }; flags: FlagValues } {
  const ipv4On = (name = ''): string[] =>
    (interfaces[name] ?? []).flatMap(({ family, address }) => (family === 'IPv4' ? address : []))
  const carrier = Object.keys(interfaces).find((name) =>
    interfaces[name]!.some(({ address }) => canonicalIp(address) === canonicalIp(nodeAddress)),
  )
  const anchors = anchorsOf(wanted, flags['anchor'], ipv4On(routed[0] ?? carrier), nodeAddress)
  // Clients arrive on the interface with the default route, also if the node IP is on a private network.
  const facing = wanted.addresses.flatMap((address) => routed[address.includes(':') ? 1 : 0] ?? [])
  const anchored = Object.keys(interfaces).filter((name) => anchors.some(([, own]) => ipv4On(name).includes(own)))
  const others = [...new Set([...facing, ...anchored])].filter((name) => name !== carrier && ipv4On(name).length > 0)
  const names =
    carrier === undefined || others.length === 0
      ? []
      : [...new Set([carrier, ...others, ...vipInterfaces(publishedRanges, carrier, interfaces)])]
  const keyFile = join(dirname(clusterKeyFile), 'provider.key')
  return {
    keys: {
      attachments: names.filter((name) => name !== 'lo').map((name) => ({ interface: name })),
      floatingIps: wanted.provider === 'hook' ? {} : { keyFile },
    },
    flags: { ...flags, anchor: anchors.length === 0 ? undefined : anchors.map((pair) => pair.join('=')).join() },
  }
}

/**
 * @param given `--anchor`: either `FLOATING-IP=ANCHOR` pairs, or anchors that the floating IPs take in turn
 * @param facing the IPv4 addresses of the interface that faces clients
 */
function anchorsOf(
  { provider, addresses }: WantedFloatingIps,
  given: string | undefined,
  facing: readonly string[],
  nodeAddress: string,
): [address: string, anchor: string][] {
  const written = items(given ?? '')
  if (written.some((item) => item.includes('='))) {
    return written.map((item) => [item.split('=', 1)[0]!, item.slice(item.indexOf('=') + 1)])
  }
  const ipv4 = addresses.filter((address) => parseIpv4Address(address) !== undefined)
  const translated = ipv4.filter((address) => needsAnchor(provider, address) || (provider === 'hook' && given))
  if (written.length > translated.length) {
    const count = translated.length === 0 ? 'none' : `only ${translated.length}`
    throw new NodeError('E_USAGE', `--anchor is ${given}, but ${count} of the floating IPs can have an anchor`, {
      remedy: 'give an anchor only for an IPv4 address that the provider translates by NAT',
    })
  }
  const pool = written.length > 0 ? written : guessAnchors(provider, facing, nodeAddress)
  if (translated.length > 0 && pool.length === 0) {
    const message = `cannot tell at which address of this host ${translated[0]} arrives (found: ${facing.join(', ') || 'none'})`
    throw new NodeError('E_USAGE', message, { remedy: `add --anchor ADDRESS, with ${anchorAdvice(provider)}` })
  }
  return translated.map((address, index) => [address, pool[index % pool.length]!])
}

function guessAnchors(provider: string, facing: readonly string[], nodeAddress: string): string[] {
  const primary = facing.includes(nodeAddress) ? nodeAddress : facing[0]
  const secondary = facing.filter((address) => address !== primary && isPrivateIpv4(address))
  // A Droplet with a custom image has no anchor IP. Its reserved IP arrives at its public IP.
  if (provider === 'digitalocean' && facing.length === 1) return facing.filter(isPublicIpv4)
  if (provider !== 'aws') return secondary.length === 1 ? secondary : []
  return secondary.length > 0 || primary === undefined ? secondary : [primary]
}

/** Lists what the user must know or do after the configuration is written. */
export function floatingIpNotes({ floatingIps }: ConfigFile, { interfaces } = readHostNetwork()): string[] {
  if (floatingIps === undefined) return []
  const { provider, addresses, credentials, keyFile, anchors = {} } = floatingIps
  const hasKey = !usesKeyFile(floatingIps) || existsSync(keyFile)
  const inSubnet = addresses.filter((address) => provider === 'aws' && !needsAnchor(provider, address))
  const arrival = (anchor: string): string =>
    provider === 'digitalocean' && isPublicIpv4(anchor)
      ? `the public IP ${anchor}, as with a custom image; if this Droplet has an anchor IP, correct floatingIps.anchors`
      : `the anchor ${anchor}`
  return [
    ...Object.entries(anchors).map(([address, anchor]) => `${address} arrives at ${arrival(anchor)}`),
    ...inSubnet.map((address) => `${address} cannot leave its subnet, so all nodes must be in that subnet`),
    ...(credentials === 'instance-role' ? ["the AWS credentials come from this instance's IAM role"] : []),
    ...configuredFloatingIps(floatingIps, interfaces).map(({ found, remedy }) => `${found}: ${remedy}`),
    ...(hasKey ? [] : [`${keyFile} is missing: ${missingKeyFileRemedy(floatingIps)}`]),
  ]
}
