/* The eBPF datapath's verdict for a packet to a VIP. See Bestavros et al. 1998, section 3. */
#ifndef DPR_RULES_H
#define DPR_RULES_H

#include "tcp-flows.h"
#include "udp-flows.h"

inline_always int decide(const struct config *config, struct per_cpu *per_cpu, const struct address *published,
			 struct packet *packet)
{
	__u32 number = table_of(config, &packet->key);
	const struct table *table = &config->tables[(number - 1) & (TABLES - 1)];
	int is_syn = (packet->tcp_flags & (SYN | ACK)) == SYN, is_udp = packet->key.protocol == IPPROTO_UDP;
	__u64 hash = flow_hash(&packet->key);
	struct bucket *bucket = half_open_bucket(hash);
	struct flow flow = {};

	if (number == 0)
		return punt(per_cpu, PASS_PROTOCOL);
	if (!bucket)
		return punt(per_cpu, PASS_ODD);
	packet->now = now(per_cpu);
	packet->from_member = opaque(packet->from_member, hash);
	find_flow(&packet->key, hash, bucket, is_syn || is_udp, packet->now, &flow);
	if (packet->is_ipv6 && (number & IPV6_APART) && !packet->from_member && (is_syn || !flow.what)) {
		if (!is_udp || table->stateless || (__s32)(shared.lease - packet->now) >= 0)
			return punt(per_cpu, PASS_DESTINATION);
		/* Without a daemon, a punted UDP flow would be served here too, but the next daemon would not know it. */
		packet->from_member = 1;
	}
	if (is_stateless(table, published) && !packet->from_member && !flow.what) {
		__u32 destination;
		if (!packet->is_ipv6 && is_no_client(packet->key.client))
			return punt(per_cpu, PASS_ODD);
		if (table->ring_slots == 0)
			return TO_STACK;
		if (!is_udp)
			note_acknowledged(packet, hash, packet->sequence - 1);
		destination = client_slot(config, table, &packet->key);
		if (destination != config->self && !(is_syn && is_refusing(config, table, destination))) {
			if (!(config->members[destination & (MEMBERS - 1)].flags & MEMBER_FORWARD))
				return punt(per_cpu, PASS_DESTINATION);
			if (is_syn) {
				repeat_handshake(HANDSHAKE(&packet->key, hash, packet->sequence), packet->now);
				note_placed(config, packet, hash, destination);
			}
			if (is_syn || is_udp)
				count_sent(per_cpu, hash, packet->sequence);
			return verdict_for(config, per_cpu, packet, destination);
		}
		if (!is_syn && !is_udp)
			return TO_STACK;
	}
	if (is_udp) {
		/*
		 * Leave a new UDP flow to the tc hook. If both XDP and tc processed the first packet, the flow would
		 * seem to have two packets.
		 */
		if (packet->is_early && !flow.what)
			return TO_WORKER;
		if (!table->stateless && needs_quic_inspection(published, packet, &flow))
			return punt(per_cpu, PASS_QUIC);
		return decide_udp(config, per_cpu, table, number - 1, published, packet, &flow, bucket, hash);
	}
	if (is_syn)
		return decide_syn(config, per_cpu, table, number - 1, published, packet, &flow, bucket, hash);
	return decide_known(config, per_cpu, published, packet, &flow, bucket, hash);
}

#endif
