/*
 * What serves the flows that members send here while no daemon runs: classifiers behind the redirect filters, which see such
 * packets only once those are gone (fallback.ts).
 *
 * `dpr_decap` takes tunnels apart, with IPv4 (RFC 2003, section 3.1) and with IPv6 inside (RFC 4213). What it lets through is
 * as narrow as the engine's own rule, since the inner packet passes behind the host's firewall for these protocols. It strips
 * the outer header of a frame if all of this holds, and passes every other frame on untouched:
 *   frame     addressed to the interface itself, IPv4
 *   outer     no options, no fragment, protocol 4 or 41, to one of our own addresses, from who may send it there, sum right
 *   inner     no longer than the outer one says, to a published address, from one that a client can have, and neither ours, a
 *             member's nor published
 * ECN by RFC 6040: outer CE marks the inner packet, and drops one that never asked for ECN. The outer ECT(1) that would
 * override an inner ECT(0) does not: only experiments tell the two apart.
 *
 * `dpr_restore` stands in with addressing `nat`, and puts the published address back. What decapsulation.ts does for the engine, as
 * far as a packet tells by itself: fragments, headers with options and ICMP errors go to the local stack as they came. It
 * changes the destination of a frame if all of this holds:
 *   frame     addressed to the interface itself, IPv4 without options, no fragment
 *   target    one of our own addresses, port of a service
 *   source    one that a client can have, and neither ours, a member's nor the published address
 */
#include <stddef.h>
#include <linux/udp.h>
#include "frame.h"

/* Of as many addresses as there are; the kernel takes memory for those in use only. The values mean nothing. */
struct addresses {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1);
	__type(key, __be32);
	__type(value, __u32);
};

/* Of this host: where members redirect to. */
struct addresses own SEC(".maps");
struct addresses members SEC(".maps");
/* Members that send tunnels in clear; through WireGuard all of them do. */
struct addresses clear SEC(".maps");
/* Those of IPv6 by their numbers (frame.h). */
struct addresses published SEC(".maps");

struct service {
	__be16 port;
	__u16 protocol;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1);
	__type(key, struct service);
	__type(value, __u32);
} services SEC(".maps");

const volatile struct {
	__be32 restored; /* what `dpr_restore` puts back */
	__u32 has_delivery; /* whether the next filter delivers decapsulated packets (delivery.bpf.c) */
} settings;

inline_always int is_in(void *addresses, const __be32 *address)
{
	return bpf_map_lookup_elem(addresses, address) != NULL;
}

/* Whether a member may have sent the outer header to us. */
inline_always int is_from(void *senders, const struct iphdr *outer)
{
	return is_plain(outer) && !is_fragment(outer) && is_in(&own, &outer->daddr) && is_in(senders, &outer->saddr) &&
	       header_sum(outer) == 0xffff;
}

inline_always int decapsulate(struct __sk_buff *skb, void *senders)
{
	struct iphdr outer;
	union {
		struct iphdr ipv4;
		struct ipv6hdr ipv6;
	} inner;
	int is_ipv6, is_congested, verdict;
	__be32 source, destination;
	__u32 carried, bytes;
	__u8 tos;

	if (!is_ipv4_for_us(skb) || copy_packet(skb, &outer, sizeof(outer)) != 0)
		return TC_ACT_UNSPEC;
	is_ipv6 = outer.protocol == IPPROTO_IPV6;
	/* Nobody behind us looks at the outer header again. */
	if ((!is_ipv6 && outer.protocol != IPPROTO_IPIP) || !is_from(senders, &outer))
		return TC_ACT_UNSPEC;
	carried = carried_bytes(&outer, skb->len - ETH_HLEN);
	if (is_ipv6) {
		const struct ipv6hdr *ip = &inner.ipv6;

		if (copy_inner(skb, &inner.ipv6, sizeof(inner.ipv6)) != 0 || ip->version != 6 || is_no_client_ipv6(&ip->saddr))
			return TC_ACT_UNSPEC;
		source = ipv6_number(&ip->saddr);
		destination = ipv6_number(&ip->daddr);
		bytes = bpf_ntohs(ip->payload_len) + sizeof(*ip);
		tos = traffic_class(ip);
	} else {
		const struct iphdr *ip = &inner.ipv4;

		if (copy_inner(skb, &inner.ipv4, sizeof(inner.ipv4)) != 0 || ip->version != 4 || is_no_client(ip->saddr) ||
		    is_in(&own, &ip->saddr) || is_in(&members, &ip->saddr))
			return TC_ACT_UNSPEC;
		source = ip->saddr;
		destination = ip->daddr;
		bytes = bpf_ntohs(ip->tot_len);
		tos = ip->tos;
	}
	if (bytes > carried || !is_in(&published, &destination) || is_in(&published, &source))
		return TC_ACT_UNSPEC;
	is_congested = (outer.tos & 3) == 3;
	if (is_congested && (tos & 3) == 0)
		return TC_ACT_SHOT;
	verdict = is_ipv6 ? ipv6_to_stack(skb) : ipv4_to_stack(skb);
	if (is_congested && verdict == TC_ACT_OK)
		bpf_skb_ecn_set_ce(skb);
	return verdict == TC_ACT_OK && settings.has_delivery ? TC_ACT_UNSPEC : verdict;
}

SEC("tc")
int dpr_decap(struct __sk_buff *skb)
{
	return decapsulate(skb, &clear);
}

/* Where only WireGuard delivers. */
SEC("tc")
int dpr_decap_inlet(struct __sk_buff *skb)
{
	return decapsulate(skb, &members);
}

SEC("tc")
int dpr_restore(struct __sk_buff *skb)
{
	struct {
		struct iphdr ip;
		__be16 source_port;
		__be16 port;
	} packet;
	const struct iphdr *ip = &packet.ip;
	__be32 address = settings.restored;
	struct service service = {};
	__u64 flags = BPF_F_PSEUDO_HDR | sizeof(address);
	__u32 checksum = ETH_HLEN + sizeof(*ip);

	if (!is_ipv4_for_us(skb) || copy_packet(skb, &packet, sizeof(packet)) != 0)
		return TC_ACT_UNSPEC;
	if (!is_plain(ip) || is_fragment(ip) || !is_in(&own, &ip->daddr))
		return TC_ACT_UNSPEC;
	if (is_no_client(ip->saddr) || ip->saddr == address || is_in(&own, &ip->saddr) || is_in(&members, &ip->saddr))
		return TC_ACT_UNSPEC;
	service.port = packet.port;
	service.protocol = ip->protocol;
	if (!bpf_map_lookup_elem(&services, &service))
		return TC_ACT_UNSPEC;
	/* The helpers know partial checksums, and a UDP checksum of 0. */
	if (ip->protocol == IPPROTO_UDP) {
		checksum += offsetof(struct udphdr, check);
		flags |= BPF_F_MARK_MANGLED_0;
	} else {
		checksum += offsetof(struct tcphdr, check);
	}
	if (bpf_l4_csum_replace(skb, checksum, ip->daddr, address, flags) != 0 ||
	    bpf_l3_csum_replace(skb, ETH_HLEN + offsetof(struct iphdr, check), ip->daddr, address, sizeof(address)) != 0)
		return TC_ACT_UNSPEC;
	bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct iphdr, daddr), &address, sizeof(address), 0);
	return to_stack(skb);
}

char LICENSE[] SEC("license") = "Apache-2.0";
