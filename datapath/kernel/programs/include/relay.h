/*
 * Node-IP mode on the entry node: relays the replies of backend nodes to their clients (docs/design/node-ip.md).
 */
#ifndef DPR_RELAY_H
#define DPR_RELAY_H

#include "rules.h"
#include "tunnel.h"

/*
 * Authorizes a tunneled reply: it may be relayed only if its sender is the flow's backend node.
 * @param is_in_udp set to true if the backend node uses UDP encapsulation
 * @returns 0 if the reply may be relayed, otherwise its tc verdict
 */
inline_always int refuse_reply(const struct config *config, struct per_cpu *per_cpu, const struct iphdr *outer,
			       const struct flow_key *key, __u8 tcp_flags, int *is_in_udp)
{
	__u64 hash = flow_hash(key);
	struct bucket *bucket = half_open_bucket(hash);
	const struct member *member;
	struct flow flow = {};
	__u32 at = now(per_cpu);
	int is_allowed;

	if (bucket)
		find_flow(key, hash, bucket, 0, at, &flow);
	if (!flow.what)
		return to_worker(per_cpu, PASS_UNKNOWN);
	if (flow.what & KNOWN_WATCHED)
		return to_worker(per_cpu, PASS_WATCHED);
	member = &config->members[flow.destination & (MEMBERS - 1)];
	if (flow.destination != HERE && !is_member(member, &flow))
		return to_worker(per_cpu, PASS_DESTINATION);
	*is_in_udp = member->port;
	is_allowed = flow.destination != HERE && member->address == outer->saddr;
	if (is_allowed && flow.state != STATE_LASTED) {
		if (key->protocol == IPPROTO_UDP)
			complete_handshake(HANDSHAKE(key, hash, 0), at);
		else if (flow.state == STATE_HALF_OPEN)
			is_allowed = answer_handshake(HANDSHAKE(key, hash, flow.initial),
						      flow.destination | (tcp_flags & RST ? HANDSHAKE_REFUSED : 0), at);
	}
	if (is_allowed)
		return 0;
	count(per_cpu, COUNT_INNER_REPLY);
	return TC_ACT_SHOT;
}

/* BPF_F_ADJ_ROOM_DECAP_L3_IPV6 and BPF_F_ADJ_ROOM_DECAP_IPXIP4, which older headers lack. */
#define ADJUST_DECAP_IPV6 (1ULL << 8)
#define ADJUST_DECAP_IPXIP4 (1ULL << 11)

/*
 * Removes a reply's outer header. GRO sets the flag SKB_GSO_IPXIP4 on merged IP-in-IP packets, and drivers such as ice
 * and i40e drop a packet that has this flag but no tunnel header. If the kernel cannot clear the flag, the packet must
 * therefore be segmented before it reaches the driver. On an interface without tunnel offload, the kernel segments the
 * packet. On other interfaces, the packet is punted, which segments it as well. UDP tunnels are not affected, because
 * GRO does not merge their packets.
 * @returns 0 on success, otherwise the reply's tc verdict
 */
inline_always int decapsulate_reply(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu, int is_in_udp,
				    int is_ipv6)
{
	__s32 bytes = sizeof(struct iphdr);

	if (skb->gso_size > 0 && !is_in_udp) {
		if (bpf_skb_adjust_room(skb, -bytes, BPF_ADJ_ROOM_MAC,
					ADJUST_FIXED_GSO | ADJUST_DECAP_IPXIP4 | (is_ipv6 ? ADJUST_DECAP_IPV6 : 0)) == 0)
			return 0;
		if (config->offloads_tunnels)
			return to_worker(per_cpu, PASS_TUNNEL);
	}
	/* The outer header must be converted to IPv6 first. See `ipv6_to_stack`. */
	if (is_ipv6) {
		if (bpf_skb_change_proto(skb, bpf_htons(ETH_P_IPV6), 0) != 0)
			return drop(per_cpu);
		bytes = sizeof(struct ipv6hdr);
	}
	return bpf_skb_adjust_room(skb, -bytes, BPF_ADJ_ROOM_MAC, ADJUST_FIXED_GSO) == 0 ? 0 : drop(per_cpu);
}

