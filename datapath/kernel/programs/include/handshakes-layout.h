/*
 * Handshake records and counters (handshakes.h). The user-space rules use the same layout, also without eBPF. Records are
 * part of `struct bucket`, so a change needs a new LAYOUT.
 */
#ifndef DPR_HANDSHAKES_LAYOUT_H
#define DPR_HANDSHAKES_LAYOUT_H

#include <linux/types.h>

#define HANDSHAKE_WAYS 8
/* Bits of `state`: the node index, flags, and the time of the last counted SYN. */
#define HANDSHAKE_MEMBER 0x3ff
#define HANDSHAKE_USED 0x400
#define HANDSHAKE_REPEATED 0x800
#define HANDSHAKE_MOVED 0x1000
#define HANDSHAKE_REPLIED 0x2000
#define HANDSHAKE_REFUSED 0x4000
#define HANDSHAKE_HASHED 0x8000
#define HANDSHAKE_TIME_SHIFT 16
/* Times are in units of 2^6 ticks (67 ms). */
#define HANDSHAKE_UNIT_SHIFT 6
/*
 * Minimum gap before a repeated SYN is counted as a retransmission: 0.5 s. A SYN that repeats sooner is a duplicate, or
 * is the same packet seen by both XDP and tc.
 */
#define HANDSHAKE_REPEAT_GAP 8
/* Record lifetime: 69 s, which is longer than the half-open timeout. */
#define HANDSHAKE_LIFETIME 1024
/* For eviction, a HASHED record counts as this much older: 3.2 s. */
#define HANDSHAKE_HASHED_AGE 48

struct handshake {
	__u32 tag; /* flow hash XOR initial sequence number */
	__u32 state; /* 0 if the record is free */
} __attribute__((aligned(8)));

enum handshake_event {
	HANDSHAKES_STARTED,
	HANDSHAKES_RETRANSMITTED,
	HANDSHAKES_COMPLETED,
	HANDSHAKES_REPLIED,
	HANDSHAKES_REFUSED,
};

#define ROW_BITS 12
/* Maximum rows probed per lookup. */
#define ROW_PROBES 8
/* Bits of `key`, above the node index. */
#define ROW_USED 0x400
#define ROW_UDP 0x800
#define ROW_IPV6 0x1000
#define ROW_PORT_SHIFT 16
#define ROW_COUNTS 5
/* Bits in a client bitmap. The number is prime, so that consecutive addresses and subnets get different bits. */
#define ROW_CLIENT_BITS 31

enum handshake_clients {
	CLIENTS_STARTED,
	CLIENTS_FAILED, /* retransmitted or refused */
	CLIENTS_COMPLETED,
};

/* A sample flow, in host byte order. */
struct handshake_sample {
	__u32 client;
	__u32 vip;
	__u32 ports; /* the client's port in the upper half */
};

/* Counters of one backend node, service and address family. */
struct handshake_row {
	__u64 key; /* 0 if the row is free. Has the service's first port, and its address in the upper half. */
	__u32 counts[ROW_COUNTS]; /* indexed by `enum handshake_event` */
	__u32 clients[3]; /* bitmaps of the counted flows' clients, indexed by `enum handshake_clients` */
	struct handshake_sample samples[2]; /* the latest started flow and the latest retransmitted one */
};

#endif
