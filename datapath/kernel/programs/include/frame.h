/* Definitions shared by all eBPF programs: header layouts (RFC 791, 2003, 9293), address checks and local delivery. */
#ifndef DPR_FRAME_H
#define DPR_FRAME_H

#include <stddef.h>
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <linux/tcp.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>
#include "filters-layout.h"

#define inline_always static __attribute__((always_inline)) inline
/* A global function, which the verifier checks once instead of once per call path. */
#define verified_once __attribute__((noinline))

/*
 * Returns `number` unchanged but hides its value from the verifier, which then checks the following code once instead
 * of once per possible value. This makes loading several times faster.
 * @param hash any value that is also unknown to the verifier
 */
inline_always __u64 opaque(__u64 number, __u64 hash)
{
	number += hash;
	asm volatile("" : "+r"(number));
	return number - hash;
}

/* eBPF has no prefetch instruction. A load whose result is unused does not delay the next few hundred instructions. */
inline_always void prefetch(const void *address)
{
	(void)*(const volatile __u8 *)address;
}

/* TCP flags, in byte 13 of the header (RFC 9293, 3.1). */
#define FIN 0x01
#define SYN 0x02
#define RST 0x04
#define ACK 0x10

/* Mask for the "more fragments" flag and the fragment offset. */
#define FRAGMENT_MASK 0x3fff
#define DONT_FRAGMENT 0x4000

/* bpf_skb_adjust_room flags that older kernel headers lack. */
#define ADJUST_FIXED_GSO (1ULL << 0)
#define ADJUST_ENCAP_IPV4 (1ULL << 1)
#define ADJUST_ENCAP_UDP (1ULL << 4)

enum hook {
	TC,
	XDP,
};

/* Reads a packet pointer from the context. The compiler would treat it as a 32-bit number, which the verifier rejects. */
#define POINTER_FROM(context, type, field) \
	({ \
		void *pointer; \
		asm volatile("%0 = *(u32 *)(%1 + %2)" : "=r"(pointer) : "r"(context), "i"(offsetof(type, field))); \
		pointer; \
	})

/* Returns a pointer to bytes in the frame's linear area, or NULL if they are not all there. */
inline_always void *linear_at(void *context, enum hook hook, __u32 at, __u32 bytes)
{
	void *start = (hook == XDP ? POINTER_FROM(context, struct xdp_md, data) : POINTER_FROM(context, struct __sk_buff, data)) + at;
	void *end = hook == XDP ? POINTER_FROM(context, struct xdp_md, data_end) : POINTER_FROM(context, struct __sk_buff, data_end);

	/* The verifier must see the same pointer in the check and in the accesses. */
	if (!__builtin_constant_p(at))
		asm volatile("" : "+r"(start));
	if (start + bytes > end)
		return NULL;
	__builtin_assume(start != NULL);
	return start;
}

/* Returns the start of the frame for writing in place, or NULL. */
inline_always void *writable(struct __sk_buff *skb, __u32 bytes)
{
	void *frame = linear_at(skb, TC, 0, bytes);

	if (__builtin_expect(frame != NULL, 1))
		return frame;
	return bpf_skb_pull_data(skb, bytes) == 0 ? linear_at(skb, TC, 0, bytes) : NULL;
}

/* True for an IPv4 header without options. */
inline_always int is_plain(const struct iphdr *ip)
{
	return *(const __u8 *)ip == 0x45;
}

inline_always int is_fragment(const struct iphdr *ip)
{
	return (ip->frag_off & bpf_htons(FRAGMENT_MASK)) != 0;
}

/* Returns the ones' complement sum of the header (RFC 1071), which is 0xffff if the checksum is valid. */
inline_always __u32 header_sum(const struct iphdr *plain)
{
	const __u16 *words = (const __u16 *)plain;
	__u32 sum = 0;

#pragma unroll
	for (int i = 0; i < 10; i++)
		sum += words[i];
	sum = (sum & 0xffff) + (sum >> 16);
	return (sum & 0xffff) + (sum >> 16);
}

/*
 * Returns the payload length from an outer header without options, or 0 if the length is invalid. The kernel trims the
 * frame to this length.
 * @param available frame length from the outer header on
 */
inline_always __u32 carried_bytes(const struct iphdr *outer, __u32 available)
{
	__u32 bytes = bpf_ntohs(outer->tot_len);

	return bytes < sizeof(*outer) || bytes > available ? 0 : bytes - sizeof(*outer);
}

/* Returns the IPv6 traffic class, the equivalent of the IPv4 `tos` field. */
inline_always __u8 traffic_class(const struct ipv6hdr *ip)
{
	return bpf_ntohs(*(const __be16 *)ip) >> 4;
}

inline_always __u8 tcp_flags(const struct tcphdr *tcp)
{
	return ((const __u8 *)tcp)[13];
}

/* True for invalid client addresses: 0/8, 127/8, multicast and broadcast. Linux treats 240/4 as unicast. */
inline_always int is_no_client(__be32 address)
{
	__u32 first = bpf_ntohl(address) >> 24;

	return first == 0 || first == 127 || first >> 4 == 14 || address == 0xffffffff;
}

/* True for invalid IPv6 client addresses (RFC 4291, 2.5): unspecified, loopback, IPv4-mapped, multicast, link-local. */
inline_always int is_no_client_ipv6(const struct in6_addr *address)
{
	__u32 first = bpf_ntohl(address->in6_u.u6_addr32[0]);

	return first == 0 || first >> 24 == 0xff || first >> 22 == 0xfe80 >> 6;
}

