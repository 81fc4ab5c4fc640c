/*
 * Packet rewriting at the tc hooks: address replacement and encapsulation.
 */
#ifndef DPR_TUNNEL_H
#define DPR_TUNNEL_H

#include "account.h"
#include "packets.h"
#include "udp.h"

inline_always int to_worker(struct lane *lane, enum counter reason)
{
	count(lane, reason);
	return TC_ACT_UNSPEC;
}

/* A packet that the kernel had no memory to change. Half of it may be, so nobody gets it; its sender repeats it. */
inline_always int drop(struct lane *lane)
{
	count(lane, COUNT_CHANGE_FAILED);
	return TC_ACT_SHOT;
}

/* Updates the L4 checksum incrementally after an address rewrite. @param transport where the header of TCP or UDP begins */
inline_always int replace_in_sum(struct __sk_buff *skb, __u32 transport, __u8 protocol, __be32 from, __be32 to)
{
	/* This helper knows partial checksums, as of super-packets. */
	__u64 flags = BPF_F_PSEUDO_HDR | sizeof(to);

	if (protocol == IPPROTO_UDP)
		/* 0 says that there is none. */
		return bpf_l4_csum_replace(skb, transport + offsetof(struct udphdr, check), from, to, flags | BPF_F_MARK_MANGLED_0);
	return bpf_l4_csum_replace(skb, transport + offsetof(struct tcphdr, check), from, to, flags);
}

/* Gives a packet of IPv4 another address. Pointers into it are void then. @param field offset in the header */
inline_always int replace_address(struct __sk_buff *skb, __u8 protocol, __u32 field, __be32 from, __be32 to)
{
	__u32 ip = ETH_HLEN, transport = ip + sizeof(struct iphdr);

	return replace_in_sum(skb, transport, protocol, from, to) != 0 ||
	       bpf_l3_csum_replace(skb, ip + offsetof(struct iphdr, check), from, to, sizeof(to)) != 0 ||
	       bpf_skb_store_bytes(skb, ip + field, &to, sizeof(to), 0) != 0;
}

/* The same of IPv6, where the two addresses differ in their first word only. */
inline_always int replace_address_ipv6(struct __sk_buff *skb, __u8 protocol, __u32 field, __be32 from, __be32 to)
{
	__u32 ip = ETH_HLEN, transport = ip + sizeof(struct ipv6hdr);

	/* The helper takes it for IPv4, whose header has a sum of its own. What a card has summed up is right again with the flag. */
	return replace_in_sum(skb, transport, protocol, from, to) != 0 ||
	       bpf_skb_store_bytes(skb, ip + field, &to, sizeof(to), BPF_F_RECOMPUTE_CSUM) != 0;
}

/*
 * Whether a GSO packet has to be segmented in user space before it is encapsulated: UDP (UDP_SEGMENT or GRO) into a UDP tunnel.
 * A virtual link delivers it unsegmented, and decapsulation in eBPF leaves SKB_GSO_UDP_TUNNEL set. `udp4_ufo_fragment` and
 * `udp6_ufo_fragment` then take the inner UDP header for the tunnel's, and drop the packet. Call it before any rewrite.
 */
inline_always int needs_segmentation(const struct __sk_buff *skb, __u8 protocol, const struct member *member)
{
	return skb->gso_size > 0 && protocol == IPPROTO_UDP && member->port;
}

/* In a tunnel, as most connections have them: IPv4 twice, TCP with timestamps. */
#define SEGMENT_HEADERS 72

/* Puts an outer header on a packet, and sends it to a member. @param outer is another one then, if tunnels there are in UDP */
inline_always int send_in(struct iphdr *outer, struct __sk_buff *skb, const struct member *member, struct lane *lane)
{
	__u64 flags = ADJUST_FIXED_GSO | ADJUST_ENCAP_IPV4;
	__u32 bytes = sizeof(*outer), size = bpf_ntohs(outer->tot_len);
	struct udphdr udp = {};
	struct ethhdr *ethernet;
	void *data;

	/* Each segment of a super-packet leaves with headers of its own. */
	if (skb->gso_segs > 1)
		size += (skb->gso_segs - 1) * SEGMENT_HEADERS;
	lane->counters[COUNT_TUNNEL_BYTES] += size;
	if (member->port) {
		write_udp(&udp, skb, member->port, bpf_ntohs(outer->tot_len) - sizeof(*outer));
		name_protocol(outer, IPPROTO_UDP, sizeof(udp));
		flags |= ADJUST_ENCAP_UDP;
		bytes += sizeof(udp);
	}
	/* With this flag the kernel takes the frame for one of IPv4 from now on, whatever it was. */
	if (bpf_skb_adjust_room(skb, bytes, BPF_ADJ_ROOM_MAC, flags) != 0)
		return drop(lane);
	data = (void *)(long)skb->data;
	if (data + ETH_HLEN + sizeof(*outer) + sizeof(udp) > (void *)(long)skb->data_end)
		return drop(lane);
	ethernet = data;
	ethernet->h_proto = bpf_htons(ETH_P_IP);
	*(struct iphdr *)(data + ETH_HLEN) = *outer;
	if (member->port)
		*(struct udphdr *)(data + ETH_HLEN + sizeof(*outer)) = udp;
	count(lane, COUNT_IPIP);
	if (!knows_next_hop(member))
		return bpf_redirect_neigh(member->ifindex, NULL, 0, 0);
	write_macs(data, member);
	return bpf_redirect(member->ifindex, 0);
}

#endif
