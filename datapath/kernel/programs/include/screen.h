/*
 * Screens punted packets. Without a worker, a punted packet reaches the local stack. A client must not get past the
 * client filters in that way, or reach a service that this node does not run. This parser is slow, but it accepts what
 * the fast path punts: IP options, IPv6 extension headers, first fragments and short packets.
 */
#ifndef DPR_SCREEN_H
#define DPR_SCREEN_H

#include "rules.h"

/* See EXTENSIONS_MAX in ip-view.ts. */
#define EXTENSIONS_MAX 8
#define TCP_FLAGS_AT 13
#define FRAGMENT_OFFSET 0x1fff
#define FRAGMENT_OFFSET_IPV6 0xfff8

/* Like `read_addresses_ipv6`, for IPv4. */
inline_always __u32 read_addresses(struct __sk_buff *skb, struct packet *packet)
{
	struct iphdr ip;

	if (copy_packet(skb, &ip, sizeof(ip)) != 0 || (ip.frag_off & bpf_htons(FRAGMENT_OFFSET)))
		return 0;
	packet->key.client = ip.saddr;
	packet->key.published = ip.daddr;
	packet->key.protocol = ip.protocol;
	packet->payload = bpf_ntohs(ip.tot_len);
	return ETH_HLEN + ip.ihl * 4;
}

inline_always int is_extension(__u32 protocol)
{
	return protocol == IPPROTO_HOPOPTS || protocol == IPPROTO_ROUTING || protocol == IPPROTO_FRAGMENT ||
	       protocol == IPPROTO_DSTOPTS || protocol == IPPROTO_AH;
}

/*
 * Reads the addresses and the protocol, and sets `payload` to the length of the IP packet.
 * @returns the offset of the transport header, or 0 if the packet has none
 */
inline_always __u32 read_addresses_ipv6(struct __sk_buff *skb, struct packet *packet)
{
	__u32 at = ETH_HLEN + sizeof(struct ipv6hdr), protocol;
	struct ipv6hdr ip;

	if (copy_packet(skb, &ip, sizeof(ip)) != 0)
		return 0;
	packet->is_ipv6 = 1;
	packet->client = ip.saddr;
	packet->key.published = ipv6_number(&ip.daddr);
	packet->payload = sizeof(ip) + bpf_ntohs(ip.payload_len);
	protocol = ip.nexthdr;
#pragma nounroll
	for (int i = 0; i < EXTENSIONS_MAX && is_extension(protocol); i++) {
		struct {
			__u8 next;
			__u8 length;
			__be16 fragment;
		} header;

		if (bpf_skb_load_bytes(skb, at, &header, sizeof(header)) != 0 ||
		    (protocol == IPPROTO_FRAGMENT && (header.fragment & bpf_htons(FRAGMENT_OFFSET_IPV6))))
			return 0;
		at += protocol == IPPROTO_FRAGMENT ? 8 : protocol == IPPROTO_AH ? (header.length + 2) * 4 : (header.length + 1) * 8;
		protocol = header.next;
	}
	packet->key.protocol = protocol;
	return at;
}

/* Returns the tc action for a punted packet: TC_ACT_SHOT, or TC_ACT_UNSPEC to punt it. */
verified_once int screen(struct __sk_buff *skb)
{
	const struct config *config = active_config();
	struct per_cpu *per_cpu = this_cpu();
	const struct address *published;
	const struct service *service;
	struct packet packet = {};
	__u32 at = skb->protocol == bpf_htons(ETH_P_IP) ? read_addresses(skb, &packet) : read_addresses_ipv6(skb, &packet);
	__u8 source_mac[ETH_ALEN] __attribute__((aligned(2)));
	__u32 number;

	/* A tunnel packet comes from a peer. */
	if (!at || packet.key.protocol == IPPROTO_IPIP || packet.key.protocol == IPPROTO_IPV6)
		return TC_ACT_UNSPEC;
	published = find_address(config, packet.key.published);
	if (!per_cpu || !published || !(published->flags & (ADDRESS_PUBLISHED | ADDRESS_HAS_ALIAS)))
		return TC_ACT_UNSPEC;
	if ((published->flags & ADDRESS_ALIAS) ||
	    (packet.is_ipv6 ? find_alias_ipv6(config, &packet.client) : find_alias(config, packet.key.client))) {
		count(per_cpu, COUNT_INNER_OUTSIDE);
		return TC_ACT_SHOT;
	}
	if (published->flags & ADDRESS_HAS_ALIAS)
		packet.key.published = published->counterpart;
	else if (bpf_skb_load_bytes(skb, ETH_ALEN, source_mac, ETH_ALEN) == 0)
		packet.from_member = is_sender(config, mac_of(source_mac));
	/* Too many extension headers hide the port. */
	if (packet.is_ipv6 && is_extension(packet.key.protocol) && !packet.from_member && (config->bans || config->access)) {
		count(per_cpu, COUNT_DENIED);
		return TC_ACT_SHOT;
	}
	if ((packet.key.protocol != IPPROTO_TCP && packet.key.protocol != IPPROTO_UDP) ||
	    bpf_skb_load_bytes(skb, at, &packet.key.client_port, 2 * sizeof(__be16)) != 0)
		return TC_ACT_UNSPEC;
	/* A first fragment that ends inside the TCP header is treated as a SYN (RFC 1858). */
	if (packet.key.protocol == IPPROTO_TCP && at + sizeof(struct tcphdr) <= ETH_HLEN + (__u32)packet.payload &&
	    bpf_skb_load_bytes(skb, at + TCP_FLAGS_AT, &packet.tcp_flags, 1) == 0 && !is_syn(&packet))
		return TC_ACT_UNSPEC;
	service = service_of(&packet.key);
	if (!service)
		return TC_ACT_UNSPEC;
	if (!packet.from_member && is_denied(config, per_cpu, service, &packet))
		return TC_ACT_SHOT;
	number = table_number(service, &packet);
	if (number < TABLES && is_remote(&config->tables[table_index(number)]) && is_worker_gone(now(per_cpu))) {
		count(per_cpu, COUNT_NO_BACKEND);
		return TC_ACT_SHOT;
	}
	return TC_ACT_UNSPEC;
}

#endif
