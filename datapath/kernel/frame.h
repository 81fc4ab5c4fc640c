/*
 * What all programs have in common, whichever maps they use: what a frame looks like (RFC 791, 2003, 9293), and who gets it.
 */
#ifndef DPR_FRAME_H
#define DPR_FRAME_H

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <linux/tcp.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define inline_always static __attribute__((always_inline)) inline

/* Of the TCP header's fourteenth byte (RFC 9293, 3.1). */
#define FIN 0x01
#define SYN 0x02
#define RST 0x04
#define ACK 0x10

/* "More fragments" and the offset. */
#define FRAGMENT_MASK 0x3fff
#define DONT_FRAGMENT 0x4000

/* Newer than some distributions' headers. */
#define ADJUST_FIXED_GSO (1ULL << 0)
#define ADJUST_ENCAP_IPV4 (1ULL << 1)
#define ADJUST_ENCAP_UDP (1ULL << 4)

/* Headers without options, as they lie in a frame. The kernel aligns what is behind the Ethernet header. */
struct tcp_packet {
	struct iphdr ip;
	struct tcphdr tcp;
};

struct tcp_packet_ipv6 {
	struct ipv6hdr ip;
	struct tcphdr tcp;
};

struct tunnelled {
	struct iphdr outer;
	struct tcp_packet inner;
};

struct tunnelled_ipv6 {
	struct iphdr outer;
	struct tcp_packet_ipv6 inner;
};

#define FRAME_BYTES (ETH_HLEN + sizeof(struct tcp_packet))
#define FRAME_BYTES_IPV6 (ETH_HLEN + sizeof(struct tcp_packet_ipv6))
#define TUNNELLED_BYTES (ETH_HLEN + sizeof(struct tunnelled))
#define TUNNELLED_BYTES_IPV6 (ETH_HLEN + sizeof(struct tunnelled_ipv6))

/* Version 4, and no options. */
inline_always int is_plain(const struct iphdr *ip)
{
	return *(const __u8 *)ip == 0x45;
}

inline_always int is_fragment(const struct iphdr *ip)
{
	return (ip->frag_off & bpf_htons(FRAGMENT_MASK)) != 0;
}

/* Its 16-bit words in ones' complement (RFC 1071): all ones if the checksum is right. */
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
 * Bytes that an outer header without options says it carries: the kernel leaves no more of a frame. 0: it says nonsense
 * @param available bytes that the frame has from there on
 */
inline_always __u32 carried_bytes(const struct iphdr *outer, __u32 available)
{
	__u32 bytes = bpf_ntohs(outer->tot_len);

	return bytes < sizeof(*outer) || bytes > available ? 0 : bytes - sizeof(*outer);
}

/* What IPv4 calls `tos`. */
inline_always __u8 traffic_class(const struct ipv6hdr *ip)
{
	return bpf_ntohs(*(const __be16 *)ip) >> 4;
}

inline_always __u8 tcp_flags(const struct tcphdr *tcp)
{
	return ((const __u8 *)tcp)[13];
}

/* Addresses that no client has: 0/8, 127/8, multicast, broadcast. Linux takes 240/4 for unicast. */
inline_always int is_no_client(__be32 address)
{
	__u32 first = bpf_ntohl(address) >> 24;

	return first == 0 || first == 127 || first >> 4 == 14 || address == 0xffffffff;
}

/* The same of IPv6 (RFC 4291, 2.5): none, loopback, IPv4 in disguise; a group's, a link's. */
inline_always int is_no_client_ipv6(const struct in6_addr *address)
{
	__u32 first = bpf_ntohl(address->in6_u.u6_addr32[0]);

	return first == 0 || first >> 24 == 0xff || first >> 22 == 0xfe80 >> 6;
}

/* Of eight bytes of an address. */
inline_always __u32 mixed_half(const __be32 *words)
{
	__u32 mixed = bpf_ntohl(words[0]) * 0xcc9e2d51;

	mixed = ((mixed ^ mixed >> 15) + bpf_ntohl(words[1])) * 0x1b873593;
	return mixed ^ mixed >> 13;
}

/* 240/4, which is on no wire: inner addresses are of it, own ones with these bits set (docs/design/own-addresses.md). */
#define RESERVED 0xf0000000

