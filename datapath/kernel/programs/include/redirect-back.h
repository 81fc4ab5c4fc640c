/*
 * Replies of the flows that a peer has redirected back to their client's host (docs/design/node-ip.md). The kernel routes
 * them through `lo`, but the client expects them from the peer's node IP.
 *
 *   request  NIC ─▶ peer ─▶ tunnel ─▶ delivery ─▶ lo ─▶ server
 *   reply    server ─▶ lo ─▶ NIC egress, like the reply to any redirected flow ─▶ tunnel ─▶ peer ─▶ NIC
 *
 * nftables routes a container's replies to the NIC instead (routed-rules.ts).
 */
#ifndef DPR_REDIRECT_BACK_H
#define DPR_REDIRECT_BACK_H

#include "local-fragments.h"

/* Returns the peer that has this alias address, or HERE. */
inline_always __u32 entry_node_of(const struct packet *packet, __be32 number)
{
	const struct address *alias = find_alias(config_of(packet), number);

	return alias ? alias->successor : HERE;
}

/* Returns the address that the client of a reply has used, or 0 if it is unknown. The reply was parsed as a request. */
inline_always __be32 address_on_wire(struct __sk_buff *skb, struct delivery *d, struct packet *packet)
{
	__u64 key = packet->server | (__u64)((__u32)packet->key.client_port << 16 | packet->key.service_port) << 32;
	const struct translation *entry;
	const struct datagram *first;

	if (packet->fragment == LATER_FRAGMENT)
		return (first = find_datagram(d, packet)) ? first->alias : 0;
	if (packet->content == ICMP_ERROR) {
		if (!(packet = parse_quoted(skb, packet, REQUEST)))
			return 0;
		key = client_key(packet, packet->key.client_port);
	}
	entry = has_ports(packet) ? find_main(d, key, protocol_bit(packet)) : NULL;
	return entry ? entry->destination : 0;
}

/* Returns the tc action for such a reply, or TC_ACT_UNSPEC for another packet on `lo`. */
verified_once int return_to_entry_node(struct __sk_buff *skb)
{
	struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	__u32 node, mtu;
	__be32 source;

	if (!d || !packet)
		return TC_ACT_UNSPEC;
	source = packet->key.client;
	if (source == family_of(d, packet)->own_number)
		source = address_on_wire(skb, d, packet);
	/* A server that listens only on alias addresses replies from one, also to its health checks. */
	else if (!is_alias(packet, CLIENT) || is_alias(packet, SERVER))
		return TC_ACT_UNSPEC;
	if (!source || (node = entry_node_of(packet, source)) == HERE)
		return TC_ACT_UNSPEC;
	if (trim_fragment(skb, packet) != 0)
		return TC_ACT_SHOT;
	mtu = member_at(config_of(packet), node)->size;
	if (is_udp(packet) && skb->gso_size == 0 && mtu != 0 && packet->bytes > mtu)
		return fragment_datagram(skb, mtu);
	return bpf_redirect(family_of(d, packet)->link.ifindex, 0);
}

/* True for a container's reply, which reaches the NIC like a routed client's request. It was parsed as a reply. */
verified_once int is_redirected_back(void)
{
	const struct delivery *d = delivery_state();
	const struct packet *packet = this_packet();
	const struct translation *entry;

	if (!d || !packet || !has_ports(packet) || is_udp(packet) || !is_own(d, packet))
		return 0;
	entry = find_main(d, client_key(packet, packet->key.client_port), protocol_bit(packet));
	return entry && (entry->flags & NAT_ALIAS);
}

/* Keeps an earlier flow from the same port from capturing the replies of a direct flow to the node IP. */
verified_once int forget_redirected_back(void)
{
	struct delivery *d = delivery_state();
	const struct packet *packet = this_packet();
	const struct translation *entry;
	__u64 key;

	if (!d || !packet || !has_ports(packet) || !is_own(d, packet))
		return 0;
	key = client_key(packet, packet->key.client_port);
	entry = find_main(d, key, protocol_bit(packet));
	read_clock(d);
	if (entry && entry_node_of(packet, entry->destination) != HERE && (is_udp(packet) || !is_live(d, entry)))
		free_translation(d, key, entry);
	return 0;
}

#endif
