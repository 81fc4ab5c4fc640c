/*
 * What becomes of a packet: the rules of tcp-flows.ts, udp-flows.ts and destination-choice.ts. Bestavros et al. 1998, section 3.
 */
#ifndef DPR_RULES_H
#define DPR_RULES_H

#include <stddef.h>
#include "account.h"
#include "handshakes.h"
#include "image.h"
#include "known.h"
#include "live-choice.h"
#include "openings.h"

/*
 * What is known of a flow. The tables are large, and a place in them is in no cache mostly: so a SYN looks there only if there may be
 * something.
 */
inline_always void find_flow(const struct flow_key *key, __u64 hash, struct bucket *bucket, int is_syn, __u32 at,
			     struct flow *flow)
{
	struct places *places = is_syn && !may_be_known(bucket, hash) ? NULL : places_of(hash);
	struct known *known = places ? find_known(places, key, hash) : NULL;
	struct opening *opening;

	if (!known && may_be_known(bucket, hash))
		known = bpf_map_lookup_elem(&flows, key);
	if (known)
		read_known(known, at, flow);
	if (flow->what)
		return;
	opening = find_opening(bucket, hash, at);
	if (opening)
		read_opening(opening, flow);
}

/* Whether a flow's destination takes its packets. */
inline_always int forwards(const struct image *image, const struct flow *flow)
{
	const struct member *member = &image->members[flow->destination & (MEMBERS - 1)];

	return (member->flags & MEMBER_FORWARD) && is_member(member, flow);
}

inline_always int towards(const struct image *image, struct lane *lane, struct packet *packet, __u32 destination)
{
	if (destination == HERE || destination == image->self)
		return TO_STACK;
	if (image->members[destination & (MEMBERS - 1)].mode == MODE_NONE)
		return pass(lane, PASS_DESTINATION);
	packet->destination = destination;
	return TO_MEMBER;
}

inline_always __u32 index_of(const struct image *image, __u32 destination)
{
	return (destination == HERE ? image->self : destination) & (MEMBERS - 1);
}

/* Whether a member is alive but has no working server for the table's services, or is ejected. */
inline_always int is_refusing(const struct image *image, const struct table *table, __u32 destination)
{
	__u32 index = index_of(image, destination);

	return table->refusing[index / 64] >> (index & 63) & 1;
}

/* Node-IP mode: replies pass through this node. */
inline_always int is_relayed(const struct address *published)
{
	return published->flags & ADDRESS_HAS_INNER;
}

/* Whether redirected flows get no entries. In node-IP mode they always do: only an entry authorizes a reply. */
inline_always int is_stateless(const struct table *table, const struct address *published)
{
	return table->stateless && !is_relayed(published);
}

/* Whether this node takes the flows that another backend node fails to serve. If not, the worker picks a backend node. */
inline_always int is_fallback(const struct image *image, const struct table *table, const struct packet *packet)
{
	return (__s32)(shared.lease - packet->now) < 0 ||
	       ((image->members[index_of(image, HERE)].flags & MEMBER_ELIGIBLE) && !is_refusing(image, table, HERE));
}

/*
 * The paper's decision, at the moment the request arrives; see destination-choice.ts. Where the worker has to decide again, it
 * counts, and takes the ring's slot.
 */
