/*
 * Maps of transparent delivery (docs/design/delivery.md), byte for byte as ../delivery/layout.ts reads them. They outlive the
 * daemon, so a change of layout needs a new DELIVERY_LAYOUT and a migration: open connections depend on the translation table.
 *
 * Addresses and ports are in network order. An address "number" is an IPv4 address, or the `ipv6_number` of an IPv6 address.
 * Times are CLOCK_BOOTTIME in units of 2^30 ns (1.07 s), called seconds here.
 */
#ifndef DPR_DELIVERY_LAYOUT_H
#define DPR_DELIVERY_LAYOUT_H

#include "frame.h"

#define DELIVERY_LAYOUT 1
#define SECOND_SHIFT 30

/* Flags of a translation. */
#define NAT_UDP 0x01
#define NAT_ALIAS 0x02 /* a redirected flow: its destination on the wire is an alias address */
#define NAT_POINTER 0x04 /* keyed by the client port on the wire; the flow's main entry is at `other_port` */
#define NAT_KEPT 0x08 /* with NAT_POINTER: the flow is not translated, and has no main entry */
#define NAT_OUTBOUND 0x10 /* UDP: the local server sent first */
#define NAT_OPEN 0x20 /* TCP: the server has accepted the connection */
#define NAT_CLIENT_FIN 0x40
#define NAT_SERVER_FIN 0x80
#define NAT_CLOSED (NAT_CLIENT_FIN | NAT_SERVER_FIN)
#define NAT_STATE (NAT_OPEN | NAT_CLOSED)

/*
 * A flow to a service at this node's own address. The main entry is keyed by the tuple that the host's stack sees. If the client
 * port had to be changed, a pointer entry is keyed by the tuple on the wire.
 */
struct translation {
	__be32 destination; /* on the wire */
	__be16 other_port; /* main entry: client port on the wire; pointer: client port that the stack sees */
	__u16 flags;
	__u32 seen;
	__u32 unused;
};

#define NAT_WAYS 8

/* The keys fill one cache line: client number, client port and service port, in this order in memory. 0: the way is free. */
struct nat_bucket {
	__u64 keys[NAT_WAYS];
	struct translation entries[NAT_WAYS];
};

struct link {
	__u32 ifindex; /* 0: none */
	__u8 mac[ETH_ALEN];
	__u16 unused;
};

/* Interface on which packets enter the host's stack. */
enum entrance {
	ENTRANCE_CLIENTS, /* the one that clients use; all others are fallbacks */
	ENTRANCE_ARRIVAL, /* the one on which the tunnel arrived */
	ENTRANCE_DEVICE, /* the TUN datapath's device */
	ENTRANCE_UPLINK, /* the one with the default route */
};

/* What was observed of a first packet. */
#define SEEN_REACHED 1 /* it passed the firewall: the kernel looked for a socket */
#define SEEN_ANSWERED 2 /* a SYN-ACK or a UDP reply left */
#define SEEN_REFUSED 4 /* a RST or an ICMP error left */

/* How one service's packets of one family are delivered, and the first packet of one such flow as a sample. */
struct route {
	__u64 sample; /* key as the stack sees it; 0: the next flow is sampled. The daemon clears it */
	struct in6_addr client; /* IPv4: the first word */
	struct in6_addr destination; /* on the wire */
	__u32 arrival; /* interface index */
	__u8 seen;
	__u8 is_fixed; /* fallbacks do not apply to the sampled flow */
	__u8 entrance;
	__u8 keeps_alias;
};

/* Service numbers start at 1; 0 is no service. */
#define DELIVERY_SERVICES 128
#define DELIVERY_LINKS 64
#define PROBE_PORTS 16

struct family {
	struct in6_addr own; /* IPv4: the first word */
	__be32 own_number; /* 0: this node has no address of the family */
	__u16 mss; /* of redirected connections; 0: no limit */
	__u16 translates; /* whether new redirected flows get the own address */
	struct link link; /* the interface with the own address */
};

/* Synthetic first packets, from consecutive ports of one client address. Their replies are dropped. */
struct probe {
	__be32 client; /* 0: none is running */
	__be16 service_port;
	__u16 first_port; /* in host order */
	__u32 ifindex; /* where `dpr_inject` delivers */
	__u8 seen[PROBE_PORTS];
};

struct delivery {
	__u32 layout;
	__u32 is_active;
	__u32 seed;
	__u32 bucket_shift;
	__u32 now; /* the latest time that anybody has read: packets of open connections do not read the clock */
	__u32 has_fallback; /* some route has another entrance than ENTRANCE_CLIENTS */
	__u32 displaced_at; /* when a direct flow with a changed client port was last seen; 0: there is none */
	__u32 outbound_at; /* the same for NAT_OUTBOUND */
	__u64 device_until_ns; /* the TUN device goes with the daemon */
	struct family families[2];
	struct link uplink;
	struct link device;
	struct link inlet; /* the WireGuard ingress device */
	struct probe probe;
	__u32 link_count;
	__u32 unused;
	struct link links[DELIVERY_LINKS];
	struct route routes[DELIVERY_SERVICES][2][2]; /* by service, IPv6, and whether the flow came through a tunnel */
	__u8 services[2][65536]; /* by UDP, and by port as it lies in memory */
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

/* IPv6 alias addresses by number. */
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

/* What was done to the first fragment of a datagram. */
struct datagram {
	struct link link;
	__be32 alias; /* 0: no address was changed */
	__u32 seen;
	__u32 is_outbound;
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1);
	__type(key, struct datagram_key);
	__type(value, struct datagram);
} datagrams SEC(".maps");

#endif
