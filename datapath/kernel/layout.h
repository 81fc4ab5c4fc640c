/*
 * What the programs in the kernel share with the engine's worker, byte for byte: layout.ts names the same numbers, and a
 * test compares the two. Addresses and ports are in network order, everything else in the host's.
 *
 * Times are ticks of 2^20 ns (1.05 ms) of CLOCK_BOOTTIME, 32 bits of them, and are compared as differences: they go round
 * after 52 days, and nothing here lasts for 26.
 */
#ifndef DPR_LAYOUT_H
#define DPR_LAYOUT_H

#include <linux/types.h>

/* Grows with every change to what two versions of the daemon would read differently. */
#define LAYOUT 3

#define TICK_SHIFT 20

/* A destination that is this host. Others are members by their index. */
#define HERE 0xffff
#define MEMBERS 1024
/* Powers of two: open addressing, at most half of it in use. */
#define ADDRESSES 4096
#define SENDERS 4096
#define OWN_MAC (1ULL << 48)
/* Slots that are looked at for an address or a sender. */
#define PROBES 8
#define TABLES 16
/* Of the rings and stable tables of all services together; a power of two. */
#define SLOTS 131072

struct flow_key {
	__be32 client;
	__be32 published;
	__be16 client_port;
	__be16 published_port;
	__u32 protocol;
};

enum state {
	STATE_OPENING, /* a SYN */
	STATE_OPENED, /* and what may be its ACK */
	STATE_LASTED, /* its client was still there two seconds later */
	STATE_ENDED, /* a FIN that its client would send */
	STATE_RESET, /* a RST that its client would send */
};

/*
 * A flow whose handshake is over, in 32 bytes. Four of them share 128 bytes, so that the next packet of one among a million costs
 * one miss of the processor's caches: a hash of the flow says where they are. What finds no room there is in the map `flows`, as the
 * same 32 bytes.
 *
 * Programs on all processors and the worker write here at once, without locks:
 *
 *   add      whoever turns `client` from 0 to TAKEN has the place. It writes the rest, and then the client. Two processors may add one
 *            flow at once: it is there twice then, and whoever removes it removes both.
 *   change   what decides about packets is one word, `what`; all change it by compare-and-swap. Of the rest the last word counts.
 *   remove   the worker alone does so. The client is TAKEN at once, and the place is free a second later: no program that still holds
 *            it writes into the next flow.
 */
struct known {
	union {
		struct {
			__be32 client; /* 0: the place is free */
			__be16 client_port;
			__be16 published_port;
		};
		__u64 who;
	};
	__be32 published;
	__u32 what; /* see below; 0: nothing yet */
	__u32 initial; /* sequence of its SYN; 0: not known */
	__u32 next; /* what its client sends next, as far as seen; 0: nothing was */
	__u32 acknowledged; /* by its client, last */
	__u16 seen; /* units of 2^8 ticks (268 ms), of which 16 bits last for nearly five hours */
	__u16 report; /* the same: when the worker is to hear of a packet again. Of an opening flow the span in which it began */
};

/* Where a client's address would be. No client has this one. */
#define TAKEN 0xffffffff
#define UNIT_SHIFT 8
/* Of `what`: the state plus 1 in the lowest bits, then flags, the lower bits of the member's generation, and the destination. */
#define KNOWN_STATE 7
#define KNOWN_WATCHED 8 /* somebody looks on, so the worker shall see its packets */
#define KNOWN_STRAYED 16 /* for the next daemon: its packets came by another host */
#define KNOWN_UDP 32 /* else it is TCP */
#define GENERATION_SHIFT 8
#define GENERATION_MASK 0x1fff
#define DESTINATION_SHIFT 21

#define PLACES 4

struct places {
	struct known flows[PLACES];
};

/*
 * A flow whose SYN was the last that was seen of it, known by the 64 bits of its key's hash. A bucket is a cache line; when
 * a flood fills it, the older opening gives way. (The kernel's own map that forgets takes several times as long.)
 *
 * The rest of the line says which flows are not known, so that a SYN need not look for them: their tables are large, and a new
 * flow's place is in no cache. A bit stands for all flows whose hash begins alike; it is set with the first of them, and the
 * worker writes the bits anew when many flows have gone.
 */
struct opening {
	__u64 hash; /* 0: free */
	__u32 generation;
	__u32 initial;
	__u32 created; /* or last repeated */
	__u16 destination;
	__u16 unused;
};

#define BUCKET_OPENINGS 2

struct bucket {
	struct opening openings[BUCKET_OPENINGS];
	__u64 present[2];
};

/*
 * Handshake tracking: see handshakes.h. No other daemon reads this map, so changes to it leave LAYOUT as it is.
 */
