/* Per-CPU counters, local flow accounting, and the event ring that reports flow changes to user space. */
#ifndef DPR_ACCOUNT_H
#define DPR_ACCOUNT_H

#include "maps.h"

inline_always void count(struct per_cpu *per_cpu, enum counter counter)
{
	per_cpu->counters[counter]++;
}

/* Counts a packet under its verdict, unless it is an address probe. */
inline_always void count_packet(struct per_cpu *per_cpu, const struct packet *packet, enum counter verdict)
{
	count(per_cpu, is_address_probe(packet) ? COUNT_PROBE : verdict);
}

/*
 * Counts a redirected flow that has no flow entry. A small cache of recent SYNs prevents a retransmitted SYN from being
 * counted as another flow.
 */
inline_always void count_sent(struct per_cpu *per_cpu, __u64 hash, __u32 sequence)
{
	__u32 mark = (__u32)(hash >> 32) ^ sequence, *latest = &shared.counted[hash % COUNTED];

	if (*latest == mark)
		return;
	*latest = mark;
	count(per_cpu, COUNT_FLOWS_SENT);
}

inline_always enum verdict punt(struct per_cpu *per_cpu, enum counter reason)
{
	count(per_cpu, reason);
	return TO_WORKER;
}

inline_always enum verdict discard(struct per_cpu *per_cpu, enum counter reason)
{
	count(per_cpu, reason);
	return TO_DROP;
}

/* Like `punt`, for a stage that returns a tc action. */
inline_always int to_worker(struct per_cpu *per_cpu, enum counter reason)
{
	count(per_cpu, reason);
	return TC_ACT_UNSPEC;
}

/* Drops a packet after a failed rewrite (out of memory), because it may be partly modified. The sender will retransmit. */
inline_always int drop(struct per_cpu *per_cpu)
{
	count(per_cpu, COUNT_CHANGE_FAILED);
	return TC_ACT_SHOT;
}

/* Returns the number of active local flows, including a capped number of half-open flows. See active-flows.ts. */
inline_always __s32 active_local_flows(const struct table *table, __u32 at)
{
	__u32 span = at >> SPAN_SHIFT;
	__s32 half_open = 0, asked = 0;

#pragma unroll
	for (int i = 0; i < SPANS; i++) {
		if (span - shared.spans[i].number < SPANS) {
			half_open += shared.spans[i].here;
			asked += shared.spans[i].asked;
		}
		/* Without the barrier, the compiler first loads all summands onto the stack. */
		asm volatile("" : "+r"(half_open), "+r"(asked));
	}
	if (half_open < 0)
		half_open = 0;
	if (half_open > (__s32)table->half_open_max)
		half_open = table->half_open_max;
	return shared.active + shared.correction + half_open + asked;
}

inline_always void note_half_open(__u32 at, int is_here, int is_udp)
{
	__u32 number = at >> SPAN_SHIFT;
	struct span *span = &shared.spans[number & (SPANS - 1)];
	__s32 all = 0;

	if (span->number != number) {
		span->number = number;
		span->here = 0;
		span->all = 0;
		span->asked = 0;
	}
	if (is_here)
		__sync_fetch_and_add(is_udp ? &span->asked : &span->here, 1);
	__sync_fetch_and_add(&span->all, 1);

	/*
	 * Switch to Maglev placement if too many flows were opened in the last second, because the half-open map then
	 * evicts entries before their handshakes complete.
	 */
#pragma unroll
	for (int i = 0; i < SPANS; i++)
		if (number - shared.spans[i].number < SPANS)
			all += shared.spans[i].all;
	if (all > (__s32)(shared.buckets / 2))
		shared.crowded = at;
}

/* Removes a flow from the half-open counts. Its `report` field holds the time bucket in which it began. */
inline_always void note_opened(const struct flow *flow, __u32 at, int is_udp)
{
	__u32 number = at >> SPAN_SHIFT;
	__u16 age = number - flow->report;
	struct span *span = &shared.spans[flow->report & (SPANS - 1)];

	if (age >= SPANS || span->number != number - age)
		return;
	__sync_fetch_and_add(&span->all, -1);
	if (flow->destination == HERE)
		__sync_fetch_and_add(is_udp ? &span->asked : &span->here, -1);
}

inline_always int is_over(__u32 state)
{
	return state == STATE_ENDED || state == STATE_RESET;
}

inline_always void add_active(const struct flow *flow, __s32 change)
{
	if (flow->destination == HERE)
		__sync_fetch_and_add(&shared.active, change);
}

/*
 * True if the event ring has space for another event. A quarter of the ring is kept free, because other CPUs may be
 * writing at the same time. Without space, packets are punted.
 */
inline_always int has_event_space(void)
{
	return shared.written - shared.read < EVENTS - EVENTS / 4;
}

/* Reserves the next event slot. A global sequence number keeps each flow's events in order across CPUs. */
inline_always struct event *next_event(const struct packet *packet, enum event_type kind, __u32 *stamp)
{
	__u32 number = __sync_fetch_and_add(&shared.written, 1);
	struct event *event = &shared.events[number & (EVENTS - 1)];

	event->key = packet->key;
	event->kind = kind;
	*stamp = number + 1;
	return event;
}

/* Publishes an event. The atomic store is ordered after the other fields on all architectures. */
inline_always void publish(struct event *event, __u32 stamp)
{
	__sync_lock_test_and_set(&event->stamp, stamp);
}

inline_always void emit_event(const struct packet *packet, const struct flow *flow, enum event_type kind)
{
	__u32 stamp;
	struct event *event = next_event(packet, kind, &stamp);

	event->sequence = packet->sequence;
	event->acknowledged = packet->acknowledged;
	event->initial = flow->initial;
	event->generation = flow->generation;
	event->destination = flow->destination;
	event->payload = packet->payload;
	event->tcp_flags = packet->tcp_flags;
	event->hash = packet->hash >> 32;
	event->is_apart = flow->is_apart;
	publish(event, stamp);
}

/* Reports the full IPv6 client address. Must precede the first event of an IPv6 flow. */
inline_always void emit_client_address(const struct packet *packet)
{
	__u32 stamp;
	struct event *event = next_event(packet, EVENT_CLIENT, &stamp);

	*(struct in6_addr *)&event->sequence = packet->addresses[CLIENT];
	publish(event, stamp);
}

#endif
