/*
 * Recognizes TCP and UDP packets that no stage of the pipeline would act on, before they are parsed
 * (docs/design/ebpf.md). ICMPv6 packets pass the NDP responder here, off the path of TCP and UDP. All other packets enter
 * the pipeline.
 */
#ifndef DPR_EARLY_EXIT_H
#define DPR_EARLY_EXIT_H

#include "responder.h"
#include "routed-clients.h"

/* Each daemon creates its own map. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct early_exit);
} exits SEC(".maps");

inline_always const struct early_exit *early_exit(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&exits, &zero);
}

inline_always int is_renewed(const struct early_exit *state)
{
	struct per_cpu *per_cpu = this_cpu();

	return per_cpu && state->renewed != 0 && now(per_cpu) - state->renewed + CLOCK_LAG < WORKER_TIMEOUT;
}

inline_always int is_other_port(const struct early_exit *state, __u32 protocol, __be16 port)
{
	__u32 bit = 2 * port_index(port) + (protocol == IPPROTO_UDP);

	return !(state->ports[bit / 8] >> (bit & 7) & 1) && (protocol == IPPROTO_TCP || protocol == IPPROTO_UDP);
}

/* The bitmap saves two TLB misses in a row. */
inline_always int is_service_address(const struct early_exit *state, __be32 number)
{
	__u32 bit = number * 0x9e3779b1 >> (32 - ADDRESS_BITS);
	const struct address *address;

	if (__builtin_expect(!(state->addresses[bit / 8] >> (bit & 7) & 1), 1))
		return 0;
	address = find_address(&shared.images[shared.current & 1], number);
	return address && (address->flags & ADDRESS_VIP);
}

/* Returns the tc action that leaves a packet alone. It skips the later filters if all of them are DPR's. */
inline_always int leave_alone(const struct __sk_buff *skb, const struct early_exit *state, enum direction direction, __u32 protocol)
{
	__u32 ifindex = skb->ifindex;

	/* Behind NAT, `dpr_wrap` rewrites the source of outgoing UDP tunnel packets. */
	if (direction == REPLY && protocol != IPPROTO_TCP)
		return TC_ACT_UNSPEC;
	return state->last[ifindex % EXIT_LINKS][direction] == ifindex ? TC_ACT_OK : TC_ACT_UNSPEC;
}

/* Like `leave_alone`, for a reply from the node IP that has passed the pipeline. */
inline_always int leave_reply_alone(const struct __sk_buff *skb, const struct packet *packet)
{
	const struct early_exit *state = early_exit();

	return state && is_renewed(state) ? leave_alone(skb, state, REPLY, packet->key.protocol) : TC_ACT_UNSPEC;
}

/* Not a tc action. */
#define TO_PIPELINE (-2)

/* Returns the tc action for an incoming (REQUEST) or outgoing (REPLY) packet, or TO_PIPELINE. */
inline_always int exit_early(struct __sk_buff *skb, enum direction direction)
{
	const struct early_exit *state = early_exit();
	const struct delivery *d;
	__be32 source, destination;
	__u32 protocol;
	__be16 port; /* on this host's side */

	if (!state)
		return TO_PIPELINE;
	if (__builtin_expect(skb->protocol == bpf_htons(ETH_P_IP), 1)) {
		const struct iphdr *ip = linear_at(skb, TC, ETH_HLEN, sizeof(*ip) + 2 * sizeof(port));

		if (!ip || !is_other_port(state, protocol = ip->protocol, port = ((const __be16 *)(ip + 1))[direction == REQUEST]) ||
		    !is_plain(ip) || is_fragment(ip) || is_reserved(source = ip->saddr) || is_reserved(destination = ip->daddr))
			return TO_PIPELINE;
	} else {
		const struct ipv6hdr *ip = linear_at(skb, TC, ETH_HLEN, sizeof(*ip) + 2 * sizeof(port));

		if (!ip)
			return TO_PIPELINE;
		if ((protocol = ip->nexthdr) != IPPROTO_TCP && protocol != IPPROTO_UDP)
			return direction == REQUEST && protocol == IPPROTO_ICMPV6 && answer_ndp(skb) ? TC_ACT_STOLEN : TO_PIPELINE;
		if (!is_other_port(state, protocol, port = ((const __be16 *)(ip + 1))[direction == REQUEST]) ||
		    is_reserved_ipv6(&ip->saddr) || is_reserved_ipv6(&ip->daddr))
			return TO_PIPELINE;
		source = ipv6_number(&ip->saddr);
		destination = ipv6_number(&ip->daddr);
	}
	if (is_service_address(state, source) || (direction == REQUEST && is_service_address(state, destination)) || !(d = delivery_state()) ||
	    is_target_port(d, port))
		return TO_PIPELINE;
	if (direction == REPLY && (port == d->probe.service_port || (skb->ingress_ifindex > LOOPBACK_IFINDEX && is_routed_client(skb, destination))))
		return TO_PIPELINE;
	return is_renewed(state) ? leave_alone(skb, state, direction, protocol) : TO_PIPELINE;
}

#endif
