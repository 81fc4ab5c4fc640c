/* TCP flow tracking. Mirrors tcp-flows.ts. */
#ifndef DPR_TCP_FLOWS_H
#define DPR_TCP_FLOWS_H

#include "backend-choice.h"

inline_always int is_far(__u32 number, __u32 from)
{
	return number - from + STRAY_WINDOW > 2 * STRAY_WINDOW;
}

/*
 * True if the packet belongs to a newer connection that reuses the flow's client port, and whose earlier packets went to
 * another entry node. Without ECMP, only flows that are closed or unused since a failover are checked. Open local flows
 * never are, because the worker compares them with the kernel's sockets. See tcp-flows.ts.
 */
inline_always int is_stray(const struct packet *packet, const struct flow *flow)
{
	int is_open = flow->state == STATE_OPENED || flow->state == STATE_LASTED;

	if (!(packet->address_flags & ADDRESS_ANYCAST) || packet->from_member)
		return is_far(packet->sequence, flow->next) && flow->next != 0 && !(packet->tcp_flags & RST) && !is_syn(packet) &&
		       (is_over(flow->state) || (flow->destination != HERE && !(packet->address_flags & ADDRESS_HAS_ALIAS) &&
						 !(packet->tcp_flags & FIN) &&
						 /* `seen` is rounded down. */
						 (__s32)(flow->seen + (1 << UNIT_SHIFT) - packet->ours_since) < 0));
	if (is_open && flow->destination == HERE)
		return 0;
	if (is_syn(packet))
		return is_open && packet->sequence != flow->initial;
	/*
	 * This RST belongs to the current handshake: the client is resetting an old socket on the backend node, with
	 * the old sequence numbers.
	 */
	if (flow->state == STATE_HALF_OPEN && (packet->tcp_flags & (RST | ACK)) == RST)
		return 0;
	if (flow->next != 0 && is_far(packet->sequence, flow->next))
		return 1;
	return flow->acknowledged != 0 && (packet->tcp_flags & ACK) && is_far(packet->acknowledged, flow->acknowledged);
}

/* True if a SYN that matches a flow opens a new connection, false if it is a retransmission. See tcp-flows.ts. */
inline_always int opens_new_connection(const struct config *config, const struct table *table, const struct flow *flow,
				       const struct packet *packet)
{
	const struct member *member = member_at(config, flow->destination);

	if (packet->from_member && flow->destination != HERE)
		return 1;
	if (is_over(flow->state) || is_stray(packet, flow))
		return 1;
	if (flow->state == STATE_HALF_OPEN && flow->initial != 0 && flow->initial != packet->sequence)
		return 1;
	if (flow->destination == HERE)
		return 0;
	if (!is_member(member, flow) || (flow->initial == 0 && flow->next == 0 && (table->options & OPTION_AFFINITY)))
		return 1;
	/*
	 * In node-IP mode, keep the flow on a reachable backend node, because that node may have replied already. Only
	 * `move_handshake` can move such a flow safely. A synced half-open flow may have ended long ago, so the idle
	 * rule applies.
	 */
	if (flow->state == STATE_HALF_OPEN && !((member->flags & MEMBER_FORWARD) && is_relayed(packet)))
		return !(member->flags & MEMBER_ELIGIBLE);
	if (!(member->flags & MEMBER_FORWARD))
		return 1;
	/*
	 * Treat a new SYN on an idle flow as a new connection if the backend node accepts no new flows. The old
	 * connection may have ended unnoticed, and the backend server may have failed since.
	 */
	return !(member->flags & MEMBER_ELIGIBLE) && flow->initial != packet->sequence &&
	       ((__s32)(packet->now - flow->seen) >> UNIT_SHIFT) >= PORT_REUSE_IDLE;
}

/*
 * Moves a half-open flow to this node if its SYN is retransmitted and its backend node has failed. See `#move` in
 * tcp-flows.ts.
 * @returns 1 if the flow was moved, 0 if not, or the negated reason for punting the SYN
 */
inline_always int move_syn(const struct config *config, const struct table *table, const struct packet *packet,
			   const struct flow *flow, const struct bucket *bucket)
{
	if (packet->from_member || !repeat_handshake(bucket, packet))
		return 0;
	if (!flow->what || flow->state != STATE_HALF_OPEN || flow->initial != packet->sequence)
		return 0;
	if (!(is_relayed(packet) && flow->destination != HERE && !(table->options & OPTION_AFFINITY)) &&
	    !is_refusing(config, table, flow->destination))
		return 0;
	if (table->options & (OPTION_AFFINITY | OPTION_IS_REMOTE))
		return is_worker_gone(packet->now) ? 0 : -PASS_DESTINATION;
	if (!is_fallback(config, table, packet))
		return -PASS_DESTINATION;
	if (flow->destination == HERE)
		return 0;
	if (flow->known && !has_event_space())
		return -PASS_NEWS;
	return move_handshake(index_of(config, HERE)) != 0;
}

