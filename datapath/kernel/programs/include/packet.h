/*
 * The packet context and the only packet parser (RFC 768, 791, 8200, 9293). A program parses a packet once, and every
 * later stage reads and extends the context.
 *
 * The context is in a per-CPU map. It thus takes no stack, global functions can share it on every kernel, and the
 * verifier does not track its values, so it checks each stage once instead of once per path through the earlier stages.
 */
#ifndef DPR_PACKET_H
#define DPR_PACKET_H

#include <stddef.h>
#include <linux/udp.h>
#include "frame.h"
#include "layout.h"
#include "probes-layout.h"

/* Maximum TTL after MAC forwarding, which limits forwarding loops. See loop-guard.ts. */
#define FORWARDS_MAX 4

/* See EXTENSIONS_MAX in ip-view.ts. */
#define EXTENSIONS_MAX 8
#define FRAGMENT_OFFSET 0x1fff
#define FRAGMENT_OFFSET_IPV6 0xfff8
/* Covers every header offset, and tells the verifier so. */
#define OFFSET_MASK 0x7fff
#define ICMP_HEADER_BYTES 8
#define ICMP_TIME_EXCEEDED 11
#define ICMPV6_TIME_EXCEEDED 3

enum direction {
	REQUEST, /* from the client to the server */
	REPLY,
};

enum side {
	CLIENT,
	SERVER,
};

enum fragment {
	WHOLE,
	FIRST_FRAGMENT,
	LATER_FRAGMENT,
};

/* The first reason why a packet is not plain TCP or UDP. */
enum oddity {
	USUAL,
	HAS_OPTIONS,
	IS_FRAGMENT,
	OTHER_PROTOCOL, /* includes IPv6 extension headers */
	MALFORMED, /* includes BIG TCP, whose length field is 0 */
};

/* What follows the IP header. */
enum transport {
	NO_PORTS,
	ICMP_ERROR,
	ONLY_PORTS, /* a truncated TCP or UDP header, as in a tiny first fragment or in the quote of an ICMP error */
	WHOLE_HEADER,
};

/* A flag in `is_tunnelled`: the client is on this host (redirect-back.h). */
#define CAME_BACK 0x40

struct packet {
	/* Set by the parser. The fields describe the packet as it arrived, even after an address or port was rewritten. */
	struct flow_key key; /* for a node IP, the service stage puts the alias address into `vip` */
	__be32 server; /* the server's address; a "number" as in the key */
	__u32 bytes; /* length of the IP packet; 0 for BIG TCP */
	__u32 payload;
	__u32 sequence;
	__u32 acknowledged;
	__be32 fragment_id;
	__u16 network; /* offsets in the frame */
	__u16 transport;
	__u16 payload_at;
	__u8 direction;
	__u8 is_ipv6;
	union {
		struct {
			__u8 oddity;
			__u8 fragment;
			__u8 content; /* `enum transport` */
			__u8 tcp_flags; /* 0 for UDP */
			__u8 icmp_type;
			__u8 quic;
			__u8 has_service;
			__u8 has_lasted; /* set by the flow stage */
		};
		__u64 findings;
	};
	__be32 sender; /* the outer source address of a tunneled packet */
	__u8 is_tunnelled;
	__u8 outer_ecn;

	/* Set by the service stage. */
	struct service service __attribute__((aligned(8)));
	union { /* from the service address, like the next two fields */
		__u32 ours_since;
		__be32 counterpart;
	};
	__u16 address_flags;
	__u16 successor;
	__u8 image; /* the snapshot that applies to this packet */
	__u8 from_member; /* 0, 1 or FROM_OTHER_NIC */
	__u8 is_behind_peer; /* see `note_origin`; only valid if the packet may open a flow */
	__u8 is_early; /* in XDP: `dpr_tc` sees the packet next unless it is forwarded */

