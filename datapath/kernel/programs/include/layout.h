/*
 * Layout of the memory that the eBPF programs share with the worker. compile.sh generates the worker's constants and
 * offsets from this file. Addresses and ports are in network byte order, and all other fields in host byte order.
 *
 * Times are 32-bit ticks of 2^20 ns (1.05 ms) of CLOCK_BOOTTIME. They wrap after 52 days and are compared as
 * differences, which is safe because no timeout reaches 26 days.
 */
#ifndef DPR_LAYOUT_H
#define DPR_LAYOUT_H

#include <linux/types.h>
#include "handshakes-layout.h"

/* Layout version. Increment it for every change that another daemon version would misread. */
#define LAYOUT 5

#define TICK_SHIFT 20

/* Destination value for local flows. All other values are node indices. */
#define HERE 0xffff
#define MEMBERS 1024
/* Sizes of the open-addressing hash tables. They are powers of two and at most half full. */
#define ADDRESS_BITS 13
#define ADDRESSES (1 << ADDRESS_BITS)
#define SENDERS 4096
#define OWN_MAC (1ULL << 48)
/* Maximum slots probed per address or MAC lookup. */
#define PROBES 8
#define TABLES 1024

struct flow_key {
	__be32 client;
	__be32 vip;
	__be16 client_port;
	__be16 service_port;
	__u32 protocol;
};

enum state {
	STATE_HALF_OPEN, /* SYN seen */
	STATE_OPENED, /* SYN and ACK seen, but both could be spoofed */
	STATE_LASTED, /* the client was still sending two seconds later */
	STATE_ENDED, /* valid client FIN seen */
	STATE_RESET, /* valid client RST seen */
};

/*
 * An established flow, in 32 bytes. The flow hash selects a 128-byte bucket of four entries, so a lookup among a
 * million flows costs one cache miss. If the bucket is full, the entry goes to the overflow map `flows`.
 *
 * The eBPF programs on all CPUs and the worker write entries concurrently, without locks:
 *
 *   add      A writer reserves a slot by swapping `client` from 0 to TAKEN, fills the other fields, and writes
 *            `client` last. Two CPUs may add the same flow at once, so removal deletes all copies.
 *   update   The forwarding state is a single word, `what`, updated by compare-and-swap. In the other fields the
 *            last write wins.
 *   remove   Only the worker removes entries. It sets `client` to TAKEN and frees the slot a second later, so a
 *            program that still points to the slot cannot corrupt the next flow.
 */
struct known {
	union {
		struct {
			__be32 client; /* 0 if the slot is free */
			__be16 client_port;
			__be16 service_port;
		};
		__u64 who;
	};
	__be32 vip;
	__u32 what; /* packed state (see KNOWN_STATE); 0 until initialized */
	__u32 initial; /* sequence number of the SYN; 0 if unknown */
	__u32 next; /* the client's next sequence number; 0 if unknown */
	__u32 acknowledged; /* the client's last ACK number */
	__u16 seen; /* last packet time, in units of 2^8 ticks (268 ms); wraps after nearly five hours */
	__u16 report; /* time of the next event, in the same units. A half-open flow stores its SYN's time bucket. */
};

/* Value of `client` in a reserved slot. The broadcast address is never a valid client. */
#define TAKEN 0xffffffff
#define UNIT_SHIFT 8
/* Fields of `what`, from the lowest bits: state + 1, flags, low bits of the node's generation, destination. */
#define KNOWN_STATE 7
#define KNOWN_WATCHED 8 /* the flow is being traced, so punt all its packets */
#define KNOWN_STRAYED 16 /* the flow has moved to another entry node; read by the next daemon */
#define KNOWN_UDP 32 /* set for UDP, clear for TCP */
#define GENERATION_SHIFT 8
#define GENERATION_MASK 0x1fff
#define DESTINATION_SHIFT 21

#define PLACES 4

struct flow_bucket {
	struct known flows[PLACES];
};

/* A half-open flow, identified by the 64-bit hash of its key. */
struct half_open {
	__u64 hash; /* 0 if the slot is free */
	__u32 generation;
	__u32 initial;
	__u32 created; /* time of the first or the latest retransmitted SYN */
	__u16 destination;
	__u16 unused;
};

#define BUCKET_HALF_OPEN_FLOWS 2

/*
 * All state of the connections that are being opened, for one hash value. The bucket is an aligned pair of cache lines,
 * which CPUs fetch together. A backend node needs only the first line.
 *
 * A flood evicts the older half-open flow. (A kernel LRU map would be several times slower.)
 *
 * `present` is a bitmap similar to a Bloom filter. If a flow's bit is clear, a SYN skips the lookup in the large flow
 * maps. Each bit covers all flows with the same hash prefix. It is set when such a flow is added, and the worker
 * rebuilds the bitmap after many removals.
 */
