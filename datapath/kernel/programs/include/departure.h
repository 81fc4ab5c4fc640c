/*
 * Egress half of transparent delivery (docs/design/delivery.md): restores the alias address and the client port in
 * replies, and observes the host's answers to sampled packets and probes.
 */
#ifndef DPR_DEPARTURE_H
#define DPR_DEPARTURE_H

#include "delivery.h"

/* Reverses the NAT in an outgoing ICMP error that quotes a client's packet. Returns true if the error must be dropped. */
inline_always int depart_error(struct __sk_buff *skb, struct delivery *d, struct packet *error)
{
	struct packet *quoted = parse_quoted(skb, error, REQUEST);
	const struct translation *entry;
	__u8 seen;
	__u64 key;

	if (!quoted)
		return 0;
	key = client_key(quoted, quoted->key.client_port);
	/* A UDP probe has TTL 1, so "time exceeded" means that it would have been forwarded to a container. */
	seen = error->icmp_type == (error->is_ipv6 ? ICMPV6_TIME_EXCEEDED : ICMP_TIME_EXCEEDED) ? SEEN_ANSWERED : SEEN_REFUSED;
	if (observe_probe(d, key, seen))
		return 1;
	find_service(quoted);
	find_target_service(d, quoted);
	if (!quoted->has_service)
		return 0;
	observe_sample(d, quoted->service.slot, quoted->is_ipv6, key, seen);
	entry = find_main(d, key, protocol_bit(quoted));
	if (!entry || !is_entry_at(d, quoted, entry))
		return 0;
	error->alias = entry->flags & NAT_ALIAS ? entry->destination : 0;
	return set_client_port(skb, error, quoted, entry->other_port) != 0 ||
	       set_server_port(skb, error, quoted, quoted->target, quoted->key.service_port) != 0 ||
	       (error->alias != 0 && (rewrite_server(skb, 1, error->alias) != 0 || rewrite_server(skb, 0, error->alias) != 0));
}

/* Like `depart`, for an ICMP error or a later fragment. */
verified_once int depart_without_ports(struct __sk_buff *skb)
{
	struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	const struct datagram *first;

	if (!d || !packet || is_from_raw_socket(skb))
		return 0;
	if (packet->content == ICMP_ERROR)
		return depart_error(skb, d, packet);
	first = is_own(d, packet) || is_anchor(packet->server) ? find_datagram(d, packet) : NULL;
	if (!first || first->alias == 0)
		return 0;
	packet->alias = first->alias;
	return rewrite_server(skb, 0, packet->alias) != 0;
}

/*
 * Updates and returns the NAT entry for a packet that the local server sends from the node IP or an anchor. Returns
 * NULL if the packet needs no translation.
 */
inline_always const struct translation *follow_server(struct delivery *d, const struct packet *packet, __u64 key)
{
	struct translation *entry = find_main(d, key, protocol_bit(packet));

	if (entry && !is_entry_at(d, packet, entry))
		return NULL;
	read_clock(d);
	if (is_udp(packet)) {
		if (!entry || !is_live(d, entry)) {
			if (!is_own(d, packet))
				return NULL;
			d->outbound_at = d->now;
			add_translation(key, packet->server, packet->key.client_port, NAT_UDP | NAT_OUTBOUND, 0);
			return NULL;
		}
		if (entry->flags & NAT_OUTBOUND)
			d->outbound_at = d->now;
	}
	if (!entry)
		return NULL;
	if (packet->tcp_flags & SYN) {
		/*
		 * The entry is left from an earlier connection, so remove it. This happens if the client's SYN did not
		 * pass through `deliver`.
		 */
		if (is_closed(entry) || idle_seconds(d, entry) >= HALF_OPEN_SECONDS) {
			free_translation(d, key, entry);
			return NULL;
		}
	} else if (!is_udp(packet) && !(entry->flags & NAT_OPEN)) {
		entry->flags |= NAT_OPEN;
	}
	note_packet(d, entry, packet->tcp_flags, NAT_SERVER_FIN);
	return entry;
}