	/* Set by the later stages. */
	__u32 now;
	__u64 hash;
	__u16 destination;
	__u16 client_member; /* node-IP mode: the client's node index if it is a cluster node, otherwise HERE */
	__u8 opening; /* `enum opening`, for a flow that is being placed */
	__u8 is_blocked; /* only with a gate: the firewall is expected to drop the delivered packet */
	__be16 stack_port; /* the client port as the local stack sees it */
	__be16 target; /* the service port as the local stack sees it */
	__be32 alias; /* the number of the alias address that delivery has translated from or to; 0 if none */
	__be32 anchor; /* only for a request with `alias`: its new destination, or 0 for the node IP */

	struct in6_addr addresses[2] __attribute__((aligned(8))); /* only for IPv6; indexed by `enum side` */
	__u64 scratch[6];
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 2);
	__type(key, __u32);
	__type(value, struct packet);
} packets SEC(".maps");

/* Returns the context of the current packet, or of the packet that its ICMP error quotes. */
inline_always struct packet *context_of(__u32 is_quoted)
{
	return bpf_map_lookup_elem(&packets, &is_quoted);
}

inline_always struct packet *this_packet(void)
{
	return context_of(0);
}

/*
 * Separates a stage from the previous ones. Otherwise the compiler keeps the addresses and values of a structure's
 * fields for later stages, which only moves them to the stack.
 */
#define next_stage(pointer) asm volatile("" : "+r"(pointer))

inline_always int is_udp(const struct packet *packet)
{
	return packet->key.protocol == IPPROTO_UDP;
}

/* True for a SYN without ACK, the only TCP packet that opens a flow. */
inline_always int is_syn(const struct packet *packet)
{
	return (packet->tcp_flags & (SYN | ACK)) == SYN;
}

inline_always int may_open_flow(const struct packet *packet)
{
	return is_udp(packet) || is_syn(packet);
}

inline_always int has_ports(const struct packet *packet)
{
	return packet->content >= ONLY_PORTS;
}

inline_always int is_probe_port(__be16 port)
{
	return (port & bpf_htons((__u16)-ARRIVAL_PORTS)) == bpf_htons(ARRIVAL_FIRST_PORT);
}

/* True for the SYN or RST of an address probe. Mirrors address-probe.ts. */
inline_always int is_address_probe(const struct packet *packet)
{
	__u32 step = packet->sequence - ADDRESS_PROBE_SEQUENCE;

	return __builtin_expect(step <= 1, 0) && packet->tcp_flags == SYN + step * (RST - SYN) &&
	       is_probe_port(packet->key.client_port) && (packet->payload | packet->fragment) == 0;
}

/* True for the reply to an address probe. */
inline_always int is_address_probe_reply(const struct packet *packet, __be16 destination_port)
{
	return __builtin_expect(packet->acknowledged == ADDRESS_PROBE_SEQUENCE + 1, 0) &&
	       (packet->tcp_flags == (SYN | ACK) || packet->tcp_flags == (RST | ACK)) && is_probe_port(destination_port);
}

/* True for an outgoing packet of a local server's flow, unlike a neighbor advertisement or what the worker sends. */
inline_always int is_server_reply(struct __sk_buff *skb, const struct packet *packet)
{
	return (packet->content != NO_PORTS || packet->fragment == LATER_FRAGMENT) && !is_from_raw_socket(skb);
}

/* True if the address is in the range of alias addresses. */
inline_always int is_alias(const struct packet *packet, enum side side)
{
	if (packet->is_ipv6)
		return is_reserved_ipv6(&packet->addresses[side]);
	return is_reserved(side == CLIENT ? packet->key.client : packet->server);
}

/* Packs client number, client port and service port, in this order in memory. */
inline_always __u64 client_key(const struct packet *packet, __be16 client_port)
{
	return packet->key.client | (__u64)((__u32)packet->key.service_port << 16 | client_port) << 32;
}

/* Like `client_key`, with the service port that the local stack sees. */
inline_always __u64 stack_key(const struct packet *packet, __be16 client_port)
{
	return packet->key.client | (__u64)((__u32)packet->target << 16 | client_port) << 32;
}

