/*
 * Backend selection by live request counts, for load source `requests`. ../../../requests/live-choice.ts makes the same
 * choice from the same memory, and ../../../../policy/requests/live-terms.ts explains the score.
 */
#ifndef DPR_LIVE_CHOICE_H
#define DPR_LIVE_CHOICE_H

#include "config.h"
#include "first-bytes.h"
#include "fresh-counts.h"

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

/* The weight of a node's open connections above or below its fair share. */
inline_always __s64 open_term(const struct terms *terms)
{
	__s64 excess = terms->open_excess + (__s64)(__s32)(terms->open - terms->open_mark) * SCORE_ONE;

	return excess * terms->open_cost >> OPEN_COST_SHIFT;
}

inline_always __s64 within(__s64 value, __s64 limit)
{
	return value > limit ? limit : value < -limit ? -limit : value;
}

/* Returns a node's score for the service of the current packet. The mean leaves out overdue connections. */
verified_once __s32 score_of(__u32 member, __u32 overdue_weight)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	const struct terms *terms;
	__s64 load, score, own, limit;
	__u32 set, rule;

	if (!m || !packet)
		return SCORE_MAX;
	terms = &m->terms[terms_of(m, packet, member)];
	set = score_set_of(m, packet);
	rule = rule_of(m, set);
	if (rule == RULE_CONNECTIONS) {
		load = fresh_connections(m, set, member, terms) + overdue_weight * overdue_connections(m, terms_of(m, packet, member));
		score = (__u64)load * terms->connection_cost / SCORE_ONE;
		return terms->connection_cost != 0 && score < SCORE_MAX ? score : SCORE_MAX;
	}
	load = rule == RULE_REQUESTS ? fresh_load(m, set, member, terms) : terms->base + (__s64)terms->live * SCORE_ONE;
	score = (__s64)((__u64)((load > 0 ? load : 0) + SCORE_ONE) * (__u32)terms->cost / SCORE_ONE) + terms->penalty;
	own = open_term(&m->terms[terms_of(m, packet, m->self)]);
	limit = m->sets[score_set_of(m, packet)].open_max;
	score += within(own, limit) + (terms->open_cost != 0 ? within(open_term(terms) - own, limit) : 0);
	return score < SCORE_MAX ? score : SCORE_MAX;
}

inline_always __u32 ramp_of(const struct table *table)
{
	return RAMP_ONE - (table->options >> COLD_SHIFT & (RAMP_ONE - 1));
}

/* Returns this node's score. During slow start, its requests in flight weigh on a smaller capacity. */
verified_once __s32 own_score(__u32 self)
{
	const struct packet *packet = this_packet();
	const struct meter *m = active_meter();
	__s32 score = score_of(self, OVERDUE_WEIGHT);
	const struct terms *terms;
	__u64 cold;
	__u32 ramp;

	if (!m || !packet || (ramp = ramp_of(table_of(config_of(packet), packet))) == RAMP_ONE)
		return score;
	terms = &m->terms[terms_of(m, packet, self)];
	cold = (__u64)(at_least_zero(terms->base + terms->live * SCORE_ONE) + SCORE_ONE) * (__u32)terms->cost / ramp;
	return cold >= SCORE_MAX ? SCORE_MAX : (__s32)cold > score ? cold : score;
}

_Static_assert(RAMP_ONE == SCORE_ONE, "the two units cancel in own_score");

/* Returns the node in a slot of the current packet's ring. As a global function, it keeps loops cheap to verify. */
verified_once __u32 ring_member(__u32 number)
{
	const struct packet *packet = this_packet();

	return packet ? slot_at(&table_of(config_of(packet), packet)->ring, number) : UNPLACED;
}

/*
 * The loops over the ring keep their state in one word: a score, and a count or a node in the low bits. Only global
 * functions change it, because the verifiers of Linux 6.1 and 6.12 would follow every combination of their branches.
 */
#define PAIR_SHIFT 24
#define PAIR_MASK ((1 << PAIR_SHIFT) - 1)

verified_once __u64 add_score(__u64 total, __s32 score)
{
	return score < SCORE_MAX ? total + (at_least_zero(score) << PAIR_SHIFT) + 1 : total;
}

verified_once __s64 lower_score(__s64 pair, __s32 score, __u32 member)
{
	return score < pair >> PAIR_SHIFT ? (__s64)score * (PAIR_MASK + 1) | member : pair;
}

/*
 * Returns the mean score of the nearby peers. The ring weights them by capacity. A node that is above this mean is also
 * above the mean that includes itself.
 */
inline_always __s64 mean_score(__u32 slots)
{
	__u64 total = 0;

#pragma unroll
	for (__u32 i = 0; i < FRESH_CANDIDATES; i++) {
		if (i >= (__u32)opaque(slots, total))
			break;
		total = add_score(total, score_of(ring_member(i), 0));
	}
	return total != 0 ? (total >> PAIR_SHIFT) / (total & PAIR_MASK) : SCORE_MAX;
}

verified_once int live_standing(__u32 self)
{
	const struct packet *packet = this_packet();
	const struct meter *m = active_meter();
	const struct score_set *set;
	__s64 limit;

	if (!m || !packet || !m->is_placing)
		return NOT_LIVE;
	set = &m->sets[score_set_of(m, packet)];
	limit = open_term(&m->terms[terms_of(m, packet, self)]) > set->open_tolerance ? set->full_keep_up_to : set->keep_up_to;
	if (rule_of(m, score_set_of(m, packet)) != RULE_REPORTS) {
		__s64 fresh = mean_score(table_of(config_of(packet), packet)->ring.count) + set->fresh_margin;

		/* One very slow peer raises the mean score, so the threshold from the load reports still applies. */
		if (set->rule == RULE_CONNECTIONS || fresh < limit)
			limit = fresh;
		if (limit < set->idle_score)
			limit = set->idle_score;
	}
	return own_score(self) <= limit ? AT_AVERAGE : ABOVE_AVERAGE;
}

/* Adds the packet's flow to the live counts of the node that it is redirected to. */
inline_always void count_redirected(struct meter *m, const struct packet *packet, __u32 member)
{
	struct metered *flow = add_metered(m, packet, meter_hash(m, packet), member, FLOW_REDIRECTED);

	if (flow && (is_udp(packet) || !m->is_flooded))
		set_phase(m, flow, PHASE_OPENING);
	if (flow && !is_udp(packet) && !m->is_flooded)
		count_opened(m, flow);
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
	__u32 best, count = METER_CANDIDATES, *cursor;
	__s64 lowest, pair;

	if (!m || !packet)
		return HERE;
	config = config_of(packet);
	table = table_of(config, packet);
	if (table->ring.count == 0)
		return HERE;
	cursor = cursor_of(packet, RING_CURSOR);
	best = config->self;
	lowest = table->limit != 0 && !is_remote(table) ? own_score(best) : SCORE_MAX + 1LL;
	if (rule_of(m, score_set_of(m, packet)) != RULE_REPORTS)
		count = table->ring.count;
	pair = lowest * (PAIR_MASK + 1) | best;
#pragma unroll
	for (__u32 i = 0; i < FRESH_CANDIDATES; i++) {
		__u32 member;

		if (i >= (__u32)opaque(count, pair))
			break;
		member = ring_member(*cursor + i);
		pair = lower_score(pair, score_of(member, OVERDUE_WEIGHT), member);
	}
	lowest = pair >> PAIR_SHIFT;
	best = pair & PAIR_MASK;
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