inline_always void note_acknowledged(const struct packet *packet, struct bucket *bucket, __u32 initial)
{
	if (!packet->from_member && !(packet->tcp_flags & (SYN | RST)))
		complete_handshake(bucket, packet, initial);
}

/*
 * Returns the verdict for a retransmitted SYN, or UNDECIDED if the SYN needs a backend node.
 * @param flow the entry with the same key, if there is one
 */
inline_always enum verdict follow_syn(const struct config *config, struct per_cpu *per_cpu, const struct table *table,
				      struct packet *packet, const struct flow *flow, const struct bucket *bucket)
{
	int moved = move_syn(config, table, packet, flow, bucket);

	if (moved < 0)
		return punt(per_cpu, moved == -PASS_NEWS ? PASS_NEWS : PASS_DESTINATION);
	if (!moved && flow->what && !opens_new_connection(config, table, flow, packet)) {
		if (flow->half_open) {
			flow->half_open->created = packet->now;
		} else {
			if (flow->state == STATE_HALF_OPEN)
				flow->known->initial = packet->sequence;
			flow->known->seen = packet->now >> UNIT_SHIFT;
		}
		return verdict_for(config, per_cpu, packet, flow->destination);
	}
	if (!packet->is_ipv6 && is_no_client(packet->key.client))
		return punt(per_cpu, PASS_ODD);
	if (!moved && flow->known && !has_event_space())
		return punt(per_cpu, PASS_NEWS);
	packet->opening = (moved ? OPENING_MOVED : 0) | (flow->what ? OPENING_REPLACES : 0);
	if (flow->what && flow->state == STATE_HALF_OPEN && flow->initial == packet->sequence)
		packet->opening |= OPENING_REPEATED;
	if (!moved && is_placed_by_hash(table, packet)) {
		__u32 slot = table->ring.count == 0 ? UNPLACED : client_slot(table, &packet->key);

		if (slot != UNPLACED && is_refusing(config, table, slot))
			return is_fallback(config, table, packet) ? UNDECIDED : punt(per_cpu, PASS_DESTINATION);
		if (slot != config->self) {
			/* The new flow is routed by hash, so the previous flow's entry must be removed. */
			if (flow->half_open)
				flow->half_open->hash = 0;
			return punt(per_cpu, PASS_STALE);
		}
	}
	return UNDECIDED;
}

/* Makes way for a new flow with the same key. Returns true if the old entry now holds the new flow. */
verified_once int replace_flow(__u32 destination)
{
	const struct packet *packet = this_packet();
	struct bucket *bucket = packet ? half_open_bucket(packet->hash) : NULL;
	struct flow flow = {}, fresh;

	if (!bucket)
		return 0;
	find_flow(packet, bucket, 1, &flow);
	if (flow.half_open)
		flow.half_open->hash = 0;
	if (!flow.known)
		return 0;
	if (flow.state == STATE_OPENED || flow.state == STATE_LASTED)
		add_active(&flow, -1);
	fresh = new_flow(config_of(packet), packet, destination);
	write_known(flow.known, &fresh, 0);
	emit_event(packet, &fresh, EVENT_SYN);
	return 1;
}

/* True if a FIN or RST has an out-of-window sequence number. The backend node ignores such a packet too. */
inline_always int is_blind(const struct packet *packet, const struct flow *flow)
{
	return flow->next != 0 && packet->sequence - flow->next + SEQUENCE_WINDOW > 2 * SEQUENCE_WINDOW;
}

/*
 * Returns the highest ACK number seen from the client. Packets can be reordered, and a RST to the client must use the
 * highest value.
 */
inline_always __u32 acknowledged_by(const struct packet *packet, const struct flow *flow)
{
	if (flow->acknowledged == 0 || (__s32)(packet->acknowledged - flow->acknowledged) > 0)
		return packet->acknowledged;
	return flow->acknowledged;
}

/*
 * Establishes a half-open flow on the first packet after its SYN. Returns true if the packet must be punted because the
 * maps are full.
 */
inline_always int open_flow(struct packet *packet, const struct flow *flow, struct bucket *bucket)
{
	struct flow opened = *flow;

	if ((packet->tcp_flags & RST) || ((packet->tcp_flags & FIN) && is_blind(packet, flow)))
		return 0;
	note_acknowledged(packet, bucket, flow->initial);
	opened.next = packet->sequence + packet->payload;
	opened.acknowledged = acknowledged_by(packet, flow);
	opened.state = packet->tcp_flags & FIN ? STATE_ENDED : STATE_OPENED;
	opened.seen = packet->now;
	opened.report = (packet->now >> UNIT_SHIFT) + (packet->tcp_flags & FIN ? REPORT_ENDED : LASTED);
	/* The event ring is full, so retry with the next packet. The flow must not time out before a worker is back. */
	if (!has_event_space()) {
		if (flow->half_open && is_worker_gone(packet->now))
			flow->half_open->created = packet->now;
		return 0;
	}
	note_opened(flow, packet->now, 0);
	note_known(bucket, packet->hash);
	if (flow->known)
		write_known(flow->known, &opened, flow->what & KNOWN_UDP);
	else if (!add_known(packet, &opened))
		return 1;
	if (opened.state == STATE_OPENED)
		add_active(&opened, 1);
	if (packet->is_ipv6)
		emit_client_address(packet);
	emit_event(packet, &opened, EVENT_OPENED);
	if (flow->half_open)
		flow->half_open->hash = 0;
	return 0;
}