inline_always int has_target(const struct packet *packet)
{
	return packet->target != packet->key.service_port;
}

/*
 * Returns a header for reading, or NULL if the frame is too short. Virtual NICs leave headers in paged data, from which
 * they are copied to `scratch`. The result is therefore valid only until the next call.
 */
inline_always const void *header_at(void *context, enum hook hook, struct packet *packet, __u32 at, __u32 bytes)
{
	const void *header = linear_at(context, hook, at, bytes);

	if (__builtin_expect(header != NULL, 1) || hook == XDP)
		return header;
	return bpf_skb_load_bytes(context, at, packet->scratch, bytes) == 0 ? packet->scratch : NULL;
}

inline_always void note_oddity(struct packet *packet, enum oddity oddity)
{
	if (packet->oddity == USUAL)
		packet->oddity = oddity;
}

inline_always void set_ends(struct packet *packet, enum direction direction, __be32 source, __be32 destination)
{
	packet->direction = direction;
	packet->key.client = direction == REQUEST ? source : destination;
	packet->key.vip = packet->server = direction == REQUEST ? destination : source;
}

inline_always void parse_ipv4(const struct iphdr *ip, struct packet *packet, enum direction direction, __u32 at)
{
	set_ends(packet, direction, ip->saddr, ip->daddr);
	packet->key.protocol = ip->protocol;
	packet->bytes = bpf_ntohs(ip->tot_len);
	packet->transport = at + sizeof(*ip);
	if (__builtin_expect(!is_plain(ip), 0)) {
		packet->oddity = HAS_OPTIONS;
		packet->transport = ip->ihl < 5 ? OFFSET_MASK : at + ip->ihl * 4;
	}
	if (__builtin_expect(is_fragment(ip), 0)) {
		note_oddity(packet, IS_FRAGMENT);
		packet->fragment = ip->frag_off & bpf_htons(FRAGMENT_OFFSET) ? LATER_FRAGMENT : FIRST_FRAGMENT;
		packet->fragment_id = ip->id | (__u32)ip->protocol << 16;
	}
}

inline_always int is_extension(__u32 protocol)
{
	return protocol == IPPROTO_HOPOPTS || protocol == IPPROTO_ROUTING || protocol == IPPROTO_FRAGMENT ||
	       protocol == IPPROTO_DSTOPTS || protocol == IPPROTO_AH;
}

/* Skips IPv6 extension headers. If there are too many, the protocol remains that of an extension header. */
verified_once int skip_extensions(struct __sk_buff *skb, __u32 is_quoted)
{
	struct packet *packet = context_of(is_quoted);
	struct {
		__u8 next;
		__u8 length;
		__be16 offset;
		__be32 id;
	} header = {};

#pragma unroll
	for (int i = 0; i < EXTENSIONS_MAX; i++) {
		__u32 type = packet ? packet->key.protocol : IPPROTO_NONE;

		if (!is_extension(type) || packet->fragment == LATER_FRAGMENT ||
		    bpf_skb_load_bytes(skb, packet->transport, &header, sizeof(header)) != 0)
			break;
		packet->key.protocol = header.next;
		packet->transport += type == IPPROTO_FRAGMENT ? 8 : type == IPPROTO_AH ? (header.length + 2) * 4 : (header.length + 1) * 8;
		if (type == IPPROTO_FRAGMENT) {
			packet->fragment_id = header.id;
			packet->fragment = header.offset & bpf_htons(FRAGMENT_OFFSET_IPV6) ? LATER_FRAGMENT : FIRST_FRAGMENT;
		}
	}
	return 0;
}

inline_always void parse_ipv6(const struct ipv6hdr *ip, struct packet *packet, enum direction direction, __u32 at)
{
	packet->addresses[direction == REQUEST ? CLIENT : SERVER] = ip->saddr;
	packet->addresses[direction == REQUEST ? SERVER : CLIENT] = ip->daddr;
	set_ends(packet, direction, ipv6_number(&ip->saddr), ipv6_number(&ip->daddr));
	packet->key.protocol = ip->nexthdr;
	packet->bytes = ip->payload_len == 0 ? 0 : bpf_ntohs(ip->payload_len) + sizeof(*ip);
	packet->transport = at + sizeof(*ip);
	if (ip->nexthdr != IPPROTO_TCP && ip->nexthdr != IPPROTO_UDP)
		packet->oddity = OTHER_PROTOCOL;
	else if (ip->version != 6)
		packet->oddity = MALFORMED;
}

