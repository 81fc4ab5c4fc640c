/* Recognizes the host's own traffic on `lo` without parsing it, so that it does not pay for local-clients.h. */
#ifndef DPR_LOCAL_SCREENING_H
#define DPR_LOCAL_SCREENING_H

#include "local-replies.h"

#define HOST_FLOW_BITS 10
/* A cached result lasts at most 2^6 jiffies, because two daemons may use the same snapshot version. */
#define HOST_FLOW_JIFFY_SHIFT 6

/* Caches the flows at the node IP for which `is_unrelated` was true. Each daemon creates its own map. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1 << HOST_FLOW_BITS);
	__type(key, __u32);
	__type(value, __u64);
} host_flows SEC(".maps");

inline_always __u64 *host_flow_slot(__u32 ports)
{
	__u32 index = ports * 0x9e3779b1 >> (32 - HOST_FLOW_BITS);

	return bpf_map_lookup_elem(&host_flows, &index);
}

/* True if a flow from a local address to itself belongs to no VIP and no service. */
verified_once int is_unrelated(__be32 number, __u32 ports, __u32 protocol, int is_served)
{
	struct packet *packet = this_packet();
	const struct address *address;
	const struct config *config;

	if (!packet)
		return 0;
	config = select_config(packet);
	address = find_address(config, number);
	if (address && (address->flags & ADDRESS_VIP))
		return 0;
	if (!address || !(address->flags & ADDRESS_HAS_ALIAS))
		return !is_served;
	packet->key.protocol = protocol;
	packet->key.service_port = ports >> 16;
	if (!config->services || find_service_at(config, address, packet))
		return 0;
	packet->key.service_port = ports;
	return !find_service_at(config, address, packet);
}

/* True for TCP or UDP from a local address to itself that belongs to no VIP, service or target port. */
inline_always int is_host_traffic(struct __sk_buff *skb)
{
	const struct delivery *d = delivery_state();
	__u32 ports, protocol, stamp;
	__be32 number, own;
	__u64 flow, *slot;

	if (!d)
		return 0;
	if (skb->protocol == bpf_htons(ETH_P_IP)) {
		const struct iphdr *ip = linear_at(skb, TC, ETH_HLEN, sizeof(*ip) + sizeof(ports));

		if (!ip || ip->saddr != ip->daddr || !is_plain(ip) || is_fragment(ip))
			return 0;
		number = ip->daddr;
		protocol = ip->protocol;
		ports = *(const __u32 *)(ip + 1);
		own = d->families[0].own_number;
	} else {
		const struct ipv6hdr *ip = linear_at(skb, TC, ETH_HLEN, sizeof(*ip) + sizeof(ports));
		const __be32 *from, *to;

		if (!ip)
			return 0;
		from = ip->saddr.in6_u.u6_addr32;
		to = ip->daddr.in6_u.u6_addr32;
		if ((from[0] ^ to[0]) | (from[1] ^ to[1]) | (from[2] ^ to[2]) | (from[3] ^ to[3]))
			return 0;
		number = ipv6_number(&ip->daddr);
		protocol = ip->nexthdr;
		ports = *(const __u32 *)(ip + 1);
		own = d->families[1].own_number;
	}
	if ((protocol != IPPROTO_TCP && protocol != IPPROTO_UDP) || is_target_port(d, ports) || is_target_port(d, ports >> 16))
		return 0;
	if (number != own)
		return is_unrelated(number, ports, protocol, 0);
	stamp = shared.images[shared.current & 1].version * 0x9e3779b1 + (bpf_jiffies64() >> HOST_FLOW_JIFFY_SHIFT);
	flow = (__u64)(stamp << 2 | (protocol == IPPROTO_UDP) << 1 | (skb->protocol == bpf_htons(ETH_P_IP))) << 32 | ports;
	if (!(slot = host_flow_slot(ports)))
		return 0;
	if (*slot == flow)
		return 1;
	if (!is_unrelated(number, ports, protocol, d->serves_own))
		return 0;
	*slot = flow;
	return 1;
}

#endif