inline_always __u32 place(const struct image *image, struct lane *lane, const struct table *table, __u32 number,
			  const struct address *published, const struct packet *packet)
{
	int is_crowded = packet->now - shared.crowded + CLOCK_LAG < CROWDED;
	__u32 destination, *cursor;
	int standing;

	if ((__s32)(shared.lease - packet->now) < 0) {
		count(lane, COUNT_LEASE_EXPIRED);
		return HERE;
	}
	if (is_crowded || table->stateless) {
		destination = stable_slot(image, table, &packet->key);
		if (is_refusing(image, table, destination)) {
			if (!is_fallback(image, table, packet))
				return UNPLACED;
			destination = HERE;
		}
		if (destination == image->self)
			destination = HERE;
		if (is_crowded && (destination == HERE || takes_new(image, destination)))
			count(lane, COUNT_CROWDED);
		return destination;
	}
	if (table->ring_slots == 0 || table->limit == NO_LIMIT)
		return HERE;
	standing = live_standing();
	if (table->limit != 0 &&
	    (standing == NOT_LIVE ? active_here(table, packet->now) < (__s32)table->limit : standing == AT_AVERAGE))
		return HERE;
	if (published->successor != HERE) {
		if (takes_new(image, published->successor))
			count(lane, COUNT_TO_SUCCESSOR);
		return published->successor;
	}
	if (standing != NOT_LIVE) {
		destination = choose_live(number, packet->key.protocol == IPPROTO_UDP);
		if (destination < UNPLACED)
			count_redirected(destination, who_is(&packet->key), packet->key.protocol == IPPROTO_UDP);
		return destination;
	}
	cursor = &shared.cursors[number & (TABLES - 1)];
	destination = slot_at(image, table->ring_at, table->ring_slots, __sync_fetch_and_add(cursor, 1));
	if (destination == image->self)
		return HERE;
	if (!takes_new(image, destination))
		__sync_fetch_and_add(cursor, -1);
	return destination;
}

inline_always int is_far(__u32 number, __u32 from)
{
	return number - from + STRAY_WINDOW > 2 * STRAY_WINDOW;
}

/*
 * Whether a packet is of a later connection from the same port, which routers have sent past this host until now. What is open
 * here the kernel's sockets tell. See tcp-flows.ts.
 */
inline_always int is_stray(const struct address *published, const struct packet *packet, const struct flow *flow)
{
	int is_open = flow->state == STATE_OPENED || flow->state == STATE_LASTED;

	if (!(published->flags & ADDRESS_ANYCAST) || packet->from_member || (is_open && flow->destination == HERE))
		return 0;
	if ((packet->tcp_flags & (SYN | ACK)) == SYN)
		return is_open && packet->sequence != flow->initial;
	/* The client denies a socket from before. */
	if (flow->state == STATE_OPENING && (packet->tcp_flags & (RST | ACK)) == RST)
		return 0;
	if (flow->next != 0 && is_far(packet->sequence, flow->next))
		return 1;
	return flow->acknowledged != 0 && (packet->tcp_flags & ACK) && is_far(packet->acknowledged, flow->acknowledged);
}

/* Whether a SYN that meets a flow opens a new one instead of repeating the old; see tcp-flows.ts. */
inline_always int starts_anew(const struct image *image, const struct address *published, const struct flow *flow,
			      const struct packet *packet)
{
	const struct member *member = &image->members[flow->destination & (MEMBERS - 1)];

	if (packet->from_member && flow->destination != HERE)
		return 1;
	if (is_stray(published, packet, flow))
		return 1;
	if (is_over(flow->state))
		return 1;
	if (flow->state == STATE_OPENING && flow->initial != 0 && flow->initial != packet->sequence)
		return 1;
	if (flow->destination == HERE)
		return 0;
	if (!is_member(member, flow))
		return 1;
	/* In node-IP mode, only `move_handshake` takes a flow from a member that may have replied. */
	if (flow->state == STATE_OPENING)
		return !(member->flags & (is_relayed(published) ? MEMBER_ELIGIBLE | MEMBER_FORWARD : MEMBER_ELIGIBLE));
	if (!(member->flags & MEMBER_FORWARD))
		return 1;
	/* Its end may have passed unseen, and its server be dead since. */
	return !(member->flags & MEMBER_ELIGIBLE) && flow->initial != 0 && flow->initial != packet->sequence &&
	       ((__s32)(packet->now - flow->seen) >> UNIT_SHIFT) >= SILENT;
}

/*
 * Moves a half-open flow to this node if its SYN is retransmitted and its backend node has failed; see `#move` in tcp-flows.ts.
 * @returns 1: moved; 0: not moved; less than 0: the reason for punting the SYN
 */
