/** A hypervisor's source filter, as it is set up for keepalived. */
import type { Lab } from '../../lab/lab.ts'
import { serviceAddressesOf } from '../../lab/spec.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { sh } from './hosts.ts'

/**
 * Lets each host's switch ports send only from its own addresses and the VIPs, in these families. Replaces the
 * previous filter.
 */
export async function filterSources(lab: Lab, families: readonly ('ip' | 'ip6')[]): Promise<void> {
  const vips = lab.hosts.flatMap(serviceAddressesOf)
  const rules = await Promise.all(
    lab.hosts.map(async ({ name }) => {
      const own = await sh(lab, name, "ip -o address show | awk '$2 ~ /^eth/ { print $4 }' | cut -d/ -f1")
      const allowed = [...new Set([...own.trim().split('\n'), ...vips, '::'])]
      return families.map((family) => {
        const some = allowed.filter((one) => isIpv6Text(one) === (family === 'ip6'))
        return `iifname { ${name}, ${name}-eth1 } ${family} saddr != { ${some.join(', ')} } drop;`
      })
    }),
  )
  const chain = `chain sources { type filter hook prerouting priority 0; ${rules.flat().join(' ')} }`
  await sh(lab, 'switch', `nft 'add table bridge ports; delete table bridge ports; table bridge ports { ${chain}; }'`)
}