#define HANDSHAKE_BUCKET_BITS 13
#define HANDSHAKE_WAYS 8
/* Bits of `state`: the member index, flags, and the time of the last counted SYN. */
#define HANDSHAKE_MEMBER 0x3ff
#define HANDSHAKE_USED 0x400
#define HANDSHAKE_REPEATED 0x800
#define HANDSHAKE_MOVED 0x1000
#define HANDSHAKE_REPLIED 0x2000
#define HANDSHAKE_REFUSED 0x4000
#define HANDSHAKE_TIME_SHIFT 16
/* Times are in units of 2^6 ticks (67 ms). */
#define HANDSHAKE_UNIT_SHIFT 6
/* A SYN is a retransmission after 0.5 s. An earlier one is a duplicate, or the same packet at the next hook. */
#define HANDSHAKE_REPEAT_GAP 8
/* 69 s: longer than a half-open flow lasts. */
#define HANDSHAKE_LIFETIME 1024

struct handshake {
	__u32 tag; /* flow hash XOR initial sequence number */
	__u32 state; /* 0: free */
} __attribute__((aligned(8)));

enum handshake_event {
	HANDSHAKES_STARTED,
	HANDSHAKES_RETRANSMITTED,
	HANDSHAKES_COMPLETED,
	HANDSHAKES_REPLIED,
	HANDSHAKES_REFUSED,
};

#define ROW_BITS 12
/* Bits of `key`, above the member index. */
#define ROW_USED 0x400
#define ROW_UDP 0x800
#define ROW_IPV6 0x1000
#define ROW_PORT_SHIFT 16
#define ROW_COUNTS 8

/* In host byte order. */
struct handshake_sample {
	__u32 client;
	__u32 published;
	__u32 client_port;
};

/* Counters of one backend node, service and address family. */
struct handshake_row {
	__u32 key; /* 0: free */
	__u32 counts[ROW_COUNTS]; /* by `enum handshake_event` */
	struct handshake_sample samples[2]; /* the latest started flow, and the latest with a retransmission */
	__u32 unused;
};

struct handshakes {
	struct handshake records[1 << HANDSHAKE_BUCKET_BITS][HANDSHAKE_WAYS];
	struct handshake_row rows[1 << ROW_BITS];
};

enum mode {
	MODE_NONE, /* or one that the worker has to see to */
	MODE_MAC,
	MODE_IPIP,
};

#define MEMBER_ELIGIBLE 1
#define MEMBER_FORWARD 2

struct member {
	__u32 generation;
	__be32 address;
	__u32 ifindex;
	__u32 size; /* largest packet that may go there as it is, bytes */
	__u8 mac[6]; /* of the next hop; zeros: the kernel finds it */
	__u8 own_mac[6];
	__u8 mode;
	__u8 flags;
	__be16 port; /* its tunnels are in UDP, to this port; 0: they are not */
};

#define ADDRESS_PUBLISHED 1 /* by the cluster */
#define ADDRESS_OWN 2 /* a node address of this host: tunnels end here */
#define ADDRESS_MEMBER 4 /* a member's node address: tunnels begin there */
#define ADDRESS_CLEAR 8 /* in clear, too: without WireGuard */
#define ADDRESS_ANYCAST 16 /* routers spread it over several hosts */
#define ADDRESS_LEFT 32 /* its clients are sent to another host; the worker wants to know which of its flows still come by */
#define ADDRESS_INNER 64 /* published; stands for a host's own address, and only tunnels bring packets for it */
#define ADDRESS_HAS_INNER 128 /* own address of this host at which clients reach services */
#define ADDRESS_TAKEN_OVER 256 /* a moment ago: others still pass on its flows */

struct address {
	__be32 address; /* 0: the slot is free */
	__u16 flags;
	__u16 successor; /* who announces it now that this host does not any more; HERE: nobody. Of an inner one: whose it is */
	union {
		__u32 ours_since; /* ticks; what ended before says nothing about packets of now */
		__be32 counterpart; /* at its home: of an own address the inner one; of that the own one, of IPv6 its first word */
	};
};

#define NO_LIMIT 0xffffffff

struct table {
	__u32 limit; /* active flows */
	__u32 opening_max; /* of those that are being opened, so many count */
	__u32 stateless;
	__u32 ring_at; /* in `slots` */
	__u32 ring_slots;
	__u32 stable_at;
	__u32 stable_slots;
	__u32 is_settling; /* a host has come or gone: where anycast addresses have flows of UDP the worker knows */
	__u64 refusing[MEMBERS / 64]; /* a bit for each member that lives and whose server does not */
};

