/*
 * The outermost filters of a VPN interface, whose packets have no Ethernet header (docs/design/node-ip.md). They add one,
 * so that all other programs, the steering filters and the worker handle only Ethernet frames.
 *
 *   ingress  dpr_vpn_in ─▶ DPR's filters ─▶ the stack, which ignores the header
 *   egress   dpr_vpn_out ─▶ DPR's filters ─▶ dpr_vpn_end ─▶ the same hook again, without the header
 *
 * No helper removes an Ethernet header, but a redirect to such an interface does. An egress program between these
 * filters must therefore never return TC_ACT_OK. It must ignore packets with JUDGED_MARK or `lacks_ethernet`.
 */
#ifndef DPR_VPN_H
#define DPR_VPN_H

#include "departure.h"
#include "udp.h"

inline_always int add_ethernet(struct __sk_buff *skb)
{
	__u32 ifindex = skb->ifindex;
	__be16 header[ETH_HLEN / 2] = {};

	header[0] = bpf_htons(VPN_MAC_PREFIX);
	header[1] = bpf_htons(ifindex >> 16);
	header[2] = bpf_htons((__u16)ifindex);
	/* No interface has index 0, so the source is no node's MAC. */
	header[3] = bpf_htons(VPN_MAC_PREFIX);
	header[6] = skb->protocol;
	if (bpf_skb_change_head(skb, ETH_HLEN, 0) != 0 || bpf_skb_store_bytes(skb, 0, header, ETH_HLEN, 0) != 0)
		return TC_ACT_SHOT;
	return TC_ACT_UNSPEC;
}

/* False for the host's other traffic, which should pass third-party filters only once. */
inline_always int needs_egress_filters(struct __sk_buff *skb)
{
	const struct delivery *d = delivery_state();
	struct packet *packet = this_packet();

	if (!d || !packet || !parse_network(skb, TC, packet, REPLY, 0, skb->protocol == bpf_htons(ETH_P_IPV6), 0))
		return 0;
	next_stage(packet);
	parse_transport(skb, TC, packet, REPLY, skb->len);
	next_stage(packet);
	if (is_alias(packet, SERVER) || packet->fragment != WHOLE || packet->content == ICMP_ERROR)
		return 1;
	/* Only a routed client's packet leaves with the node IP as its destination (routed-clients.h). */
	if (packet->key.client == family_of(d, packet)->own_number)
		return 1;
	if (!has_ports(packet))
		return packet->key.protocol == IPPROTO_IPIP || packet->key.protocol == IPPROTO_IPV6;
	/* Behind NAT, `dpr_wrap` rewrites the source of UDP tunnel packets. */
	if (is_udp(packet) && !is_own(d, packet) && (bpf_ntohs(packet->key.service_port) & -SOURCE_PORTS) == SOURCE_PORT)
		return 1;
	return !(skb->mark & JUDGED_MARK) && (is_at_target(d, packet) || find_service(packet));
}

SEC("tc")
int dpr_vpn_in(struct __sk_buff *skb)
{
	return add_ethernet(skb);
}

SEC("tc")
int dpr_vpn_out(struct __sk_buff *skb)
{
	if (skb->tc_index != VPN_FILTERED && needs_egress_filters(skb)) {
		skb->tc_index = VPN_FRAMED;
		return add_ethernet(skb);
	}
	skb->tc_index = VPN_UNFRAMED | ((skb->mark & JUDGED_MARK) != 0);
	skb->mark |= JUDGED_MARK;
	return TC_ACT_UNSPEC;
}

SEC("tc")
int dpr_vpn_end(struct __sk_buff *skb)
{
	if (skb->tc_index == VPN_FRAMED) {
		skb->tc_index = VPN_FILTERED;
		return bpf_redirect(skb->ifindex, 0);
	}
	if (skb->tc_index == VPN_UNFRAMED)
		skb->mark &= ~JUDGED_MARK;
	skb->tc_index = 0;
	return TC_ACT_UNSPEC;
}

#endif
