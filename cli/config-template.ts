/** Template of the configuration file that `dpr init` writes. It has the commonly used keys, each with a comment. */
import { impliedType } from '../node/base/config/implied-check.ts'
import type { ConfigFile } from '../node/base/config/keys.ts'
import { isPlaceholder, withoutPlaceholder } from '../node/base/config/placeholder.ts'
import type { OwnService } from '../node/state/services/service.ts'
import { serviceTableOf } from '../node/state/services/table.ts'
import { usesKeyFile } from '../node/interfaces/doctor/floating-ip-advice.ts'
import { encryptionOf } from '../node/base/config/encryption.ts'
import { defaultTunnels } from '../node/base/config/tunnels.ts'

/**
 * Placeholders for `publishedRanges`: the documentation ranges of RFC 5737, which no real network uses. The cluster has
 * no usable VIPs until the operator replaces the placeholder.
 */
export const PLACEHOLDER_RANGES: readonly string[] = ['192.0.2.0/24', '198.51.100.0/24', '203.0.113.0/24']

const PLACEHOLDER_NOTE = '\n# THIS IS A PLACEHOLDER (RFC 5737). Replace it with your VIP range.'

/**
 * @param hasPlaceholder whether the operator still has to fill in `publishedRanges`
 * @param host the site's host name, for the web checks
 */
