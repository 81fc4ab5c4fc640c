/* Header parsing and rewriting: MAC addresses, TTL and outer tunnel headers (RFC 791, 1624, 2003, 9293). */
#ifndef DPR_PACKETS_H
#define DPR_PACKETS_H

#include <stddef.h>
#include <linux/udp.h>
#include "config.h"

inline_always __u32 header_bytes(const struct tcphdr *tcp)
{
	return (((const __u8 *)tcp)[12] >> 4) * 4;
}

/* Parses a TCP header. `bytes` is the length of header plus payload. Returns 0, or the reason for punting. */
inline_always int read_tcp(const struct tcphdr *tcp, __s32 bytes, struct packet *packet)
{
	__u32 kind;

	packet->key.client_port = tcp->source;
	packet->key.published_port = tcp->dest;
	packet->key.protocol = IPPROTO_TCP;
	packet->sequence = bpf_ntohl(tcp->seq);
	packet->acknowledged = bpf_ntohl(tcp->ack_seq);
	packet->tcp_flags = tcp_flags(tcp);
	if (header_bytes(tcp) < sizeof(*tcp) || bytes < (__s32)header_bytes(tcp))
		return PASS_ODD;
	packet->payload = bytes - header_bytes(tcp);
	/* Valid packets have at most one of SYN, FIN and RST, and at least one of SYN, RST and ACK. */
	kind = packet->tcp_flags & (SYN | FIN | RST);
	if ((kind & (kind - 1)) || !(packet->tcp_flags & (SYN | RST | ACK)))
		return PASS_ODD;
	return 0;
}

#define LONG_HEADER 0x80
/* Length of a QUIC long header through the ID length byte, and the known versions (RFC 9000, 15; RFC 9369, 3.1). */
#define QUIC_BYTES 6
#define QUIC_VERSION_1 1
#define QUIC_VERSION_2 0x6b3343cf

inline_always enum quic read_quic(const __u8 *payload)
{
	__u32 version = (__u32)payload[1] << 24 | payload[2] << 16 | payload[3] << 8 | payload[4];

	if (!(payload[0] & LONG_HEADER))
		return QUIC_SHORT;
	return version == QUIC_VERSION_1 || version == QUIC_VERSION_2 ? QUIC_LONG : QUIC_NONE;
}

/* Like `read_tcp`, for UDP (RFC 768). The caller guarantees that 20 bytes are readable. */
inline_always int read_udp(const struct udphdr *udp, __s32 bytes, struct packet *packet)
{
	__u32 length = bpf_ntohs(udp->len);

	packet->key.client_port = udp->source;
	packet->key.published_port = udp->dest;
	packet->key.protocol = IPPROTO_UDP;
	if (length < sizeof(*udp) || (__s32)length > bytes)
		return PASS_ODD;
	packet->payload = length - sizeof(*udp);
	if (packet->payload >= QUIC_BYTES)
		packet->quic = read_quic((const __u8 *)(udp + 1));
	return 0;
}

inline_always int read_transport(const struct tcphdr *tcp, __u8 protocol, __s32 bytes, struct packet *packet)
{
	return protocol == IPPROTO_UDP ? read_udp((const struct udphdr *)tcp, bytes, packet) : read_tcp(tcp, bytes, packet);
}

/* Returns the length of the TCP or UDP header. */
inline_always __u32 transport_bytes(const struct tcphdr *tcp, __u8 protocol)
{
	return protocol == IPPROTO_UDP ? sizeof(struct udphdr) : header_bytes(tcp);
}

/* Parses an IPv4 packet. `available` is an upper limit for its length. Returns 0, or the reason for punting. */
inline_always int read_packet(const struct tcp_packet *bytes, __u32 available, struct packet *packet)
{
	const struct iphdr *ip = &bytes->ip;

	if (!is_plain(ip))
		return PASS_OPTIONS;
	if (is_fragment(ip))
		return PASS_FRAGMENT;
	if (ip->protocol != IPPROTO_TCP && ip->protocol != IPPROTO_UDP)
		return PASS_PROTOCOL;
	packet->key.client = ip->saddr;
	packet->key.published = ip->daddr;
	if (bpf_ntohs(ip->tot_len) > available)
		return PASS_ODD;
	return read_transport(&bytes->tcp, ip->protocol, bpf_ntohs(ip->tot_len) - (__s32)sizeof(*ip), packet);
}

/* Like `read_packet`, for IPv6. Fragments and packets with extension headers are punted. */
inline_always int read_packet_ipv6(const struct tcp_packet_ipv6 *bytes, __u32 available, struct packet *packet)
{
	const struct ipv6hdr *ip = &bytes->ip;

	if (ip->nexthdr != IPPROTO_TCP && ip->nexthdr != IPPROTO_UDP)
		return PASS_PROTOCOL;
	if (ip->version != 6 || is_no_client_ipv6(&ip->saddr))
		return PASS_ODD;
	packet->is_ipv6 = 1;
	packet->client = ip->saddr;
	packet->key.client = ipv6_number(&ip->saddr);
	if (bpf_ntohs(ip->payload_len) + sizeof(*ip) > available)
		return PASS_ODD;
	return read_transport(&bytes->tcp, ip->nexthdr, bpf_ntohs(ip->payload_len), packet);
}