struct bucket {
	struct half_open openings[BUCKET_HALF_OPEN_FLOWS];
	__u64 present[2];
	struct handshake records[HANDSHAKE_WAYS];
};

enum mode {
	MODE_NONE, /* no path, or a forwarding mode that only the worker supports */
	MODE_MAC,
	MODE_IPIP,
};

#define MEMBER_ELIGIBLE 1
#define MEMBER_FORWARD 2
#define MEMBER_DOWN 4 /* the host is confirmed to be down */
#define MEMBER_LOCAL_CLIENTS 8 /* see `SnapshotMember.hasLoopbackHook` */
#define MEMBER_LEARNING 16 /* only for this node: see `Snapshot.isLearning` */
#define MEMBER_PLACES_ALL 32 /* only for this node: see `Snapshot.placesAllLocalClients` */
#define MEMBER_AUTHENTICATED 64 /* packets reach the peer through WireGuard */
#define MEMBER_STARTING 128 /* only for this node: see `Snapshot.isStarting` */

struct member {
	__u32 generation;
	__be32 address;
	__u32 ifindex;
	__u32 size; /* largest inner packet of the tunnel, bytes; for this node, `Snapshot.untrackedUdp` in two halves */
	__u8 mac[6]; /* next hop MAC; all zeros if the kernel must resolve it */
	__u8 own_mac[6];
	__u8 mode;
	__u8 flags;
	__be16 port; /* UDP encapsulation port; 0 for plain IPIP */
};

#define ADDRESS_VIP 1 /* a VIP or an alias address */
#define ADDRESS_OWN 2 /* this node's IP, a tunnel endpoint */
#define ADDRESS_MEMBER 4 /* a peer's node IP, a valid tunnel source */
#define ADDRESS_CLEAR 8 /* the peer may send tunnel packets without WireGuard */
#define ADDRESS_ANYCAST 16 /* routers spread the VIP over several nodes (ECMP) */
#define ADDRESS_LEFT 32 /* the VIP has moved to another node; report flows still seen here every second */
#define ADDRESS_ALIAS 64 /* an alias address, valid only inside tunnels */
#define ADDRESS_HAS_ALIAS 128 /* this node's client-facing IP, which has an alias address */
#define ADDRESS_TAKEN_OVER 256 /* the VIP has just failed over, and its flow sync is in progress */
#define ADDRESS_FLOATING_IP 512 /* replies leave through the node that receives the VIP from the provider */
#define ADDRESS_ON_LINK 1024 /* only clients on the VIP's interface are redirected; see `SnapshotAddress.clientsMac` */
#define ADDRESS_OFF_LINK 2048 /* likewise, but this node has no such interface */
#define ADDRESS_ARRIVES 0x8000 /* this node announces the address, or routing brings it here */

struct address {
	__be32 address; /* 0 if the slot is free */
	__u16 flags;
	__u16 successor; /* node that took over the VIP from this node, or HERE; a floating IP's receiver; another address's owner */
	union {
		__u32 ours_since; /* when this node took over the VIP, in ticks; flows closed earlier are stale */
		__be32 counterpart; /* maps this node's IP to its alias and back; for IPv6, the node IP's first word */
	};
	__u32 services; /* offset of its two lists (for a node IP, its alias's) in the group of services, or 0 */
};

/*
 * Large and rarely changing data is stored in the `cells` map, which both snapshot buffers refer to. Data is never
 * modified while the active snapshot refers to it. Cell 0 is unused, so that index 0 means "absent".
 */
struct list {
	__u32 at; /* index of the first cell */
	__u32 count; /* number of elements */
};

/*
 * The header of a list of cells that are sorted by their two 64-bit words (sorted-lists.ts). A directory of equal key
 * ranges precedes the elements. Headers come in pairs: TCP and UDP for services, IPv4 and IPv6 for client filters.
 */
struct sorted_list {
	__u64 base; /* a key whose first word is `high` belongs to bucket (high - base) >> shift */
	__u32 directory; /* offset from the header, in cells */
	__u16 last_bucket;
	__u16 shift;
};

/* The elements of one bucket. */
struct range {
	__u16 first;
	__u16 count;
};

#define LIST_CELLS_MAX 65535
#define NO_ACCESS_LIST 0xffff

/*
 * A slot stands for one port or port range of a service, at all of the service's addresses. It indexes the service's
 * state in the stages after placement: its delivery methods and its number in the request meter. 0 is no slot.
 */
#define SERVICE_SLOTS 2048