inline_always int is_reserved(__be32 address)
{
	return (address & bpf_htonl(RESERVED)) == bpf_htonl(RESERVED);
}

/* a000::/3, the same of IPv6: an inner address begins with these three bits, and goes on as the own one. */
#define RESERVED_IPV6 0xa0000000
#define RESERVED_IPV6_MASK 0xe0000000

inline_always int is_reserved_ipv6(const struct in6_addr *address)
{
	return (address->in6_u.u6_addr32[0] & bpf_htonl(RESERVED_IPV6_MASK)) == bpf_htonl(RESERVED_IPV6);
}

/* The first word of the inner address, from that of the own one. */
inline_always __be32 reserved_word(__be32 word)
{
	return (word & ~bpf_htonl(RESERVED_IPV6_MASK)) | bpf_htonl(RESERVED_IPV6);
}

/* What stands for an IPv6 address among those of IPv4: see ../packet/ipv6-number.ts. */
inline_always __be32 ipv6_number(const struct in6_addr *address)
{
	const __be32 *words = address->in6_u.u6_addr32;

	return bpf_htonl(0xe0000000 | (mixed_half(words) * 0x85ebca6b + mixed_half(words + 2)) >> 4);
}

/* Frames for other hosts come by as well, flooded or in promiscuous mode. */
inline_always int is_for_us(const struct __sk_buff *skb, __u16 ethertype)
{
	return skb->pkt_type == 0 /* PACKET_HOST */ && skb->protocol == bpf_htons(ethertype);
}

inline_always int is_ipv4_for_us(const struct __sk_buff *skb)
{
	return is_for_us(skb, ETH_P_IP);
}

/*
 * Copies the beginning of the IP packet behind the Ethernet header, wherever it lies: network cards of virtual machines leave it in
 * pages, where `bpf_skb_load_bytes_relative` does not look. @returns 0; less: it is shorter
 */
inline_always int copy_packet(const struct __sk_buff *skb, void *to, __u32 bytes)
{
	return bpf_skb_load_bytes(skb, ETH_HLEN, to, bytes);
}

/* The same of what an outer header without options carries. */
inline_always int copy_inner(const struct __sk_buff *skb, void *to, __u32 bytes)
{
	return bpf_skb_load_bytes(skb, ETH_HLEN + sizeof(struct iphdr), to, bytes);
}

/*
 * Of a packet's mark: it is here by a decision, so what the host answers without a socket may leave. ../host/nft.ts has the
 * same number, and the reason.
 */
#define JUDGED_MARK 0x2000

/* Whether the worker sent the packet in the name of the own address: a relayed reply or a RST. */
inline_always int is_from_raw_socket(struct __sk_buff *skb)
{
	struct bpf_sock *socket = skb->sk;

	socket = socket ? bpf_sk_fullsock(socket) : NULL;
	return socket && socket->protocol == IPPROTO_RAW;
}

/* The verdict by which the host's own stack gets a packet at once, past all other filters. */
inline_always int to_stack(struct __sk_buff *skb)
{
	skb->mark |= JUDGED_MARK;
	return TC_ACT_OK;
}

/* Takes the outer header off a packet of IPv4 and gives it to the stack. */
inline_always int ipv4_to_stack(struct __sk_buff *skb)
{
	/* The flag that names the inner IP version says nothing where that stays the same, and Linux knows it since 6.3 only. */
	if (bpf_skb_adjust_room(skb, -(__s32)sizeof(struct iphdr), BPF_ADJ_ROOM_MAC, ADJUST_FIXED_GSO) != 0)
		return TC_ACT_UNSPEC;
	return to_stack(skb);
}

/* The same for a packet of IPv6: without that flag, the outer header has to be one of IPv6 first. */
inline_always int ipv6_to_stack(struct __sk_buff *skb)
{
	if (bpf_skb_change_proto(skb, bpf_htons(ETH_P_IPV6), 0) != 0)
		return TC_ACT_UNSPEC;
	if (bpf_skb_adjust_room(skb, -(__s32)sizeof(struct ipv6hdr), BPF_ADJ_ROOM_MAC, ADJUST_FIXED_GSO) != 0)
		return TC_ACT_SHOT;
	return to_stack(skb);
}

#endif
