/*
 * Memory layout of the request meter (docs/design/requests.md). compile.sh generates the daemon's constants
 * and offsets from this file. Every daemon creates its own map, so the layout may change freely.
 *
 * Times are CLOCK_MONOTONIC in units of 2^10 ns, called microseconds here, and are compared as differences.
 */
#ifndef DPR_REQUESTS_LAYOUT_H
#define DPR_REQUESTS_LAYOUT_H

#include "frame.h"
#include "layout.h"

#define METER_MEMBERS 1024
/* Service numbers start at 1; 0 is no service. */
#define METER_SERVICES 2048
#define METER_BUCKET_BITS 12
#define METER_WAYS 4
#define METER_CANDIDATES 3
/* Fixed-point unit of scores and their terms. */
#define SCORE_ONE 256
#define CLOCK_SHIFT 10
/* A log-linear histogram as in HdrHistogram: 16 bins per power of two, up to 17 s. */
#define TIME_STEPS 16
#define TIME_BINS 336
/* A response of at least this many bytes is classified as a large transfer. */
#define LARGE_BYTES 131072

/* Request phases. Flows in PHASE_OPENING or PHASE_WAITING are included in the number of requests in flight. */
enum phase {
	PHASE_IDLE,
	PHASE_OPENING, /* the client has yet to send its request; a redirected flow stays in this phase */
	PHASE_WAITING,
	PHASE_PARKED, /* the daemon has classified the request as a long poll */
};

/* Progress of the TLS or QUIC handshake. */
enum stage {
	STAGE_NEW, /* no payload yet */
	STAGE_HELLO, /* the client has sent its ClientHello */
	STAGE_FLIGHT, /* the server has answered the ClientHello */
	STAGE_TICKETS, /* the client has sent Finished; session tickets may follow */
	STAGE_SETTINGS, /* a second ticket and the HTTP/2 SETTINGS frame may follow */
	STAGE_OPEN,
};

#define FLOW_REDIRECTED 0x01
#define FLOW_UDP 0x02
#define FLOW_ENCRYPTED 0x04 /* TLS or QUIC */
#define FLOW_TLS12 0x08
#define FLOW_TIMED 0x10 /* `since` is precise */
#define FLOW_PINGED 0x20 /* the server has sent an HTTP/2 PING, or what may be a QUIC path MTU probe */
#define FLOW_RESUMED 0x40

/* A recently active flow. An idle flow needs no entry: its next request creates one. */
struct metered {
	__u32 since; /* time of the client's latest request data */
	__u32 response_bytes; /* sent by the server since then; for a redirected flow, the client's latest ACK number */
	__u32 earlier; /* client wait time during the handshake; for a redirected flow, the handshake RTT */
	union {
		__u32 sent; /* TCP: the end of the server's data, as a sequence number */
		__u32 greeted; /* QUIC: time of the server's first packet after the handshake */
	};
	__u16 member; /* index of the node whose live count includes the flow */
	__u16 size; /* size of the latest request data, without the TLS overhead */
	__u16 service;
	__u16 ticket; /* length of the first TLS record after the handshake */
	__u8 phase;
	__u8 flags;
	__u8 stage;
};

struct meter_bucket {
	__u32 tags[METER_WAYS]; /* 0 if the slot is free */
	struct metered flows[METER_WAYS];
};

/* Terms of a node's score. See ../../../../policy/requests/live-terms.ts. */
struct terms {
	__s32 live;
	__s32 base;
	__s32 cost; /* 1 / capacity */
	__s32 penalty;
};

struct service_times {
	__u32 responses;
	__u32 answered; /* `since` of the latest answered request */
	__u32 is_quic;
	__u32 sends_tickets; /* positive if the server recently sent a pair of session tickets */
	__u32 bins[TIME_BINS];
};

struct meter {
	__u32 is_on;
	__u32 is_placing;
	__u32 self;
	__u32 seed;
	__s32 keep_up_to;
	__s32 refuse_above;
	__u32 has_redirected; /* the table may hold redirected flows */
	__u32 is_flooded; /* nonzero during a SYN flood, when a SYN alone is not counted as a request */
	__u32 unused[8];
	/* The clock fields have their own cache line. */
	__u32 jiffy;
	__u32 now;
	__u32 timings; /* clock readings in this jiffy */
	__u32 unused_too[13];
	struct terms terms[METER_MEMBERS];
	struct meter_bucket buckets[1 << METER_BUCKET_BITS];
	__u16 numbers[SERVICE_SLOTS]; /* service numbers by slot; 0 if the slot is not metered */
	struct service_times services[METER_SERVICES];
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct meter);
} meter SEC(".maps");

#endif