/* True if a periodic event is due for this flow, so that the worker refreshes its idle timer. */
inline_always int is_report_due(const struct packet *packet, const struct flow *flow)
{
	__u16 due = flow->report, at = packet->now >> UNIT_SHIFT;

	if ((packet->address_flags & ADDRESS_LEFT) && flow->state == STATE_LASTED)
		due -= REPORT_LIVING - REPORT_PASSING;
	/*
	 * The event is also due if the due time seems more than one interval ahead. Such a time has wrapped around: it
	 * passed hours ago, while no daemon was running.
	 */
	return (__u16)(due - at - 1) >= REPORT_LIVING;
}

/* Updates an established TCP flow's state for a packet. Returns true if the packet must be punted. */
inline_always int update_tcp(const struct packet *packet, const struct flow *flow)
{
	int ends = packet->tcp_flags & (FIN | RST);
	struct known *known = flow->known;
	int was_over = is_over(flow->state);
	int is_event = 0;
	__u8 state = flow->state;
	__u32 next = packet->sequence + packet->payload;
	/* Data that is retransmitted or reordered after the FIN. */
	int is_repeated = state == STATE_ENDED && flow->next != 0 && (__s32)(next - flow->next) <= 0;

	if (ends) {
		if (is_blind(packet, flow))
			return 0;
		state = packet->tcp_flags & RST ? STATE_RESET : STATE_ENDED;
		is_event = state != flow->state;
	} else if (was_over && ((packet->payload > 0 && !is_repeated) || state == STATE_RESET)) {
		/*
		 * Reopen the flow, because the client is still sending. Otherwise a spoofed RST could evict a live
		 * flow.
		 */
		state = STATE_OPENED;
		is_event = 1;
	} else if (is_report_due(packet, flow) && has_event_space()) {
		/*
		 * A periodic event is skipped if the event ring is full. The packet is not punted, because it would be
		 * lost if no daemon is running.
		 */
		if (state == STATE_OPENED)
			state = STATE_LASTED;
		is_event = 1;
	}
	if (is_event) {
		if (!has_event_space() || (state != flow->state && !change_state(flow, state)))
			return 1;
		emit_event(packet, flow, EVENT_PACKET);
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
		/* The client has reset the connection, so it needs no RST from this node. */
		known->acknowledged = 0;
		if (flow->next == 0)
			known->next = next;
	}
	known->seen = packet->now >> UNIT_SHIFT;
	return 0;
}

/* Returns the verdict for a mid-stream packet of a known TCP flow. */
inline_always enum verdict follow_tcp(const struct config *config, struct per_cpu *per_cpu, struct packet *packet,
				      const struct flow *flow, struct bucket *bucket)
{
	packet->has_lasted = flow->state == STATE_LASTED;
	if (flow->what & KNOWN_WATCHED)
		return punt(per_cpu, PASS_WATCHED);
	if (flow->destination != HERE) {
		if (packet->from_member) {
			if (!is_lease_expired(packet->now))
				return punt(per_cpu, PASS_ODD);
			/* Without a daemon, a punted packet reaches the local stack, which would reset the connection. */
			return discard(per_cpu, COUNT_LOOP);
		}
		if (!forwards(config, flow))
			return punt(per_cpu, PASS_DESTINATION);
	}
	/*
	 * Punt the packet if the flow was closed or half-open when this node took over the VIP, because the entry may
	 * be stale (see flow-misses.ts). Node IPs are exempt, because they never fail over.
	 */
	if ((is_over(flow->state) || flow->state == STATE_HALF_OPEN) && !packet->from_member &&
	    !(packet->address_flags & ADDRESS_HAS_ALIAS) && (__s32)(flow->seen - packet->ours_since) < 0)
		return punt(per_cpu, PASS_STALE);
	if (is_stray(packet, flow))
		return punt(per_cpu, PASS_STALE);
	/* The client may have retransmitted its SYN through another anycast entry node (see flow-misses.ts). */
	if (flow->state == STATE_HALF_OPEN && (packet->address_flags & ADDRESS_ANYCAST) && !packet->from_member &&
	    (__s32)(packet->now - flow->seen) >= SYN_REPEATED && (flow->destination == HERE || !is_lease_expired(packet->now)))
		return punt(per_cpu, PASS_STALE);
	if ((flow->state == STATE_HALF_OPEN ? open_flow(packet, flow, bucket) : update_tcp(packet, flow)) &&
	    !is_worker_gone(packet->now))
		return punt(per_cpu, PASS_NEWS);
	return verdict_for(config, per_cpu, packet, flow->destination);
}

#endif