inline_always int move_syn(const struct image *image, const struct table *table, const struct address *published,
			   const struct packet *packet, const struct flow *flow, __u64 hash)
{
	if (packet->from_member || !repeat_handshake(HANDSHAKE(&packet->key, hash, packet->sequence), packet->now))
		return 0;
	if (!flow->what || flow->state != STATE_OPENING || flow->initial != packet->sequence)
		return 0;
	if (!(is_relayed(published) && flow->destination != HERE) && !is_refusing(image, table, flow->destination))
		return 0;
	if (!is_fallback(image, table, packet))
		return -PASS_DESTINATION;
	if (flow->destination == HERE)
		return 0;
	if (flow->known && !is_heard())
		return -PASS_NEWS;
	return move_handshake(HANDSHAKE(&packet->key, hash, packet->sequence), index_of(image, HERE), packet->now) != 0;
}

inline_always void note_placed(const struct image *image, const struct packet *packet, __u64 hash, __u32 destination)
{
	__u32 member = index_of(image, destination);

	if (start_handshake(handshake_id(hash, packet->sequence), member, packet->now))
		count_handshake(who_is(&packet->key), where_is(&packet->key), member, HANDSHAKES_STARTED);
}

inline_always void note_acknowledged(const struct packet *packet, __u64 hash, __u32 initial)
{
	if (!packet->from_member && !(packet->tcp_flags & (SYN | RST)))
		complete_handshake(HANDSHAKE(&packet->key, hash, initial), packet->now);
}

inline_always int decide_syn(const struct image *image, struct lane *lane, const struct table *table, __u32 number,
			     const struct address *published, struct packet *packet, struct flow *flow,
			     struct bucket *bucket, __u64 hash)
{
	/* A SYN whose first destination may not serve any more was counted before. */
	int is_new = opaque(!flow->what || flow->state != STATE_OPENING || flow->initial != packet->sequence, hash);
	struct flow fresh = {
		.destination = HERE,
		.state = STATE_OPENING,
		.initial = packet->sequence,
		.next = packet->sequence + 1,
		.seen = packet->now,
		.report = packet->now >> SPAN_SHIFT,
	};
	int moved = move_syn(image, table, published, packet, flow, hash);

	if (moved < 0)
		return pass(lane, moved == -PASS_NEWS ? PASS_NEWS : PASS_DESTINATION);
	if (!moved && flow->what && !starts_anew(image, published, flow, packet)) {
		if (flow->opening) {
			flow->opening->created = packet->now;
		} else {
			if (flow->state == STATE_OPENING)
				flow->known->initial = packet->sequence;
			flow->known->seen = packet->now >> UNIT_SHIFT;
		}
		return towards(image, lane, packet, flow->destination);
	}
	if (!packet->is_ipv6 && is_no_client(packet->key.client))
		return pass(lane, PASS_ODD);
	if (!moved && flow->known && !is_heard())
		return pass(lane, PASS_NEWS);
	if (packet->from_member) {
		if (is_new)
			count(lane, COUNT_FLOWS_RECEIVED);
	} else if (!moved) {
		__u32 destination = HERE;

		if (!is_stateless(table, published)) {
			destination = place(image, lane, table, number, published, packet);
		} else if (table->ring_slots != 0) {
			__u32 slot = client_slot(image, table, &packet->key);

			if (is_refusing(image, table, slot)) {
				if (!is_fallback(image, table, packet))
					destination = UNPLACED;
			} else if (slot != image->self) {
				/* The new flow goes by its slot, so the entry of the previous flow has to be removed. */
				if (flow->opening)
					flow->opening->hash = 0;
				return pass(lane, PASS_STALE);
			}
		}
		if (destination != HERE) {
			if (destination == UNPLACED || !takes_new(image, destination))
				return pass(lane, PASS_DESTINATION);
			fresh.destination = destination;
			fresh.generation = image->members[destination & (MEMBERS - 1)].generation;
		}
		if (is_new)
			count(lane, destination == HERE ? COUNT_FLOWS_HERE : COUNT_FLOWS_SENT);
		note_placed(image, packet, hash, destination);
	}
	if (flow->known) {
		if (flow->state == STATE_OPENED || flow->state == STATE_LASTED)
			add_active(flow, -1);
		write_known(flow->known, &fresh, flow->what & KNOWN_UDP);
		tell(packet, &fresh, NEWS_SYN);
	} else {
		if (flow->opening)
			flow->opening->hash = 0;
		put_opening(bucket, hash, &fresh);
	}
	note_opening(packet->now, fresh.destination == HERE, 0);
	return towards(image, lane, packet, fresh.destination);
}

