/*
 * The path of replies in node-IP mode (docs/design/node-ip.md) and from floating IPs. The backend node tunnels a reply
 * to the entry node, which relays it to the client.
 */
#ifndef DPR_RELAY_H
#define DPR_RELAY_H

#include "forwarding.h"
#include "rules.h"

/*
 * Returns the node that gets a reply from a floating IP. A peer places its own clients' flows, so the receiver does not
 * know them. Its address probes come on the clients' path, and their replies must return on it.
 */
inline_always __u32 floating_entry_node(const struct config *config, const struct packet *packet, __u32 receiver)
{
	const struct address *client = find_address(config, packet->key.client);

	if (__builtin_expect(!client, 1) || (client->flags & ADDRESS_VIP) || client->successor == HERE ||
	    is_address_probe_reply(packet, packet->key.client_port))
		return receiver;
	return (member_at(config, client->successor)->flags & (MEMBER_LOCAL_CLIENTS | MEMBER_DOWN)) == MEMBER_LOCAL_CLIENTS ?
		       client->successor : receiver;
}

/*
 * True if the checksum of the UDP header at `at` is marked as partial (CHECKSUM_PARTIAL). No helper reports the mark, but
 * the checksum helper then ignores changes outside the pseudo-header. The packet stays as it is.
 */
verified_once int is_checksum_offloaded(struct __sk_buff *skb, __u32 at)
{
	const __u32 flags = BPF_F_MARK_MANGLED_0 | sizeof(__sum16);
	__sum16 changed, restored;

	at += offsetof(struct udphdr, check);
	if (bpf_l4_csum_replace(skb, at, 0, 1, flags) || bpf_skb_load_bytes(skb, at, &changed, sizeof(changed)) ||
	    bpf_l4_csum_replace(skb, at, 1, 0, flags) || bpf_skb_load_bytes(skb, at, &restored, sizeof(restored)))
		return 0;
	return changed == restored;
}

/*
 * On the backend node: tunnels a packet whose source is a peer's alias address, or a floating IP that a peer receives,
 * to that peer. If the packet is punted, a later tc filter steers it to the worker.
 * @param source the entry of the source address, or NULL
 */
inline_always int tunnel_reply(struct __sk_buff *skb, const struct config *config, struct packet *packet,
			       const struct address *source)
{
	const struct member *entry_node;
	struct per_cpu *per_cpu;
	const void *ip;
	__u32 node;

	if (!source || !(source->flags & (ADDRESS_ALIAS | ADDRESS_FLOATING_IP)))
		return TC_ACT_UNSPEC;
	node = source->flags & ADDRESS_ALIAS ? source->successor : floating_entry_node(config, packet, source->successor);
	if (node == HERE || ((source->flags & ADDRESS_FLOATING_IP) && !is_server_reply(skb, packet)) || !(per_cpu = this_cpu()))
		return TC_ACT_UNSPEC;
	entry_node = member_at(config, node);
	if (entry_node->mode != MODE_IPIP)
		return to_worker(per_cpu, PASS_DESTINATION);
	/*
	 * When the kernel makes space for the outer header, it moves only the offset of a checksum that is marked as partial.
	 * `__udp_gso_segment` would reject any other UDP GSO packet, so it is segmented on its way to the worker.
	 */
	if (is_udp(packet) && skb->gso_size > 0 && !is_checksum_offloaded(skb, packet->transport))
		return to_worker(per_cpu, PASS_SIZE);
	if (packet->oddity == HAS_OPTIONS || !(ip = header_at(skb, TC, packet, ETH_HLEN, sizeof(struct iphdr))))
		return to_worker(per_cpu, PASS_OPTIONS);
	/* A last fragment would overtake the larger ones, and a peer cannot hold it for its own client (local-replies.h). */
	if (packet->fragment != WHOLE && client_node(config, packet) != NO_NODE && !is_worker_gone(now(per_cpu)))
		return to_worker(per_cpu, PASS_FRAGMENT);
	if (!fits_in_tunnel(skb, packet, entry_node))
		return to_worker(per_cpu, PASS_SIZE);
	return encapsulate(skb, BY_HELPER, config, per_cpu, packet, entry_node, inherited_from(packet, ip));
}

/* On the entry node, the flow stage of a tunneled reply: it may be relayed only if its sender is the flow's backend node. */
inline_always enum verdict follow_reply(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu,
					struct packet *packet)
{
	const void *ip = header_at(skb, TC, packet, packet->network & OFFSET_MASK, sizeof(struct iphdr));
	struct bucket *bucket = half_open_bucket(packet->hash);
	const struct member *member;
	struct flow flow = {};

	if (!ip || !bucket || hops_left(packet, ip) <= 1 || member_at(config, config->self)->ifindex == 0)
		return punt(per_cpu, PASS_TUNNEL);
	find_flow(packet, bucket, 0, &flow);
	if (!flow.what)
		return punt(per_cpu, PASS_UNKNOWN);
	if (flow.what & KNOWN_WATCHED)
		return punt(per_cpu, PASS_WATCHED);
	member = member_at(config, flow.destination);
	if (flow.destination != HERE && !is_member(member, &flow))
		return punt(per_cpu, PASS_DESTINATION);
	if (flow.destination == HERE || member->address != packet->sender)
		return discard(per_cpu, COUNT_INNER_REPLY);
	packet->destination = flow.destination;
	if (is_udp(packet) && flow.state != STATE_LASTED)
		complete_handshake(bucket, packet, 0);
	else if (flow.state == STATE_HALF_OPEN && !answer_handshake(bucket, packet, flow.initial, flow.destination))
		return discard(per_cpu, COUNT_INNER_REPLY);
	return TO_CLIENT;
}

/* Sends a decapsulated reply to the client, with the node IP in place of an alias address. */
inline_always int relay(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu, struct packet *packet)
{
	void *frame = writable_ip(skb);

	if (!frame)
		return drop(per_cpu);
	take_hop(packet, frame + ETH_HLEN, 255);
	if ((packet->address_flags & ADDRESS_ALIAS) && swap_alias(skb, packet, packet->counterpart) != 0)
		return drop(per_cpu);
	count(per_cpu, COUNT_RETURNED);
	/* The mark makes the egress filters skip the reply, which belongs to no local socket. */
	skb->mark |= JUDGED_MARK;
	return bpf_redirect_neigh(member_at(config, config->self)->ifindex, NULL, 0, 0);
}

#endif