/* A frontend. The first eight bytes are its sort key, in which `slot` is insignificant. */
struct service {
	__u16 slot;
	__u16 port;
	__u32 address; /* in host byte order; 0 for all addresses */
	__u16 last_port;
	__u16 table;
	__u16 ipv6_table;
	__u16 access; /* filter number, or NO_ACCESS_LIST */
};

/* An address at which a filter's result changes. IPv4 addresses are in the first 32 bits. */
struct boundary {
	__u64 high;
	__u64 low;
};

#define CELL_SLOTS 8
#define CELL_RANGES 4

union cell {
	__u16 slots[CELL_SLOTS]; /* node indices */
	struct service service;
	struct boundary boundary;
	struct sorted_list list;
	struct range ranges[CELL_RANGES];
};

#define NO_LIMIT 0xffffffff

/* The boolean fields of `SnapshotTable`. The worker sets each bit from the field of the same name. */
enum table_option {
	OPTION_STATELESS = 1,
	OPTION_AFFINITY = 2,
	OPTION_IS_REMOTE = 4,
	OPTION_IGNORES_LOAD = 8,
	/* 16 is unused. */
	OPTION_SENDS_LOCAL_CLIENTS = 32,
	OPTION_SENDS_LOCAL_SESSIONS = 64,
};

/* The second byte of `options` is the capacity that this node lacks during its slow start, in 256ths. */
#define COLD_SHIFT 8
#define RAMP_ONE 256

struct table {
	__u32 limit; /* local limit, in active flows */
	__u32 half_open_max; /* maximum half-open flows that count toward the limit */
	__u32 options;
	__u32 is_loaded; /* 0 if the slots did not fit in `cells` */
	struct list ring;
	struct list fixed;
	struct list maglev; /* places flows with client affinity, and flows that get no entry */
	struct list settled; /* the Maglev table from before a node joined or left; `at` is 0 if it did not fit */
	struct list pinned; /* one `struct boundary` per pinned client: its affinity hash and its node, sorted */
	__u64 refusing[MEMBERS / 64]; /* one bit per node that is up but has no working server */
};

/* QUIC timestamps are 8-bit values in units of 2^13 ticks (8.6 s). */
#define QUIC_SHIFT 13
/*
 * A port is treated as a QUIC port for about 90 s after a QUIC handshake on it, or after the worker refreshes its
 * timestamp.
 */
#define QUIC_PORT_LIFETIME 10

/* A snapshot of the datapath configuration, serialized for the eBPF programs. */
struct config {
	__u32 version;
	__u32 self;
	__u32 wg_ingress; /* index of the WireGuard ingress device; 0 without encryption */
	__u32 offloads_tunnels; /* the interface for relayed replies has tx-ipxip4-segmentation on */
	__u32 services; /* first cell of the group of services; 0 if the services did not fit */
	__u32 access; /* first cell of the services' filter group; 0 if there is none */
	__u32 bans; /* first cell of the group whose only filter has the bans; 0 if there is none */
	__u32 screens; /* punted packets must be screened (`fails_screening`) */
	__u32 cells_end; /* the snapshot refers to no cell from this index on */
	__u32 lacks_filters; /* the client filters did not fit, so packets that need them are punted */
	struct member members[MEMBERS];
	struct address addresses[ADDRESSES];
	__u64 senders[SENDERS]; /* peer MACs, and own MACs with OWN_MAC; little-endian; 0 if free */
	struct table tables[TABLES];
};

/* New flows are counted in eight time buckets of 2^7 ticks (134 ms) each. */
#define SPAN_SHIFT 7
#define SPANS 8

struct span {
	__u32 number;
	__s32 here; /* local half-open TCP flows */
	__s32 all; /* all half-open TCP flows and single-packet UDP flows */
	__s32 asked; /* local single-packet UDP flows, which the server is probably answering */
};

/* Types of flow events sent to the worker. */
enum event_type {
	EVENT_SYN, /* a SYN has replaced an existing flow */
	EVENT_OPENED, /* the handshake has completed and the flow was added to the map */
	EVENT_PACKET,
	EVENT_CLIENT, /* the IPv6 address for a client number, in the four words starting at `sequence` */
};

struct event {
	struct flow_key key;
	__u32 sequence;
	__u32 acknowledged;
	__u32 initial;
	__u32 generation;
	__u16 destination;
	__u16 payload; /* payload length in bytes, at most 65,535 */
	__u8 kind;
	__u8 tcp_flags;
	__u16 is_apart; /* EVENT_OPENED: the flow is in the overflow map `flows` */
	__u32 stamp; /* event number + 1; written last to publish the event */
	__u32 hash; /* the upper half of the flow hash */
};