/* Records that a UDP server answers this client. A drain waits only for such sessions (udp-answers.ts). */
inline_always void note_answer(struct delivery *d, const struct packet *packet)
{
	__u32 now = read_clock(d), hash = mix(packet->key.service_port);
	__u32 *port = &d->answered_ports[hash % ANSWERED_PORTS];
	__u32 *client = &d->answered_clients[mix(hash ^ packet->key.client) % ANSWERED_CLIENTS];

	/* All CPUs share these words, so write each at most once per second. */
	if (*port != now)
		*port = now;
	if (*client != now)
		*client = now;
}

/*
 * Gives a local socket's UDP GSO packet the sum of its pseudo-header. Without checksum offload, that sum is not marked as
 * partial, and nftables spoils it when it sets the reply's source (../../../host/udp-replies.ts).
 */
verified_once int reset_partial_checksum(struct __sk_buff *skb)
{
	const struct packet *packet = this_packet();
	__u32 sum;
	__u16 folded;

	if (!packet)
		return 0;
	sum = packet->is_ipv6 ? address_sum(&packet->addresses[CLIENT]) + address_sum(&packet->addresses[SERVER]) :
				halves_of(packet->key.client) + halves_of(packet->server);
	folded = fold(sum + bpf_htons(IPPROTO_UDP) + bpf_htons(packet->payload + sizeof(struct udphdr)));
	return bpf_skb_store_bytes(skb, packet->transport + offsetof(struct udphdr, check), &folded, sizeof(folded), 0);
}

/*
 * Processes an outgoing packet that was parsed as a reply, after the service stage. If its source is rewritten, sets
 * `alias` in the context. Returns true if the packet must be dropped.
 */
inline_always int depart(struct __sk_buff *skb, struct delivery *d, struct packet *packet)
{
	const struct translation *entry;
	__u64 key;

	if (packet->content != WHOLE_HEADER)
		return (packet->content == ICMP_ERROR || packet->fragment == LATER_FRAGMENT) && depart_without_ports(skb);
	key = stack_key(packet, packet->key.client_port);
	if (is_udp(packet) || (packet->tcp_flags & (SYN | RST))) {
		__u8 seen = packet->tcp_flags & RST ? SEEN_REFUSED : SEEN_ANSWERED;

		if (is_from_raw_socket(skb))
			return 0;
		if (observe_probe(d, key, seen))
			return 1;
		if (packet->has_service)
			observe_sample(d, packet->service.slot, packet->is_ipv6, key, seen);
		if (packet->has_service && is_udp(packet)) {
			note_answer(d, packet);
			if (skb->gso_size > 0 && skb->ingress_ifindex == 0)
				reset_partial_checksum(skb);
		}
	}
	if (!packet->has_service || !(is_own(d, packet) || is_target_port(d, packet->target)) || is_from_raw_socket(skb))
		return 0;
	entry = follow_server(d, packet, key);
	if (entry && (entry->flags & NAT_ALIAS))
		packet->alias = entry->destination;
	if (packet->fragment == FIRST_FRAGMENT)
		note_datagram(d, packet, &(struct datagram){ .alias = packet->alias });
	if (entry && (set_client_port(skb, packet, packet, entry->other_port) != 0 ||
		      set_server_port(skb, packet, packet, packet->target, packet->key.service_port) != 0))
		return 1;
	return packet->alias != 0 && translate_server(skb, BY_HELPER, d, packet, packet->alias) != 0;
}

/*
 * Handles a packet on `lo` that no service has taken: undoes the NAT in the local server's reply, or tracks a direct flow
 * to a target port, which may have the same client port as a translated one. Returns the tc action.
 */
inline_always int translate_on_loopback(struct __sk_buff *skb)
{
	struct delivery *d = delivery_state();
	struct packet *packet = this_packet();

	if (!d || !packet || !parse_frame(skb, packet, REPLY))
		return TC_ACT_UNSPEC;
	find_target_service(d, packet);
	if (packet->has_service || packet->content == ICMP_ERROR)
		return depart(skb, d, packet) ? TC_ACT_SHOT : TC_ACT_UNSPEC;
	if (!is_target_port(d, packet->key.client_port) || !parse_frame(skb, packet, REQUEST) || packet->content != WHOLE_HEADER)
		return TC_ACT_UNSPEC;
	next_stage(packet);
	return needs_translation(d, packet, 0) && translate(skb, BY_HELPER, d, packet, 0, 0) != 0 ? TC_ACT_SHOT : TC_ACT_UNSPEC;
}

#endif
