/*
 * The maps of the engine's programs, what they know of a packet, and times.
 */
#ifndef DPR_MAPS_H
#define DPR_MAPS_H

#include "frame.h"
#include "layout.h"

/* As in loop-guard.ts: forwarding by `mac` leaves no more hops than this, so no packet circles. */
#define FORWARDS_MAX 4
/* A FIN or RST that is farther off is blind (RFC 5961, 3), bytes; see tcp-flows.ts. */
#define SEQUENCE_WINDOW 65536
/* See STRAY_WINDOW in tcp-flows.ts. */
#define STRAY_WINDOW 8388608
/* A flow of UDP lasts from a packet on that comes so long after its first: 2 s, less CLOCK_LAG. See UDP_CONFIRMED_AFTER_MS. */
#define CONFIRMED 1888
/* So long after the flow table was full, flows of UDP that found no room are looked for by the stable table: 5 min. */
#define PRESSURE 286102
/* For so long a handshake may go on: 60 s. */
#define OPENING_TICKS 57220
/*
 * In units of 268 ms. A connection whose client uses its port for another one has been silent for so long: 5.1 s at least.
 */
#define SILENT 20
/* After this a flow that goes on has lasted: 2.1 s at least, for the worker hears of its beginning a little later. */
#define LASTED 9
/* A sixteenth of the time for which the worker keeps flows, by state: 8 min 26 s, and 7.5 s of what has ended. */
#define REPORT_LIVING 1885
#define REPORT_ENDED 28
/* The same for flows that may come by another host by now: 1 s. See PASSING_MS in active-flows.ts. */
#define REPORT_PASSING 4
/* Handshakes that are forgotten before so much time has passed may still come about; see flow-table.ts. 1 s. */
#define CROWDED 953
/* The worker writes times by a clock that is ahead of ours by up to a tick of the kernel's timer. */
#define CLOCK_LAG 20

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct places);
} known SEC(".maps");

/* Flows that find no room there. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1);
	__type(key, struct flow_key);
	__type(value, struct known);
} flows SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct bucket);
} openings SEC(".maps");

/* One for each processor. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct lane);
} lanes SEC(".maps");

/* By hash of the flow: the last SYN of a flow without an entry, so that it counts once however often it is repeated. */
#define COUNTED 1024

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, COUNTED);
	__type(key, __u32);
	__type(value, __u32);
} counted SEC(".maps");

struct shared shared;

/* What is to become of a packet. */
enum verdict {
	TO_WORKER,
	TO_STACK,
	TO_MEMBER,
};

/* Whether a datagram may be of QUIC (RFC 8999): by a long header, that of a handshake, or by a short one. */
enum quic {
	QUIC_NONE,
	QUIC_LONG,
	QUIC_SHORT,
};

/* A packet, and what was found out about it. */
struct packet {
	struct flow_key key;
	__u32 sequence;
	__u32 acknowledged;
	__u32 payload;
	__u8 tcp_flags; /* none: it is of UDP */
	__u8 from_member;
	__u16 destination;
	__u8 quic;
	__u8 is_early; /* it meets `dpr_tc` a moment later, unless it is sent on */
	__u32 now;
	__u32 is_ipv6;
	struct in6_addr client; /* of IPv6, whose number is in the key */
};

/* A flow as the rules see it: read at once, since others change it meanwhile. */
struct flow {
	struct known *known; /* where it is kept; NULL: it is an opening, or not there at all */
	struct opening *opening;
	__u32 what; /* 0: there is no such flow */
	__u32 generation; /* of its member; of a known flow the lower bits */
	__u16 destination;
	__u8 state;
	__u8 is_apart; /* it was put into the map `flows` */
	__u32 initial;
	__u32 next;
	__u32 acknowledged;
	__u32 seen; /* ticks */
	__u16 report;
};

/*
 * The same number, of which the kernel's verifier knows nothing: so it goes through what follows once, and not for each number that
 * this may be. That makes a start several times as fast.
 * @param hash whatever it does not know either
 */
inline_always __u64 opaque(__u64 number, __u64 hash)
{
	number += hash;
	asm volatile("" : "+r"(number));
	return number - hash;
}

/*
 * The coarse clock advances once per jiffy, so each CPU reads it once per jiffy. The verifier inlines `bpf_jiffies64`, while the
 * helper call costs a sixth of a known flow's packet on CPUs with return thunks.
 */
inline_always __u32 now(struct lane *lane)
{
	__u64 jiffy = bpf_jiffies64() << 32, clock = lane->clock;

	if ((clock ^ jiffy) >> 32) {
		clock = jiffy | (__u32)(bpf_ktime_get_coarse_ns() >> TICK_SHIFT);
		lane->clock = clock;
	}
	return (__u32)clock + shared.slept;
}

#endif
