/*
 * Decides which packets the fallback programs may deliver: the service traffic that decapsulation.ts accepts, from the
 * clients that client-access.ts admits. The nftables copy of the lists cannot do that, because delivery has translated
 * the packet's address and port before netfilter sees it.
 */
#ifndef DPR_FALLBACK_SCREENING_H
#define DPR_FALLBACK_SCREENING_H

#include "fallback-layout.h"
#include "packet.h"

/* Of the transport header in an ICMP error (RFC 792). */
#define QUOTED_BYTES_MIN 8

/* Written by ../../fallback-screening.ts. Memory is allocated on demand. */
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1 << 20);
	__type(key, struct prefix);
	__type(value, __u32);
} prefixes SEC(".maps");

inline_always const __u32 *find_prefix(struct prefix *key, __u32 set)
{
	key->bits = 8 * (sizeof(*key) - sizeof(key->bits));
	key->set = set;
	return bpf_map_lookup_elem(&prefixes, key);
}

/* Returns the first set of the service's access list, NO_LIST, or NULL if the port is no service. */
inline_always const __u32 *list_of(const struct packet *packet, __be32 address)
{
	struct prefix key = {};
	const __u32 *list;

	key.words[0] = address;
	key.words[1] = bpf_htonl((__u32)packet->key.protocol << 16 | bpf_ntohs(packet->key.service_port));
	if ((list = find_prefix(&key, SET_SERVICES)))
		return list;
	key.words[0] = 0;
	return find_prefix(&key, SET_SERVICES);
}

inline_always int has_client(__u32 set, const struct packet *packet)
{
	struct prefix key = {};

	if (packet->is_ipv6)
		__builtin_memcpy(key.words, &packet->addresses[CLIENT], sizeof(key.words));
	else
		key.words[0] = packet->key.client;
	return find_prefix(&key, set + packet->is_ipv6) != NULL;
}

/*
 * Parses the IP packet at a frame offset, and decides about it.
 * @param address the number of the service address
 * @returns TC_ACT_OK to deliver the packet, TC_ACT_SHOT if its client is excluded, or TC_ACT_UNSPEC for other traffic
 */
inline_always int screen(struct __sk_buff *skb, __u32 at, int is_ipv6, __be32 address, int is_decrypted)
{
	struct packet *packet = this_packet();
	const struct packet *quoted;
	const __u32 *list;

	if (!packet || !parse_network(skb, TC, packet, REQUEST, at, is_ipv6, 0))
		return TC_ACT_UNSPEC;
	next_stage(packet);
	parse_transport(skb, TC, packet, REQUEST, skb->len);
	next_stage(packet);
	/* The stack discards these unless their first fragment has passed. */
	if (packet->fragment == LATER_FRAGMENT)
		return TC_ACT_OK;
	if (packet->content == ICMP_ERROR) {
		quoted = parse_quoted(skb, packet, REPLY);
		if (!quoted || quoted->transport + QUOTED_BYTES_MIN > packet->network + packet->bytes)
			return TC_ACT_UNSPEC;
		return quoted->server == address && list_of(quoted, address) ? TC_ACT_OK : TC_ACT_UNSPEC;
	}
	if (!has_ports(packet) || !(list = list_of(packet, address)))
		return TC_ACT_UNSPEC;
	/* A first fragment that ends inside the TCP header is treated as a SYN (RFC 1858). */
	if (packet->content == WHOLE_HEADER && !may_open_flow(packet))
		return TC_ACT_OK;
	if (has_client(SET_BANS, packet))
		return TC_ACT_SHOT;
	if (*list == NO_LIST || (is_decrypted && has_client(SET_NODES, packet)))
		return TC_ACT_OK;
	return has_client(*list + LIST_DENY, packet) || !has_client(*list + LIST_ALLOW, packet) ? TC_ACT_SHOT : TC_ACT_OK;
}

#endif
