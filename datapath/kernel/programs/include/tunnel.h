/* IPIP (RFC 2003) and 6in4 (RFC 4213) tunnels, optionally in UDP (udp.h): validation, decapsulation and encapsulation. */
#ifndef DPR_TUNNEL_H
#define DPR_TUNNEL_H

#include "rewrite.h"
#include "services.h"
#include "udp.h"

#define ECN_MASK 3
#define CONGESTED 3
/* Inner packet size that fits every IPv4 path: 576 bytes (RFC 791, 3.1) minus the outer header. */
#define ALWAYS_CARRIED 556
/* Typical header bytes per tunneled segment: two IPv4 headers and a TCP header with timestamps. */
#define SEGMENT_HEADERS 72

/* True if a packet is tunneled to this node. */
inline_always int is_tunnel(const struct config *config, const struct iphdr *outer)
{
	const struct address *address;

	if (outer->protocol != IPPROTO_IPIP && outer->protocol != IPPROTO_IPV6)
		return 0;
	address = find_address(config, outer->daddr);
	return address && (address->flags & (ADDRESS_OWN | ADDRESS_VIP)) == ADDRESS_OWN;
}

/*
 * Validates an outer header, because the network stack never sees it. The sender must be a peer, and must use WireGuard
 * unless it may send unencrypted packets. See decapsulation.ts.
 */
inline_always int is_valid_tunnel(const struct config *config, const struct iphdr *outer, __u32 ifindex)
{
	const struct address *sender = find_address(config, outer->saddr);

	return is_plain(outer) && !is_fragment(outer) && header_sum(outer) == 0xffff && sender &&
	       (sender->flags & ADDRESS_MEMBER) && (ifindex == config->wg_ingress || (sender->flags & ADDRESS_CLEAR));
}

/* Returns the TOS byte or the traffic class of the IP header at `ip`. */
inline_always __u8 tos_of(const struct packet *packet, const void *ip)
{
	return packet->is_ipv6 ? traffic_class(ip) : ((const struct iphdr *)ip)->tos;
}

/* True if the ECN fields need at most that a CE mark is copied. Punting the marked packets would reorder the flow. */
inline_always int has_simple_ecn(struct __sk_buff *skb, struct packet *packet)
{
	const void *ip;
	__u8 own;

	if (packet->outer_ecn == 0)
		return 1;
	if (!(ip = header_at(skb, TC, packet, packet->network & OFFSET_MASK, sizeof(struct iphdr))))
		return 0;
	own = tos_of(packet, ip) & ECN_MASK;
	return packet->outer_ecn == CONGESTED ? own != 0 : packet->outer_ecn == own;
}

/*
 * True if a tunneled packet may have this source: a client's or a peer's address. This host's own address is valid only
 * if a peer redirects a connection to its node IP back here (redirect-back.h). Such a packet arrives on `lo`, so it
 * needs proof of its origin: WireGuard, or the TCP handshake.
 * @param source the inner source's entry, or NULL
 */
inline_always int is_tunnel_source(const struct config *config, const struct address *source, const struct address *vip,
				   struct packet *packet)
{
	if (packet->is_ipv6 ? is_no_client_ipv6(&packet->addresses[CLIENT]) : is_no_client(packet->key.client))
		return 0;
	if (!source)
		return 1;
	/* The number of an IPv6 client can also equal that of a VIP by chance. The worker compares the full addresses. */
	if (source->flags & ADDRESS_VIP)
		return 0;
	if (!(source->flags & (ADDRESS_OWN | ADDRESS_HAS_ALIAS)) && (source->flags || source->successor != HERE))
		return 1;
	if (!(vip->flags & ADDRESS_ALIAS) || vip->successor == HERE ||
	    !(member_at(config, config->self)->flags & MEMBER_LOCAL_CLIENTS) ||
	    (is_udp(packet) && !(packet->is_tunnelled & CAME_DECRYPTED)))
		return 0;
	packet->is_tunnelled |= CAME_BACK;
	return 1;
}

