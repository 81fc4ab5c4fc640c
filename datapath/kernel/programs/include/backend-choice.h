/* Finds the backend node of a known flow, and selects one for a new flow. Mirrors destination-choice.ts. */
#ifndef DPR_BACKEND_CHOICE_H
#define DPR_BACKEND_CHOICE_H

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
inline_always void find_flow(const struct packet *packet, struct bucket *bucket, int is_opening, struct flow *flow)
{
	__u64 hash = packet->hash;
	struct flow_bucket *flow_bucket = is_opening && !may_be_known(bucket, hash) ? NULL : flow_bucket_of(hash);
	struct known *known = flow_bucket ? find_known(flow_bucket, packet) : NULL;
	struct half_open *half_open;

	if (!known && may_be_known(bucket, hash))
		known = bpf_map_lookup_elem(&flows, &packet->key);
	if (known)
		read_known(known, packet->now, flow);
	if (flow->what)
		return;
	half_open = find_half_open(bucket, hash, packet->now);
	if (half_open)
		read_half_open(half_open, flow);
}

inline_always struct flow new_flow(const struct config *config, const struct packet *packet, __u32 destination)
{
	return (struct flow){
		.destination = destination,
		.generation = destination == HERE ? 0 : member_at(config, destination)->generation,
		.state = STATE_HALF_OPEN,
		.initial = packet->sequence,
		.next = packet->sequence + 1,
		.seen = packet->now,
		.report = packet->now >> SPAN_SHIFT,
	};
}

/* True if the flow's backend node accepts packets and has the same generation as when the flow was created. */
inline_always int forwards(const struct config *config, const struct flow *flow)
{
	const struct member *member = member_at(config, flow->destination);

	return (member->flags & MEMBER_FORWARD) && is_member(member, flow);
}