/* Size of the event ring, a power of two. */
#define EVENTS 16384

/*
 * Size of the cache of recent SYNs of flows that have no entry. It prevents a retransmitted SYN from being counted as
 * another flow.
 */
#define COUNTED 1024

struct shared {
	__u32 layout;
	__u32 current; /* index of the active snapshot in `images` */
	__u32 lease; /* lease expiry in ticks; after it, the control plane is considered dead or stalled */
	__u32 crowded; /* last time the half-open map or the flow table overflowed, in ticks */
	__s32 active; /* active local flows, as counted by the eBPF programs */
	__s32 correction; /* the worker's correction to `active` */
	__u32 buckets; /* bucket count of the `openings` map, a power of two */
	__u32 slept; /* suspend time in ticks, added to CLOCK_MONOTONIC (cheaper to read) to get CLOCK_BOOTTIME */
	__u64 key[2]; /* SipHash key */
	__u64 factors[3]; /* secret odd multipliers for the flow hash */
	__u32 places_shift; /* flow hash >> places_shift is the bucket index in the `known` map */
	__u32 heartbeat; /* when the worker last ran, in ticks */
	__u32 affinity_seeds[2];
	struct span spans[SPANS];
	__u32 written; /* events written, modulo 2^32 */
	__u32 read; /* events read by the worker */
	__u32 cursors[2 * TABLES]; /* per table: the ring cursor, then the cursor of the fixed shares */
	__u8 quic[65536]; /* per port: time of the last QUIC handshake or refresh by the worker; 0 if never */
	__u32 counted[COUNTED];
	struct event events[EVENTS];
	struct config images[2];
};

#define EXIT_LINKS 64

/* See early-exit.h. No successor adopts this structure, so it may change freely. */
struct early_exit {
	__u32 renewed; /* when the worker last confirmed the other fields, in ticks; 0 if never */
	__u32 last[EXIT_LINKS][2]; /* by index, for ingress and egress: the index if only DPR's filters follow the program */
	__u8 addresses[ADDRESSES / 8]; /* a bit for the hash of each address that is or was ADDRESS_VIP */
	__u8 ports[2 * 65536 / 8]; /* a TCP and a UDP bit for each port that has or had a service at any address */
};

enum counter {
	COUNT_HERE, /* packets by verdict */
	COUNT_MAC,
	COUNT_IPIP,
	COUNT_STRIPPED,
	COUNT_FLOWS_HERE, /* new flows by verdict */
	COUNT_FLOWS_SENT,
	COUNT_FLOWS_RECEIVED,
	COUNT_LEASE_EXPIRED,
	COUNT_CROWDED,
	COUNT_TO_SUCCESSOR,
	/* Packets punted to user space, by reason. */
	PASS_OPTIONS, /* these four are in the order of `enum oddity` */
	PASS_FRAGMENT,
	PASS_PROTOCOL, /* not TCP or UDP, or not a service port */
	PASS_ODD,
	PASS_UNKNOWN, /* flow miss: a mid-stream packet without a map entry */
	PASS_DESTINATION, /* the backend node is unresponsive, gone or reachable only through the worker */
	PASS_SIZE,
	PASS_NEWS, /* the event ring or the flow map is full */
	PASS_STALE,
	PASS_TUNNEL, /* a tunnel packet that needs more than plain decapsulation */
	PASS_WATCHED,
	COUNT_CHANGE_FAILED, /* dropped because a rewrite failed, such as adding the outer header */
	COUNT_INNER_OUTSIDE, /* dropped because an alias address appeared outside a tunnel */
	COUNT_INNER_REPLY, /* dropped because the reply did not come from the flow's backend node */
	COUNT_RETURNED, /* replies relayed to clients */
	COUNT_TUNNEL_BYTES, /* bytes tunneled to peers, including outer headers */
	PASS_QUIC, /* a QUIC handshake, or a packet that may carry a known connection ID */
	COUNT_LOOP, /* dropped because a peer sent a packet of another node's flow */
	COUNT_DENIED, /* dropped by the service's access list */
	COUNT_BANNED,
	COUNT_NO_BACKEND, /* dropped because this node does not run the service and cannot redirect the flow */
	COUNT_NOT_BACKEND, /* dropped because a peer sent a new flow of a service that this node does not run */
	COUNT_PROBE, /* address probes, whatever their verdict */
};

#define COUNTERS 39

/* Per-CPU counters and clock cache. Only the owning CPU writes them. */
struct per_cpu {
	__u64 clock; /* the last clock reading, with its jiffy in the upper 32 bits */
	__u64 counters[COUNTERS];
};

#endif
