/* UDP flow tracking. Mirrors udp-flows.ts. */
#ifndef DPR_UDP_FLOWS_H
#define DPR_UDP_FLOWS_H

#include "backend-choice.h"

/* True if a UDP flow keeps its current backend node. */
inline_always int stays(const struct config *config, const struct table *table, const struct packet *packet, const struct flow *flow)
{
	const struct member *member = member_at(config, flow->destination);

	if (flow->destination == HERE) {
		if (packet->from_member || table->ring.count == 0)
			return 1;
		if (is_stateless(table, packet))
			return client_slot(table, &packet->key) == config->self;
		return !is_refusing(config, table, HERE);
	}
	if (packet->from_member || is_stateless(table, packet) || !forwards(config, flow))
		return 0;
	if (is_refusing(config, table, flow->destination) &&
	    (table->ring.count != 0 || !(is_remote(table) || is_refusing(config, table, HERE))))
		return 0;
	/*
	 * Keep a confirmed session or a QUIC connection on its backend node, because QUIC cannot change servers after
	 * the handshake. For UDP, `acknowledged` holds the QUIC connection ID length.
	 */
	return flow->state == STATE_LASTED || flow->acknowledged != 0 || (member->flags & MEMBER_ELIGIBLE) ||
	       (table->options & (OPTION_AFFINITY | OPTION_IS_REMOTE));
}

#define LONG_HEADER 0x80
/* Length of a QUIC long header through the ID length byte, and the known versions (RFC 9000, 15; RFC 9369, 3.1). */
#define QUIC_BYTES 6
#define QUIC_VERSION_1 1
#define QUIC_VERSION_2 0x6b3343cf

inline_always enum quic quic_form(void *context, enum hook hook, struct packet *packet)
{
	const __u8 *payload;
	__u32 version;

	if (packet->payload < QUIC_BYTES || !(payload = header_at(context, hook, packet, packet->payload_at & OFFSET_MASK, QUIC_BYTES)))
		return QUIC_NONE;
	if (!(payload[0] & LONG_HEADER))
		return QUIC_SHORT;
	version = (__u32)payload[1] << 24 | payload[2] << 16 | payload[3] << 8 | payload[4];
	return version == QUIC_VERSION_1 || version == QUIC_VERSION_2 ? QUIC_LONG : QUIC_NONE;
}

inline_always __u8 quic_time(const struct packet *packet)
{
	/* Set the low bit, because 0 means "never". */
	return packet->now >> QUIC_SHIFT | 1;
}

/* True if the packet's service port has had QUIC connections recently. */
inline_always int has_quic_connections(const struct packet *packet)
{
	__u8 latest = shared.quic[port_index(packet->key.service_port)];

	return latest != 0 && (__u8)(quic_time(packet) - latest) <= QUIC_PORT_LIFETIME;
}

/*
 * Updates a UDP flow for any packet after its first.
 * @returns true to punt, because the maps are full or the worker must learn the current QUIC connection ID
 */
inline_always int update_udp(struct packet *packet, const struct flow *flow, struct bucket *bucket)
{
	__u16 at = packet->now >> UNIT_SHIFT;
	struct flow opened = { .destination = flow->destination, .generation = flow->generation, .initial = flow->seen };

	if (flow->known) {
		int has_lasted = flow->state == STATE_LASTED;

		flow->known->seen = at;
		/*
		 * The event is also due if the due time seems more than one interval ahead. Such a time has wrapped
		 * around: it passed hours ago, while no daemon was running.
		 */
		if ((__u16)(flow->report - at - 1) < LASTED || !has_event_space() || is_lease_expired(packet->now))
			return 0;
		/*
		 * A flow is confirmed two seconds after its first packet. If that moment falls within the current time
		 * unit, leave the state unchanged, so that the next packet is reported as well.
		 */
		if (!has_lasted && at != flow->report)
			has_lasted = change_state(flow, STATE_LASTED);
		if (has_lasted)
			flow->known->report = at + LASTED;
		if (packet->quic == QUIC_SHORT && has_quic_connections(packet))
			return 1;
		emit_event(packet, flow, EVENT_PACKET);
		return 0;
	}
	/* The event ring is full, so retry with the next packet. */
	if (!has_event_space())
		return 0;
	/* The event's sequence field carries the flow's age, which is negative if this CPU's clock lags. */
	packet->sequence = packet->now - flow->seen;
	opened.state = (__s32)packet->sequence >= CONFIRMED ? STATE_LASTED : STATE_OPENED;
	opened.seen = packet->now;
	opened.report = opened.state == STATE_LASTED ? at + LASTED : (flow->seen + CONFIRMED) >> UNIT_SHIFT;
	note_opened(flow, packet->now, 1);
	note_known(bucket, packet->hash);
	if (!add_known(packet, &opened))
		return 1;
	if (packet->is_ipv6)
		emit_client_address(packet);
	emit_event(packet, &opened, EVENT_OPENED);
	flow->half_open->hash = 0;
	return 0;
}

