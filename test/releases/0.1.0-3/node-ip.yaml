# Configuration of this DPR node. Reference: docs/reference/config.md
# Environment variables override this file, and flags of dpr node start override both.

# Name of this node, unique in the cluster.
name: "h1"

# Address of this host itself: where gossip arrives and tunnels end. Never one of those under "published".
nodeAddress: "10.1.0.1"

# Where others reach this host, if its provider translates that address on the way.
# reachedAt: "203.0.113.7"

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

# Clients are told the address above, and reach the services' ports there. It works on every network; where addresses can
# move between hosts, published addresses of their own survive a host, and answer faster.
publishNodeAddress: true
# With it, this host's own IPv6 address as well.
# nodeAddressIpv6: "2001:db8::7"

# Blocks that hold every published address of the cluster, and no other address. The same on every node: what lies
# outside is refused, whoever announces it.
publishedRanges: []

# Addresses that clients are told and whose home is this node: it announces them while it runs.
published: []

# What clients may reach on the published addresses. The same on every node. While a check finds no server, new clients go to
# other hosts. check: { type: http, path: /healthz } asks a web server for a page as well.
services: [{ protocol: "tcp", port: 80, check: { type: "tcp" } }, { protocol: "tcp", port: 443, check: { type: "tcp" } }, { protocol: "tcp", port: 3306, check: { type: "tcp" } }, { protocol: "udp", port: 53 }]

# Interfaces towards clients and peers. Without this, the interface of nodeAddress; its segment is then named by its
# block. Nodes with an attachment to the same segment reach each other without a tunnel.
# attachments: [{ interface: eth0, segment: lan-a }]

# none | cross-segment | all: which packets between hosts travel through WireGuard. It needs wg (wireguard-tools) and the
# kernel's WireGuard or wireguard-go, and UDP port 51820 open between the hosts.
encryption: all

# ip | udp: how what is not encrypted travels from host to host. udp: to port 7600, for networks that let no other tunnels pass.
# tunnels: udp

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

# A name that has the addresses of all hosts, and loses those that do not answer: the name server is told by signed updates.
# names: { server: 10.1.0.53, zone: example.org, records: [www.example.org], keyFile: /etc/dpr/names.key }

stateDirectory: "/var/lib/dpr"
runtimeDirectory: "/run/dpr"

# Metrics for Prometheus are served on the control socket; over TCP only if this says where.
# metrics: { listen: "10.1.0.1:9600" }

# A page that shows the whole cluster; the command "dpr console" then says where.
# console: { listen: "127.0.0.1:9601" }

log:
  level: info
  format: json
