/*
 * General IP packet parser and rewriter. It handles IP options, extension headers, fragments and packets quoted in ICMP
 * errors, and rewrites addresses, ports and the MSS with incremental checksum updates (RFC 1624).
 */
#ifndef DPR_REWRITE_H
#define DPR_REWRITE_H

#include <stddef.h>
#include <linux/udp.h>
#include "frame.h"

#define EXTENSION_HEADERS_MAX 4
#define ICMP_HEADER_BYTES 8
#define ICMP_CHECKSUM_AT 2
#define ICMP_TIME_EXCEEDED 11
#define ICMPV6_TIME_EXCEEDED 3
#define TCP_OPTIONS_MAX 10
#define TCP_OPTION_END 0
#define TCP_OPTION_NOP 1
#define TCP_OPTION_MSS 2

enum fragment {
	WHOLE,
	FIRST_FRAGMENT,
	LATER_FRAGMENT,
};

enum end {
	SOURCE,
	DESTINATION,
};

struct headers {
	struct in6_addr addresses[2]; /* indexed by `enum end`; IPv4 uses the first word */
	__be32 numbers[2];
	__be16 ports[2]; /* for ICMP: type and code, then checksum */
	__be32 id; /* fragment ID */
	__u16 network; /* offsets in the frame */
	__u16 transport;
	__u8 is_ipv6;
	__u8 protocol;
	__u8 fragment;
	__u8 tcp_flags;
	__u8 tcp_bytes;
};

/*
 * Per-CPU storage for the parsed headers of the current packet and of the packet that it quotes. A map lets global
 * functions share them, and the verifier checks each such function only once. With the headers on the stack,
 * verification takes ten times as long.
 */
struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 2);
	__type(key, __u32);
	__type(value, struct headers);
} parsed SEC(".maps");

inline_always struct headers *parsed_headers(__u32 is_quoted)
{
	return bpf_map_lookup_elem(&parsed, &is_quoted);
}

inline_always int parse_ipv4(const struct __sk_buff *skb, struct headers *h)
{
	struct iphdr ip = {};

	if (bpf_skb_load_bytes(skb, h->network, &ip, sizeof(ip)) != 0 || ip.ihl < 5)
		return -1;
	h->addresses[SOURCE].in6_u.u6_addr32[0] = h->numbers[SOURCE] = ip.saddr;
	h->addresses[DESTINATION].in6_u.u6_addr32[0] = h->numbers[DESTINATION] = ip.daddr;
	h->protocol = ip.protocol;
	h->transport = h->network + ip.ihl * 4;
	h->id = ip.id | (__u32)ip.protocol << 16;
	if (is_fragment(&ip))
		h->fragment = ip.frag_off & bpf_htons(0x1fff) ? LATER_FRAGMENT : FIRST_FRAGMENT;
	return 0;
}

inline_always int parse_ipv6(const struct __sk_buff *skb, struct headers *h)
{
	struct {
		__u8 next;
		__u8 length;
		__be16 offset;
		__be32 id;
	} extension = {};

	if (bpf_skb_load_bytes(skb, h->network + offsetof(struct ipv6hdr, nexthdr), &h->protocol, 1) != 0 ||
	    bpf_skb_load_bytes(skb, h->network + offsetof(struct ipv6hdr, saddr), h->addresses, sizeof(h->addresses)) != 0)
		return -1;
	h->numbers[SOURCE] = ipv6_number(&h->addresses[SOURCE]);
	h->numbers[DESTINATION] = ipv6_number(&h->addresses[DESTINATION]);
	h->transport = h->network + sizeof(struct ipv6hdr);
	for (int i = 0; i < EXTENSION_HEADERS_MAX && h->fragment != LATER_FRAGMENT; i++) {
		__u8 type = h->protocol;
		if (type != IPPROTO_HOPOPTS && type != IPPROTO_ROUTING && type != IPPROTO_DSTOPTS && type != IPPROTO_FRAGMENT)
			break;
		if (bpf_skb_load_bytes(skb, h->transport, &extension, sizeof(extension)) != 0)
			return -1;
		h->protocol = extension.next;
		h->transport += type == IPPROTO_FRAGMENT ? sizeof(extension) : (extension.length + 1U) * 8;
		if (type == IPPROTO_FRAGMENT) {
			h->id = extension.id;
			h->fragment = extension.offset & bpf_htons(0xfff8) ? LATER_FRAGMENT : FIRST_FRAGMENT;
		}
	}
	return 0;
}

