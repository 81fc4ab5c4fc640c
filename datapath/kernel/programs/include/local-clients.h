/*
 * Connections from programs on this host to a VIP (docs/design/primary.md). They pass `lo`, where the kernel would give
 * them to the local server. They get no flow entry, because this node need not be the VIP's entry node.
 *
 *   request  lo ingress ─▶ the local server, or with the node IP as the source to a peer
 *   reply    NIC ingress ─▶ the VIP as the destination ─▶ lo ingress
 */
#ifndef DPR_LOCAL_CLIENTS_H
#define DPR_LOCAL_CLIENTS_H

#include "departure.h"
#include "relay.h"

/* Returns the entry of a connection that a peer serves, or NULL. */
inline_always struct translation *find_local_client(const struct delivery *d, __u64 key, __be32 vip)
{
	struct translation *entry = find_on_wire(d, key, 0, vip);

	return entry && (entry->flags & NAT_LOCAL_CLIENT) ? entry : NULL;
}

inline_always __u64 local_client_key(__be32 own, __be16 client_port, __be16 service_port)
{
	return own | (__u64)((__u32)service_port << 16 | client_port) << 32;
}

inline_always int reset_local_client(struct __sk_buff *skb)
{
	return turn_into_reset(skb) == 0 ? TC_ACT_OK : TC_ACT_SHOT;
}

/* Selects the node for a local client's packet. Returns HERE, a peer's index, or UNPLACED to reset the connection. */
verified_once __u32 place_local_client(int may_forward)
{
	struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	const struct member *member;
	const struct config *config;
	struct translation *entry;
	__u32 destination, flags;
	__u64 key;

	if (!d || !packet)
		return UNPLACED;
	config = config_of(packet);
	key = local_client_key(family_of(d, packet)->own_number, packet->key.client_port, packet->key.published_port);
	entry = find_local_client(d, key, packet->server);
	flags = packet->key.client == packet->server ? NAT_FROM_VIP : 0;
	read_clock(d);
	if (!is_syn(packet)) {
		if (!entry || (entry->flags & NAT_FROM_VIP) != flags)
			return HERE;
		note_packet(d, entry, packet->tcp_flags, NAT_CLIENT_FIN);
		member = member_at(config, entry->other_port);
		return member->generation == entry->extra && !(member->flags & MEMBER_DOWN) ? entry->other_port : UNPLACED;
	}
	if (entry)
		free_translation(d, key, entry);
	if (!may_forward || !is_remote(table_of(config, packet)))
		return HERE;
	packet->client_member = HERE;
	destination = other_backend(table_of(config, packet), packet);
	if (destination == UNPLACED || (__be32)key == 0 ||
	    add_translation(key, packet->server, destination, flags | NAT_LOCAL_CLIENT | NAT_POINTER, member_at(config, destination)->generation) != 0)
		return UNPLACED;
	return destination;
}

/* Forwards a local client's packet to a peer, with the node IP as its source. Returns the tc action. */
verified_once int forward_local_client(struct __sk_buff *skb, __u32 destination)
{
	struct packet *packet = this_packet();
	struct per_cpu *per_cpu = this_cpu();
	const struct config *config;
	int action;

	if (!packet || !per_cpu)
		return TC_ACT_SHOT;
	config = config_of(packet);
	if (member_at(config, destination)->mode == MODE_NONE)
		return TC_ACT_SHOT;
	/* Source and destination are equal, so the context is also valid for the other direction. */
	if (packet->key.client == packet->server) {
		packet->direction = REPLY;
		if (rewrite_server(skb, 0, 0) != 0)
			return TC_ACT_SHOT;
		packet->direction = REQUEST;
	}
	packet->address_flags = 0;
	packet->destination = destination;
	next_stage(packet);
	action = forward(skb, config, per_cpu, packet);
	return action == TC_ACT_UNSPEC ? TC_ACT_SHOT : action;
}

/* Gives a local client's packet to the local server. Returns the tc action. */
verified_once int deliver_local_client(struct __sk_buff *skb)
{
	struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	const struct gate *gate;

	if (!d || !packet || !(gate = gate_of(d, packet)))
		return TC_ACT_UNSPEC;
	if (is_shut(d, gate, packet))
		return reset_local_client(skb);
	return may_translate(gate) && translate(skb, BY_HELPER, d, packet, 1, gate->target) != 0 ? TC_ACT_SHOT : TC_ACT_UNSPEC;
}

/* Hands a peer's reply to a local client. Returns the tc action, or TC_ACT_UNSPEC if the packet is no such reply. */
verified_once int receive_for_local_client(struct __sk_buff *skb)
{
	struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	const struct member *member;
	struct translation *entry;

	if (!d || !packet)
		return TC_ACT_UNSPEC;
	entry = find_local_client(d, local_client_key(packet->server, packet->key.published_port, packet->key.client_port), packet->key.client);
	if (!entry)
		return TC_ACT_UNSPEC;
	read_clock(d);
	entry->flags |= NAT_OPEN;
	note_packet(d, entry, packet->tcp_flags, NAT_SERVER_FIN);
	member = member_at(config_of(packet), entry->other_port);
	if ((packet->tcp_flags & SYN) && member->mode == MODE_IPIP &&
	    clamp_mss(skb, member->size - (packet->transport - packet->network) - sizeof(struct tcphdr)) != 0)
		return TC_ACT_SHOT;
	if ((entry->flags & NAT_FROM_VIP) && (packet->is_ipv6 ? set_server_ipv6(skb, packet, packet, 0, &packet->addresses[CLIENT]) :
								set_server_ipv4(skb, BY_HELPER, packet, 0, packet->key.client)) != 0)
		return TC_ACT_SHOT;
	return hand_over(skb, &d->loopback, 0);
}

/* Handles a TCP packet to the node IP that belongs to no service. Inlined, because `translate` needs much stack. */
inline_always int receive_at_node_ip(struct __sk_buff *skb, struct packet *packet)
{
	struct delivery *d = delivery_state();

	if (!d)
		return TC_ACT_UNSPEC;
	/* A direct flow to a target port may have the same client address and port as a translated one. */
	if (is_at_target(d, packet) && needs_translation(d, packet, 0))
		return translate(skb, BY_HELPER, d, packet, 0, 0) != 0 ? TC_ACT_SHOT : to_stack(skb);
	return receive_for_local_client(skb);
}

#endif
