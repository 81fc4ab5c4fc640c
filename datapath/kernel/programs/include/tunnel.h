/*
 * Packet rewriting at the tc hooks: address replacement and encapsulation.
 */
#ifndef DPR_TUNNEL_H
#define DPR_TUNNEL_H

#include "account.h"
#include "packets.h"
#include "udp.h"

inline_always int to_worker(struct per_cpu *per_cpu, enum counter reason)
{
	count(per_cpu, reason);
	return TC_ACT_UNSPEC;
}

/*
 * Drops a packet after a failed rewrite (out of memory), because the packet may be partly modified. The sender will
 * retransmit.
 */
inline_always int drop(struct per_cpu *per_cpu)
{
	count(per_cpu, COUNT_CHANGE_FAILED);
	return TC_ACT_SHOT;
}

/* Updates the L4 checksum incrementally after an address rewrite. `transport` is the offset of the L4 header. */
inline_always int replace_in_sum(struct __sk_buff *skb, __u32 transport, __u8 protocol, __be32 from, __be32 to)
{
	/* The checksum helper handles partial checksums, as in GSO packets. */
	__u64 flags = BPF_F_PSEUDO_HDR | sizeof(to);

	if (protocol == IPPROTO_UDP)
		/* A UDP checksum of 0 means "no checksum" and must stay 0. */
		return bpf_l4_csum_replace(skb, transport + offsetof(struct udphdr, check), from, to, flags | BPF_F_MARK_MANGLED_0);
	return bpf_l4_csum_replace(skb, transport + offsetof(struct tcphdr, check), from, to, flags);
}

/* Rewrites the IPv4 address at offset `field` in the IP header. Invalidates all packet pointers. */
inline_always int replace_address(struct __sk_buff *skb, __u8 protocol, __u32 field, __be32 from, __be32 to)
{
	__u32 ip = ETH_HLEN, transport = ip + sizeof(struct iphdr);

	return replace_in_sum(skb, transport, protocol, from, to) != 0 ||
	       bpf_l3_csum_replace(skb, ip + offsetof(struct iphdr, check), from, to, sizeof(to)) != 0 ||
	       bpf_skb_store_bytes(skb, ip + field, &to, sizeof(to), 0) != 0;
}

/* Like `replace_address`, for IPv6 addresses that differ only in their first word. */
inline_always int replace_address_ipv6(struct __sk_buff *skb, __u8 protocol, __u32 field, __be32 from, __be32 to)
{
	__u32 ip = ETH_HLEN, transport = ip + sizeof(struct ipv6hdr);

	/*
	 * The checksum helper assumes an IPv4 header checksum. BPF_F_RECOMPUTE_CSUM corrects the NIC's checksum for
	 * IPv6.
	 */
	return replace_in_sum(skb, transport, protocol, from, to) != 0 ||
	       bpf_skb_store_bytes(skb, ip + field, &to, sizeof(to), BPF_F_RECOMPUTE_CSUM) != 0;
}

/*
 * True if a GSO packet must be segmented in user space before encapsulation. This applies to a UDP GSO packet (from
 * UDP_SEGMENT or GRO) that is sent through a UDP tunnel. A virtual link would deliver the packet unsegmented, and eBPF
 * decapsulation on the receiver leaves SKB_GSO_UDP_TUNNEL set. `udp4_ufo_fragment` and `udp6_ufo_fragment` would then
 * mistake the inner UDP header for the tunnel's header and drop the packet. Call this function before any rewrite.
 */
inline_always int needs_segmentation(const struct __sk_buff *skb, __u8 protocol, const struct member *member)
{
	return skb->gso_size > 0 && protocol == IPPROTO_UDP && member->port;
}

/* Typical header bytes per tunneled segment: two IPv4 headers and a TCP header with timestamps. */
#define SEGMENT_HEADERS 72

/* Encapsulates a packet and sends it to a peer. Modifies `outer` if the peer uses UDP encapsulation. */
inline_always int encapsulate_and_send(struct iphdr *outer, struct __sk_buff *skb, const struct member *member, struct per_cpu *per_cpu)
{
	__u64 flags = ADJUST_FIXED_GSO | ADJUST_ENCAP_IPV4;
	__u32 bytes = sizeof(*outer), size = bpf_ntohs(outer->tot_len);
	struct udphdr udp = {};
	struct ethhdr *ethernet;
	void *data;

	/* Each segment of a GSO packet gets its own headers. */
	if (skb->gso_segs > 1)
		size += (skb->gso_segs - 1) * SEGMENT_HEADERS;
	per_cpu->counters[COUNT_TUNNEL_BYTES] += size;
	if (member->port) {
		write_udp(&udp, skb, member->port, bpf_ntohs(outer->tot_len) - sizeof(*outer));
		set_outer_protocol(outer, IPPROTO_UDP, sizeof(udp));
		flags |= ADJUST_ENCAP_UDP;
		bytes += sizeof(udp);
	}
	/* ADJUST_ENCAP_IPV4 also sets the skb's protocol to IPv4, even if the inner packet is IPv6. */
	if (bpf_skb_adjust_room(skb, bytes, BPF_ADJ_ROOM_MAC, flags) != 0)
		return drop(per_cpu);
	data = (void *)(long)skb->data;
	if (data + ETH_HLEN + sizeof(*outer) + sizeof(udp) > (void *)(long)skb->data_end)
		return drop(per_cpu);
	ethernet = data;
	ethernet->h_proto = bpf_htons(ETH_P_IP);
	*(struct iphdr *)(data + ETH_HLEN) = *outer;
	if (member->port)
		*(struct udphdr *)(data + ETH_HLEN + sizeof(*outer)) = udp;
	count(per_cpu, COUNT_IPIP);
	if (!knows_next_hop(member))
		return bpf_redirect_neigh(member->ifindex, NULL, 0, 0);
	write_macs(data, member);
	return bpf_redirect(member->ifindex, 0);
}

#endif
