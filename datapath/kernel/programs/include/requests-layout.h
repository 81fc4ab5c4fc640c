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
/* With pushed counts, this many ring slots are compared. They cover 16 nodes whose capacities differ fourfold. */
#define FRESH_CANDIDATES 64
/* A score set holds the terms of every node for one service. Set 0 is shared by all services without their own. */
#define SCORE_SETS 8
#define METER_TERMS (SCORE_SETS * METER_MEMBERS)
/* Fixed-point unit of scores and their terms. */
#define SCORE_ONE 256
/* Fraction bits of `open_cost`. One of many thousand connections adds very little to a score. */
#define OPEN_COST_SHIFT 24
#define CLOCK_SHIFT 10
/* A log-linear histogram as in HdrHistogram: 16 bins per power of two, up to 10 s. */
#define TIME_STEPS 16
#define TIME_BINS 323
/* Overtaken requests take over 3 s. They have their own copy of the last bins, after the others. */
#define OVERTAKEN_BINS 29
/* A response of at least this many bytes is classified as a large transfer. */
#define LARGE_BYTES 131072
/* A node is overdue (first-bytes.h) for at most 2 s. By then its load reports show a hang. */
#define OVERDUE_MAX 1953125
/* Each connection that is served meanwhile counts this often, because other entry nodes also fill the other nodes. */
#define OVERDUE_WEIGHT 2
/* Only small clusters use them, so nodes whose indices differ by 32 may share an entry. */
#define FIRST_WAITS (SCORE_SETS * 32)

