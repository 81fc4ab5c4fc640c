/*
 * The request meter's table of recently active flows and its clock.
 *
 * There are no locks. A race between CPUs can make a live count wrong by one until the daemon recounts the table, which
 * it does up to ten times a second (../../../requests/request-meter.ts).
 */
#ifndef DPR_REQUEST_TABLE_H
#define DPR_REQUEST_TABLE_H

#include "packet.h"
#include "requests-layout.h"

/*
 * Maximum readings of the precise clock per jiffy. A reading adds a third to the per-packet cost, so a busy host
 * measures the response time of only some requests.
 */
#define TIMINGS_PER_JIFFY 32

/* Returns the meter, or NULL if it is disabled. */
inline_always struct meter *active_meter(void)
{
	__u32 zero = 0;
	struct meter *m = bpf_map_lookup_elem(&meter, &zero);

	return m && m->is_on ? m : NULL;
}

/* Returns the number of the packet's service, or 0 if it is not metered. */
inline_always __u32 metered_service(const struct meter *m, const struct packet *packet)
{
	return m->numbers[packet->service.slot & (SERVICE_SLOTS - 1)] & (METER_SERVICES - 1);
}

inline_always struct service_times *service_of(struct meter *m, const struct metered *flow)
{
	return &m->services[flow->service & (METER_SERVICES - 1)];
}

inline_always __u32 score_set_of(const struct meter *m, const struct packet *packet)
{
	return m->slot_sets[packet->service.slot & (SERVICE_SLOTS - 1)] & (SCORE_SETS - 1);
}

/* Returns the index of a node's terms for the packet's service. */
inline_always __u32 terms_of(const struct meter *m, const struct packet *packet, __u32 member)
{
	/* Older verifiers lose the bounds of the two parts when the compiler combines them, so mask the result. */
	return opaque(score_set_of(m, packet) * METER_MEMBERS + (member & (METER_MEMBERS - 1)), member) & (METER_TERMS - 1);
}

/* Returns the meter if it measures this packet. It ignores fragments, IP options and extension headers. */
inline_always struct meter *meter_for(const struct packet *packet)
{
	struct meter *m = active_meter();

	if (!m || !packet->has_service || packet->content != WHOLE_HEADER || (packet->oddity != USUAL && packet->oddity != MALFORMED))
		return NULL;
	return metered_service(m, packet) ? m : NULL;
}

/*
 * Hashes a flow for the meter's table. Must match the hash in ../../../requests/live-placement.ts. The upper bits
 * select the bucket, and the whole hash is the entry's tag.
 */
inline_always __u32 meter_hash(const struct meter *m, const struct packet *packet)
{
	__u64 who = client_key(packet, packet->stack_port);
	__u32 hash = ((__u32)who ^ m->seed) * 0xcc9e2d51;

	hash = ((hash ^ hash >> 15) + (__u32)(who >> 32)) * 0x85ebca6b;
	return ((hash ^ hash >> 13) + packet->service.slot) * 0xc2b2ae35 | 1;
}

inline_always struct meter_bucket *meter_bucket_of(struct meter *m, __u32 hash)
{
	return &m->buckets[hash >> (32 - METER_BUCKET_BITS)];
}

/* Returns the flow's entry, or NULL. */
inline_always struct metered *find_metered(struct meter *m, __u32 hash)
{
	struct meter_bucket *bucket = meter_bucket_of(m, hash);

#pragma unroll
	for (int i = 0; i < METER_WAYS; i++)
		if (bucket->tags[i] == hash)
			return &bucket->flows[opaque(i, hash) & (METER_WAYS - 1)];
	return NULL;
}

inline_always int is_counted(__u32 phase)
{
	return phase - PHASE_OPENING <= PHASE_WAITING - PHASE_OPENING;
}

inline_always void set_phase(struct meter *m, struct metered *flow, enum phase phase)
{
	int change = is_counted(phase) - is_counted(flow->phase);

	flow->phase = phase;
	if (change != 0)
		__sync_fetch_and_add(&m->terms[flow->terms & (METER_TERMS - 1)].live, change);
}

