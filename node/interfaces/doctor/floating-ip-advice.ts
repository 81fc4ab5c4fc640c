/** Advice about floating IPs that `dpr doctor`, `dpr init` and `dpr join` share. Pure. */
import type { networkInterfaces } from 'node:os'
import { canonicalIp, isPrivateIpv4 } from '../../base/config/ip.ts'
import type { FloatingIpSettings } from '../../base/config/keys.ts'

export function usesKeyFile({ provider, credentials }: FloatingIpSettings): boolean {
  return provider !== 'hook' && credentials !== 'instance-role'
}

export function missingKeyFileRemedy({ provider, keyFile }: FloatingIpSettings): string {
  const what = provider === 'aws' ? 'the AWS access key' : 'the API token'
  const otherwise = provider === 'aws' ? ', or set floatingIps.credentials: instance-role' : ''
  return `save ${what} in ${keyFile} with mode 0600${otherwise} (docs/floating-ips.md)`
}

/**
 * Finds floating IPs on an interface, where providers' guides put them. The host may then use a floating IP as the
 * source of its own connections, which fail while another server has the address.
 *
 * At AWS, amazon-ec2-net-utils adds and removes a secondary private IP as it moves. The routes keep the primary IP as
 * their source, so that is harmless.
 */
export function configuredFloatingIps(
  { provider, addresses }: Pick<FloatingIpSettings, 'provider' | 'addresses'>,
  interfaces: ReturnType<typeof networkInterfaces>,
): { found: string; remedy: string }[] {
  return Object.entries(interfaces).flatMap(([label, entries = []]) => {
    const name = label.split(':', 1)[0]!
    return entries
      .filter(({ address }) => name !== 'lo' && addresses.includes(canonicalIp(address)))
      .filter(({ address }) => provider !== 'aws' || !isPrivateIpv4(address))
      .map(({ address, cidr }) => ({
        found: `the floating IP ${address} is configured on ${name}, so this host's own connections may use it`,
        remedy:
          provider === 'aws' && address.includes(':')
            ? "DHCPv6 adds the address again, so make the host's own address the preferred source of its IPv6 routes"
            : `once the daemon runs, run ip address del ${cidr} dev ${name} and remove the address from the host's ` +
              'network configuration; the daemon adds it to lo itself',
      }))
  })
}