inline_always __u32 mix(__u32 word)
{
	word = (word ^ word >> 16) * 0x85ebca6b;
	word = (word ^ word >> 13) * 0xc2b2ae35;
	return word ^ word >> 16;
}

/* Hashes eight bytes of an IPv6 address. */
inline_always __u32 mixed_half(const __be32 *words)
{
	__u32 mixed = bpf_ntohl(words[0]) * 0xcc9e2d51;

	mixed = ((mixed ^ mixed >> 15) + bpf_ntohl(words[1])) * 0x1b873593;
	return mixed ^ mixed >> 13;
}

/*
 * Alias addresses are in 240/4, which never appears on the wire. An alias is the node IP with these bits set
 * (docs/design/node-ip.md).
 */
#define RESERVED 0xf0000000

inline_always int is_reserved(__be32 address)
{
	return (address & bpf_htonl(RESERVED)) == bpf_htonl(RESERVED);
}

/* IPv6 alias addresses are in a000::/3. An alias is the node IP with its first three bits replaced. */
#define RESERVED_IPV6 0xa0000000
#define RESERVED_IPV6_MASK 0xe0000000

inline_always int is_reserved_ipv6(const struct in6_addr *address)
{
	return (address->in6_u.u6_addr32[0] & bpf_htonl(RESERVED_IPV6_MASK)) == bpf_htonl(RESERVED_IPV6);
}

/* Converts the first word of an IPv6 node IP to the first word of its alias address. */
inline_always __be32 reserved_word(__be32 word)
{
	return (word & ~bpf_htonl(RESERVED_IPV6_MASK)) | bpf_htonl(RESERVED_IPV6);
}

/* Hashes an IPv6 address to the 32-bit number that represents it in flow keys. See system/ip/ipv6-number.ts. */
inline_always __be32 ipv6_number(const struct in6_addr *address)
{
	const __be32 *words = address->in6_u.u6_addr32;

	return bpf_htonl(0xe0000000 | (mixed_half(words) * 0x85ebca6b + mixed_half(words + 2)) >> 4);
}

/*
 * True if the frame has this EtherType and is addressed to this host. Frames for other hosts can arrive through switch
 * flooding or in promiscuous mode.
 */
inline_always int is_for_us(const struct __sk_buff *skb, __u16 ethertype)
{
	return skb->pkt_type == 0 /* PACKET_HOST */ && skb->protocol == bpf_htons(ethertype);
}

inline_always int is_ipv4_for_us(const struct __sk_buff *skb)
{
	return is_for_us(skb, ETH_P_IP);
}

/*
 * Copies the start of the IP packet. Unlike `bpf_skb_load_bytes_relative`, this also reads paged data, where virtual
 * NICs leave the headers.
 * @returns 0, or a negative number if the packet is too short
 */
inline_always int copy_packet(const struct __sk_buff *skb, void *to, __u32 bytes)
{
	return bpf_skb_load_bytes(skb, ETH_HLEN, to, bytes);
}

/* Like `copy_packet`, but copies the inner packet after an outer header without options. */
inline_always int copy_inner(const struct __sk_buff *skb, void *to, __u32 bytes)
{
	return bpf_skb_load_bytes(skb, ETH_HLEN + sizeof(struct iphdr), to, bytes);
}

#define LOOPBACK_IFINDEX 1

/* The `tc_index` of a tunnel packet that passes `lo` to be segmented (tunnel.h). */
#define SEGMENTED_BY_LOOPBACK 0xd4f4

/* Values of `tc_index` on the egress hook of a VPN interface (vpn.h). */
#define VPN_UNFRAMED 0xd4f0 /* plus 1 if the packet had JUDGED_MARK before */
#define VPN_FRAMED 0xd4f2
#define VPN_FILTERED 0xd4f3

inline_always int lacks_ethernet(const struct __sk_buff *skb)
{
	return (skb->tc_index & ~1) == VPN_UNFRAMED;
}

/* True if the worker sent the packet through its raw socket: a relayed reply or a RST. */
inline_always int is_from_raw_socket(struct __sk_buff *skb)
{
	struct bpf_sock *socket = skb->sk;

	/* The "port" of a raw socket is its protocol. Checking it first saves a helper call for all other sockets. */
	socket = socket && socket->src_port == IPPROTO_RAW ? bpf_sk_fullsock(socket) : NULL;
	return socket && socket->protocol == IPPROTO_RAW;
}

/* Marks the packet and returns the tc verdict that delivers it locally, skipping all other filters. */
inline_always int to_stack(struct __sk_buff *skb)
{
	skb->mark |= JUDGED_MARK;
	return TC_ACT_OK;
}

/*
 * Removes the outer header of an IPIP or 6in4 packet.
 * @returns TC_ACT_OK, or after a failure TC_ACT_UNSPEC if the packet is unchanged and TC_ACT_SHOT if it is not
 */
inline_always int remove_outer(struct __sk_buff *skb, int is_ipv6)
{
	if (!is_ipv6)
		return bpf_skb_adjust_room(skb, -(__s32)sizeof(struct iphdr), BPF_ADJ_ROOM_MAC, ADJUST_FIXED_GSO) == 0 ? TC_ACT_OK : TC_ACT_UNSPEC;
	/* Convert the outer header to IPv6 first. Changing the IP version in one step needs Linux 6.3. */
	if (bpf_skb_change_proto(skb, bpf_htons(ETH_P_IPV6), 0) != 0)
		return TC_ACT_UNSPEC;
	return bpf_skb_adjust_room(skb, -(__s32)sizeof(struct ipv6hdr), BPF_ADJ_ROOM_MAC, ADJUST_FIXED_GSO) == 0 ? TC_ACT_OK : TC_ACT_SHOT;
}

#endif