/* Counts a new connection, which must have a new entry. */
inline_always void count_opened(struct meter *m, struct metered *flow)
{
	flow->opened = m->now | 1;
	__sync_fetch_and_add(&m->terms[flow->terms & (METER_TERMS - 1)].open, 1);
	if (!(flow->flags & FLOW_REDIRECTED))
		__sync_fetch_and_add(&service_of(m, flow)->opened, 1);
}

inline_always void count_closed(struct meter *m, struct metered *flow)
{
	if (flow->opened == 0)
		return;
	__sync_fetch_and_add(&m->terms[flow->terms & (METER_TERMS - 1)].open, -1);
	if (!(flow->flags & FLOW_REDIRECTED)) {
		__sync_fetch_and_add(&service_of(m, flow)->closed, 1);
		if (flow->opened != OPENED_LONG_LIVED)
			__sync_fetch_and_add(&service_of(m, flow)->brief, 1);
	}
	flow->opened = 0;
}

inline_always void free_metered(struct meter *m, struct metered *flow, __u32 hash)
{
	struct meter_bucket *bucket = meter_bucket_of(m, hash);

	set_phase(m, flow, PHASE_IDLE);
	count_closed(m, flow);
#pragma unroll
	for (int i = 0; i < METER_WAYS; i++)
		if (bucket->tags[i] == hash)
			bucket->tags[i] = 0;
}

/* Updates `m->now`. Returns FLOW_TIMED if the time is precise, or 0 if it may be up to a jiffy old. */
inline_always __u16 tick_meter(struct meter *m)
{
	__u32 jiffy = bpf_jiffies64();

	if (m->jiffy != jiffy) {
		m->jiffy = jiffy;
		m->timings = 0;
	}
	if (m->timings >= TIMINGS_PER_JIFFY)
		return 0;
	m->timings++;
	m->now = bpf_ktime_get_ns() >> CLOCK_SHIFT;
	return FLOW_TIMED;
}

/*
 * Creates an entry in the idle phase, replacing the flow's old entry if there is one. In a full bucket, the oldest idle
 * flow or long poll is evicted. If there is none, the oldest connecting flow or large transfer is evicted. A flow that
 * awaits a response is never evicted.
 * @returns NULL if no slot can be freed
 */
inline_always struct metered *add_metered(struct meter *m, const struct packet *packet, __u32 hash, __u32 member, __u32 flags)
{
	struct meter_bucket *bucket = meter_bucket_of(m, hash);
	__u32 best = 0, way;

	tick_meter(m);
#pragma unroll
	for (int i = 0; i < METER_WAYS; i++) {
		const struct metered *flow = &bucket->flows[i];
		__u32 rank = ((m->now - flow->since) >> 4) + 1;

		if (bucket->tags[i] == hash)
			rank = 3 << 28;
		else if (bucket->tags[i] == 0)
			rank = 2 << 28;
		else if (flow->phase == PHASE_WAITING)
			rank = 0;
		else if (flow->phase != PHASE_OPENING && flow->response_bytes < LARGE_BYTES)
			rank += 1 << 28;
		rank = opaque(rank * METER_WAYS + i, hash);
		best = rank > best ? rank : best;
	}
	if (best < METER_WAYS)
		return NULL;
	way = best & (METER_WAYS - 1);
	if (bucket->tags[way] != 0)
		set_phase(m, &bucket->flows[way], PHASE_IDLE);
	if (bucket->tags[way] == hash)
		count_closed(m, &bucket->flows[way]);
	bucket->flows[way] = (struct metered){
		.since = m->now,
		.terms = terms_of(m, packet, member),
		.service = metered_service(m, packet),
		.flags = flags | is_udp(packet) * FLOW_UDP,
	};
	bucket->tags[way] = hash;
	return &bucket->flows[way];
}

inline_always int is_waiting(const struct metered *flow)
{
	return flow->phase >= PHASE_WAITING;
}

#endif