/* Parses the packet at a frame offset into `parsed`. Returns 0, or -1 if the packet is truncated. */
__attribute__((noinline)) int parse_at(struct __sk_buff *skb, __u32 network)
{
	struct headers *h = parsed_headers(network != ETH_HLEN);
	struct {
		__be16 ports[2];
		__be32 sequences[2];
		__u8 length;
		__u8 flags;
	} tcp = {};

	if (!h)
		return -1;
	*h = (struct headers){ .network = network, .is_ipv6 = skb->protocol == bpf_htons(ETH_P_IPV6) };
	if ((h->is_ipv6 ? parse_ipv6(skb, h) : parse_ipv4(skb, h)) != 0)
		return -1;
	if (h->fragment == LATER_FRAGMENT)
		return 0;
	/* An ICMP error may quote as little as eight bytes of the TCP header. */
	if (h->protocol != IPPROTO_TCP || h->network != ETH_HLEN)
		return bpf_skb_load_bytes(skb, h->transport, h->ports, sizeof(h->ports)) != 0 ? -1 : 0;
	if (bpf_skb_load_bytes(skb, h->transport, &tcp, sizeof(tcp)) != 0)
		return -1;
	h->ports[SOURCE] = tcp.ports[SOURCE];
	h->ports[DESTINATION] = tcp.ports[DESTINATION];
	h->tcp_flags = tcp.flags;
	h->tcp_bytes = (tcp.length >> 4) * 4;
	return 0;
}

/* Parses an IPv4 or IPv6 frame. Returns NULL for other or truncated frames. */
inline_always const struct headers *parse_frame(struct __sk_buff *skb)
{
	if (skb->protocol != bpf_htons(ETH_P_IP) && skb->protocol != bpf_htons(ETH_P_IPV6))
		return NULL;
	return parse_at(skb, ETH_HLEN) == 0 ? parsed_headers(0) : NULL;
}

inline_always int has_ports(const struct headers *h)
{
	return h->fragment != LATER_FRAGMENT && (h->protocol == IPPROTO_TCP || h->protocol == IPPROTO_UDP);
}

/* True for ICMP unreachable, time exceeded and parameter problem (RFC 792), and ICMPv6 types below 128 (RFC 4443). */
inline_always int is_icmp_error(const struct headers *h)
{
	__u8 type = *(const __u8 *)h->ports;

	if (h->fragment != WHOLE)
		return 0;
	return h->is_ipv6 ? h->protocol == IPPROTO_ICMPV6 && type < 128 :
			    h->protocol == IPPROTO_ICMP && (type == 3 || type == ICMP_TIME_EXCEEDED || type == 12);
}

/* Parses the packet that an ICMP error quotes. Returns NULL unless it is TCP or UDP. */
inline_always const struct headers *parse_quoted(struct __sk_buff *skb, const struct headers *h)
{
	const struct headers *quoted = parse_at(skb, h->transport + ICMP_HEADER_BYTES) == 0 ? parsed_headers(1) : NULL;

	return quoted && has_ports(quoted) ? quoted : NULL;
}

/*
 * Updates the TCP, UDP or ICMP checksum for a changed field. `flags` is the field size, optionally with
 * BPF_F_PSEUDO_HDR.
 */
