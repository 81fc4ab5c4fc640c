/** Checks that DPR uses the interfaces on which the clients of the VIPs arrive. */
import type { KernelLink } from '../../../system/linux/links.ts'
import type { HostAttachment } from '../../host/links/host-facts.ts'
import { withPoolInterfaces, type PoolConfig } from '../../host/links/pool-subnets.ts'
import { warning, type CheckResult } from './check.ts'

/** Warns about a VIP range in the subnet of an interface that `attachments` omits. */
export function evaluateVipInterfaces(
  config: PoolConfig,
  links: readonly KernelLink[],
  attachments: readonly HostAttachment[],
): CheckResult[] {
  const used = attachments.map((own) => own.interface)
  // Among interfaces in the same subnet, the earlier one is chosen.
  const usedFirst = links.toSorted((a, b) => Number(used.includes(b.name)) - Number(used.includes(a.name)))
  return (config.publishedRanges ?? []).flatMap((range) =>
    withPoolInterfaces({ ...config, publishedRanges: [range] }, usedFirst, used[0]!)
      .filter((name) => !used.includes(name))
      .map((name) =>
        warning(
          `${range} is in the subnet of ${name}, which is not in attachments, so this node answers no clients there`,
          `add { interface: ${name} } to attachments, or remove that key`,
        ),
      ),
  )
}