/* Whether a FIN or RST is not what the client would send: its destination ignores it, too. */
inline_always int is_blind(const struct packet *packet, const struct flow *flow)
{
	return flow->next != 0 && packet->sequence - flow->next + SEQUENCE_WINDOW > 2 * SEQUENCE_WINDOW;
}

/* Packets overtake each other, and a RST must bear the latest. */
inline_always __u32 acknowledged_by(const struct packet *packet, const struct flow *flow)
{
	if (flow->acknowledged == 0 || (__s32)(packet->acknowledged - flow->acknowledged) > 0)
		return packet->acknowledged;
	return flow->acknowledged;
}

/* The handshake's last ACK, or what else follows a SYN. @returns whether the worker has to make room for the flow */
inline_always int open_flow(const struct packet *packet, const struct flow *flow, struct bucket *bucket, __u64 hash)
{
	struct flow opened = *flow;

	if ((packet->tcp_flags & RST) || ((packet->tcp_flags & FIN) && is_blind(packet, flow)))
		return 0;
	note_acknowledged(packet, hash, flow->initial);
	opened.next = packet->sequence + packet->payload;
	opened.acknowledged = acknowledged_by(packet, flow);
	opened.state = packet->tcp_flags & FIN ? STATE_ENDED : STATE_OPENED;
	opened.seen = packet->now;
	opened.report = (packet->now >> UNIT_SHIFT) + (packet->tcp_flags & FIN ? REPORT_ENDED : LASTED);
	/* Then with the next packet. */
	if (!is_heard())
		return 0;
	note_opened(flow, packet->now, 0);
	note_known(bucket, hash);
	if (flow->known)
		write_known(flow->known, &opened, flow->what & KNOWN_UDP);
	else if (!add_known(&packet->key, hash, &opened))
		return 1;
	if (opened.state == STATE_OPENED)
		add_active(&opened, 1);
	if (packet->is_ipv6)
		tell_client(packet);
	tell(packet, &opened, NEWS_OPENED);
	if (flow->opening)
		flow->opening->hash = 0;
	return 0;
}

/* Whether the worker is to hear of a packet that changes nothing. */
inline_always int is_report_due(const struct address *published, const struct packet *packet, const struct flow *flow)
{
	__u16 due = flow->report, at = packet->now >> UNIT_SHIFT;

	if ((published->flags & ADDRESS_LEFT) && flow->state == STATE_LASTED)
		due -= REPORT_LIVING - REPORT_PASSING;
	/* None is due later than that: it has been due for hours, and no daemon was there to hear of it. */
	return (__u16)(due - at - 1) >= REPORT_LIVING;
}

