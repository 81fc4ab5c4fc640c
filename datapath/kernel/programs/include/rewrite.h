/*
 * Rewrites the server's address, the client's port and the MSS of a parsed packet, with incremental checksum updates
 * (RFC 1624). The packet may have IP options or extension headers, be a fragment, or be quoted in an ICMP error.
 */
#ifndef DPR_REWRITE_H
#define DPR_REWRITE_H

#include "packet.h"

#define ICMP_CHECKSUM_AT 2
#define TCP_OPTIONS_MAX 37
#define TCP_OPTION_END 0
#define TCP_OPTION_NOP 1
#define TCP_OPTION_MSS 2

/*
 * How a program writes to packets. A write in place saves a helper call. But if a program contains one, the kernel
 * prepares every cloned packet for writing before the program starts, and all outgoing TCP segments are clones.
 */
enum access {
	BY_HELPER,
	IN_PLACE,
};

inline_always __u32 halves_of(__u32 word)
{
	return (word >> 16) + (word & 0xffff);
}

inline_always __u16 fold(__u32 sum)
{
	return halves_of(halves_of(sum));
}

/* Returns a checksum after a field of up to 32 bits has changed (RFC 1624, equation 3). */
inline_always __sum16 updated(__sum16 checksum, __u32 from, __u32 to)
{
	return ~fold((__u16)~checksum + halves_of(~from) + halves_of(to));
}

/* Updates a checksum field that holds only the pseudo-header's sum, which is not complemented. */
inline_always long update_partial_checksum(struct __sk_buff *skb, __u32 at, __u32 from, __u32 to)
{
	__u16 sum;

	if (bpf_skb_load_bytes(skb, at, &sum, sizeof(sum)) != 0)
		return -1;
	if (sum != 0)
		sum = ~updated(~sum, from, to);
	return bpf_skb_store_bytes(skb, at, &sum, sizeof(sum), 0);
}

/*
 * Updates the frame's TCP, UDP or ICMP checksum for a changed field. `flags` is the field size, optionally with
 * BPF_F_PSEUDO_HDR.
 *
 * The helper handles the checksums that are marked as partial. That of a local socket's UDP GSO packet is always partial,
 * but lacks the mark if the interface has no checksum offload (since Linux 6.11, see `udp_send_skb`).
 */
inline_always long update_checksum(struct __sk_buff *skb, const struct packet *packet, __u32 from, __u32 to, __u32 flags)
{
	__u32 at = packet->key.protocol == IPPROTO_TCP ? offsetof(struct tcphdr, check) : ICMP_CHECKSUM_AT;

	/* A UDP checksum of 0 means "no checksum" and must stay 0. */
	if (is_udp(packet)) {
		at = offsetof(struct udphdr, check);
		if (skb->gso_size > 0 && skb->ingress_ifindex == 0)
			return flags & BPF_F_PSEUDO_HDR ? update_partial_checksum(skb, packet->transport + at, from, to) : 0;
		flags |= BPF_F_MARK_MANGLED_0;
	}
	return bpf_l4_csum_replace(skb, packet->transport + at, from, to, flags);
}

/* Rewrites an IPv4 header's server address. The checksum of a quoted TCP or UDP header stays, as nobody verifies it. */
inline_always long set_server_ipv4(struct __sk_buff *skb, enum access access, struct packet *packet, int is_quoted, __be32 to)
{
	struct iphdr *ip, *copy = (void *)packet->scratch;
	void *frame;

	if (!is_quoted && has_ports(packet) && update_checksum(skb, packet, packet->server, to, BPF_F_PSEUDO_HDR | 4) != 0)
		return -1;
	if (access == IN_PLACE) {
		if (!(frame = writable(skb, ETH_HLEN + sizeof(*ip))))
			return -1;
		ip = frame + ETH_HLEN;
	} else {
		if (!(ip = (void *)header_at(skb, TC, packet, packet->network & OFFSET_MASK, sizeof(*ip))))
			return -1;
		copy->check = ip->check;
		copy->saddr = ip->saddr;
		copy->daddr = ip->daddr;
		ip = copy;
	}
	ip->check = updated(ip->check, packet->server, to);
	if (packet->direction == REQUEST)
		ip->daddr = to;
	else
		ip->saddr = to;
	if (access == IN_PLACE)
		return 0;
	return bpf_skb_store_bytes(skb, packet->network + offsetof(struct iphdr, check), &copy->check,
				   sizeof(*ip) - offsetof(struct iphdr, check), 0);
}

