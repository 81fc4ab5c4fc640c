/*
 * Backend selection by live request counts, for load source `requests`. ../../../requests/live-choice.ts makes the same
 * choice from the same memory, and ../../../../policy/requests/live-terms.ts explains the score.
 */
#ifndef DPR_LIVE_CHOICE_H
#define DPR_LIVE_CHOICE_H

#include "config.h"
#include "request-table.h"

#define SCORE_MAX 0x7fffffff

enum standing {
	NOT_LIVE, /* flows are placed by the local limit and the ring */
	AT_AVERAGE,
	ABOVE_AVERAGE,
};

/* True if the eBPF datapath can forward new flows to this node: it is still in the cluster and has a supported path. */
inline_always int takes_new(const struct config *config, __u32 destination)
{
	const struct member *member = member_at(config, destination);

	return (member->flags & MEMBER_FORWARD) && member->mode != MODE_NONE;
}

inline_always __s64 score_of(const struct meter *m, __u32 member)
{
	const struct terms *terms = &m->terms[member & (METER_MEMBERS - 1)];
	__s64 load = terms->base + (__s64)terms->live * SCORE_ONE;
	__s64 score = (__s64)((__u64)((load > 0 ? load : 0) + SCORE_ONE) * (__u32)terms->cost / SCORE_ONE) + terms->penalty;

	return score < SCORE_MAX ? score : SCORE_MAX;
}

inline_always enum standing live_standing(const struct config *config)
{
	const struct meter *m = active_meter();

	if (!m || !m->is_placing)
		return NOT_LIVE;
	return score_of(m, config->self) <= m->keep_up_to ? AT_AVERAGE : ABOVE_AVERAGE;
}

/* Adds the packet's flow to the live request count of the node that it is redirected to. */
inline_always void count_redirected(struct meter *m, const struct packet *packet, __u32 member)
{
	struct metered *flow = add_metered(m, meter_hash(m, packet), member, 0, FLOW_REDIRECTED | is_udp(packet) * FLOW_UDP);

	if (flow && (is_udp(packet) || !m->is_flooded))
		set_phase(m, flow, PHASE_OPENING);
	if (!m->has_redirected)
		m->has_redirected = 1;
}

/*
 * Returns the node with the lowest score among this node and the nodes in the next ring slots. If the connection must
 * be rejected, returns UNPLACED, so that the packet is punted.
 */
verified_once __u32 choose_live(void)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	const struct config *config;
	const struct table *table;
	__u32 best, *cursor;
	__s64 lowest;

	if (!m || !packet)
		return HERE;
	config = config_of(packet);
	table = table_of(config, packet);
	if (table->ring.count == 0)
		return HERE;
	cursor = cursor_of(packet, RING_CURSOR);
	best = config->self;
	lowest = table->limit != 0 && !is_remote(table) ? score_of(m, best) : SCORE_MAX + 1LL;
#pragma unroll
	for (int i = 0; i < METER_CANDIDATES; i++) {
		__u32 member = slot_at(&table->ring, *cursor + i);
		__s64 score = score_of(m, member);

		if (score < lowest) {
			best = member;
			lowest = score;
		}
	}
	if ((!is_udp(packet) && lowest > m->refuse_above) || (best != config->self && !takes_new(config, best)))
		return UNPLACED;
	__sync_fetch_and_add(cursor, 1);
	if (best == config->self)
		return HERE;
	next_stage(m);
	next_stage(packet);
	count_redirected(m, packet, best);
	return best;
}

#endif
