/* Maps, timing constants and per-packet structures of the eBPF datapath. */
#ifndef DPR_MAPS_H
#define DPR_MAPS_H

#include "packet.h"

/* A FIN or RST further than this many bytes from the expected sequence number is ignored (RFC 5961, 3). */
#define SEQUENCE_WINDOW 65536
/* See STRAY_WINDOW in tcp-flows.ts. */
#define STRAY_WINDOW 8388608
/*
 * A UDP flow is confirmed by a packet that arrives at least this long after its first packet: 2 s minus CLOCK_LAG. See
 * UDP_CONFIRMED_AFTER_MS.
 */
#define CONFIRMED 1888
/* See SYN_REPEATED_MS in flow-misses.ts. */
#define SYN_REPEATED 858
/* After the flow table was full, UDP flows without an entry are routed by Maglev hash for this long: 5 min. */
#define PRESSURE 286102
/* Half-open flow timeout: 60 s. */
#define HALF_OPEN_TICKS 57220
/*
 * Minimum idle time before a new SYN is taken as port reuse: 5.1 s. This and the next four constants are in units of
 * 268 ms.
 */
#define PORT_REUSE_IDLE 20
/*
 * A flow becomes established if it is still active after this time: at least 2.1 s. This exceeds the worker's 2 s,
 * because the worker learns of the flow slightly late.
 */
#define LASTED 9
/*
 * Intervals between a flow's periodic events to the worker: 8 min 26 s for established flows and 7.5 s for closed
 * flows. Each is 1/16 of the flow's timeout.
 */
#define REPORT_LIVING 1885
#define REPORT_ENDED 28
/* Event interval for flows whose VIP has moved to another node: 1 s. See PASSING_MS in active-flows.ts. */
#define REPORT_PASSING 4
/*
 * New flows are placed by Maglev hash for this long after half-open entries were evicted early: 1 s. See flow-table.ts.
 */
#define CROWDED 953
/* Some tables still apply for this long after the lease has expired: 60 s. See destination-choice.ts. */
#define LEASE_GRACE 57220
/* The worker is considered gone after this time without a heartbeat: 1 s. An idle worker runs every 250 ms. */
#define WORKER_TIMEOUT 953
/* The worker's clock can be ahead of the programs' coarse clock by up to one jiffy. */
#define CLOCK_LAG 20

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct flow_bucket);
} known SEC(".maps");

/* Overflow map for flows whose bucket in `known` is full. */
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

/* Per-CPU counters, indexed by CPU number. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct per_cpu);
} lanes SEC(".maps");

struct shared shared;

/* The result of a stage of the pipeline. */
enum verdict {
	UNDECIDED, /* the next stage decides */
	TO_STACK,
	TO_MEMBER,
	TO_CLIENT, /* node-IP mode: relay a backend node's reply */
	TO_WORKER, /* punt to user space */
	TO_NEXT_FILTER, /* not service traffic */
	TO_DROP,
};

/* Flags for what the flow stage has found out about a flow that needs a backend node. */
enum opening {
	OPENING_REPEATED = 1, /* the SYN is a retransmission, and was counted before */
	OPENING_MOVED = 2, /* the flow has already been moved to this node */
	OPENING_REPLACES = 4, /* an entry with the same key exists */
};

/* The QUIC header form that a datagram appears to have (RFC 8999). Long headers are used during the handshake. */
enum quic {
	QUIC_NONE,
	QUIC_LONG,
	QUIC_SHORT,
};

/* A private copy of a flow's state, because other CPUs may change the map entry concurrently. */
struct flow {
	struct known *known; /* the map entry; NULL if the flow is in `openings` or does not exist */
	struct half_open *half_open;
	__u32 what; /* 0 if the flow does not exist */
	__u32 generation; /* the backend node's generation; only the low bits if read from `known` */
	__u16 destination;
	__u8 state;
	__u8 is_apart; /* the flow was added to the overflow map `flows` */
	__u32 initial;
	__u32 next;
	__u32 acknowledged;
	__u32 seen; /* last packet time, in ticks */
	__u16 report;
};

/*
 * Returns the current time in ticks. The coarse clock advances once per jiffy, so each CPU reads it only once per
 * jiffy. The verifier inlines `bpf_jiffies64`, whereas the clock helper adds a sixth to the per-packet cost on CPUs
 * with return thunks.
 */
inline_always __u32 now(struct per_cpu *per_cpu)
{
	__u64 jiffy = bpf_jiffies64() << 32, clock = per_cpu->clock;

	if ((clock ^ jiffy) >> 32) {
		clock = jiffy | (__u32)(bpf_ktime_get_coarse_ns() >> TICK_SHIFT);
		per_cpu->clock = clock;
	}
	return (__u32)clock + shared.slept;
}

inline_always struct per_cpu *this_cpu(void)
{
	__u32 processor = bpf_get_smp_processor_id();

	return bpf_map_lookup_elem(&lanes, &processor);
}

inline_always int is_lease_expired(__u32 at)
{
	return (__s32)(shared.lease - at) < 0;
}

/* True if no worker reads punted packets. An expired lease alone may mean that only the control plane has stalled. */
inline_always int is_worker_gone(__u32 at)
{
	return (__s32)(at - shared.heartbeat) > WORKER_TIMEOUT;
}

#endif