inline_always __u32 address_sum(const struct in6_addr *address)
{
	const __be32 *words = address->in6_u.u6_addr32;

	return halves_of(words[0]) + halves_of(words[1]) + halves_of(words[2]) + halves_of(words[3]);
}

/*
 * Rewrites an IPv6 header's server address.
 * @param packet `frame`, or the packet that it quotes
 */
inline_always long set_server_ipv6(struct __sk_buff *skb, const struct packet *frame, const struct packet *packet, int is_quoted,
				   const struct in6_addr *to)
{
	__u32 field = packet->direction == REQUEST ? offsetof(struct ipv6hdr, daddr) : offsetof(struct ipv6hdr, saddr);

	if (frame->fragment != LATER_FRAGMENT && update_checksum(skb, frame, address_sum(&packet->addresses[SERVER]),
								 address_sum(to), (is_quoted ? 0 : BPF_F_PSEUDO_HDR) | 4) != 0)
		return -1;
	/*
	 * With BPF_F_PSEUDO_HDR, the checksum helper has adjusted the checksum reported by the NIC as if the packet
	 * were IPv4. BPF_F_RECOMPUTE_CSUM undoes that adjustment.
	 */
	return bpf_skb_store_bytes(skb, packet->network + field, to, sizeof(*to), is_quoted ? 0 : BPF_F_RECOMPUTE_CSUM);
}

/* Rewrites the client port if it differs. The parameters are as for `set_server_ipv6`. */
inline_always long set_client_port(struct __sk_buff *skb, const struct packet *frame, const struct packet *packet, __be16 port)
{
	if (__builtin_expect(port == packet->key.client_port, 1))
		return 0;
	return update_checksum(skb, frame, packet->key.client_port, port, sizeof(port)) |
	       bpf_skb_store_bytes(skb, packet->transport + (packet->direction == REQUEST ? 0 : sizeof(port)), &port, sizeof(port), 0);
}

/* Rewrites the server's port from `from` to `to` if they differ. The parameters are as for `set_server_ipv6`. */
inline_always long set_server_port(struct __sk_buff *skb, const struct packet *frame, const struct packet *packet, __be16 from,
				   __be16 to)
{
	if (__builtin_expect(from == to, 1))
		return 0;
	return update_checksum(skb, frame, from, to, sizeof(to)) |
	       bpf_skb_store_bytes(skb, packet->transport + (packet->direction == REQUEST ? sizeof(to) : 0), &to, sizeof(to), 0);
}

/* Lowers the MSS option of a SYN or SYN-ACK. 0 is no limit. */
verified_once int clamp_mss(struct __sk_buff *skb, __u32 mss)
{
	struct packet *packet = this_packet();
	const struct {
		__u8 kind;
		__u8 length;
		__be16 value;
	} *option;
	__be16 from, to = bpf_htons((__u16)mss);
	volatile __u64 *next;
	__u32 at;

	if (!packet || mss == 0)
		return 0;
	/* The verifier does not track an offset in a map, so it checks each iteration only once. */
	next = &packet->scratch[1];
	*next = packet->transport + sizeof(struct tcphdr);
#pragma nounroll
	for (int i = 0; i < TCP_OPTIONS_MAX; i++) {
		at = *next;
		if (at + sizeof(*option) > packet->payload_at ||
		    !(option = header_at(skb, TC, packet, at & OFFSET_MASK, sizeof(*option))) || option->kind == TCP_OPTION_END)
			return 0;
		if (option->kind == TCP_OPTION_MSS)
			goto found;
		*next = at + (option->kind == TCP_OPTION_NOP ? 1 : option->length);
	}
	return 0;
found:
	from = option->value;
	if (bpf_ntohs(from) <= mss)
		return 0;
	/* At an odd offset, the two bytes contribute to the checksum in swapped order. */
	return update_checksum(skb, packet, at & 1 ? bpf_ntohs(from) : from, at & 1 ? mss : to, sizeof(to)) |
	       bpf_skb_store_bytes(skb, at + 2, &to, sizeof(to), 0);
}

#endif