/*
 * True if a QUIC packet must be punted (quic-ids.ts). The worker learns connection IDs from handshakes, and matches
 * them against packets of unknown flows on QUIC ports.
 */
inline_always int has_quic_update(const struct packet *packet, const struct flow *flow)
{
	/*
	 * Punt handshake packets on the backend node too. It must learn the connection ID, because a new entry node
	 * fetches the ID from the backend node after a failover.
	 */
	if (packet->quic == QUIC_LONG) {
		shared.quic[port_index(packet->key.service_port)] = quic_time(packet);
		return 1;
	}
	if (packet->quic != QUIC_SHORT || packet->from_member)
		return 0;
	/*
	 * During a VIP failover, punt packets of flows without a connection ID, because the IDs are still being synced.
	 * For UDP, `acknowledged` holds the connection ID length.
	 */
	if ((packet->address_flags & ADDRESS_TAKEN_OVER) && flow->acknowledged == 0)
		return 1;
	return !flow->what && has_quic_connections(packet);
}

inline_always int needs_quic_inspection(const struct table *table, const struct packet *packet, const struct flow *flow)
{
	/* Without a worker, a punted packet is served locally, which is wrong for the last two kinds of table. */
	return !(table->options & OPTION_STATELESS) && has_quic_update(packet, flow) &&
	       !((table->options & (OPTION_AFFINITY | OPTION_IS_REMOTE)) && is_worker_gone(packet->now));
}

/* Returns the verdict for a packet of a known UDP flow. */
inline_always enum verdict follow_udp(const struct config *config, struct per_cpu *per_cpu, struct packet *packet,
				      const struct flow *flow, struct bucket *bucket)
{
	const struct table *table = table_of(config, packet);

	if (needs_quic_inspection(table, packet, flow))
		return punt(per_cpu, PASS_QUIC);
	if (flow->what & KNOWN_WATCHED)
		return punt(per_cpu, PASS_WATCHED);
	if (!stays(config, table, packet, flow))
		return punt(per_cpu, PASS_STALE);
	if (update_udp(packet, flow, bucket))
		return punt(per_cpu, flow->known ? PASS_QUIC : PASS_NEWS);
	return verdict_for(config, per_cpu, packet, flow->destination);
}

/* Returns the verdict for the first packet of a UDP flow, or UNDECIDED if the flow needs a backend node. */
inline_always enum verdict begin_udp(const struct config *config, struct per_cpu *per_cpu, struct packet *packet)
{
	const struct flow none = {};

	/*
	 * Leave a new UDP flow to the tc hook. If both XDP and tc processed the first packet, the flow would seem to have
	 * two packets.
	 */
	if (packet->is_early)
		return TO_WORKER;
	if (needs_quic_inspection(table_of(config, packet), packet, &none))
		return punt(per_cpu, PASS_QUIC);
	if (!packet->is_ipv6 && is_no_client(packet->key.client))
		return punt(per_cpu, PASS_ODD);
	packet->opening = 0;
	return UNDECIDED;
}

#endif