inline_always enum verdict verdict_for(const struct config *config, struct per_cpu *per_cpu, struct packet *packet, __u32 destination)
{
	if (destination == HERE || destination == config->self)
		return TO_STACK;
	if (member_at(config, destination)->mode == MODE_NONE)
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

/*
 * True if redirected flows get no flow entries. In node-IP mode they always get entries, because the entry node relays
 * a reply only if it matches a flow entry.
 */
inline_always int is_stateless(const struct table *table, const struct packet *packet)
{
	return (table->options & OPTION_STATELESS) && !is_relayed(packet);
}

inline_always int is_placed_by_hash(const struct table *table, const struct packet *packet)
{
	return is_stateless(table, packet) && !packet->from_member;
}

/* True if this node can serve the flows of a failed backend node. If not, the worker picks another backend node. */
inline_always int is_fallback(const struct config *config, const struct table *table, const struct packet *packet)
{
	if (is_remote(table))
		return 0;
	return is_lease_expired(packet->now) ||
	       ((config->members[index_of(config, HERE)].flags & MEMBER_ELIGIBLE) && !is_refusing(config, table, HERE));
}

/* True while this node has just started, and must drop a SYN instead of refusing it. */
inline_always int is_learning(const struct config *config)
{
	return member_at(config, config->self)->flags & MEMBER_LEARNING;
}

/* True if a node can be given a new flow at all. `client` is the client's node index, or HERE. */
inline_always int is_reachable(const struct config *config, const struct table *table, __u32 destination, __u32 client)
{
	if (destination == HERE || destination == config->self)
		return !is_remote(table);
	return destination != UNPLACED && destination != client &&
	       (member_at(config, destination)->flags & MEMBER_FORWARD);
}

/* See ALTERNATIVE_SLOTS_MAX in destination-choice.ts. */
#define ALTERNATIVE_SLOTS_MAX 64
#define BEST_RANK 4
#define CLIENT_RANK 2

/* True if the client's node can serve its own flow. See `is_tunnel_source`. */
inline_always int may_redirect_back(const struct config *config, const struct table *table, const struct packet *packet)
{
	__u32 needed = MEMBER_LOCAL_CLIENTS | MEMBER_FORWARD | is_udp(packet) * MEMBER_AUTHENTICATED, client = packet->client_member;

	return !(~member_at(config, client)->flags & needed) && !is_refusing(config, table, client);
}

/* Ranks a node as a backend: 0 if it is unusable, at most BEST_RANK. See `#rank` in destination-choice.ts. */
inline_always __u32 rank_of(const struct config *config, const struct table *table, __u32 member, const struct packet *packet)
{
	__u32 client = packet->client_member;

	if (!is_reachable(config, table, member, client))
		return member == client && client != HERE && may_redirect_back(config, table, packet) ? CLIENT_RANK : 0;
	return 1 + 2 * !is_refusing(config, table, member) +
	       ((table->options & OPTION_AFFINITY) || (member_at(config, member)->flags & MEMBER_ELIGIBLE));
}

/*
 * Returns the rank of a slot's node in the upper half, and the node in the lower half. This is a function of its own to
 * keep the loop in `best_from` simple. Linux 6.1 rejects a loop whose last instruction falls through to its first.
 */
verified_once __u32 ranked_slot(const struct list *slots, __u32 slot)
{
	const struct packet *packet = this_packet();
	__u32 member = slots ? slot_at(slots, slot) : UNPLACED;
	const struct config *config;

	if (!packet)
		return UNPLACED;
	config = config_of(packet);
	return rank_of(config, table_of(config, packet), member, packet) << 16 | member;
}

/* Returns the first node of the highest rank in the slots from `start` on, or UNPLACED if none is usable. */
verified_once __u32 best_from(const struct list *slots, __u32 start)
{
	__u32 best = UNPLACED;

	if (!slots || slots->count == 0)
		return UNPLACED;
	start %= slots->count;
#pragma nounroll
	for (__u32 i = 0; i < ALTERNATIVE_SLOTS_MAX && best >> 16 != BEST_RANK; i++) {
		__u32 ranked = ranked_slot(slots, start + i);

		if (ranked >> 16 > best >> 16)
			best = ranked;
	}
	return best & 0xffff;
}

/* Selects a backend node for a service that this node does not run, if the policy's choice cannot be used. */
inline_always __u32 other_backend(const struct table *table, const struct packet *packet)
{
	return best_from(table->ring.count ? &table->ring : &table->maglev, bpf_ntohs(packet->key.client_port));
}

/* Returns `destination`, or another backend node if the flow must be redirected and cannot go there. */
inline_always __u32 assign(const struct config *config, const struct table *table,
			   const struct packet *packet, __u32 destination)
{
	if (is_remote(table) && !is_reachable(config, table, destination, packet->client_member))
		return other_backend(table, packet);
	return destination == config->self ? HERE : destination;
}

/* Returns the node to which a client is pinned, or UNPLACED. See `SnapshotTable.pinned`. */
inline_always __u32 pinned_node(const struct list *pinned, __u32 hash)
{
	__u32 found = pinned->count ? bisect(pinned->at, pinned->count, hash, ~0ULL) : 0;
	const union cell *cell = found ? cell_at(pinned->at + found - 1) : NULL;

	return cell && cell->boundary.high == hash ? (__u16)cell->boundary.low : UNPLACED;
}

/*
 * Looks up the packet's flow in a Maglev table, which is the same on all nodes. With policy `hash`, the ring is used
 * instead.
 */
verified_once __u32 maglev_slot(int is_settled)
{
	const struct packet *packet = this_packet();
	const struct config *config;
	const struct table *table;
	const struct list *slots;
	__u32 destination;

	if (!packet)
		return UNPLACED;
	config = config_of(packet);
	table = table_of(config, packet);
	slots = is_settled ? &table->settled : &table->maglev;
	if (table->options & OPTION_STATELESS)
		return table->ring.count == 0 ? HERE : client_slot(table, &packet->key);
	if (slots->count == 0)
		return HERE;
	if (!(table->options & OPTION_AFFINITY))
		return slot_at(slots, maglev_hash(&packet->key));
	destination = pinned_node(&table->pinned, affinity_hash(packet));
	if (destination == UNPLACED || rank_of(config, table, destination, packet) != BEST_RANK)
		destination = slot_at(slots, affinity_hash(packet));
	if (rank_of(config, table, destination, packet) != BEST_RANK)
		destination = best_from(slots, affinity_hash(packet));
	return destination == UNPLACED ? HERE : destination;
}

inline_always int is_crowded(const struct packet *packet)
{
	return packet->now - shared.crowded + CLOCK_LAG < CROWDED;
}

inline_always void note_placed(const struct config *config, const struct packet *packet, struct bucket *bucket, __u32 destination)
{
	start_handshake(bucket, packet, index_of(config, destination) | (is_crowded(packet) ? HANDSHAKE_HASHED : 0));
}

/* True if the packet of a new flow is not punted. Only then may counters and cursors change. */
inline_always int is_placed(const struct config *config, __u32 destination)
{
	return destination == HERE || (destination != UNPLACED && takes_new(config, destination));
}

/* Selects the backend node by a hash that is the same on all nodes. */
inline_always __u32 place_by_hash(const struct config *config, struct per_cpu *per_cpu, const struct table *table, const struct packet *packet)
{
	__u32 destination = maglev_slot(0);

	if (!(table->options & OPTION_AFFINITY) && is_refusing(config, table, destination)) {
		if (!is_remote(table) && !is_fallback(config, table, packet))
			return UNPLACED;
		destination = HERE;
	}
	destination = assign(config, table, packet, destination);
	if (is_crowded(packet) && !(table->options & OPTION_AFFINITY) && is_placed(config, destination))
		count(per_cpu, COUNT_CROWDED);
	return destination;
}

/* Selects the backend node by the local limit, the live request counts and the ring. */
inline_always __u32 place_by_load(const struct config *config, struct per_cpu *per_cpu, const struct table *table, const struct packet *packet)
{
	__u32 destination, *cursor;
	int standing = NOT_LIVE;

	next_stage(packet);
	next_stage(table);
	next_stage(config);
	if (table->ring.count == 0 || (table->limit == NO_LIMIT && !is_remote(table)))
		return assign(config, table, packet, HERE);
	if (!(table->options & OPTION_IGNORES_LOAD) && table->limit != NO_LIMIT && packet->client_member == HERE &&
	    !is_lease_expired(packet->now))
		standing = live_standing(config->self);
	if (table->limit != 0 && !is_remote(table) &&
	    (standing == NOT_LIVE ? active_local_flows(table, packet->now) < (__s32)table->limit : standing == AT_AVERAGE))
		return HERE;
	next_stage(packet);
	next_stage(table);
	if (packet->successor != HERE && !is_refusing(config, table, packet->successor)) {
		destination = assign(config, table, packet, packet->successor);
		if (is_placed(config, destination))
			count(per_cpu, COUNT_TO_SUCCESSOR);
		return destination;
	}
	cursor = cursor_of(packet, RING_CURSOR);
	if (standing != NOT_LIVE) {
		destination = choose_live();
		return destination == HERE && is_remote(table) ? UNPLACED : destination;
	}
	destination = assign(config, table, packet, slot_at(&table->ring, __sync_fetch_and_add(cursor, 1)));
	if (!is_placed(config, destination))
		__sync_fetch_and_add(cursor, -1);
	return destination;
}

/*
 * Selects the backend node for a new flow (see destination-choice.ts). If the packet will be punted, the counters and
 * the cursors are left for the worker to update.
 */
inline_always __u32 place(const struct config *config, struct per_cpu *per_cpu, const struct table *table,
			  const struct packet *packet)
{
	__u32 grace = table->options & (OPTION_AFFINITY | OPTION_SENDS_LOCAL_CLIENTS) ? LEASE_GRACE : 0;
	__u32 destination = HERE;

	if (is_lease_expired(packet->now - grace) && !is_remote(table)) {
		count(per_cpu, COUNT_LEASE_EXPIRED);
		return HERE;
	}
	next_stage(packet);
	if (is_crowded(packet) || (table->options & (OPTION_STATELESS | OPTION_AFFINITY)))
		return place_by_hash(config, per_cpu, table, packet);
	next_stage(table);
	if (table->fixed.count != 0)
		destination = slot_at(&table->fixed, __sync_fetch_and_add(cursor_of(packet, FIXED_CURSOR), 1));
	if (destination == HERE || !is_reachable(config, table, destination, packet->client_member) ||
	    is_refusing(config, table, destination))
		destination = place_by_load(config, per_cpu, table, packet);
	else if (destination == config->self)
		destination = HERE;
	if (table->fixed.count != 0 && !is_placed(config, destination))
		__sync_fetch_and_add(cursor_of(packet, FIXED_CURSOR), -1);
	return destination;
}

/* True if an unknown UDP flow may be a session that this host already serves, and may go on serving. */
inline_always int may_be_untracked(const struct config *config, const struct table *table, const struct packet *packet)
{
	__u32 ports = member_at(config, config->self)->size, port = bpf_ntohs(packet->key.service_port);

	return port >= ports >> 16 && port <= (ports & 0xffff) && !(packet->address_flags & ADDRESS_ANYCAST) &&
	       !(table->options & (OPTION_IS_REMOTE | OPTION_SENDS_LOCAL_CLIENTS | OPTION_AFFINITY)) &&
	       !is_refusing(config, table, HERE);
}

/* Like `place`, for any flow that gets an entry. */
inline_always __u32 choose_backend(const struct config *config, struct per_cpu *per_cpu, const struct packet *packet)
{
	const struct table *table = table_of(config, packet);
	int is_settled = is_udp(packet) && (packet->address_flags & ADDRESS_ANYCAST) && table->settled.count != 0;
	__u32 destination = HERE;

	if (is_settled && table->settled.at == 0)
		return UNPLACED;
	if (is_udp(packet) && may_be_untracked(config, table, packet))
		return HERE;
	/* Use the Maglev table, which is the same on all nodes, if another entry node may receive packets of a UDP flow. */
	if (is_udp(packet) && !(table->options & OPTION_STATELESS) &&
	    ((packet->address_flags & (ADDRESS_ANYCAST | ADDRESS_TAKEN_OVER)) || packet->now - shared.crowded + CLOCK_LAG < PRESSURE))
		destination = assign(config, table, packet, maglev_slot(is_settled));
	else if (!is_stateless(table, packet))
		destination = place(config, per_cpu, table, packet);
	return destination == HERE && is_remote(table) ? UNPLACED : destination;
}

#endif
