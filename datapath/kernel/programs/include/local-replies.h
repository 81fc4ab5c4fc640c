/* Replies and ICMP errors for local clients (local-clients.h), from a NIC, a tunnel or the local server. */
#ifndef DPR_LOCAL_REPLIES_H
#define DPR_LOCAL_REPLIES_H

#include "local-flows.h"

/* The headers of the largest tunnel: IPIP in UDP, in WireGuard over IPv6. */
#define TUNNEL_BYTES_MAX 108

/* Like `local_mtu`, with space for a tunnel that the connection may need later. Its client gets no ICMP error then. */
inline_always __u32 safe_mtu(const struct config *config, const struct local_route *route, __u32 destination)
{
	__u32 current = local_mtu(config, route, destination, 0), tunnelled = route->mtu - TUNNEL_BYTES_MAX;

	return current < tunnelled ? current : tunnelled;
}

/*
 * Gives a reply the addresses and the port that the client knows. Returns the tc action.
 * @param flags those of the flow's entry, with NAT_ALIAS if the reply's source is an alias address
 */
inline_always int restore_local_reply(struct __sk_buff *skb, __u32 flags, const struct in6_addr *server)
{
	struct packet *packet = this_packet(), *flow;
	const struct delivery *d = delivery_state();
	__u32 is_error;

	if (!d || !packet || !(flow = context_of(is_error = packet->content == ICMP_ERROR)))
		return TC_ACT_SHOT;
	if (packet->is_tunnelled) {
		if (remove_outer(skb, packet->is_ipv6) != TC_ACT_OK)
			return TC_ACT_SHOT;
		move_headers(packet, -(__s32)sizeof(struct iphdr));
		if (is_error)
			move_headers(flow, -(__s32)sizeof(struct iphdr));
		if (packet->outer_ecn == CONGESTED)
			bpf_skb_ecn_set_ce(skb);
	}
	if (((flags & NAT_SHIFTED) && has_ports(flow) && set_client_port(skb, packet, flow, shifted(flow->key.client_port, LOCAL_PORT_SHIFT)) != 0) ||
	    ((flags & NAT_ALIAS) && set_address(skb, is_error, SERVER, server) != 0) ||
	    ((flags & NAT_FROM_VIP) && set_address(skb, is_error, CLIENT, server) != 0))
		return TC_ACT_SHOT;
	/* On `lo`, strict rp_filter would drop an error from a router's address. */
	if (is_error && (set_address(skb, 0, SERVER, server) != 0 || ((flags & NAT_FROM_VIP) && set_address(skb, 0, CLIENT, server) != 0)))
		return TC_ACT_SHOT;
	if (!(flags & NAT_ROUTED))
		return to_loopback(skb);
	return hand_over(skb, packet->is_tunnelled ? &family_of(d, packet)->link : NULL, 0);
}

/* Handles a packet that was parsed as a reply. Returns the tc action, or TC_ACT_UNSPEC if it is for no local client. */
verified_once int follow_local_reply(struct __sk_buff *skb)
{
	struct packet *packet = this_packet(), *flow = packet;
	struct delivery *d = delivery_state();
	const struct local_route *route;
	const struct address *address;
	struct translation *entry;
	struct in6_addr server;
	__u32 flags = 0;

	if (!d || !packet || (packet->content == ICMP_ERROR && (!(flow = parse_quoted(skb, packet, REQUEST)) || flow->key.client != packet->key.client)))
		return TC_ACT_UNSPEC;
	address = find_address(config_of(packet), flow->server);
	if (!address || !(address->flags & ADDRESS_VIP))
		return TC_ACT_UNSPEC;
	next_stage(packet);
	widen_addresses(flow);
	server = flow->addresses[SERVER];
	if (address->flags & ADDRESS_ALIAS) {
		if (!packet->is_tunnelled || address->successor != HERE)
			return TC_ACT_UNSPEC;
		server.in6_u.u6_addr32[0] = address->counterpart;
		flags = NAT_ALIAS;
	}
	if (!(route = local_route_to(number_of(packet, &server))) || (packet->content != ICMP_ERROR && !learn_ports()))
		return TC_ACT_UNSPEC;
	entry = find_local_flow(d, client_key(flow, flow->key.client_port), number_of(packet, &server), protocol_bit(flow));
	next_stage(packet);
	next_stage(flow);
	read_clock(d);
	if (!entry || (is_udp(flow) && !is_live(d, entry))) {
		/* The connection may be older than the VIP on `lo`. Only IPv4 takes its replies for martians. */
		if (skb->ifindex == LOOPBACK_IFINDEX || packet->content == ICMP_ERROR || (packet->is_ipv6 && !packet->is_tunnelled) ||
		    !has_socket(skb, CLIENT, &packet->addresses[CLIENT]))
			return TC_ACT_UNSPEC;
	} else {
		if ((entry->other_port == HERE) != (skb->ifindex == LOOPBACK_IFINDEX))
			return TC_ACT_UNSPEC;
		if (packet->tcp_flags && !(entry->flags & NAT_OPEN))
			entry->flags |= NAT_OPEN;
		note_packet(d, entry, packet->tcp_flags, NAT_SERVER_FIN);
		flags |= entry->flags;
		if (entry->other_port != HERE &&
		    clamp_to_mtu(skb, packet, safe_mtu(config_of(packet), route, entry->other_port)) != 0)
			return TC_ACT_SHOT;
	}
	return restore_local_reply(skb, opaque(flags, packet->server), &server);
}

inline_always void turn_around(struct packet *packet)
{
	__be16 port = packet->key.client_port;

	packet->key.client_port = packet->key.service_port;
	packet->key.service_port = port;
	swap_sides(packet);
}

/* Like `follow_local_reply`, for a context of either direction. With TC_ACT_UNSPEC, the context is unchanged. */
verified_once int receive_for_local_client(struct __sk_buff *skb)
{
	struct packet *packet = this_packet();
	int action;

	/* The inner packet of an invalid tunnel is not parsed, so it has no content. */
	if (!packet || (packet->content == NO_PORTS && packet->fragment != LATER_FRAGMENT))
		return TC_ACT_UNSPEC;
	if (packet->direction == REPLY)
		return follow_local_reply(skb);
	if (packet->content != ICMP_ERROR && !find_address(config_of(packet), packet->key.client))
		return TC_ACT_UNSPEC;
	turn_around(packet);
	action = follow_local_reply(skb);
	next_stage(packet);
	turn_around(packet);
	return action;
}

#endif