/* What a packet of a flow that was open makes of it. @returns whether the worker has to see the packet itself */
inline_always int follow(const struct address *published, const struct packet *packet, const struct flow *flow)
{
	int ends = packet->tcp_flags & (FIN | RST);
	struct known *known = flow->known;
	int was_over = is_over(flow->state);
	int is_news = 0;
	__u8 state = flow->state;
	__u32 next = packet->sequence + packet->payload;
	/* After a FIN, or overtaken by it. */
	int is_repeated = state == STATE_ENDED && flow->next != 0 && (__s32)(next - flow->next) <= 0;

	if (ends) {
		if (is_blind(packet, flow))
			return 0;
		state = packet->tcp_flags & RST ? STATE_RESET : STATE_ENDED;
		is_news = state != flow->state;
	} else if (was_over && ((packet->payload > 0 && !is_repeated) || state == STATE_RESET)) {
		/* It was not the end: a blind RST must not unseat a flow. */
		state = STATE_OPENED;
		is_news = 1;
	} else if (is_report_due(published, packet, flow) && is_heard()) {
		/* It can wait: without a daemon the packet would be lost here. */
		if (state == STATE_OPENED)
			state = STATE_LASTED;
		is_news = 1;
	}
	if (is_news) {
		if (!is_heard() || (state != flow->state && !change_state(flow, state)))
			return 1;
		tell(packet, flow, NEWS_PACKET);
		known->report = (packet->now >> UNIT_SHIFT) + (state == STATE_LASTED ? REPORT_LIVING :
							       state == flow->state  ? REPORT_ENDED :
										       LASTED);
		if (was_over != is_over(state))
			add_active(flow, was_over ? 1 : -1);
	}
	if (!(packet->tcp_flags & RST)) {
		if (!is_repeated)
			known->next = next;
		known->acknowledged = acknowledged_by(packet, flow);
	} else {
		/* Its own RST needs no other. */
		known->acknowledged = 0;
		if (flow->next == 0)
			known->next = next;
	}
	known->seen = packet->now >> UNIT_SHIFT;
	return 0;
}

/* What becomes of a packet from the middle of a flow. */
inline_always int decide_known(const struct image *image, struct lane *lane, const struct address *published,
			       struct packet *packet, const struct flow *flow, struct bucket *bucket, __u64 hash)
{
	if (!flow->what)
		return pass(lane, PASS_UNKNOWN);
	if (flow->what & KNOWN_WATCHED)
		return pass(lane, PASS_WATCHED);
	if (flow->destination != HERE) {
		if (packet->from_member)
			return pass(lane, PASS_ODD);
		if (!forwards(image, flow))
			return pass(lane, PASS_DESTINATION);
	}
	/* It was over, or being opened, when this host took the address over: see orphans.ts. Its own one it always had. */
	if ((is_over(flow->state) || flow->state == STATE_OPENING) && !packet->from_member &&
	    !(published->flags & ADDRESS_HAS_INNER) && (__s32)(flow->seen - published->ours_since) < 0)
		return pass(lane, PASS_STALE);
	if (is_stray(published, packet, flow))
		return pass(lane, PASS_STALE);
	if (flow->state == STATE_OPENING ? open_flow(packet, flow, bucket, hash) : follow(published, packet, flow))
		return pass(lane, PASS_NEWS);
	return towards(image, lane, packet, flow->destination);
}

/* Whether a flow of UDP goes on where it went before. */
inline_always int stays(const struct image *image, const struct table *table, const struct address *published,
			const struct packet *packet, const struct flow *flow)
{
	const struct member *member = &image->members[flow->destination & (MEMBERS - 1)];

	if (flow->destination == HERE) {
		if (packet->from_member || table->ring_slots == 0)
			return 1;
		if (is_stateless(table, published))
			return client_slot(image, table, &packet->key) == image->self;
		return !is_refusing(image, table, HERE);
	}
	if (packet->from_member || is_stateless(table, published) || !forwards(image, flow))
		return 0;
	if (table->ring_slots != 0 && is_refusing(image, table, flow->destination))
		return 0;
	/* A handshake of QUIC that the client has answered goes on there, or nowhere: see `struct known` for what says so. */
	return flow->state == STATE_LASTED || flow->acknowledged != 0 || (member->flags & MEMBER_ELIGIBLE);
}

inline_always __u8 quic_time(const struct packet *packet)
{
	/* 0 is for never. */
	return packet->now >> QUIC_SHIFT | 1;
}

/* Whether there are connections of QUIC at its port. */
inline_always int is_quic_spoken(const struct packet *packet)
{
	__u8 latest = shared.quic[port_index(packet->key.published_port)];

	return latest != 0 && (__u8)(quic_time(packet) - latest) <= QUIC_SPOKEN;
}

