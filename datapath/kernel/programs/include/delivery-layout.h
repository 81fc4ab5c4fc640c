/*
 * eBPF maps for transparent delivery (docs/design/delivery.md). compile.sh generates the daemon's constants and offsets
 * from this file. The maps outlive the daemon, and open connections depend on the NAT table. A layout change therefore
 * needs a new DELIVERY_LAYOUT and a migration.
 *
 * Addresses and ports are in network byte order. An address "number" is an IPv4 address, or the `ipv6_number` of an
 * IPv6 address. Times are CLOCK_BOOTTIME in units of 2^30 ns (1.07 s), called seconds here.
 */
#ifndef DPR_DELIVERY_LAYOUT_H
#define DPR_DELIVERY_LAYOUT_H

#include "frame.h"
#include "layout.h"

#define DELIVERY_LAYOUT 2
#define SECOND_SHIFT 30

/*
 * Idle timeouts of NAT entries, in seconds. The timeouts for UDP and for open TCP connections are at least as long as
 * those of the flow table.
 */
#define HALF_OPEN_SECONDS 128
#define UDP_SECONDS 300
#define OPEN_SECONDS 10800

/* Flags of a NAT entry (`struct translation`). */
#define NAT_UDP 0x01
#define NAT_ALIAS 0x02 /* a redirected flow: its destination on the wire is an alias address */
#define NAT_POINTER 0x04 /* an extra entry, keyed by the on-wire client port; `other_port` locates the main entry */
#define NAT_KEPT 0x08 /* with NAT_POINTER: the flow is not translated, and has no main entry */
#define NAT_OUTBOUND 0x10 /* UDP: the local server sent first */
#define NAT_OPEN 0x20 /* TCP: the server has accepted the connection */
#define NAT_CLIENT_FIN 0x40
#define NAT_SERVER_FIN 0x80
#define NAT_LOCAL_CLIENT 0x100 /* a local client's flow (local-flows.h) */
#define NAT_FROM_VIP 0x200 /* with NAT_LOCAL_CLIENT: the socket's own address is the VIP */
#define NAT_ROUTED 0x400 /* with NAT_LOCAL_CLIENT: a container, or another client that this host routes */
#define NAT_SHIFTED 0x800 /* with NAT_LOCAL_CLIENT: the client's port is the key's plus LOCAL_PORT_SHIFT */
#define NAT_SESSION 0x1000 /* with NAT_LOCAL_CLIENT: a UDP flow that has outlasted its first second */
#define NAT_ANCHOR 0x8000 /* the stack sees the anchor of the floating IP, not the node IP */
#define NAT_CLOSED (NAT_CLIENT_FIN | NAT_SERVER_FIN)
#define NAT_STATE (NAT_OPEN | NAT_CLOSED)

/*
 * NAT entry for a flow to a service on the node IP. The main entry is keyed by the tuple that the host's stack sees. If
 * the client port had to be remapped, or the service has a target port, an additional
 * pointer entry is keyed by the on-wire tuple.
 */
struct translation {
	__be32 destination; /* destination address on the wire */
	__be16 other_port; /* main entry: client port on the wire; pointer: client port that the stack sees */
	__u16 flags;
	__u32 seen;
	union {
		struct { /* only with a target port */
			__be16 other_service; /* main entry: service port on the wire; pointer: the target port */
			__u16 slot;
		};
		__u32 extra; /* with NAT_LOCAL_CLIENT: the generation of the peer, whose index is in `other_port` */
	};
};

/* Like HERE and a peer's index, a destination of a local client's flow: the host that the network has for the VIP. */
#define LOCAL_TO_OWNER 0xfffd
/* Moves Linux's ephemeral ports to a range that is neither ephemeral nor privileged. */
#define LOCAL_PORT_SHIFT 28672

#define LOCAL_PLACES_ALL 1 /* `localClients` is set; otherwise only services with a gate are placed */
#define LOCAL_IS_FIRST_START 2 /* no earlier daemon has placed this host's clients */

