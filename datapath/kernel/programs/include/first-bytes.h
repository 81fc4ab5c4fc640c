/*
 * Keeps a pool away from a hung server before any load report shows the hang (docs/design/requests.md#fresh-counts). A
 * node is overdue while a new connection waits for its first bytes much longer than those on the other nodes.
 */
#ifndef DPR_FIRST_BYTES_H
#define DPR_FIRST_BYTES_H

#include "request-table.h"

/* A wait is overdue after this multiple of the recent waits, plus 10 ms for scheduling delays. */
#define OVERDUE_FACTOR 8
#define OVERDUE_SLACK 9766

/* These two take the index of a node's terms. */
inline_always struct score_set *score_set_at(struct meter *m, __u32 terms)
{
	return &m->sets[terms / METER_MEMBERS & (SCORE_SETS - 1)];
}

inline_always struct first_wait *first_wait_at(struct meter *m, __u32 terms)
{
	return &m->waits[opaque(terms * SCORE_SETS + terms / METER_MEMBERS, terms) & (FIRST_WAITS - 1)];
}

/* Notes that the client of a new connection waits for the server. */
verified_once int await_first_bytes(__u32 hash)
{
	struct meter *m = active_meter();
	struct metered *flow = m ? find_metered(m, hash) : NULL;
	struct first_wait *wait;

	if (!flow || score_set_at(m, flow->terms)->rule != RULE_CONNECTIONS)
		return 0;
	flow->flags |= FLOW_AWAITING;
	wait = first_wait_at(m, flow->terms);
	if (wait->since == 0 || (m->now | 1) - wait->since > OVERDUE_MAX) {
		wait->since = m->now | 1;
		wait->served = score_set_at(m, flow->terms)->served;
	}
	return 0;
}

verified_once int note_first_bytes(__u32 hash)
{
	struct meter *m = active_meter();
	struct metered *flow = m ? find_metered(m, hash) : NULL;
	struct score_set *set;
	__u32 time;

	if (!flow)
		return 0;
	flow->flags &= ~FLOW_AWAITING;
	first_wait_at(m, flow->terms)->since = 0;
	tick_meter(m);
	/* The time since the SYN includes the client's round trip, as does the wait for a redirected client's ACK. */
	time = (m->now | 1) - flow->opened;
	if (time > OVERDUE_MAX)
		return 0;
	set = score_set_at(m, flow->terms);
	set->usual_wait = time > set->usual_wait / 2 ? time : set->usual_wait / 2;
	set->overdue_before = m->now - OVERDUE_FACTOR * set->usual_wait - OVERDUE_SLACK;
	set->served++;
	return 0;
}

/* Returns how many connections have overtaken an overdue node. Must match ../../../requests/fresh-counts.ts. */
inline_always __u32 overdue_connections(struct meter *m, __u32 terms)
{
	const struct first_wait *wait = first_wait_at(m, terms);
	const struct score_set *set = score_set_at(m, terms);

	if (wait->since == 0 || m->terms[terms].live <= 0 || set->overdue_before - wait->since > OVERDUE_MAX)
		return 0;
	return set->served - wait->served;
}

#endif
