/*
 * Adds a UDP header to outgoing tunnel packets and removes it from incoming ones (udp.h). Both datapaths and the
 * fallback decapsulator therefore see only plain IPIP and 6in4. These programs cannot add the UDP header to a GSO
 * packet, because the kernel does not allow changing its tunnel type after encapsulation. The eBPF datapath therefore
 * adds that header itself.
 *
 * Behind a cloud provider's 1:1 NAT, peers know this node by a public address that differs from its local address.
 * Tunnel packets are built with the public source address, and `dpr_wrap` rewrites it to the local one.
 *
 * With `has_foreign_ipip`, the kernel's own tunnel devices use IPIP between the same addresses. `dpr_wrap` then
 * encapsulates only what the worker sends, and `dpr_unwrap` flags its output, so that the steering filters can tell the
 * two kinds apart (../../linux/tc.ts).
 */
#include "include/udp.h"

/* Peers that use UDP encapsulation: maps each address to its UDP port in network byte order. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1);
	__type(key, __be32);
	__type(value, __u32);
} members SEC(".maps");

const volatile struct udp_settings here;

#define UDP_AT (ETH_HLEN + sizeof(struct iphdr))
/* The reserved IPv4 flag, which is 0 on the wire (RFC 791, 3.1). Decapsulation removes it with the outer header. */
#define UNWRAPPED_FLAG 0x8000

inline_always int store_outer(struct __sk_buff *skb, const struct iphdr *outer)
{
	return bpf_skb_store_bytes(skb, ETH_HLEN, outer, sizeof(*outer), BPF_F_RECOMPUTE_CSUM);
}

SEC("tc")
int dpr_wrap(struct __sk_buff *skb)
{
	struct iphdr outer;
	struct udphdr udp;
	const __u32 *port;
	const struct iphdr *ip = linear_at(skb, TC, ETH_HLEN, sizeof(*ip));
	int is_bare;

	/* This program sees all outgoing traffic, and most of it needs no helper call. */
	if (ip && (ip->protocol == IPPROTO_TCP || (ip->protocol == IPPROTO_UDP && here.known_as == here.own)))
		return TC_ACT_UNSPEC;
	if (skb->protocol != bpf_htons(ETH_P_IP) || copy_packet(skb, &outer, sizeof(outer)) != 0 || !is_plain(&outer) ||
	    is_fragment(&outer) || outer.saddr != here.known_as || lacks_ethernet(skb))
		return TC_ACT_UNSPEC;
	is_bare = outer.protocol == IPPROTO_IPIP || outer.protocol == IPPROTO_IPV6;
	if (!is_bare && (outer.protocol != IPPROTO_UDP || here.known_as == here.own))
		return TC_ACT_UNSPEC;
	if (is_bare && here.has_foreign_ipip && !is_from_raw_socket(skb))
		return TC_ACT_UNSPEC;
	port = bpf_map_lookup_elem(&members, &outer.daddr);
	if (!port || (skb->gso_size > 0 && is_bare))
		return TC_ACT_UNSPEC;
	outer.saddr = here.own;
	if (!is_bare) {
		set_outer_protocol(&outer, IPPROTO_UDP, 0);
		return store_outer(skb, &outer) == 0 ? TC_ACT_UNSPEC : TC_ACT_SHOT;
	}
	write_udp(&udp, bpf_get_hash_recalc(skb), *port, bpf_ntohs(outer.tot_len) - sizeof(outer));
	set_outer_protocol(&outer, IPPROTO_UDP, sizeof(udp));
	if (bpf_skb_adjust_room(skb, sizeof(udp), BPF_ADJ_ROOM_NET, 0) != 0 || store_outer(skb, &outer) != 0 ||
	    bpf_skb_store_bytes(skb, UDP_AT, &udp, sizeof(udp), BPF_F_RECOMPUTE_CSUM) != 0)
		return TC_ACT_SHOT;
	return TC_ACT_UNSPEC;
}

SEC("tc")
int dpr_unwrap(struct __sk_buff *skb)
{
	struct {
		struct iphdr outer;
		struct udphdr udp;
		__be32 inner;
	} *packet;
	struct iphdr *outer;
	__u8 version;
	void *frame;

	if (!is_ipv4_for_us(skb) || !(frame = writable(skb, ETH_HLEN + sizeof(*packet))))
		return TC_ACT_UNSPEC;
	packet = frame + ETH_HLEN;
	outer = &packet->outer;
	if (outer->protocol != IPPROTO_UDP || packet->udp.dest != here.port || !is_plain(outer) || is_fragment(outer) ||
	    outer->daddr != here.own || !bpf_map_lookup_elem(&members, &outer->saddr))
		return TC_ACT_UNSPEC;
	version = bpf_ntohl(packet->inner) >> 28;
	/*
	 * Verify the outer checksum now, because recomputing it below would hide corruption. The decapsulator validates
	 * the length later.
	 */
	if ((version != 4 && version != 6) || packet->udp.check != 0 || bpf_ntohs(outer->tot_len) < sizeof(*packet) ||
	    header_sum(outer) != 0xffff || bpf_skb_adjust_room(skb, -(__s32)sizeof(packet->udp), BPF_ADJ_ROOM_NET, ADJUST_FIXED_GSO) != 0)
		return TC_ACT_UNSPEC;
	if (!(outer = linear_at(skb, TC, ETH_HLEN, sizeof(*outer))))
		return TC_ACT_SHOT;
	/* A valid header always has the same sum, so the checksum that the NIC has reported stays right. */
	if (here.has_foreign_ipip)
		outer->frag_off |= bpf_htons(UNWRAPPED_FLAG);
	set_outer_protocol(outer, version == 4 ? IPPROTO_IPIP : IPPROTO_IPV6, -(__s32)sizeof(struct udphdr));
	return TC_ACT_UNSPEC;
}

char LICENSE[] SEC("license") = "Apache-2.0";