/* How local clients reach a service address. IPv4 addresses use the first word. */
struct local_route {
	struct in6_addr node_ip; /* the source address for services; zero if there is none */
	struct in6_addr link_ip; /* the source address for other ports */
	struct in6_addr next_hop; /* only for IPv6 */
	__u32 ifindex; /* the interface toward the owner; 0 if the address is on one of this host's NICs */
	__u16 mtu;
	__u16 flags;
};

#define NAT_WAYS 8

/*
 * A hash bucket whose keys fill one cache line. A key packs client number, client port and service port, in that order
 * in memory. A key of 0 marks a free slot.
 */
struct nat_bucket {
	__u64 keys[NAT_WAYS];
	struct translation entries[NAT_WAYS];
};

struct link {
	__u32 ifindex; /* 0 if there is no such interface */
	__u8 mac[ETH_ALEN];
	__u16 unused;
};

/* Choice of the interface on which packets are passed to the host's network stack. */
enum entrance {
	ENTRANCE_CLIENTS, /* the client-facing interface; the other values are fallbacks */
	ENTRANCE_ARRIVAL, /* the interface on which the tunneled packet arrived */
	ENTRANCE_DEVICE, /* the TUN datapath's device */
	ENTRANCE_UPLINK, /* the interface with the default route */
};

/* Flags for what happened to a flow's first packet. */
#define SEEN_REACHED 1 /* it passed the firewall and reached the socket lookup */
#define SEEN_ANSWERED 2 /* a SYN-ACK or a UDP reply was sent */
#define SEEN_REFUSED 4 /* a RST or an ICMP error was sent */

/* The sampled flow was translated for a server that is bound to one address. */
#define SAMPLE_TO_NODE_IP 2
#define SAMPLE_TO_ANCHOR 3

/*
 * For one service slot and address family: how packets are passed to the local stack, and the first packet of one
 * sampled flow.
 */
struct route {
	__u64 sample; /* the sampled flow's key as the stack sees it; the daemon sets 0 to request a new sample */
	struct in6_addr client; /* IPv4 uses the first word */
	struct in6_addr destination; /* destination address on the wire */
	__u32 arrival; /* index of the ingress interface */
	__u8 seen;
	__u8 is_fixed; /* 1 or SAMPLE_TO_*: the sampled flow cannot use a fallback interface */
	__u8 entrance;
	__u8 keeps_alias;
};

#define SAMPLED_BITS 10
#define ANSWERED_PORTS 1024
#define ANSWERED_CLIENTS 16384
#define DELIVERY_LINKS 64
#define PROBE_PORTS 16

struct family {
	struct in6_addr own; /* the node IP; IPv4 uses the first word */
	__be32 own_number; /* 0 if this node has no address in this family */
	__u16 mss; /* MSS clamp for redirected connections; 0 disables clamping */
	__u16 translates; /* nonzero if new redirected flows are DNATed to the node IP */
	struct link link; /* the interface that has the node IP */
};

/*
 * A probe that tests whether packets reach the local server. It consists of synthetic first packets from consecutive
 * ports of one client address. The server's replies are dropped.
 */
struct probe {
	__be32 client; /* 0 if no probe is running */
	__be16 service_port;
	__u16 first_port; /* in host byte order */
	__u32 ifindex; /* the interface on which `dpr_inject` injects the packets */
	__u8 seen[PROBE_PORTS];
};

#define GATE_FAILS_CLOSED 1
#define GATE_LOCAL_CLIENTS 2 /* connections from this host to a VIP are placed too */
#define GATE_REDUCED 4 /* a reload has removed the gate or its target port, which open connections may still need */
#define GATE_HANDOVER_SECONDS 15 /* time after a lease's end in which routers and providers move the clients to a peer */

/* The settings of a service slot that the backend node enforces, also while no daemon runs. */
struct gate {
	__u32 until[2]; /* with GATE_FAILS_CLOSED, by address family: new flows are refused from this time on */
	__be16 target; /* the server's port at the node IP; 0 if flows keep their destination */
	__u16 flags;
};

