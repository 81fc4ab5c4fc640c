/* Finds the backend node of a known flow, and selects one for a new flow. Mirrors destination-choice.ts. */
#ifndef DPR_BACKEND_CHOICE_H
#define DPR_BACKEND_CHOICE_H

#include <stddef.h>
#include "account.h"
#include "handshakes.h"
#include "config.h"
#include "known.h"
#include "live-choice.h"
#include "half-open.h"

/*
 * Looks up a flow in the maps of established and half-open flows. The maps of established flows are large and usually
 * miss the CPU cache. For a SYN, they are therefore searched only if the flow's bit in the presence bitmap is set.
 */
inline_always void find_flow(const struct flow_key *key, __u64 hash, struct bucket *bucket, int is_syn, __u32 at,
			     struct flow *flow)
{
	struct flow_bucket *flow_bucket = is_syn && !may_be_known(bucket, hash) ? NULL : flow_bucket_of(hash);
	struct known *known = flow_bucket ? find_known(flow_bucket, key, hash) : NULL;
	struct half_open *half_open;

	if (!known && may_be_known(bucket, hash))
		known = bpf_map_lookup_elem(&flows, key);
	if (known)
		read_known(known, at, flow);
	if (flow->what)
		return;
	half_open = find_half_open(bucket, hash, at);
	if (half_open)
		read_half_open(half_open, flow);
}

/* True if the flow's backend node accepts packets and has the same generation as when the flow was created. */
inline_always int forwards(const struct config *config, const struct flow *flow)
{
	const struct member *member = &config->members[flow->destination & (MEMBERS - 1)];

	return (member->flags & MEMBER_FORWARD) && is_member(member, flow);
}

inline_always int verdict_for(const struct config *config, struct per_cpu *per_cpu, struct packet *packet, __u32 destination)
{
	if (destination == HERE || destination == config->self)
		return TO_STACK;
	if (config->members[destination & (MEMBERS - 1)].mode == MODE_NONE)
		return punt(per_cpu, PASS_DESTINATION);
	packet->destination = destination;
	return TO_MEMBER;
}

inline_always __u32 index_of(const struct config *config, __u32 destination)
{
	return (destination == HERE ? config->self : destination) & (MEMBERS - 1);
}

/* True if a node is up but is ejected or has no working server for the table's services. */
inline_always int is_refusing(const struct config *config, const struct table *table, __u32 destination)
{
	__u32 index = index_of(config, destination);

	return table->refusing[index / 64] >> (index & 63) & 1;
}

/* Node-IP mode: true if replies are relayed through this node. */
inline_always int is_relayed(const struct address *published)
{
	return published->flags & ADDRESS_HAS_ALIAS;
}

/*
 * True if redirected flows get no flow entries. In node-IP mode they always get entries, because the entry node relays
 * a reply only if it matches a flow entry.
 */
inline_always int is_stateless(const struct table *table, const struct address *published)
{
	return table->stateless && !is_relayed(published);
}

/* True if this node can serve the flows of a failed backend node. If not, the worker picks another backend node. */
inline_always int is_fallback(const struct config *config, const struct table *table, const struct packet *packet)
{
	return (__s32)(shared.lease - packet->now) < 0 ||
	       ((config->members[index_of(config, HERE)].flags & MEMBER_ELIGIBLE) && !is_refusing(config, table, HERE));
}

/*
 * Selects the backend node for a new flow (see destination-choice.ts). If the packet will be punted, the counters and
 * the ring cursor are left for the worker to update.
 */
inline_always __u32 place(const struct config *config, struct per_cpu *per_cpu, const struct table *table, __u32 number,
			  const struct address *published, const struct packet *packet)
{
	int is_crowded = packet->now - shared.crowded + CLOCK_LAG < CROWDED;
	__u32 destination, *cursor;
	int standing;

	if ((__s32)(shared.lease - packet->now) < 0) {
		count(per_cpu, COUNT_LEASE_EXPIRED);
		return HERE;
	}
	if (is_crowded || table->stateless) {
		destination = maglev_slot(config, table, table->stable_at, &packet->key);
		if (is_refusing(config, table, destination)) {
			if (!is_fallback(config, table, packet))
				return UNPLACED;
			destination = HERE;
		}
		if (destination == config->self)
			destination = HERE;
		if (is_crowded && (destination == HERE || takes_new(config, destination)))
			count(per_cpu, COUNT_CROWDED);
		return destination;
	}
	if (table->ring_slots == 0 || table->limit == NO_LIMIT)
		return HERE;
	standing = live_standing();
	if (table->limit != 0 &&
	    (standing == NOT_LIVE ? active_local_flows(table, packet->now) < (__s32)table->limit : standing == AT_AVERAGE))
		return HERE;
	if (published->successor != HERE) {
		if (takes_new(config, published->successor))
			count(per_cpu, COUNT_TO_SUCCESSOR);
		return published->successor;
	}
	if (standing != NOT_LIVE) {
		destination = choose_live(number, packet->key.protocol == IPPROTO_UDP);
		if (destination < UNPLACED)
			count_redirected(destination, client_key(&packet->key), packet->key.protocol == IPPROTO_UDP);
		return destination;
	}
	cursor = &shared.cursors[number & (TABLES - 1)];
	destination = slot_at(config, table->ring_at, table->ring_slots, __sync_fetch_and_add(cursor, 1));
	if (destination == config->self)
		return HERE;
	if (!takes_new(config, destination))
		__sync_fetch_and_add(cursor, -1);
	return destination;
}

#endif