/* Sends a relayed reply to the client. Its source must already be the node IP. */
inline_always int send_to_client(struct __sk_buff *skb, struct per_cpu *per_cpu, const struct member *self, int is_congested)
{
	count(per_cpu, COUNT_STRIPPED);
	count(per_cpu, COUNT_RETURNED);
	if (is_congested)
		bpf_skb_ecn_set_ce(skb);
	/* The mark makes the egress filters skip the reply, which belongs to no local socket. */
	skb->mark |= JUDGED_MARK;
	return bpf_redirect_neigh(self->ifindex, NULL, 0, 0);
}

/*
 * Relays a backend node's reply: decapsulates it, rewrites the source from the alias address to the node IP and sends
 * it to the client.
 */
inline_always int relay_reply(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu, const struct address *inner,
			    struct tunnelled *tunnelled, __u32 available)
{
	const struct member *self = &config->members[config->self & (MEMBERS - 1)];
	const struct iphdr *outer = &tunnelled->outer;
	struct tcp_packet *packet = &tunnelled->inner;
	struct flow_key key = {
		.client = packet->ip.daddr,
		.published = packet->ip.saddr,
		.client_port = packet->tcp.dest,
		.published_port = packet->tcp.source,
		.protocol = packet->ip.protocol,
	};
	int is_congested = (outer->tos & 3) == CONGESTED;
	__be32 own = inner->counterpart;
	struct packet read = {};
	int verdict, is_in_udp = 0;

	if (self->ifindex == 0 || inner->successor != HERE || !is_simple_tunnel(config, outer, inner, packet->ip.tos) ||
	    !is_allowed_transport(config, outer, skb->ifindex) || packet->ip.ttl <= 1 ||
	    read_packet(packet, carried_bytes(outer, available), &read) != 0)
		return to_worker(per_cpu, PASS_TUNNEL);
	verdict = refuse_reply(config, per_cpu, outer, &key, read.tcp_flags, &is_in_udp);
	if (verdict == 0)
		verdict = decapsulate_reply(skb, config, per_cpu, is_in_udp, 0);
	if (verdict != 0)
		return verdict;
	packet = (void *)(long)skb->data + ETH_HLEN;
	if ((void *)(&packet->ip + 1) > (void *)(long)skb->data_end)
		return drop(per_cpu);
	decrement_ttl(&packet->ip, 255);
	if (replace_address(skb, key.protocol, offsetof(struct iphdr, saddr), key.published, own) != 0)
		return drop(per_cpu);
	return send_to_client(skb, per_cpu, self, is_congested);
}

/* Like `relay_reply`, for IPv6. */
inline_always int relay_reply_ipv6(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu,
				 const struct address *inner, struct tunnelled_ipv6 *tunnelled, __u32 available)
{
	const struct member *self = &config->members[config->self & (MEMBERS - 1)];
	const struct iphdr *outer = &tunnelled->outer;
	struct tcp_packet_ipv6 *packet = &tunnelled->inner;
	struct flow_key key = {
		.client = ipv6_number(&packet->ip.daddr),
		.published = inner->address,
		.client_port = packet->tcp.dest,
		.published_port = packet->tcp.source,
		.protocol = packet->ip.nexthdr,
	};
	int is_congested = (outer->tos & 3) == CONGESTED;
	__be32 word = packet->ip.saddr.in6_u.u6_addr32[0], own = inner->counterpart;
	struct packet read = {};
	int verdict, is_in_udp = 0;

	if (self->ifindex == 0 || inner->successor != HERE ||
	    !is_simple_tunnel(config, outer, inner, traffic_class(&packet->ip)) ||
	    !is_allowed_transport(config, outer, skb->ifindex) || packet->ip.hop_limit <= 1 ||
	    read_packet_ipv6(packet, carried_bytes(outer, available), &read) != 0)
		return to_worker(per_cpu, PASS_TUNNEL);
	verdict = refuse_reply(config, per_cpu, outer, &key, read.tcp_flags, &is_in_udp);
	if (verdict == 0)
		verdict = decapsulate_reply(skb, config, per_cpu, is_in_udp, 1);
	if (verdict != 0)
		return verdict;
	packet = (void *)(long)skb->data + ETH_HLEN;
	if ((void *)(&packet->ip + 1) > (void *)(long)skb->data_end)
		return drop(per_cpu);
	packet->ip.hop_limit--;
	if (replace_address_ipv6(skb, key.protocol, offsetof(struct ipv6hdr, saddr), word, own) != 0)
		return drop(per_cpu);
	return send_to_client(skb, per_cpu, self, is_congested);
}

#endif