/* Screens a tunneled packet that is punted before the service stage. Without a worker, `dpr_decap` would deliver it. */
verified_once int fails_tunnel_screening(struct __sk_buff *skb)
{
	struct packet *packet = this_packet();
	struct per_cpu *per_cpu = this_cpu();
	const struct address *address;
	const struct config *config;
	int fails;

	if (!packet || !per_cpu || !(config = config_of(packet))->screens)
		return 0;
	address = find_address(config, packet->server);
	if (!address || !(address->flags & ADDRESS_VIP))
		return 0;
	/* Neither the worker nor `dpr_decap` delivers these packets. */
	if (!is_tunnel_source(config, find_address(config, packet->key.client), address, packet) ||
	    (packet->outer_ecn == CONGESTED && !has_simple_ecn(skb, packet)))
		return 0;
	packet->from_member = 1;
	note_address(address, packet);
	if (has_ports(packet))
		find_service_at(config, address, packet);
	fails = is_odd_packet_denied(config, per_cpu, packet);
	packet->has_service = 0;
	return fails;
}

/* Finds the service of a tunneled request, or of a reply that this node relays. Anything unusual is punted. */
inline_always enum verdict classify_tunnelled(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu,
					      struct packet *packet)
{
	const struct address *address = find_address(config, packet->key.client), *source = address;

	if (packet->oddity != USUAL || !has_simple_ecn(skb, packet))
		return fails_tunnel_screening(skb) ? TO_DROP : punt(per_cpu, PASS_TUNNEL);
	if (source && (source->flags & ADDRESS_ALIAS) && is_alias(packet, CLIENT)) {
		if (source->successor != HERE)
			return punt(per_cpu, PASS_TUNNEL);
		turn_to_reply(packet);
	} else if (source && (source->flags & ADDRESS_FLOATING_IP)) {
		turn_to_reply(packet);
	} else {
		address = find_address(config, packet->server);
		if (!address)
			return punt(per_cpu, PASS_TUNNEL);
		if (!is_tunnel_source(config, source, address, packet))
			return punt(per_cpu, PASS_TUNNEL);
	}
	if (!(address->flags & ADDRESS_VIP))
		return punt(per_cpu, PASS_TUNNEL);
	packet->from_member = 1;
	note_address(address, packet);
	if (find_service_at(config, address, packet) || packet->direction == REPLY)
		return UNDECIDED;
	return punt(per_cpu, config->services ? PASS_PROTOCOL : PASS_DESTINATION);
}

/* BPF_F_ADJ_ROOM_DECAP_L3_IPV6 and BPF_F_ADJ_ROOM_DECAP_IPXIP4, which older headers lack. */
#define ADJUST_DECAP_IPV6 (1ULL << 8)
#define ADJUST_DECAP_IPXIP4 (1ULL << 11)

/*
 * Removes the outer header. Returns `verdict` on success.
 *
 * GRO sets the flag SKB_GSO_IPXIP4 on merged IP-in-IP packets, and drivers such as ice and i40e drop a packet that has
 * this flag but no tunnel header. If the kernel cannot clear the flag, a relayed reply must therefore be segmented before
 * it reaches the driver. On an interface without tunnel offload, the kernel segments the packet. On other interfaces,
 * the packet is punted, which segments it as well. GRO does not merge UDP tunnel packets.
 */
inline_always enum verdict decapsulate(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu,
				       struct packet *packet, enum verdict verdict)
{
	int action = TC_ACT_UNSPEC;

	if (packet->direction == REPLY && skb->gso_size > 0 && !member_at(config, packet->destination)->port) {
		if (bpf_skb_adjust_room(skb, -(__s32)sizeof(struct iphdr), BPF_ADJ_ROOM_MAC,
					ADJUST_FIXED_GSO | ADJUST_DECAP_IPXIP4 | (packet->is_ipv6 ? ADJUST_DECAP_IPV6 : 0)) == 0)
			action = TC_ACT_OK;
		else if (config->offloads_tunnels)
			return punt(per_cpu, PASS_TUNNEL);
	}
	if (action != TC_ACT_OK)
		action = remove_outer(skb, packet->is_ipv6);
	if (action != TC_ACT_OK)
		return action == TC_ACT_UNSPEC && verdict == TO_STACK ? punt(per_cpu, PASS_TUNNEL) : discard(per_cpu, COUNT_CHANGE_FAILED);
	move_headers(packet, -(__s32)sizeof(struct iphdr));
	count(per_cpu, COUNT_STRIPPED);
	if (packet->outer_ecn == CONGESTED)
		bpf_skb_ecn_set_ce(skb);
	return verdict;
}

