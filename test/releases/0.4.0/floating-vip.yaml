# Configuration of this DPR node. Reference: docs/reference/config.md
# Environment variables override this file, and flags of dpr node start override both.

# Name of this node, unique in the cluster.
name: "h1"

# Node IP: this host's own address, used for gossip and as the tunnel endpoint. Must not be listed under "published".
nodeAddress: "10.1.0.1"

# Public address of this host, if the node IP is behind NAT.
# reachedAt: "203.0.113.7"

# publish | auto | withhold: whether DNS failover publishes a private node IP. auto withholds it while this host may
# have a public address.
privateAddress: auto

# Shared cluster key. Copy the same file to every node, with mode 0600.
clusterKeyFile: "/etc/dpr/cluster.key"

# Public keys whose holders may change the services of all nodes with dpr config apply (docs/operator-key.md).
operatorKeys: ["ed25519:LAecWYmfCFC3A1w9j0pQleP1EB23Pfelcy87N2IVIqg"]

gossip:
  port: 7600
  # Peers to contact at startup, as HOST:PORT. One reachable seed is enough; the others are retried forever. If the
  # list is empty, nodes on the same network discover each other with mDNS. Set mdns: true or false to override that.
  seeds: ["10.1.0.2:7600"]
  # lan | wan: failure detection timing. Must be the same on every node.
  preset: lan
  # Allow list of node ids (see dpr peers --allow-list). If set, other nodes cannot join even with the cluster key.
  # allow: ["12D3KooW…"]
  # Additional keys to accept during a cluster key rotation.
  # otherClusterKeyFiles: ["/etc/dpr/cluster.key.new"]

# Node-IP mode: clients connect to the services on the node IP. This works on any network. If addresses can move
# between your hosts, floating VIPs ("published") add failover and direct server return (DSR).
# publishNodeAddress: true
# In node-IP mode, also serve clients on this IPv6 address of the host.
# nodeAddressIpv6: "2001:db8::7"

# Prefixes that contain all VIPs of the cluster and no other addresses. Must be the same on every node. VIPs outside
# these prefixes are rejected.
publishedRanges: ["10.1.0.96/28"]

# Virtual IPs (VIPs) with this node as their preferred owner. The node announces them while it is running.
published: ["10.1.0.101"]

# Floating IPs: addresses that the provider's API moves to a working node (docs/floating-ips.md). List the same
# addresses on every node.
# floatingIps: { provider: hetzner, addresses: ["203.0.113.10"] }

# Ports to load balance. Must be the same on every node. While a health check fails, new connections go to other
# nodes. Check type tcp only connects; with halfOpen, the server does not see or log that. Type web requests / and
# fails on a timeout or a 5xx status; with learn, also if this node no longer gives its normal response. It needs
# host: www.example.org to reach a virtual host, and path: /healthz requests another page. A service can also have a
# name, port ranges, its own vips, nodes and policy, affinity: client, access lists (docs/services.md), and
# containers (docs/docker.md). Check type dns accepts any DNS response; with host, that name must resolve.
# With reuse, a web check makes fewer TLS handshakes while the service has no clients.
# After the first dpr config apply, the shared services replace this list; dpr config show prints them.
services: [{ protocol: "tcp", port: 80, check: { type: "web", learn: true, timeoutMs: 2000 } }, { protocol: "tcp", port: 443, check: { type: "web", learn: true, reuse: true, timeoutMs: 2000 } }, { protocol: "tcp", port: 3306, check: { type: "tcp", halfOpen: true } }, { protocol: "udp", port: 53, check: { type: "dns" } }]

# Interfaces that face clients and peers. Default: the interface of nodeAddress and those in the subnets of the VIPs,
# each with its subnet as the segment name. Nodes on the same L2 segment forward packets without a tunnel.
# attachments: [{ interface: eth0, segment: lan-a }]

# none | cross-segment | all: which traffic between nodes is encrypted with WireGuard. Requires wg (wireguard-tools),
# the WireGuard kernel module or wireguard-go, and UDP port 51820 open between the nodes.
encryption: none

# ip | udp: encapsulation of unencrypted traffic between nodes. Use udp (port 7600) if IPIP is blocked.
# tunnels: udp

# public | auto: with auto, WireGuard tunnels between nodes behind NAT use their private network if they share one.
tunnelNetwork: auto

# With affinity: client, a client stays on its node while it has open connections there, also during a drain.
keepStickyClients: true

# Probe the addresses of peers on the clients' path, so that the status shows when one stops answering.
probeAddresses: true

# Treat programs, containers and routed clients on this node like other clients: they reach a node that can serve them.
localClients: true

datapath:
  # auto | bpf | tun. auto uses the eBPF datapath if the host supports it, and otherwise the slower user-space TUN
  # datapath. dpr status and dpr doctor show which one is used and why.
  engine: auto
  # Size of the flow table, chosen for this host's memory. dpr status warns before it is full (docs/memory.md).
  flowTableEntries: 1048576
  # Number of distinct sets of backend nodes with policy hash, affinity or anycast for which memory is reserved.
  maglevTables: 64

# above-average | ring | hash | router | local
policy:
  name: above-average
  # Fraction by which this node's load may exceed the cluster average before it redirects new connections.
  tolerance: 0.05

# Size of this node relative to its peers.
capacity: 1

load:
  # requests: balance by requests in flight and response time; needs no tuning. flows: balance by open
  # connections alone (also set fullAt). See the reference for cpu, psi, http and file.
  source: requests
  # With requests: also spread idle connections, such as pools and subscribers, because they are future load.
  countConnections: true
  # With requests: send load changes to the peers at once, so that bursts of connections are split evenly.
  push: true
  # Admission control: refuse excess new connections while every node takes longer than this to respond.
  # refuseAboveMs: 1000

# Programs to run when this node acquires or releases a VIP, where ARP cannot move it. In a cloud, prefer floatingIps.
# With three or more nodes, add failover: majority if the network answers ARP for dead hosts, as AWS and OVN do.
# hooks: { announce: /etc/dpr/move-address, release: /etc/dpr/drop-address }

# DNS failover: keeps the cluster's working addresses in a DNS record. The provider is cloudflare, route53 or rfc2136
# (your own DNS server). See docs/dns-failover.md.
# names: { provider: cloudflare, records: [www.example.org], keyFile: /etc/dpr/names.key }

stateDirectory: "/var/lib/dpr"
runtimeDirectory: "/run/dpr"

# Prometheus metrics are always available on the control socket. Set this to serve them over TCP as well.
# metrics: { listen: "10.1.0.1:9600" }

# Web console for the whole cluster. Run "dpr console" to print its URL.
# console: { listen: "127.0.0.1:9601" }

log:
  level: info
  format: json
