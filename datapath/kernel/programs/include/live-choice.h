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
	const struct member *member = &config->members[destination & (MEMBERS - 1)];

	return (member->flags & MEMBER_FORWARD) && member->mode != MODE_NONE;
}

inline_always __s64 score_of(const struct meter *m, __u32 member)
{
	const struct terms *terms = &m->terms[member & (METER_MEMBERS - 1)];
	__s64 load = terms->base + (__s64)terms->live * SCORE_ONE;
	__s64 score = (__s64)((__u64)((load > 0 ? load : 0) + SCORE_ONE) * (__u32)terms->cost / SCORE_ONE) + terms->penalty;

	return score < SCORE_MAX ? score : SCORE_MAX;
}

__attribute__((noinline)) int live_standing(void)
{
	const struct meter *m = active_meter();

	if (!m || !m->is_placing)
		return NOT_LIVE;
	return score_of(m, active_config()->self) <= m->keep_up_to ? AT_AVERAGE : ABOVE_AVERAGE;
}

/*
 * Returns the node with the lowest score among this node and the nodes in the next ring slots. If the connection must
 * be rejected, returns UNPLACED, so that the packet is punted.
 */
__attribute__((noinline)) __u32 choose_live(__u32 number, __u32 is_udp)
{
	const struct config *config = active_config();
	const struct table *table = &config->tables[number & (TABLES - 1)];
	__u32 *cursor = &shared.cursors[2 * (number & (TABLES - 1))];
	struct meter *m = active_meter();
	__u32 best = config->self;
	__s64 lowest;

	if (!m || table->ring.count == 0)
		return HERE;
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
	if ((!is_udp && lowest > m->refuse_above) || (best != config->self && !takes_new(config, best)))
		return UNPLACED;
	__sync_fetch_and_add(cursor, 1);
	return best == config->self ? HERE : best;
}

/*
 * Adds a flow to the live request count of the node that `choose_live` chose. This is a separate function because an
 * eBPF call chain has only 512 bytes of stack.
 * @param who see `struct segment`
 */
__attribute__((noinline)) int count_redirected(__u32 member, __u64 who, __u32 is_udp)
{
	struct meter *m = active_meter();
	__u32 hash, way;

	if (!m)
		return 0;
	hash = meter_hash(m, who, is_udp);
	way = add_metered(hash, member, 0, FLOW_REDIRECTED | (is_udp ? FLOW_UDP : 0));
	if (way < METER_WAYS && (is_udp || !m->is_flooded))
		set_phase(m, &meter_bucket_of(m, hash)->flows[hide_from_verifier(way, hash) & (METER_WAYS - 1)], PHASE_OPENING);
	if (!m->has_redirected)
		m->has_redirected = 1;
	return 0;
}

#endif