export function renderConfig(settled: ConfigFile, hasPlaceholder = false, host?: string): string {
  const config = withoutPlaceholder(settled)
  const { gossip, policy, load, datapath, log } = config
  return `# Configuration of this DPR node. Reference: docs/reference/config.md
# Environment variables override this file, and flags of dpr node start override both.

# Name of this node, unique in the cluster.
name: ${flow(config.name)}

# Node IP: this host's own address, used for gossip and as the tunnel endpoint. Must not be listed under "published".
nodeAddress: ${flow(config.nodeAddress)}

# Public address of this host, if the node IP is behind NAT.
${config.reachedAt === undefined ? '# reachedAt: "203.0.113.7"' : `reachedAt: ${flow(config.reachedAt)}`}

# Shared cluster key. Copy the same file to every node, with mode 0600.
clusterKeyFile: ${flow(config.clusterKeyFile)}

# Public keys whose holders may change the services of all nodes with dpr config apply (docs/operator-key.md).
${config.operatorKeys === undefined ? '# operatorKeys: ["ed25519:…"]' : `operatorKeys: ${flow(config.operatorKeys)}`}

gossip:
  port: ${gossip.port}
  # Peers to contact at startup, as HOST:PORT. One reachable seed is enough; the others are retried forever. If the
  # list is empty, nodes on the same network discover each other with mDNS. Set mdns: true or false to override that.
  seeds: ${flow(gossip.seeds)}
  # lan | wan: failure detection timing. Must be the same on every node.
  preset: ${gossip.preset}
  # Allow list of node ids (see dpr peers --allow-list). If set, other nodes cannot join even with the cluster key.
  # allow: ["12D3KooW…"]
  # Additional keys to accept during a cluster key rotation.
  # otherClusterKeyFiles: [${flow(`${config.clusterKeyFile}.new`)}]

# Node-IP mode: clients connect to the services on the node IP. This works on any network. If addresses can move
# between your hosts, floating VIPs ("published") add failover and direct server return (DSR).
${config.publishNodeAddress === true ? '' : '# '}publishNodeAddress: true
# In node-IP mode, also serve clients on this IPv6 address of the host.
${config.nodeAddressIpv6 === undefined ? '# nodeAddressIpv6: "2001:db8::7"' : `nodeAddressIpv6: ${flow(config.nodeAddressIpv6)}`}

# Prefixes that contain all VIPs of the cluster and no other addresses. Must be the same on every node. VIPs outside
# these prefixes are rejected.${hasPlaceholder ? PLACEHOLDER_NOTE : ''}
publishedRanges: ${flow(config.publishedRanges)}

# Virtual IPs (VIPs) with this node as their preferred owner. The node announces them while it is running.
published: ${flow(config.published)}

# Floating IPs: addresses that the provider's API moves to a working node (docs/floating-ips.md). List the same
# addresses on every node.
${floatingIpsText(config)}

# Ports to load balance. Must be the same on every node. While a health check fails, new connections go to other
# nodes. The port implies a check; check: { host: www.example.org, path: /healthz } selects a web server's page, and
# check: none turns it off (docs/health-checks.md). A service can also have a name, port ranges, its own vips, nodes
# and policy, affinity: client, access lists (docs/services.md), and containers (docs/docker.md).
# After the first dpr config apply, the shared services replace this list; dpr config show prints them.
services: ${flow(serviceTableOf(config).all.map((service) => withHost(service, host)))}

# Interfaces that face clients and peers. Default: the interface of nodeAddress and those in the subnets of the VIPs,
# each with its subnet as the segment name. Nodes on the same L2 segment forward packets without a tunnel.
${config.attachments.length === 0 ? '# attachments: [{ interface: eth0, segment: lan-a }]' : `attachments: ${flow(config.attachments)}`}

# none | cross-segment | all: which traffic between nodes is encrypted with WireGuard. Requires wg (wireguard-tools),
# the WireGuard kernel module or wireguard-go, and UDP port ${config.wireguard.port} open between the nodes.
${config.encryption === undefined ? '# ' : ''}encryption: ${encryptionOf(config)}

# ip | udp: encapsulation of unencrypted traffic between nodes. Use udp (port ${gossip.port}) if IPIP is blocked.
${config.tunnels === undefined ? '# ' : ''}tunnels: ${config.tunnels ?? defaultTunnels(config)}

datapath:
  # auto | bpf | tun. auto uses the eBPF datapath if the host supports it, and otherwise the slower user-space TUN
  # datapath. dpr status and dpr doctor show which one is used and why.
  engine: ${datapath.engine}

# above-average | ring | hash | router | local
policy:
  name: ${policy.name}
  # Fraction by which this node's load may exceed the cluster average before it redirects new connections.
  tolerance: ${policy.tolerance}

# Size of this node relative to its peers.
capacity: ${config.capacity}

load:
  # requests: balance by requests in flight and response time; needs no tuning. flows: balance by open
  # connections alone (also set fullAt). See the reference for cpu, psi, http and file.
  source: ${load.source}${load.fullAt === undefined ? '' : `\n  fullAt: ${load.fullAt}`}
  # Admission control: refuse excess new connections while every node takes longer than this to respond.
  # refuseAboveMs: 1000

# Programs to run when this node acquires or releases a VIP, where ARP cannot move it. In a cloud, prefer floatingIps.
# With three or more nodes, add failover: majority if the network answers ARP for dead hosts, as AWS and OVN do.
# hooks: { announce: /etc/dpr/move-address, release: /etc/dpr/drop-address }

# DNS failover: keeps the cluster's working addresses in a DNS record. The provider is cloudflare, route53 or rfc2136
# (your own DNS server). See docs/dns-failover.md.
# names: { provider: cloudflare, records: [www.example.org], keyFile: /etc/dpr/names.key }

stateDirectory: ${flow(config.stateDirectory)}
runtimeDirectory: ${flow(config.runtimeDirectory)}

# Prometheus metrics are always available on the control socket. Set this to serve them over TCP as well.
# metrics: { listen: ${flow(`${isPlaceholder(settled.nodeAddress) ? '127.0.0.1' : config.nodeAddress}:9600`)} }

# Web console for the whole cluster. Run "dpr console" to print its URL.
# console: { listen: "127.0.0.1:9601" }

log:
  level: ${log.level}
  format: ${log.format}
`
}

function floatingIpsText({ floatingIps }: ConfigFile): string {
  if (floatingIps === undefined) return '# floatingIps: { provider: hetzner, addresses: ["203.0.113.10"] }'
  const lines = Object.entries(floatingIps)
    .filter(([key, value]) => value !== undefined && (key !== 'keyFile' || usesKeyFile(floatingIps)))
    .map(([key, value]) => `  ${key}: ${flow(value)}`)
  return ['floatingIps:', ...lines].join('\n')
}

function withHost({ protocol, port }: OwnService, host: string | undefined): object {
  return { protocol, port, ...(host !== undefined && impliedType(protocol, port) === 'web' && { check: { host } }) }
}

/** Formats a value as single-line YAML (flow style). */
function flow(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(flow).join(', ')}]`
  if (typeof value === 'object' && value !== null) {
    const pairs = Object.entries(value).map(([key, item]) => `${key}: ${flow(item)}`)
    return `{ ${pairs.join(', ')} }`
  }
  return JSON.stringify(value)
}
