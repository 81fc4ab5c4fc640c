/** Advice about floating IPs that `dpr doctor`, `dpr init` and `dpr join` share. Pure. */
import type { networkInterfaces } from 'node:os'
import { canonicalIp } from '../../base/config/ip.ts'
import type { FloatingIpSettings } from '../../base/config/keys.ts'

export function missingKeyFileRemedy({ provider, keyFile }: FloatingIpSettings): string {
  const what = provider === 'aws' ? 'the AWS access key' : 'the API token'
  return `save ${what} in ${keyFile} with mode 0600 (docs/floating-ips.md)`
}

/**
 * Finds floating IPs on an interface, where providers' guides put them. The host may then use a floating IP as the
 * source of its own connections, which fail while another server has the address.
 */
export function configuredFloatingIps(
  { addresses }: Pick<FloatingIpSettings, 'addresses'>,
  interfaces: ReturnType<typeof networkInterfaces>,
): { found: string; remedy: string }[] {
  return Object.entries(interfaces).flatMap(([label, entries = []]) => {
    const name = label.split(':', 1)[0]!
    return entries
      .filter(({ address }) => name !== 'lo' && addresses.includes(canonicalIp(address)))
      .map(({ address, cidr }) => ({
        found: `the floating IP ${address} is configured on ${name}, so this host's own connections may use it`,
        remedy:
          `once the daemon runs, run ip address del ${cidr} dev ${name} and remove the address from the host's ` +
          'network configuration; the daemon adds it to lo itself',
      }))
  })
}
