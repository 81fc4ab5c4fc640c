/**
 * Finds port ranges of services that overlap this host's ephemeral ports. In node-IP mode, replies to the host's own
 * connections from such a port are steered like client packets. Validation knows only the kernel's default range.
 */
import type { Config } from '../../../base/config/keys.ts'
import {
  formatPortRange,
  mergePorts,
  overlaps,
  parsePortRange,
  withoutPorts,
  type PortRange,
} from '../../../base/config/ports.ts'
import { someOf } from '../../../base/format.ts'
import type { ServiceTable } from '../../../state/services/table.ts'

/** Maximum number of services named in the warning. */
const NAMED_MAX = 3

/** @param read returns the text of a sysctl below net.ipv4, which also applies to IPv6 */
export function ephemeralPortConflicts(
  config: Pick<Config, 'publishNodeAddress'>,
  services: ServiceTable,
  read: (name: string) => string,
): { found: string; remedy: string }[] {
  if (config.publishNodeAddress !== true) return []
  const ranges = services.all.flatMap(({ name, vips, ports }) =>
    vips === undefined ? ports.filter(({ first, last }) => first < last).map((range) => ({ name, range })) : [],
  )
  if (ranges.length === 0) return []
  const ephemeral = parsePortRange(read('ip_local_port_range').trim().replace(/\s+/u, '-'))
  if (ephemeral === undefined) return []
  const reserved = read('ip_local_reserved_ports')
    .trim()
    .split(',')
    .flatMap((text): PortRange | [] => parsePortRange(text) ?? [])
  const used = withoutPorts([ephemeral], reserved)
  const conflicts = ranges.filter(({ range }) => used.some((one) => overlaps(one, range)))
  if (conflicts.length === 0) return []
  const names = someOf([...new Set(conflicts.map(({ name }) => name))], NAMED_MAX)
  const wanted = mergePorts([...reserved, ...conflicts.map(({ range }) => range)]).map(formatPortRange)
  return [
    {
      found:
        `port ranges of ${names} overlap this host's ephemeral ports ${formatPortRange(ephemeral)}, so some of the ` +
        "host's own connections can fail",
      remedy: `run sysctl -w net.ipv4.ip_local_reserved_ports=${wanted.join()} and add the setting to /etc/sysctl.d`,
    },
  ]
}