/*
 * A packet of a flow of UDP that is not the first.
 * @returns whether the worker has to see it: to make room for the flow, or to learn what its client calls the connection by now
 */
inline_always int follow_udp(struct packet *packet, const struct flow *flow, struct bucket *bucket, __u64 hash)
{
	__u16 at = packet->now >> UNIT_SHIFT;
	struct flow opened = { .destination = flow->destination, .generation = flow->generation };

	if (flow->known) {
		int has_lasted = flow->state == STATE_LASTED;

		flow->known->seen = at;
		/* None is due later than that: it has been due for hours, and no daemon was there to hear of it. */
		if ((__u16)(flow->report - at - 1) < LASTED || !is_heard() || (__s32)(shared.lease - packet->now) < 0)
			return 0;
		/* Two seconds may end within the unit: then the next packet is told as well. */
		if (!has_lasted && at != flow->report)
			has_lasted = change_state(flow, STATE_LASTED);
		if (has_lasted)
			flow->known->report = at + LASTED;
		if (packet->quic == QUIC_SHORT && is_quic_spoken(packet))
			return 1;
		tell(packet, flow, NEWS_PACKET);
		return 0;
	}
	/* Then with the next packet. */
	if (!is_heard())
		return 0;
	/* The worker hears for how long the flow has been there. */
	packet->sequence = packet->now - flow->seen;
	opened.state = packet->sequence >= CONFIRMED ? STATE_LASTED : STATE_OPENED;
	opened.seen = packet->now;
	opened.report = opened.state == STATE_LASTED ? at + LASTED : (flow->seen + CONFIRMED) >> UNIT_SHIFT;
	note_opened(flow, packet->now, 1);
	note_known(bucket, hash);
	if (!add_known(&packet->key, hash, &opened))
		return 1;
	if (packet->is_ipv6)
		tell_client(packet);
	tell(packet, &opened, NEWS_OPENED);
	flow->opening->hash = 0;
	return 0;
}

/* The first packet of a flow of UDP is remembered as a SYN is: most questions are answered, and that is all. */
inline_always int decide_udp(const struct image *image, struct lane *lane, const struct table *table, __u32 number,
			     const struct address *published, struct packet *packet, const struct flow *flow,
			     struct bucket *bucket, __u64 hash)
{
	struct flow fresh = {
		.destination = HERE,
		.state = STATE_OPENING,
		.seen = packet->now,
		.report = packet->now >> SPAN_SHIFT,
	};

	if (flow->what & KNOWN_WATCHED)
		return pass(lane, PASS_WATCHED);
	if (flow->what) {
		if (!stays(image, table, published, packet, flow))
			return pass(lane, PASS_STALE);
		if (follow_udp(packet, flow, bucket, hash))
			return pass(lane, flow->known ? PASS_QUIC : PASS_NEWS);
		return towards(image, lane, packet, flow->destination);
	}
	if (!packet->is_ipv6 && is_no_client(packet->key.client))
		return pass(lane, PASS_ODD);
	if (packet->from_member) {
		count(lane, COUNT_FLOWS_RECEIVED);
	} else {
		__u32 destination = HERE;
		if ((published->flags & ADDRESS_ANYCAST) && table->is_settling)
			return pass(lane, PASS_DESTINATION);
		/* Another host may get the next packet, or have had the one before: it finds the same place without asking. */
		if (!table->stateless && ((published->flags & (ADDRESS_ANYCAST | ADDRESS_TAKEN_OVER)) ||
					  packet->now - shared.crowded + CLOCK_LAG < PRESSURE))
			destination = stable_slot(image, table, &packet->key);
		else if (!is_stateless(table, published))
			destination = place(image, lane, table, number, published, packet);
		if (destination != HERE && destination != image->self) {
			if (destination == UNPLACED || !takes_new(image, destination))
				return pass(lane, PASS_DESTINATION);
			fresh.destination = destination;
			fresh.generation = image->members[destination & (MEMBERS - 1)].generation;
			if (is_relayed(published))
				note_placed(image, packet, hash, destination);
		}
		count(lane, fresh.destination == HERE ? COUNT_FLOWS_HERE : COUNT_FLOWS_SENT);
	}
	put_opening(bucket, hash, &fresh);
	note_opening(packet->now, fresh.destination == HERE, 1);
	return towards(image, lane, packet, fresh.destination);
}

