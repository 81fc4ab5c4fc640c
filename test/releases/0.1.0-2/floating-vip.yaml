# Configuration of this DPR node. Reference: docs/reference/config.md
# Environment variables stand over this file, flags of dpr node start over both.

# Name of this node, unique in the cluster.
name: "h1"

# Address of this host itself: where gossip arrives and tunnels end. Never a published address.
nodeAddress: "10.1.0.1"

# The same key on every node of the cluster; copy the file, keep its mode 0600.
clusterKeyFile: "/etc/dpr/cluster.key"

gossip:
  port: 7600
  # Some other nodes, ADDRESS:PORT. One that answers is enough; those that do not are dialled for ever. While the list
  # is empty, nodes on the same network find each other by multicast DNS; mdns: true or false decides it.
  seeds: ["10.1.0.2:7600"]
  # lan | wan: times of failure detection. The same on every node.
  preset: lan
  # Only these nodes may join, by id (dpr peers --json shows it), however many have the key.
  # allow: ["12D3KooW…"]
  # Keys that are accepted besides, while the cluster's key is being changed.
  # otherClusterKeyFiles: ["/etc/dpr/cluster.key.new"]

# Blocks that hold every published address of the cluster, and no other address. The same on every node: what lies
# outside is refused, whoever announces it.
publishedRanges: ["10.1.0.96/28"]

# Addresses that clients are told and whose home is this node: it announces them while it runs.
published: ["10.1.0.101"]

# What clients may reach on the published addresses. The same on every node.
services: [{ protocol: "tcp", port: 80 }, { protocol: "tcp", port: 443 }, { protocol: "tcp", port: 3306 }, { protocol: "udp", port: 53 }]

# Interfaces towards clients and peers. Without this, the interface of nodeAddress; its segment is then named by its
# block. Nodes with an attachment to the same segment reach each other without a tunnel.
# attachments: [{ interface: eth0, segment: lan-a }]

# none | cross-segment | all: which packets between hosts travel through WireGuard. It needs wg (wireguard-tools) and the
# kernel's WireGuard or wireguard-go, and UDP port 51820 open between the hosts.
encryption: none

datapath:
  # auto | bpf | tun: who decides about packets. auto: programs in the kernel (bpf), where this host runs them, else a thread
  # of the daemon (tun), which is slower. dpr status and dpr doctor say which, and why.
  engine: auto

# above-average | ring | hash | router | local
policy:
  name: above-average
  # Share above the cluster's average load that is tolerated before flows are redirected.
  tolerance: 0.05

# Relative weight of this host.
capacity: 1

load:
  source: flows
  # Flows at which this host is full. With source cpu, psi, http or file, a value of that: see the reference.
  fullAt: 1000

# Programs that are run when this node begins, and ceases, to announce an address: for clouds where ARP moves nothing.
# hooks: { announce: /etc/dpr/move-address, release: /etc/dpr/drop-address }

stateDirectory: "/var/lib/dpr"
runtimeDirectory: "/run/dpr"

# Metrics for Prometheus are served on the control socket; over TCP only if this says where.
# metrics: { listen: "10.1.0.1:9600" }

# A page that shows the whole cluster; the command "dpr console" then says where.
# console: { listen: "127.0.0.1:9601" }

log:
  level: info
  format: json
