/**
 * The configuration file that `dpr init` writes: every key an operator is likely to touch, each with a comment.
 */
import { WEB_PORTS } from '../node/health/web-check.ts'
import type { Config } from '../node/config/keys.ts'
import { isStandIn, withoutStandIn } from '../node/config/stand-in.ts'

/** Documentation ranges (RFC 5737), which exist on no network. A cluster that keeps one publishes nothing. */
export const PLACEHOLDER_RANGES: readonly string[] = ['192.0.2.0/24', '198.51.100.0/24', '203.0.113.0/24']

/** Twice the default, since a site's front page may be slower than a page made for health checks. */
const WEB_TIMEOUT_MS = 2_000

const PLACEHOLDER_NOTE = '\n# A PLACEHOLDER STANDS HERE (RFC 5737): put your own block in its place.'

/** @param hasPlaceholder whether `publishedRanges` is still to be filled in */
export function renderConfig(settled: Config, hasPlaceholder = false): string {
  const config = withoutStandIn(settled)
  const { gossip, policy, load, datapath, log } = config
  return `# Configuration of this DPR node. Reference: docs/reference/config.md
# Environment variables override this file, and flags of dpr node start override both.

# Name of this node, unique in the cluster.
name: ${flow(config.name)}

# Address of this host itself: where gossip arrives and tunnels end. Never one of those under "published".
nodeAddress: ${flow(config.nodeAddress)}

# Where others reach this host, if its provider translates that address on the way.
${config.reachedAt === undefined ? '# reachedAt: "203.0.113.7"' : `reachedAt: ${flow(config.reachedAt)}`}

# The same key on every node of the cluster; copy the file, keep its mode 0600.
clusterKeyFile: ${flow(config.clusterKeyFile)}

gossip:
  port: ${gossip.port}
  # Some other nodes, ADDRESS:PORT. One that answers is enough; those that do not are dialled for ever. While the list
  # is empty, nodes on the same network find each other by multicast DNS; mdns: true or false decides it.
  seeds: ${flow(gossip.seeds)}
  # lan | wan: times of failure detection. The same on every node.
  preset: ${gossip.preset}
  # Only these nodes may join, by id (dpr peers --json shows it), however many have the key.
  # allow: ["12D3KooW…"]
  # Keys that are accepted besides, while the cluster's key is being changed.
  # otherClusterKeyFiles: [${flow(`${config.clusterKeyFile}.new`)}]

# Clients are told the address above, and reach the services' ports there. It works on every network; where addresses can
# move between hosts, published addresses of their own survive a host, and answer faster.
${config.publishNodeAddress === true ? '' : '# '}publishNodeAddress: true
# With it, this host's own IPv6 address as well.
${config.nodeAddressIpv6 === undefined ? '# nodeAddressIpv6: "2001:db8::7"' : `nodeAddressIpv6: ${flow(config.nodeAddressIpv6)}`}

# Blocks that hold every published address of the cluster, and no other address. The same on every node: what lies
# outside is refused, whoever announces it.${hasPlaceholder ? PLACEHOLDER_NOTE : ''}
publishedRanges: ${flow(config.publishedRanges)}

# Addresses that clients are told and whose home is this node: it announces them while it runs.
published: ${flow(config.published)}

# What clients may reach on the published addresses. The same on every node. While a health check fails, new clients go to
# other hosts. Type tcp only connects. Type web requests / and fails on a timeout or a 5xx status; add host: www.example.org
# if the server needs a name, and path: /healthz for another page.
services: ${flow(config.services.map(checked))}

# Interfaces towards clients and peers. Without this, the interface of nodeAddress; its segment is then named by its
# block. Nodes with an attachment to the same segment reach each other without a tunnel.
# attachments: [{ interface: eth0, segment: lan-a }]

# none | cross-segment | all: which packets between hosts travel through WireGuard. It needs wg (wireguard-tools) and the
# kernel's WireGuard or wireguard-go, and UDP port ${config.wireguard.port} open between the hosts.
encryption: ${config.encryption}

# ip | udp: how what is not encrypted travels from host to host. udp: to port ${gossip.port}, for networks that let no other tunnels pass.
${config.tunnels === 'udp' ? '' : '# '}tunnels: udp

datapath:
  # auto | bpf | tun: who decides about packets. auto: programs in the kernel (bpf), where this host runs them, else a thread
  # of the daemon (tun), which is slower. dpr status and dpr doctor say which, and why.
  engine: ${datapath.engine}

# above-average | ring | hash | router | local
policy:
  name: ${policy.name}
  # Share above the cluster's average load that is tolerated before flows are redirected.
  tolerance: ${policy.tolerance}

# Relative weight of this host.
capacity: ${config.capacity}

load:
  # requests: balance by waiting clients and response time; nothing needs tuning. flows: balance by open connections, for sites
  # whose idle connections are the cost (then set fullAt). The reference has cpu, psi, http and file.
  source: ${load.source}${load.fullAt === undefined ? '' : `\n  fullAt: ${load.fullAt}`}
  # Admission control: refuse excess new connections while every node takes longer than this to respond.
  # refuseAboveMs: 1000

# Programs that are run when this node begins, and ceases, to announce an address: for clouds where ARP moves nothing.
# hooks: { announce: /etc/dpr/move-address, release: /etc/dpr/drop-address }

# A name that has the addresses of all hosts, and loses those that do not answer: the name server is told by signed updates.
# names: { server: 10.1.0.53, zone: example.org, records: [www.example.org], keyFile: /etc/dpr/names.key }

stateDirectory: ${flow(config.stateDirectory)}
runtimeDirectory: ${flow(config.runtimeDirectory)}

# Metrics for Prometheus are served on the control socket; over TCP only if this says where.
# metrics: { listen: ${flow(`${isStandIn(settled.nodeAddress) ? '127.0.0.1' : config.nodeAddress}:9600`)} }

# A page that shows the whole cluster; the command "dpr console" then says where.
# console: { listen: "127.0.0.1:9601" }

log:
  level: ${log.level}
  format: ${log.format}
`
}

/** Adds a health check to a TCP service. With UDP, silence proves nothing. */
function checked({ protocol, port }: Config['services'][number]): object {
  const check = WEB_PORTS.has(port) ? { type: 'web', timeoutMs: WEB_TIMEOUT_MS } : { type: 'tcp' }
  return { protocol, port, ...(protocol === 'tcp' && { check }) }
}

/** Formats a value as one line of YAML. JSON is YAML; the spaces are for people. */
function flow(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(flow).join(', ')}]`
  if (typeof value === 'object' && value !== null) {
    const pairs = Object.entries(value).map(([key, item]) => `${key}: ${flow(item)}`)
    return `{ ${pairs.join(', ')} }`
  }
  return JSON.stringify(value)
}