/* Parses the IP header at a frame offset. Returns false if the header is truncated. XDP parses only IPv4. */
inline_always int parse_network(void *context, enum hook hook, struct packet *packet, enum direction direction, __u32 at,
				int is_ipv6, int is_quoted)
{
	const void *ip;

	packet->findings = 0;
	packet->alias = 0;
	packet->network = at;
	packet->is_ipv6 = is_ipv6;
	if (hook == XDP || __builtin_expect(!is_ipv6, 1)) {
		if (!(ip = header_at(context, hook, packet, at, sizeof(struct iphdr))))
			return 0;
		parse_ipv4(ip, packet, direction, at);
		return 1;
	}
	if (!(ip = header_at(context, hook, packet, at, sizeof(struct ipv6hdr))))
		return 0;
	parse_ipv6(ip, packet, direction, at);
	if (packet->oddity == OTHER_PROTOCOL)
		skip_extensions(context, is_quoted);
	return 1;
}

inline_always void set_ports(struct packet *packet, enum direction direction, const __be16 *ports)
{
	packet->key.client_port = packet->stack_port = ports[direction == REQUEST ? 0 : 1];
	packet->target = ports[direction == REQUEST ? 1 : 0];
	packet->key.service_port = ports[direction == REQUEST ? 1 : 0];
}

/* `bytes` is the length of header plus payload. */
inline_always void parse_tcp(const struct tcphdr *tcp, struct packet *packet, __u32 at, __u32 bytes)
{
	__u32 header = (((const __u8 *)tcp)[12] >> 4) * 4, flags = tcp_flags(tcp), kind = flags & (SYN | FIN | RST);

	packet->sequence = bpf_ntohl(tcp->seq);
	packet->acknowledged = bpf_ntohl(tcp->ack_seq);
	packet->tcp_flags = flags;
	packet->payload_at = at + header;
	packet->payload = bytes - header;
	if (__builtin_expect(header < sizeof(*tcp) || bytes < header, 0)) {
		packet->payload = 0;
		note_oddity(packet, MALFORMED);
	}
	/* Valid packets have at most one of SYN, FIN and RST, and at least one of SYN, RST and ACK. */
	if (__builtin_expect((kind & (kind - 1)) || !(flags & (SYN | RST | ACK)), 0))
		note_oddity(packet, MALFORMED);
}

inline_always void parse_udp(const struct udphdr *udp, struct packet *packet, __u32 at, __u32 bytes)
{
	__u32 length = bpf_ntohs(udp->len);

	if (__builtin_expect(length < sizeof(*udp) || length > bytes, 0)) {
		length = bytes;
		note_oddity(packet, MALFORMED);
	}
	packet->sequence = 0;
	packet->acknowledged = 0;
	packet->payload_at = at + sizeof(*udp);
	packet->payload = length - sizeof(*udp);
}

/* True for ICMP unreachable, time exceeded and parameter problem (RFC 792), and ICMPv6 types below 128 (RFC 4443). */
inline_always int is_icmp_error(const struct packet *packet, __u8 type)
{
	if (packet->is_ipv6)
		return packet->key.protocol == IPPROTO_ICMPV6 && type < 128;
	return packet->key.protocol == IPPROTO_ICMP && (type == 3 || type == ICMP_TIME_EXCEEDED || type == 12);
}

/*
 * Parses what follows the IP header.
 * @param end the frame offset at which the packet must end
 */