/*
 * Whether the worker has to see a datagram of QUIC (quic-ids.ts): handshakes, from which it learns connection ids, and what no
 * flow is known of at a port where there are connections, since it may bear such an id.
 */
inline_always int is_for_ids(const struct address *published, const struct packet *packet, const struct flow *flow)
{
	/* At the host that serves the connection, too: whoever passes its packets on may die, and the next one asks for the id. */
	if (packet->quic == QUIC_LONG) {
		shared.quic[port_index(packet->key.published_port)] = quic_time(packet);
		return 1;
	}
	if (packet->quic != QUIC_SHORT || packet->from_member)
		return 0;
	/* The ids of its connections are still on their way here. Where TCP has what was acknowledged is the length of an id. */
	if ((published->flags & ADDRESS_TAKEN_OVER) && flow->acknowledged == 0)
		return 1;
	return !flow->what && is_quic_spoken(packet);
}

inline_always int decide(const struct image *image, struct lane *lane, const struct address *published,
			 struct packet *packet)
{
	__u32 number = table_of(image, &packet->key);
	const struct table *table = &image->tables[(number - 1) & (TABLES - 1)];
	int is_syn = (packet->tcp_flags & (SYN | ACK)) == SYN, is_udp = packet->key.protocol == IPPROTO_UDP;
	__u64 hash = opening_hash(&packet->key);
	struct bucket *bucket = opening_bucket(hash);
	struct flow flow = {};

	if (number == 0)
		return pass(lane, PASS_PROTOCOL);
	if (!bucket)
		return pass(lane, PASS_ODD);
	packet->now = now(lane);
	packet->from_member = opaque(packet->from_member, hash);
	find_flow(&packet->key, hash, bucket, is_syn || is_udp, packet->now, &flow);
	if (packet->is_ipv6 && (number & IPV6_APART) && !packet->from_member && (is_syn || !flow.what))
		return pass(lane, PASS_DESTINATION);
	if (is_stateless(table, published) && !packet->from_member && !flow.what) {
		__u32 destination;
		if (!packet->is_ipv6 && is_no_client(packet->key.client))
			return pass(lane, PASS_ODD);
		if (table->ring_slots == 0)
			return TO_STACK;
		if (!is_udp)
			note_acknowledged(packet, hash, packet->sequence - 1);
		destination = client_slot(image, table, &packet->key);
		if (destination != image->self && !(is_syn && is_refusing(image, table, destination))) {
			if (!(image->members[destination & (MEMBERS - 1)].flags & MEMBER_FORWARD))
				return pass(lane, PASS_DESTINATION);
			if (is_syn) {
				repeat_handshake(HANDSHAKE(&packet->key, hash, packet->sequence), packet->now);
				note_placed(image, packet, hash, destination);
			}
			if (is_syn || is_udp)
				count_sent(lane, hash, packet->sequence);
			return towards(image, lane, packet, destination);
		}
		if (!is_syn && !is_udp)
			return TO_STACK;
	}
	if (is_udp) {
		/* Seen twice, its first packet would be taken for two. */
		if (packet->is_early && !flow.what)
			return TO_WORKER;
		if (!table->stateless && is_for_ids(published, packet, &flow))
			return pass(lane, PASS_QUIC);
		return decide_udp(image, lane, table, number - 1, published, packet, &flow, bucket, hash);
	}
	if (is_syn)
		return decide_syn(image, lane, table, number - 1, published, packet, &flow, bucket, hash);
	return decide_known(image, lane, published, packet, &flow, bucket, hash);
}

#endif
