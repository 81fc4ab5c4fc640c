/* The forwarding stage: sends a client's packet to its backend node, by MAC rewriting or through a tunnel. */
#ifndef DPR_FORWARDING_H
#define DPR_FORWARDING_H

#include "tunnel.h"

/* Returns the frame with its IP header for writing in place. The hop limit of IPv6 is in the same bytes. */
inline_always void *writable_ip(struct __sk_buff *skb)
{
	return writable(skb, ETH_HLEN + sizeof(struct iphdr));
}

/* Returns the TTL or hop limit of the IP header at `ip`. */
inline_always __u8 hops_left(const struct packet *packet, const void *ip)
{
	return packet->is_ipv6 ? ((const struct ipv6hdr *)ip)->hop_limit : ((const struct iphdr *)ip)->ttl;
}

/* Decrements the TTL or hop limit, which must be above 1, and caps it at `most`. */
inline_always void take_hop(const struct packet *packet, void *header, __u8 most)
{
	__u8 before = hops_left(packet, header), left = before - 1 < most ? before - 1 : most;
	struct iphdr *ip = header;

	if (packet->is_ipv6) {
		((struct ipv6hdr *)header)->hop_limit = left;
		return;
	}
	ip->check = updated(ip->check, bpf_htons(before << 8), bpf_htons(left << 8));
	ip->ttl = left;
}

/*
 * Node-IP mode: replaces the node IP with its alias address, or the reverse.
 * @param word the new IPv4 address, or the first word of the new IPv6 address, in which the two differ
 */
inline_always long swap_alias(struct __sk_buff *skb, struct packet *packet, __be32 word)
{
	struct in6_addr *address = (void *)packet->scratch;

	if (!packet->is_ipv6)
		return set_server_ipv4(skb, IN_PLACE, packet, 0, word);
	*address = packet->addresses[SERVER];
	address->in6_u.u6_addr32[0] = word;
	return set_server_ipv6(skb, packet, packet, 0, address);
}

/* Returns the tc action, which is TC_ACT_UNSPEC for a packet that is punted unchanged. */
inline_always int forward(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu, struct packet *packet)
{
	const struct member *member = member_at(config, packet->destination);
	void *frame = writable_ip(skb), *ip;
	struct inherited inner;

	if (!frame || hops_left(packet, ip = frame + ETH_HLEN) <= 1)
		return to_worker(per_cpu, PASS_ODD);
	if (member->mode == MODE_MAC && !is_relayed(packet)) {
		take_hop(packet, ip, FORWARDS_MAX);
		write_macs(frame, member);
		count(per_cpu, COUNT_MAC);
		return send_to(skb, member);
	}
	if (!fits_in_tunnel(skb, packet, member) || (!packet->is_ipv6 && !may_fit(ip)))
		return to_worker(per_cpu, PASS_SIZE);
	inner = inherited_from(packet, ip);
	take_hop(packet, ip, 255);
	if (is_to_node_ip(packet) &&
	    swap_alias(skb, packet, packet->is_ipv6 ? reserved_word(packet->addresses[SERVER].in6_u.u6_addr32[0]) : packet->key.vip) != 0)
		return drop(per_cpu);
	return encapsulate(skb, IN_PLACE, config, per_cpu, packet, member, inner);
}

/* Like `forward`, for an IPv4 packet in XDP. Returns XDP_PASS for a packet that `dpr_tc` must forward. */
inline_always int forward_early(struct xdp_md *context, const struct config *config, struct per_cpu *per_cpu,
				const struct packet *packet)
{
	const struct member *member = member_at(config, packet->destination);
	void *frame = linear_at(context, XDP, 0, ETH_HLEN + sizeof(struct iphdr));
	struct inherited inner;
	struct iphdr *ip;

	if (!frame)
		return XDP_PASS;
	ip = frame + ETH_HLEN;
	/*
	 * Forward in XDP only if the packet leaves through the interface on which it arrived. Many drivers, and all
	 * VLAN devices, would drop a packet that XDP redirects to them.
	 */
	if (ip->ttl <= 1 || !knows_next_hop(member) || member->ifindex != context->ingress_ifindex || member->port)
		return XDP_PASS;
	if (member->mode == MODE_MAC) {
		take_hop(packet, ip, FORWARDS_MAX);
		write_macs(frame, member);
		count(per_cpu, COUNT_MAC);
		return XDP_TX;
	}
	if (packet->bytes > member->size || !may_fit(ip))
		return XDP_PASS;
	inner = inherited_from(packet, ip);
	take_hop(packet, ip, 255);
	if (bpf_xdp_adjust_head(context, -(int)sizeof(*ip)) != 0 || !(frame = linear_at(context, XDP, 0, OUTER_END))) {
		count(per_cpu, COUNT_CHANGE_FAILED);
		return XDP_DROP;
	}
	write_outer(frame, config, packet, member, inner);
	count(per_cpu, COUNT_IPIP);
	per_cpu->counters[COUNT_TUNNEL_BYTES] += packet->bytes + sizeof(*ip);
	return XDP_TX;
}

#endif