/* Request phases. Flows from PHASE_OPENING to PHASE_WAITING are included in the number of requests in flight. */
enum phase {
	PHASE_IDLE,
	PHASE_OPENING, /* the client has yet to send its request; a redirected flow stays in this phase */
	PHASE_BUSY, /* a multiplexed flow has had a response, but further requests may be outstanding */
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
#define FLOW_SILENT 0x80 /* neither side has sent data since the SYN */
#define FLOW_ANSWERED 0x100
#define FLOW_HTTP2 0x200
#define FLOW_RESTARTED 0x400 /* after a pause, the client has sent more data without waiting for a response */
#define FLOW_AWAITING 0x800 /* the client waits for the server's first bytes (first-bytes.h) */
#define FLOW_QUEUED 0x1000 /* an older HTTP/2 request still waits, and `earlier` has its head start */
#define FLOW_HALF_OPEN 0x2000 /* the client of a local flow has not completed the TCP handshake */

/* Value of `opened` once the daemon has seen the connection last for a second. Times in that field are odd. */
#define OPENED_LONG_LIVED 2

/* A recently active flow. An idle flow needs no entry: its next request creates one. */
struct metered {
	__u32 since; /* time of the client's latest request data */
	__u32 response_bytes; /* sent by the server since then; for a redirected flow, the client's latest ACK number */
	__u32 earlier; /* client wait time during the handshake; for a redirected flow, the handshake RTT */
	union {
		__u32 sent; /* TCP: the end of the server's data, as a sequence number */
		__u32 greeted; /* QUIC: time of the server's first packet after the handshake */
	};
	__u32 received; /* TCP: the end of the client's data */
	__u32 answered; /* time of the latest response while a second one is watched for; otherwise 0 */
	__u32 opened; /* time when it was counted, or OPENED_LONG_LIVED; 0 if the flow is not in the `open` count of its terms */
	__u16 terms; /* index of the terms whose live counts include the flow */
	__u16 size; /* size of the latest request data, without the TLS overhead */
	__u16 service;
	__u16 ticket; /* length of the first TLS record after the handshake */
	__u16 flags;
	__u8 phase;
	__u8 stage;
	__u8 multiplexed; /* number of further responses for which the flow counts as multiplexed */
};

struct meter_bucket {
	__u32 tags[METER_WAYS]; /* 0 if the slot is free */
	struct metered flows[METER_WAYS];
};

/* Terms of a node's score. See ../../../../policy/requests/live-terms.ts. */
struct terms {
	__s32 live; /* requests in flight */
	__s32 base;
	__s32 cost; /* 1 / capacity */
	__s32 penalty;
	__u32 open; /* connections opened, minus those seen to close. It drifts and wraps, so only differences matter */
	__u32 open_mark; /* a recent value of `open` */
	__s32 open_excess; /* connections above the node's fair share when `open` was at the mark */
	__u32 open_cost; /* 0 gives a peer the same connection term as this node */
	/* For the rules that use load pushes: */
	__u32 superseded; /* `arrived` of a push that is no longer used */
	__u32 open_base; /* added to `open`, it gives a peer's connections according to its load report */
	__u32 connection_cost; /* SCORE_ONE² / configured capacity; 0 for a node in another region */
	__s32 padding; /* replaces `base` beside an exact live count */
};

/* What a score set compares. See ../../../../policy/requests/fresh-rule.ts. */
enum score_rule {
	RULE_REPORTS,
	RULE_CONNECTIONS,
	RULE_REQUESTS,
};

struct score_set {
	__s32 keep_up_to;
	__s32 open_tolerance;
	__s32 full_keep_up_to; /* replaces `keep_up_to` while this node's connection term exceeds `open_tolerance` */
	__s32 open_max; /* limit of this node's connection term, and of its difference from a peer's */
	__u32 rule;
	__s32 fresh_margin; /* with pushed counts, this node keeps flows up to this much above its peers' mean score */
	__s32 idle_score; /* and always up to this score */
	__u32 served; /* connections that have got their first bytes */
	__u32 usual_wait; /* a decaying maximum of their waits */
	__u32 overdue_before; /* a wait that began before this time is overdue */
};

/* A period in which new connections wait on a node, and none of them gets its first bytes. */
struct first_wait {
	__u32 since; /* 0 if there is none */
	__u32 served; /* `served` of the score set at that time */
};

struct service_times {
	__u32 responses;
	__u32 answered; /* `since` of the latest answered request */
	__u32 opened; /* local connections */
	__u32 closed; /* of those, the ones seen to close */
	__u32 brief; /* of those, the ones that had not lasted */
	__u32 local_syns; /* from this host's own clients, whose flows are not metered */
	__u32 framed; /* responses over HTTP/2 or QUIC, where one packet may carry several requests */
	__u32 overlapped; /* responses on multiplexed flows, which are not timed */
	__u32 late; /* HTTP/2 responses that followed another response to the same client packet */
	__u32 late_time; /* the sum of their times, and of the head starts of older requests */
	__u32 greets; /* positive if the server recently spoke first */
	__u8 is_http2;
	__u8 is_quic;
	__u16 multiplexes; /* positive if a flow was recently marked as multiplexed */
	__u32 sends_tickets; /* positive if the server recently sent a pair of session tickets */
	__u32 bins[TIME_BINS + OVERTAKEN_BINS];
};

/* Load push (load-push.h). Peers are numbered from 1, so this is also the largest cluster that uses it. */
#define PUSH_NODES 16
#define PUSH_KEYS 4
/* Larger counts are sent as this value. */
#define PUSH_COUNT_MAX 0xfffff

/* A peer's latest pushed counts of one service. */
struct fresh_counts {
	__u32 arrived; /* the time, which identifies the push; 0 if there is none */
	__s32 live;
	__u32 open;
	__u32 open_mark; /* `open` of the peer's terms on arrival, minus the SYNs that were still under way */
	__u32 opened; /* the peer's `opened` counter of the service */
	__u64 sent; /* the peer's clock, in ns */
};

struct push_peer {
	__u64 nonce; /* 0 if the entry is free */
	__u64 clock; /* the peer's clock in its latest push, in ns; 0 if unknown */
	__u64 offset; /* that clock minus this node's on arrival */
	__u32 member;
	__u32 needs_clock; /* the peer does not know this node's clock */
};

struct push_set {
	__u32 key; /* identifies the service on all nodes; 0 if it is neither sent nor received */
	__u32 is_sending;
	__u32 open_base; /* added to `open` of this node's terms, it gives the number of open connections */
	__u32 live_slack; /* a change up to this size is not pushed at once; PUSH_COUNT_MAX ignores all */
	__u32 open_rest; /* nor is a change between this count and `open_slack` more */
	__u32 open_slack;
	__u32 service; /* the service's number, once a packet has triggered a push */
	__u32 opened;
	__u32 live; /* the counts in the latest push */
	__u32 open;
	__u32 refilled; /* when the rate limit allows a full burst again, in ticks */
};

struct load_push {
	__u32 lock; /* the sending CPU (`push_lock_of`), plus the score set while its clone is under way; 0 if free */
	__u32 key_count;
	__u64 nonce;
	__u64 keys[PUSH_KEYS][2]; /* the first one signs */
	__u64 sent;
	__u64 received;
	__u64 rejected;
	struct push_set sets[SCORE_SETS];
	struct push_peer peers[PUSH_NODES];
	__u8 peer_of[METER_MEMBERS]; /* peer numbers by node index, or 0 */
	struct fresh_counts counts[SCORE_SETS * PUSH_NODES];
};

struct meter {
	__u32 is_on;
	__u32 is_placing;
	__u32 self;
	__u32 seed;
	__s32 refuse_above;
	__u32 has_redirected; /* the table may hold redirected flows */
	__u32 is_flooded; /* nonzero during a SYN flood, when a connection counts only from the end of its handshake */
	__u32 forged; /* ACKs that did not match their SYN-ACK */
	__u32 forged_at; /* time of the latest one */
	__u32 unused[7];
	/* The clock fields have their own cache line. */
	__u32 jiffy;
	__u32 now;
	__u32 timings; /* clock readings in this jiffy */
	__u32 unused_too[13];
	struct score_set sets[SCORE_SETS];
	__u8 slot_sets[SERVICE_SLOTS]; /* score sets by slot */
	/* Every packet reads this, so it starts in the first page. */
	__u16 numbers[SERVICE_SLOTS]; /* service numbers by slot; 0 if the slot is not metered */
	struct terms terms[METER_TERMS];
	struct first_wait waits[FIRST_WAITS]; /* by node index, then score set */
	struct meter_bucket buckets[1 << METER_BUCKET_BITS];
	struct service_times services[METER_SERVICES];
	__s32 connections[SERVICE_SLOTS]; /* open local connections by slot; written by the packet threads */
	struct load_push push;
};

_Static_assert(sizeof(struct meter) <= 4 << 20, "Linux 5.10 limits a map value to 4 MiB");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct meter);
} meter SEC(".maps");

#endif