/*
 * True if a packet may be tunneled with DF set. A larger packet without DF gets no path MTU discovery, so it is punted
 * and the worker fragments it if necessary.
 */
inline_always int may_fit(const struct iphdr *ip)
{
	return (ip->frag_off & bpf_htons(DONT_FRAGMENT)) || bpf_ntohs(ip->tot_len) <= ALWAYS_CARRIED;
}

/*
 * True if the packet, or each segment of a GSO packet, fits in the tunnel to a peer.
 *
 * A UDP GSO packet (from UDP_SEGMENT or GRO) must be segmented before it leaves in a UDP tunnel. A virtual
 * link would deliver the packet unsegmented, and eBPF decapsulation on the receiver leaves SKB_GSO_UDP_TUNNEL set.
 * `udp4_ufo_fragment` and `udp6_ufo_fragment` would then mistake the inner UDP header for the tunnel's header and drop
 * the packet.
 */
inline_always int fits_in_tunnel(const struct __sk_buff *skb, const struct packet *packet, const struct member *member)
{
	if (packet->bytes == 0 || packet->bytes > 65535 - sizeof(struct iphdr) - sizeof(struct udphdr))
		return 0;
	if (skb->gso_size == 0)
		return packet->bytes <= member->size;
	if (packet->content != WHOLE_HEADER || (is_udp(packet) && member->port))
		return 0;
	return packet->payload_at - packet->network + skb->gso_size <= member->size;
}

inline_always void write_macs(struct ethhdr *ethernet, const struct member *member)
{
	__u16 *to = (__u16 *)ethernet;
	const __u16 *from = (const __u16 *)member->mac;

	/* Copy both MACs at once. They are adjacent in both structures. */
#pragma unroll
	for (int i = 0; i < 6; i++)
		to[i] = from[i];
}

inline_always int knows_next_hop(const struct member *member)
{
	return mac_of(member->mac) != 0;
}

/* Returns the tc action that sends a frame with a peer's MACs. The mark keeps `dpr_egress` from parsing it again. */
inline_always int send_to(struct __sk_buff *skb, const struct member *member)
{
	skb->mark |= JUDGED_MARK;
	return bpf_redirect(member->ifindex, 0);
}

inline_always int send_tunnel_packet(struct __sk_buff *skb, const struct member *member)
{
	return knows_next_hop(member) ? send_to(skb, member) : bpf_redirect_neigh(member->ifindex, NULL, 0, 0);
}

/* What an outer header copies from the inner one (RFC 6040, normal mode). For IPv6, the ID is 0 (RFC 6864, 4.1). */
struct inherited {
	__be16 id;
	__u8 tos;
};

inline_always struct inherited inherited_from(const struct packet *packet, const void *ip)
{
	return (struct inherited){ packet->is_ipv6 ? 0 : ((const struct iphdr *)ip)->id, tos_of(packet, ip) };
}

/*
 * Writes the Ethernet header and the outer IP header. DF is always set, because fragmentation would require a unique IP
 * ID (RFC 6864, 4.3).
 */
