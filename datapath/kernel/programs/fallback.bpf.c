/*
 * Fallback programs that keep redirected flows working while no daemon runs. They are attached after the steering
 * filters, so they see these packets only once the steering filters are removed (fallback.ts).
 *
 * `dpr_decap` decapsulates IPIP (RFC 2003, section 3.1) and 6in4 (RFC 4213). Its checks are as strict as the
 * datapath's, because the inner packet bypasses the host firewall's rules for these protocols. It strips the outer
 * header if all of these hold, and leaves any other frame unchanged:
 *   frame    IPv4, addressed to this interface
 *   outer    protocol 4 or 41, from an allowed peer to a node IP, valid checksum, no options, not a fragment
 *   inner    fits in the outer packet, to a VIP, from a valid client address that is not this node's IP or a VIP
 *   payload  TCP or UDP to a service, a related ICMP error, or a non-first fragment
 *
 * Both programs drop the SYNs and datagrams of clients that an access list or a ban excludes (fallback-screening.h).
 *
 * ECN follows RFC 6040: an outer CE mark is copied to the inner packet, or drops it if it is not ECN-capable. An outer
 * ECT(1) does not override an inner ECT(0), because only experimental uses distinguish the two.
 *
 * `dpr_restore` is the NAT mode equivalent and restores the VIP. It is a stateless subset of decapsulation.ts:
 * fragments, packets with IP options and ICMP errors reach the local stack unchanged. It rewrites the destination if
 * all of these hold:
 *   frame    IPv4, addressed to this interface, no options, not a fragment
 *   target   a service port on a node IP
 *   source   a valid client address that is not a node IP or the VIP
 */
#include "include/fallback-screening.h"

/* A set of addresses; the values are unused. The loader sets the size, and memory is allocated on demand. */
struct addresses {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1);
	__type(key, __be32);
	__type(value, __u32);
};

/* This node's IP addresses, to which peers redirect traffic, and the `ipv6_number` of its IPv6 node IP. */
struct addresses own SEC(".maps");
struct addresses members SEC(".maps");
/* Peers that may send unencrypted tunnel packets. All peers may send through WireGuard. */
struct addresses clear SEC(".maps");
/* VIPs. IPv6 VIPs are stored as their `ipv6_number` (frame.h). */
struct addresses published SEC(".maps");

const volatile struct fallback_settings settings;

inline_always int is_in(void *addresses, const __be32 *address)
{
	return bpf_map_lookup_elem(addresses, address) != NULL;
}

/* True if the outer header is valid, comes from one of `senders` and is addressed to this node. */
inline_always int is_from(void *senders, const struct iphdr *outer)
{
	return is_plain(outer) && !is_fragment(outer) && is_in(&own, &outer->daddr) && is_in(senders, &outer->saddr) &&
	       header_sum(outer) == 0xffff;
}

inline_always int decapsulate(struct __sk_buff *skb, int is_decrypted)
{
	const struct iphdr *linear = linear_at(skb, TC, ETH_HLEN, sizeof(*linear));
	struct iphdr outer;
	union {
		struct iphdr ipv4;
		struct ipv6hdr ipv6;
	} inner;
	int is_ipv6, is_congested, verdict;
	__be32 source, destination;
	__u32 carried, bytes;
	__u8 tos;

	/* Most traffic needs no helper call. */
	if (linear && linear->protocol != IPPROTO_IPIP && linear->protocol != IPPROTO_IPV6)
		return TC_ACT_UNSPEC;
	if (!is_ipv4_for_us(skb) || copy_packet(skb, &outer, sizeof(outer)) != 0)
		return TC_ACT_UNSPEC;
	is_ipv6 = outer.protocol == IPPROTO_IPV6;
	/* Validate the outer header here, because the network stack never sees it. */
	if ((!is_ipv6 && outer.protocol != IPPROTO_IPIP) || !is_from(is_decrypted ? &members : &clear, &outer))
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

		if (copy_inner(skb, &inner.ipv4, sizeof(inner.ipv4)) != 0 || ip->version != 4 || is_no_client(ip->saddr))
			return TC_ACT_UNSPEC;
		source = ip->saddr;
		destination = ip->daddr;
		bytes = bpf_ntohs(ip->tot_len);
		tos = ip->tos;
	}
	if (bytes < sizeof(struct iphdr) || bytes > carried || !is_in(&published, &destination) || is_in(&published, &source) ||
	    is_in(&own, &source))
		return TC_ACT_UNSPEC;
	if ((verdict = screen(skb, ETH_HLEN + sizeof(outer), is_ipv6, destination, is_decrypted)) != TC_ACT_OK)
		return verdict;
	is_congested = (outer.tos & 3) == 3;
	if (is_congested && (tos & 3) == 0)
		return TC_ACT_SHOT;
	verdict = remove_outer(skb, is_ipv6);
	if (verdict != TC_ACT_OK)
		return verdict;
	if (is_congested)
		bpf_skb_ecn_set_ce(skb);
	to_stack(skb);
	return settings.has_delivery ? TC_ACT_UNSPEC : TC_ACT_OK;
}

SEC("tc")
int dpr_decap(struct __sk_buff *skb)
{
	return decapsulate(skb, 0);
}

/* Variant for the WireGuard ingress device, which accepts all peers. */
SEC("tc")
int dpr_decap_inlet(struct __sk_buff *skb)
{
	return decapsulate(skb, 1);
}

SEC("tc")
int dpr_restore(struct __sk_buff *skb)
{
	struct iphdr header;
	const struct iphdr *ip = &header;
	__be32 address = settings.restored;
	__u64 flags = BPF_F_PSEUDO_HDR | sizeof(address);
	__u32 checksum = ETH_HLEN + sizeof(*ip);
	int verdict;

	if (!is_ipv4_for_us(skb) || copy_packet(skb, &header, sizeof(header)) != 0)
		return TC_ACT_UNSPEC;
	if (!is_plain(ip) || is_fragment(ip) || !is_in(&own, &ip->daddr))
		return TC_ACT_UNSPEC;
	if (is_no_client(ip->saddr) || ip->saddr == address || is_in(&own, &ip->saddr) || is_in(&members, &ip->saddr))
		return TC_ACT_UNSPEC;
	if (ip->protocol != IPPROTO_TCP && ip->protocol != IPPROTO_UDP)
		return TC_ACT_UNSPEC;
	if ((verdict = screen(skb, ETH_HLEN, 0, address, 0)) != TC_ACT_OK)
		return verdict;
	/* The checksum helpers handle partial (offloaded) checksums and a zero UDP checksum. */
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