struct delivery {
	__u32 layout;
	__u32 is_active;
	__u32 seed;
	__u32 bucket_shift;
	__u32 now; /* cached time, so that packets of open connections need not read the clock */
	__u32 jiffy; /* when an eBPF program last set `now` */
	__u32 displaced_at; /* last time a direct flow with a remapped client port was seen, or 0 */
	__u32 outbound_at; /* last time a NAT_OUTBOUND flow was seen, or 0 */
	__u64 device_until_ns; /* after this time, assume that the daemon and its TUN device are gone */
	struct family families[2];
	struct link uplink;
	struct link device;
	struct link wg_ingress; /* the WireGuard ingress device */
	struct probe probe;
	__u32 link_count;
	__u32 services; /* first cell of the TCP and UDP lists of services (own-services.h); 0 if there are none */
	__u32 cells_end; /* those lists end before this cell */
	__u16 has_strict; /* nonzero if an interface has strict rp_filter */
	__u16 has_asymmetric; /* nonzero if the `asymmetric` map has entries */
	struct link links[DELIVERY_LINKS];
	__u16 sampled[1 << SAMPLED_BITS]; /* the slots of sampled flows, by the hash of their keys */
	struct route routes[SERVICE_SLOTS][2][2]; /* indexed by [slot][is IPv6][is tunneled] */
	/* When a UDP server last sent a datagram: by the hash of its port, and by the hash of the port and the client. */
	__u32 answered_ports[ANSWERED_PORTS];
	__u32 answered_clients[ANSWERED_CLIENTS];
	__u16 has_gates; /* nonzero once a slot has had a gate or the host an anchor; connections may outlive both */
	__u16 serves_own; /* nonzero in node-IP mode; otherwise no gate applies at the node IP */
	struct link loopback;
	struct gate gates[SERVICE_SLOTS];
	__u8 targets[65536 / 8]; /* one bit for each port that is or was a target port, by its value in network byte order */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct delivery);
} delivery SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct nat_bucket);
} translations SEC(".maps");

/* Maps 32-bit address numbers to IPv6 alias addresses. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1);
	__type(key, __be32);
	__type(value, struct in6_addr);
} aliases SEC(".maps");

struct datagram_key {
	__be32 source;
	__be32 destination;
	__be32 id;
};

/* How a datagram's first fragment was translated and delivered. Later fragments are treated the same way. */
struct datagram {
	union {
		struct link link;
		__be16 ports[2]; /* a local client's datagram: the client's port and the server's */
	};
	__be32 alias; /* 0 if no address was rewritten; for a request, the anchor if it goes there */
	__u32 seen;
	__u32 is_outbound;
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1);
	__type(key, struct datagram_key);
	__type(value, struct datagram);
} datagrams SEC(".maps");

/* IPv4 clients of one interface and local address. `bits` is 64 plus the prefix length of `client`. */
struct reverse_path {
	__u32 bits;
	__u32 ifindex;
	__be32 destination; /* as the stack sees it; 0 for all addresses that have no matching entry of their own */
	__be32 client;
};

/*
 * The value is nonzero if strict rp_filter would drop the clients' packets. With interface 0 in the key, the value is
 * instead the index in `links` of the interface whose subnet contains the destination. Each daemon creates its own map.
 */
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 16384);
	__type(key, struct reverse_path);
	__type(value, __u32);
} asymmetric SEC(".maps");

struct anchor_list {
	__be32 floating_ips[FLOATING_IPS]; /* 0 ends the list */
	__be32 anchors[FLOATING_IPS];
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct anchor_list);
} anchors SEC(".maps");

#define OVERRIDE_KEEP 1 /* ignore the target port and the anchor */
#define OVERRIDE_ANCHOR 2 /* deliver to the anchor, unless the server is bound to the floating IP */
#define OVERRIDE_BLOCKED 4 /* the firewall drops the client at that address, so try no other address or interface */
#define OVERRIDES_MAX 16384

/* The clients of one service slot, interface and address. `bits` is 96 plus the prefix length of `client`. */
struct override_key {
	__u32 bits;
	__u32 ifindex;
	__be32 destination; /* the number of a VIP, or of the node IP for all alias addresses */
	__u32 slot;
	struct in6_addr client; /* IPv4 uses the first word */
};

/* The clients whose firewall rules a translation would hide. The value has the flags OVERRIDE_*. */
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, OVERRIDES_MAX);
	__type(key, struct override_key);
	__type(value, __u32);
} overrides SEC(".maps");

#endif