/* Replaces a 16-bit word and updates the checksum incrementally (RFC 1624, equation 3). */
inline_always void replace_word(__sum16 *checksum, __be16 *word, __be16 with)
{
	__u32 sum = (__u16)~*checksum + (__u16)~*word + (__u32)with;

	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	*checksum = ~sum;
	*word = with;
}

/* Decrements the TTL, which must be above 1, and caps it at `most`. */
inline_always void decrement_ttl(struct iphdr *ip, __u8 most)
{
	__be16 *word = (__be16 *)&ip->ttl;
	__u8 ttl = ip->ttl - 1;

	if (ttl > most)
		ttl = most;
	replace_word(&ip->check, word, (*word & bpf_htons(0xff)) | bpf_htons(ttl << 8));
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

/* Writes the outer header fields that are not copied from the inner header. `bytes` is the inner packet's length. */
inline_always void write_outer_header(struct iphdr *outer, __u32 bytes, __u8 protocol, const struct member *self,
				      const struct member *member)
{
	*(__u8 *)outer = 0x45;
	outer->tot_len = bpf_htons(bytes + sizeof(*outer));
	outer->ttl = 64;
	outer->protocol = protocol;
	outer->check = 0;
	outer->saddr = self->address;
	outer->daddr = member->address;
}

/*
 * Builds the IPIP outer header (RFC 2003; RFC 6040, normal mode). DF is always set, because fragmentation would require
 * a unique IP ID (RFC 6864, 4.3).
 */
inline_always void write_outer(struct iphdr *outer, const struct iphdr *inner, const struct member *self,
			       const struct member *member)
{
	write_outer_header(outer, bpf_ntohs(inner->tot_len), IPPROTO_IPIP, self, member);
	outer->tos = inner->tos;
	outer->id = inner->id;
	outer->frag_off = bpf_htons(DONT_FRAGMENT);
	outer->check = ~header_sum(outer);
}

/* Builds the 6in4 outer header (RFC 4213). DF is set, so the IP ID can be 0 (RFC 6864, 4.1). */
inline_always void write_outer_ipv6(struct iphdr *outer, const struct ipv6hdr *inner, const struct member *self,
				    const struct member *member)
{
	write_outer_header(outer, bpf_ntohs(inner->payload_len) + sizeof(*inner), IPPROTO_IPV6, self, member);
	outer->tos = traffic_class(inner);
	outer->id = 0;
	outer->frag_off = bpf_htons(DONT_FRAGMENT);
	outer->check = ~header_sum(outer);
}

/* Inner packet size that fits every IPv4 path: 576 bytes (RFC 791, 3.1) minus the outer header. */
#define ALWAYS_CARRIED 556

/*
 * True if a packet may be tunneled with DF set. A larger packet without DF gets no path MTU discovery, so it is punted
 * and the worker fragments it if necessary.
 */
inline_always int may_fit(const struct iphdr *ip)
{
	return (ip->frag_off & bpf_htons(DONT_FRAGMENT)) || bpf_ntohs(ip->tot_len) <= ALWAYS_CARRIED;
}

/* True if a tunnel packet arrived through WireGuard, or comes from a peer that may send unencrypted packets. */
inline_always int is_allowed_transport(const struct config *config, const struct iphdr *outer, __u32 ifindex)
{
	const struct address *sender = find_address(config, outer->saddr);

	return ifindex == config->wg_ingress || (sender && (sender->flags & ADDRESS_CLEAR));
}

#define CONGESTED 3

/*
 * True if a tunnel packet is valid, comes from a peer and needs only plain decapsulation. Hostile and unusual packets
 * are punted. See decapsulation.ts.
 * @param published the inner packet's destination
 * @param tos the inner packet's TOS byte
 */
inline_always int is_simple_tunnel(const struct config *config, const struct iphdr *outer, const struct address *published,
				   __u8 tos)
{
	const struct address *sender = find_address(config, outer->saddr);
	__u8 ecn = outer->tos & 3, own = tos & 3;

	/* Validate the outer header here, because the network stack never sees it. */
	if (!is_plain(outer) || is_fragment(outer) || header_sum(outer) != 0xffff)
		return 0;
	if (!sender || !(sender->flags & ADDRESS_MEMBER) || !published || !(published->flags & ADDRESS_PUBLISHED))
		return 0;
	/* Accept packets with an ECN CE mark in the kernel. Punting only the marked packets would reorder the flow. */
	return ecn == CONGESTED ? own != 0 : ecn == 0 || ecn == own;
}

/*
 * True if a tunneled packet may have this source. Besides clients, that is a peer that has connected to another
 * peer's node IP, for a service that the latter does not run.
 * @param source the inner source's entry, or NULL
 */
inline_always int is_tunnel_source(const struct address *source, const struct address *published)
{
	return !source || (published && (published->flags & ADDRESS_ALIAS) && published->successor != HERE &&
			   !(source->flags & (ADDRESS_PUBLISHED | ADDRESS_OWN | ADDRESS_HAS_ALIAS)));
}

inline_always struct per_cpu *this_cpu(void)
{
	__u32 processor = bpf_get_smp_processor_id();

	return bpf_map_lookup_elem(&lanes, &processor);
}

#endif
