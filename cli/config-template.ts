/** Writes the configuration file of `dpr init` and `dpr join`: the keys that differ from their defaults, with comments. */
import type { ConfigFile } from '../node/base/config/keys.ts'
import { withoutPlaceholder } from '../node/base/config/placeholder.ts'
import { inlineYaml } from '../node/base/config/services-yaml.ts'
import { isMapping } from '../node/base/config/spellings.ts'
import { writtenKeys } from '../node/base/config/written-keys.ts'

/**
 * Placeholders for `publishedRanges`: the documentation ranges of RFC 5737, which no real network uses. The cluster has
 * no usable VIPs until the operator replaces the placeholder.
 */
export const PLACEHOLDER_RANGES: readonly string[] = ['192.0.2.0/24', '198.51.100.0/24', '203.0.113.0/24']

const HEADER = `# Configuration of this DPR node. Keys with their default values are left out: see docs/reference/config.md.
# Environment variables override this file, and flags of dpr node start override both.
`

const PLACEHOLDER_NOTE = 'THIS IS A PLACEHOLDER (RFC 5737). Replace it with your VIP range.'

/** The keys with a comment, in the order of the file. Other keys follow them. */
const COMMENTS: Partial<Record<keyof ConfigFile, string>> = {
  name: 'Name of this node, unique in the cluster.',
  nodeAddress: "Node IP: this host's own address, used for gossip and as the tunnel endpoint.",
  nodeAddressIpv6: 'Also serve clients on this IPv6 address of the host.',
  reachedAt: 'Public address of this host, whose node IP is behind NAT.',
  publishNodeAddress: 'Node-IP mode: clients connect to the services on the node IP (docs/node-ip.md).',
  publishedRanges:
    'Prefixes that contain all VIPs of the cluster and no other addresses. Must be the same on every node.',
  published: 'Virtual IPs (VIPs) with this node as their preferred owner.',
  floatingIps: "Addresses that the provider's API moves to a working node (docs/floating-ips.md).",
  attachments: 'Interfaces that face clients and peers.',
  gossip: 'Seeds are the peers to contact at startup, and one is enough. Without any, nodes use mDNS.',
  services: `Ports to load balance (docs/services.md). Must be the same on every node. The port implies a health check;
check: { host: www.example.org, path: /healthz } selects a web server's page (docs/health-checks.md).
After the first dpr config apply, the shared services replace this list; dpr config show prints them.`,
  encryption: 'none | cross-segment | all: which traffic between nodes WireGuard encrypts (docs/encryption.md).',
  clusterKeyFile: 'Shared cluster key. Every node needs the same file, with mode 0600.',
  operatorKeys: 'Public keys whose holders may change the services of all nodes (docs/operator-key.md).',
}

/** @param hasPlaceholder whether the operator still has to fill in `publishedRanges` */
export function renderConfig(config: ConfigFile, hasPlaceholder = false): string {
  const keys = writtenKeys(withoutPlaceholder(config))
  // Operators often fill in these lists.
  keys['gossip'] = { seeds: [], ...(keys['gossip'] as object | undefined) }
  if (config.publishedRanges.length > 0) keys['published'] ??= []
  const names = new Set([...Object.keys(COMMENTS), ...Object.keys(keys)]) as Set<keyof ConfigFile>
  const blocks = [...names]
    .filter((name) => name in keys)
    .map((name) => {
      const note = hasPlaceholder && name === 'publishedRanges' ? [PLACEHOLDER_NOTE] : []
      const comment = [...(COMMENTS[name]?.split('\n') ?? []), ...note].map((line) => `# ${line}\n`).join('')
      return `${comment}${name}:${valueText(keys[name])}\n`
    })
  return [HEADER, ...blocks].join('\n')
}

/** A section gets a line per key. A list gets a line per item if an item has more keys than a plain service. */
function valueText(value: unknown): string {
  if (isMapping(value)) {
    return Object.entries(value)
      .map(([key, child]) => `\n  ${inlineYaml(key)}: ${inlineYaml(child)}`)
      .join('')
  }
  const isLong = Array.isArray(value) && value.some((item) => isMapping(item) && Object.keys(item).length > 3)
  return isLong ? value.map((item) => `\n  - ${inlineYaml(item)}`).join('') : ` ${inlineYaml(value)}`
}
