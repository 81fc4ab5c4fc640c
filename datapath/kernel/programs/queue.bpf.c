/*
 * Selects the TAP queue, and thus the worker, for a frame by hashing the client address (TUNSETSTEERINGEBPF). queue.ts
 * computes the same hash. The driver's default flow hash would split a client's packets across queues: non-first
 * fragments have no ports, ICMP errors have a router's address and tunneled packets have a peer's address.
 *
 *   IPIP                         use the inner header (one level only)
 *   IPIP from an alias address   a reply (docs/design/node-ip.md): client = inner destination
 *   path probe (protocol 253)    queue 0, whose worker runs the prober
 *   owner probe                  queue 0, whose worker sends the announcements
 *   unfragmented ICMP error      client = destination of the quoted packet
 *   other IPv4                   client = source
 *   IPv6 and 6in4                the same rules, with `ipv6_number`, RFC 4443 errors and aliases in a000::/3
 *   other or truncated frames    queue 0
 *
 * Fragmented tunnel packets and ICMP errors are hashed by source address. Any worker drops them or delivers them
 * locally.
 *
 * The driver truncates the result to 16 bits before taking it modulo the queue count, so the modulo is taken here.
 * Headers are read with `bpf_skb_load_bytes`, because they may not be in the linear area.
 */
#include "include/frame.h"
#include "include/probes-layout.h"

#define IPPROTO_PROBE 253
/* ICMP error types (RFC 792): unreachable, source quench, time exceeded and parameter problem. */
#define QUOTING (1 << 3 | 1 << 4 | 1 << 11 | 1 << 12)
/* Offset of the quoted packet's destination address from the ICMP header. */
#define QUOTED_DESTINATION (8 + 16)

const volatile struct queue_settings choice;

/* Reads an IPv4 header at offset `at`. Returns 0 on success. */
inline_always int read_header(const struct __sk_buff *skb, __u32 at, struct iphdr *ip)
{
	return bpf_skb_load_bytes(skb, at, ip, sizeof(*ip)) != 0 || ip->version != 4;
}

/* Offset of the quoted packet's destination address from the ICMPv6 header. */
#define QUOTED_DESTINATION_IPV6 (8 + 24)

inline_always __u32 worker_of(__be32 client)
{
	__u32 h = bpf_ntohl(client) ^ choice.seed;

	h = (h ^ h >> 16) * 0x85ebca6b;
	h = (h ^ h >> 13) * 0xc2b2ae35;
	return (h ^ h >> 16) % choice.workers;
}

/* Takes the offset of a TCP header. */
inline_always int is_owner_probe(const struct __sk_buff *skb, __u32 at, __u8 ttl)
{
	__be32 sequence;

	return ttl >= OWNER_PROBE_TTL_MIN && bpf_skb_load_bytes(skb, at + offsetof(struct tcphdr, seq), &sequence, 4) == 0 &&
	       sequence == bpf_htonl(ADDRESS_PROBE_SEQUENCE);
}

/* Hashes the source address or, for an ICMPv6 error (types 1 to 4), the quoted packet's destination. */
inline_always __u32 worker_of_ipv6(const struct __sk_buff *skb, __u32 at)
{
	struct ipv6hdr ip;
	struct in6_addr quoted;
	__u8 type;

	if (bpf_skb_load_bytes(skb, at, &ip, sizeof(ip)) != 0 || ip.version != 6 || ip.nexthdr == IPPROTO_PROBE)
		return 0;
	if (is_reserved_ipv6(&ip.saddr))
		return worker_of(ipv6_number(&ip.daddr));
	at += sizeof(ip);
	if (ip.nexthdr == IPPROTO_TCP && is_owner_probe(skb, at, ip.hop_limit))
		return 0;
	if (ip.nexthdr == IPPROTO_ICMPV6 && bpf_skb_load_bytes(skb, at, &type, 1) == 0 && type >= 1 && type <= 4 &&
	    bpf_skb_load_bytes(skb, at + QUOTED_DESTINATION_IPV6, &quoted, sizeof(quoted)) == 0)
		return worker_of(ipv6_number(&quoted));
	return worker_of(ipv6_number(&ip.saddr));
}

SEC("socket")
int dpr_queue(struct __sk_buff *skb)
{
	__u32 at = choice.packet_at;
	struct iphdr ip;
	__be32 quoted;
	__u8 type;

	if (skb->protocol == bpf_htons(ETH_P_IPV6))
		return worker_of_ipv6(skb, at);
	if (skb->protocol != bpf_htons(ETH_P_IP) || read_header(skb, at, &ip) != 0)
		return 0;
	if (ip.protocol == IPPROTO_IPV6 && !is_fragment(&ip))
		return worker_of_ipv6(skb, at + ip.ihl * 4);
	if (ip.protocol == IPPROTO_IPIP && !is_fragment(&ip)) {
		at += ip.ihl * 4;
		if (read_header(skb, at, &ip) != 0)
			return 0;
		if (is_reserved(ip.saddr) && ip.protocol != IPPROTO_PROBE)
			return worker_of(ip.daddr);
	}
	if (ip.protocol == IPPROTO_PROBE)
		return 0;
	at += ip.ihl * 4;
	if (ip.protocol == IPPROTO_TCP && !is_fragment(&ip) && is_owner_probe(skb, at, ip.ttl))
		return 0;
	if (ip.protocol == IPPROTO_ICMP && !is_fragment(&ip) && bpf_skb_load_bytes(skb, at, &type, 1) == 0 &&
	    type < 32 && (QUOTING >> type & 1) && bpf_skb_load_bytes(skb, at + QUOTED_DESTINATION, &quoted, 4) == 0)
		return worker_of(quoted);
	return worker_of(ip.saddr);
}

char LICENSE[] SEC("license") = "Apache-2.0";