inline_always void parse_transport(void *context, enum hook hook, struct packet *packet, enum direction direction, __u32 end)
{
	__u32 at = packet->transport & OFFSET_MASK, protocol = packet->key.protocol, own_end = packet->network + packet->bytes;
	const void *header;
	__s32 bytes;

	if (__builtin_expect(protocol != IPPROTO_TCP && protocol != IPPROTO_UDP, 0))
		note_oddity(packet, OTHER_PROTOCOL);
	if (__builtin_expect(packet->bytes == 0 || own_end > end, 0)) {
		note_oddity(packet, MALFORMED);
		own_end = end;
	}
	if (packet->fragment == LATER_FRAGMENT)
		return;
	bytes = own_end - at;
	if (protocol == IPPROTO_TCP && bytes >= (__s32)sizeof(struct tcphdr) &&
	    (header = header_at(context, hook, packet, at, sizeof(struct tcphdr)))) {
		set_ports(packet, direction, header);
		parse_tcp(header, packet, at, bytes);
		packet->content = WHOLE_HEADER;
	} else if (protocol == IPPROTO_UDP && bytes >= (__s32)sizeof(struct udphdr) &&
		   (header = header_at(context, hook, packet, at, sizeof(struct udphdr)))) {
		set_ports(packet, direction, header);
		parse_udp(header, packet, at, bytes);
		packet->content = WHOLE_HEADER;
	} else {
		note_oddity(packet, MALFORMED);
		if (!(header = header_at(context, hook, packet, at, 2 * sizeof(__be16))))
			return;
		set_ports(packet, direction, header);
		packet->icmp_type = *(const __u8 *)header;
		if (protocol == IPPROTO_TCP || protocol == IPPROTO_UDP)
			packet->content = ONLY_PORTS;
		else if (packet->fragment == WHOLE && is_icmp_error(packet, packet->icmp_type))
			packet->content = ICMP_ERROR;
	}
}

/* Parses an IPv4 or IPv6 frame that is not tunneled. Returns false for other frames, and for a truncated IP header. */
inline_always int parse_frame(struct __sk_buff *skb, struct packet *packet, enum direction direction)
{
	int is_ipv6 = skb->protocol == bpf_htons(ETH_P_IPV6);

	if ((!is_ipv6 && skb->protocol != bpf_htons(ETH_P_IP)) || !parse_network(skb, TC, packet, direction, ETH_HLEN, is_ipv6, 0))
		return 0;
	next_stage(packet);
	parse_transport(skb, TC, packet, direction, skb->len);
	return 1;
}

/* Parses the packet that an ICMP error quotes, which had the opposite direction. Returns NULL unless it is TCP or UDP. */
inline_always struct packet *parse_quoted(struct __sk_buff *skb, const struct packet *error, enum direction direction)
{
	struct packet *quoted = context_of(1);

	if (!quoted || !parse_network(skb, TC, quoted, direction, (error->transport + ICMP_HEADER_BYTES) & OFFSET_MASK,
				      error->is_ipv6, 1))
		return NULL;
	parse_transport(skb, TC, quoted, direction, skb->len);
	return has_ports(quoted) ? quoted : NULL;
}

/* Turns the context of a packet that was parsed as a request into that of a reply. */
inline_always void turn_to_reply(struct packet *packet)
{
	__be16 ports[2] = { packet->key.client_port, packet->key.service_port };

	set_ends(packet, REPLY, packet->key.client, packet->server);
	set_ports(packet, REPLY, ports);
	if (packet->is_ipv6) {
		struct in6_addr source = packet->addresses[CLIENT];

		packet->addresses[CLIENT] = packet->addresses[SERVER];
		packet->addresses[SERVER] = source;
	}
}

/* Updates the offsets after outer headers were added or removed. */
inline_always void move_headers(struct packet *packet, __s32 bytes)
{
	packet->network += bytes;
	packet->transport += bytes;
	packet->payload_at += bytes;
}

/*
 * Finds the service of a packet with ports, and sets `service` and `has_service`. services.h implements this function
 * for the eBPF datapath, and own-services.h for the programs that also run without it.
 */
inline_always int find_service(struct packet *packet);

#endif