inline_always void write_outer(void *frame, const struct config *config, const struct packet *packet,
			       const struct member *member, struct inherited inner)
{
	__u8 protocol = member->port ? IPPROTO_UDP : packet->is_ipv6 ? IPPROTO_IPV6 : IPPROTO_IPIP;
	__u32 bytes = packet->bytes + sizeof(struct iphdr) + (member->port ? sizeof(struct udphdr) : 0);
	__be32 source = member_at(config, config->self)->address, destination = member->address;
	__be32 first = bpf_htonl(0x45 << 24 | inner.tos << 16 | bytes);
	__be16 ttl_protocol = bpf_htons(64 << 8 | protocol);
	struct iphdr *outer = frame + ETH_HLEN;

	write_macs(frame, member);
	((struct ethhdr *)frame)->h_proto = bpf_htons(ETH_P_IP);
	*(__be32 *)outer = first;
	outer->id = inner.id;
	outer->frag_off = bpf_htons(DONT_FRAGMENT);
	*(__be16 *)&outer->ttl = ttl_protocol;
	outer->saddr = source;
	outer->daddr = destination;
	outer->check = ~fold(halves_of(first) + inner.id + bpf_htons(DONT_FRAGMENT) + ttl_protocol + halves_of(source) +
			     halves_of(destination));
}

#define OUTER_END (ETH_HLEN + sizeof(struct iphdr))

/*
 * Adds the outer headers and returns the tc action that sends the packet to a peer. After a failure (out of memory) the
 * packet may be partly modified, so it is dropped.
 */
inline_always int encapsulate(struct __sk_buff *skb, enum access access, const struct config *config, struct per_cpu *per_cpu,
			      struct packet *packet, const struct member *member, struct inherited inner)
{
	__u32 is_in_udp = member->port != 0, added = sizeof(struct iphdr) + is_in_udp * sizeof(struct udphdr);
	/* The offset aligns the IP header. */
	void *frame = (void *)packet->scratch + 2;

	/* ADJUST_ENCAP_IPV4 also sets the skb's protocol to IPv4, even if the inner packet is IPv6. */
	if (bpf_skb_adjust_room(skb, added, BPF_ADJ_ROOM_MAC, ADJUST_FIXED_GSO | ADJUST_ENCAP_IPV4 | is_in_udp * ADJUST_ENCAP_UDP) != 0 ||
	    (access == IN_PLACE && !(frame = linear_at(skb, TC, 0, OUTER_END + sizeof(struct udphdr)))))
		return drop(per_cpu);
	write_outer(frame, config, packet, member, inner);
	if (is_in_udp)
		write_udp(frame + OUTER_END, mix(packet->key.client + packet->key.client_port), member->port, packet->bytes);
	if (access == BY_HELPER && bpf_skb_store_bytes(skb, 0, frame, is_in_udp ? OUTER_END + sizeof(struct udphdr) : OUTER_END, 0) != 0)
		return drop(per_cpu);
	move_headers(packet, added);
	count(per_cpu, COUNT_IPIP);
	/* Each segment of a GSO packet gets its own headers. */
	per_cpu->counters[COUNT_TUNNEL_BYTES] +=
		packet->bytes + sizeof(struct iphdr) + (skb->gso_segs > 1 ? (skb->gso_segs - 1) * SEGMENT_HEADERS : 0);
	/* A local client's packet cannot be punted (see `fits_in_tunnel`). `lo` has no tunnel offload, so it segments the packet. */
	if (is_in_udp && is_udp(packet) && skb->gso_size > 0) {
		skb->tc_index = SEGMENTED_BY_LOOPBACK;
		return bpf_redirect(LOOPBACK_IFINDEX, 0);
	}
	/* A reply that is leaving through the right interface just continues. For IPv6, `dpr_wrap` has been passed. */
	if (packet->direction == REPLY && !packet->is_ipv6 && member->ifindex == skb->ifindex && knows_next_hop(member))
		return TC_ACT_UNSPEC;
	return send_tunnel_packet(skb, member);
}

/* Returns the tc action that sends on a tunnel packet which `lo` has segmented. */
inline_always int send_segment(struct __sk_buff *skb, const struct config *config)
{
	const struct iphdr *outer = linear_at(skb, TC, ETH_HLEN, sizeof(*outer));
	const struct address *peer = outer ? find_address(config, outer->daddr) : NULL;

	skb->tc_index = 0;
	return peer && peer->successor != HERE ? send_tunnel_packet(skb, member_at(config, peer->successor)) : TC_ACT_SHOT;
}

#endif