/* Of a port's table: flows of IPv6 have another one, which the worker knows. Like all of its flags a multiple of TABLES. */
#define IPV6_APART 0x80
/* Units of 2^13 ticks (8.6 s), of which eight bits are kept. */
#define QUIC_SHIFT 13
/* For so long after a handshake, or after the worker has said so, clients speak QUIC with a port: a minute and a half. */
#define QUIC_SPOKEN 10

/* A snapshot as the programs read it. */
struct image {
	__u32 version;
	__u32 self;
	__u32 inlet; /* interface on which WireGuard delivers; 0: nothing is encrypted */
	__u32 offloads_tunnels; /* the interface for relayed replies has tx-ipxip4-segmentation on */
	struct member members[MEMBERS];
	struct address addresses[ADDRESSES];
	__u64 senders[SENDERS]; /* MAC of a member, or of this host with OWN_MAC; first byte lowest; 0: free */
	__u8 tcp[65536]; /* by port: its table, plus 1, and perhaps flags */
	__u8 udp[65536]; /* the same */
	struct table tables[TABLES];
	__u16 slots[SLOTS]; /* member indices */
};

/* Openings of flows are counted in spans of 2^7 ticks (134 ms), of which eight are remembered. */
#define SPAN_SHIFT 7
#define SPANS 8

struct span {
	__u32 number;
	__s32 here; /* SYNs that were kept and have no ACK yet */
	__s32 all; /* the same of any destination, and of UDP */
	__s32 asked; /* first packets over UDP that were kept: somebody is being answered */
};

/* What the worker is told of a packet that changed something. */
enum news {
	NEWS_SYN, /* it opens a flow in the place of an earlier one that is known */
	NEWS_OPENED, /* the handshake is over, and the flow known */
	NEWS_PACKET,
	NEWS_CLIENT, /* not of a packet: the address behind a client's number, in the four words from `sequence` on */
};

struct event {
	struct flow_key key;
	__u32 sequence;
	__u32 acknowledged;
	__u32 initial;
	__u32 generation;
	__u16 destination;
	__u16 payload; /* bytes, 65,535 at most */
	__u8 kind;
	__u8 tcp_flags;
	__u16 is_apart; /* NEWS_OPENED: the flow has found no room but in the map `flows` */
	__u32 stamp; /* its number plus 1, written last: until then it is not there */
	__u32 unused_too;
};

/* A power of two. */
#define EVENTS 16384

struct shared {
	__u32 layout;
	__u32 current; /* which image is in force */
	__u32 lease; /* ticks: past it the control plane is dead or stuck */
	__u32 crowded; /* ticks: when handshakes were forgotten last because there were so many, or no flow found room */
	__s32 active; /* flows that end here, as the programs count them */
	__s32 correction; /* the worker's word: what to add to that */
	__u32 buckets; /* of the map `openings`, a power of two */
	__u32 slept; /* ticks by which CLOCK_BOOTTIME is ahead of CLOCK_MONOTONIC, which programs read at less cost */
	__u64 key[2]; /* SipHash */
	__u64 factors[3]; /* odd and secret: where flows lie */
	__u32 places_shift; /* what is above it in a flow's hash is the number of its places in the map `known` */
	__u32 cursors[TABLES];
	struct span spans[SPANS];
	__u32 written; /* events, modulo 2^32 */
	__u32 read; /* of those, by the worker */
	__u8 quic[65536]; /* by port: when the latest handshake came, or the worker last knew of a connection; 0: never */
	struct event events[EVENTS];
	struct image images[2];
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
	/* Passed on to the worker, by reason. */
	PASS_OPTIONS,
	PASS_FRAGMENT,
	PASS_PROTOCOL, /* neither TCP nor UDP, or no service's */
	PASS_UNKNOWN, /* the middle of a connection that is not in the map */
	PASS_DESTINATION, /* held, gone, or reached in a way that is not for the kernel */
	PASS_SIZE,
	PASS_NEWS, /* the worker has to read its news first, or to make room */
	PASS_STALE,
	PASS_TUNNEL, /* an outer header that is not simply taken off */
	PASS_ODD,
	PASS_WATCHED,
	COUNT_CHANGE_FAILED, /* dropped, since the kernel could not put an outer header on, say */
	COUNT_INNER_OUTSIDE, /* dropped: for an inner address, and in no tunnel */
	COUNT_INNER_REPLY, /* dropped: a member's reply to a client that was not sent to it */
	COUNT_RETURNED, /* a member's reply, to its client */
	COUNT_TUNNEL_BYTES, /* sent to members, with the outer headers */
	PASS_QUIC, /* a handshake, whose connection id the worker learns, or what may bear one */
	COUNTERS = 31,
};

/* Of one processor, where no other one writes. */
struct lane {
	__u64 counters[COUNTERS];
	__u64 clock; /* the last reading of the clock, with its jiffy in the high half */
};

#endif
