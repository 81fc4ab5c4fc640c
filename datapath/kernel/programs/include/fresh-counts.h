/*
 * A node's counts as the scores use them: its latest load push, plus the connections that this node has redirected to it
 * since. Must match ../../../requests/fresh-counts.ts.
 */
#ifndef DPR_FRESH_COUNTS_H
#define DPR_FRESH_COUNTS_H

#include "request-table.h"

/* During a SYN flood, new connections are not counted. */
inline_always __u32 rule_of(const struct meter *m, __u32 set)
{
	return m->is_flooded ? RULE_REPORTS : m->sets[set].rule;
}

/* Returns a peer's latest push, or NULL if there is none or a load report has superseded it. */
inline_always const struct fresh_counts *pushed_counts(const struct meter *m, __u32 set, __u32 member, const struct terms *terms)
{
	__u32 index = opaque(set * PUSH_NODES + m->push.peer_of[member & (METER_MEMBERS - 1)], member);
	const struct fresh_counts *counts = &m->push.counts[index & (SCORE_SETS * PUSH_NODES - 1)];

	return counts->arrived != 0 && counts->arrived != terms->superseded ? counts : NULL;
}

inline_always __s64 at_least_zero(__s32 value)
{
	return value > 0 ? value : 0;
}

inline_always __s64 fresh_connections(const struct meter *m, __u32 set, __u32 member, const struct terms *terms)
{
	const struct fresh_counts *counts = pushed_counts(m, set, member, terms);

	if (counts)
		return counts->open + at_least_zero(terms->open - counts->open_mark);
	return at_least_zero(terms->open + (member == m->self ? m->push.sets[set].open_base : terms->open_base));
}

/* Returns the requests in flight, in units of SCORE_ONE. */
inline_always __s64 fresh_load(const struct meter *m, __u32 set, __u32 member, const struct terms *terms)
{
	const struct fresh_counts *counts = pushed_counts(m, set, member, terms);

	if (counts)
		return terms->padding + (counts->live + at_least_zero(terms->open - counts->open_mark)) * SCORE_ONE;
	return (member == m->self ? terms->padding : terms->base) + (__s64)terms->live * SCORE_ONE;
}

#endif