__attribute__((noinline)) int update_checksum(struct __sk_buff *skb, __u32 from, __u32 to, __u32 flags)
{
	const struct headers *h = parsed_headers(0);
	__u32 at = ICMP_CHECKSUM_AT;

	if (!h)
		return -1;
	if (h->protocol == IPPROTO_TCP) {
		at = offsetof(struct tcphdr, check);
	} else if (h->protocol == IPPROTO_UDP) {
		at = offsetof(struct udphdr, check);
		flags |= BPF_F_MARK_MANGLED_0;
	}
	return bpf_l4_csum_replace(skb, h->transport + at, from, to, flags);
}

/*
 * Rewrites an address. The checksum of a quoted TCP or UDP header is not updated, because receivers do not verify it.
 * @param h the frame's headers, or the quoted packet's headers
 */
inline_always int set_address(struct __sk_buff *skb, const struct headers *h, enum end end, const struct in6_addr *address)
{
	const __be32 *from = h->addresses[end & 1].in6_u.u6_addr32, *to = address->in6_u.u6_addr32;
	int is_quoted = h->network != ETH_HLEN;
	long failed = 0;

	if (!h->is_ipv6) {
		if (!is_quoted && has_ports(h))
			failed = update_checksum(skb, from[0], to[0], BPF_F_PSEUDO_HDR | 4);
		failed |= bpf_l3_csum_replace(skb, h->network + offsetof(struct iphdr, check), from[0], to[0], 4);
		return failed | bpf_skb_store_bytes(skb, h->network + offsetof(struct iphdr, saddr) + 4 * (end & 1), to, 4, 0);
	}
	if (h->fragment != LATER_FRAGMENT) {
#pragma unroll
		for (int i = 0; i < 4; i++)
			failed |= update_checksum(skb, from[i], to[i], (is_quoted ? 0 : BPF_F_PSEUDO_HDR) | 4);
	}
	/*
	 * With BPF_F_PSEUDO_HDR, the checksum helper has adjusted the checksum reported by the NIC as if the packet
	 * were IPv4. BPF_F_RECOMPUTE_CSUM undoes that adjustment.
	 */
	return failed | bpf_skb_store_bytes(skb, h->network + offsetof(struct ipv6hdr, saddr) + 16 * (end & 1), to, 16,
					    is_quoted ? 0 : BPF_F_RECOMPUTE_CSUM);
}

/* Rewrites a port if it differs. The parameters are as for `set_address`. */
inline_always int set_port(struct __sk_buff *skb, const struct headers *h, enum end end, __be16 port)
{
	if (port == h->ports[end])
		return 0;
	return update_checksum(skb, h->ports[end], port, 2) |
	       bpf_skb_store_bytes(skb, h->transport + 2 * end, &port, sizeof(port), 0);
}

/* Lowers the MSS option of a SYN or SYN-ACK. */
__attribute__((noinline)) int clamp_mss(struct __sk_buff *skb, __u32 mss)
{
	const struct headers *h = parsed_headers(0);
	struct {
		__u8 kind;
		__u8 length;
		__be16 value;
	} option = {};
	__u32 at = sizeof(struct tcphdr);
	__be16 to = bpf_htons((__u16)mss);

	for (int i = 0; h && i < TCP_OPTIONS_MAX && at + sizeof(option) <= h->tcp_bytes; i++) {
		if (bpf_skb_load_bytes(skb, h->transport + at, &option, sizeof(option)) != 0 || option.kind == TCP_OPTION_END)
			return 0;
		if (option.kind == TCP_OPTION_MSS) {
			if (mss == 0 || bpf_ntohs(option.value) <= mss)
				return 0;
			/* At an odd offset, the two bytes contribute to the checksum in swapped order. */
			return (at & 1 ? update_checksum(skb, bpf_ntohs(option.value), mss, 2) :
					 update_checksum(skb, option.value, to, 2)) |
			       bpf_skb_store_bytes(skb, h->transport + at + 2, &to, sizeof(to), 0);
		}
		at += option.kind == TCP_OPTION_NOP ? 1 : option.length;
	}
	return 0;
}

#endif
