/*
 * Flows from clients on this host to a service address (docs/design/local-clients.md). They pass `lo`, where the kernel
 * would give them to the local server. They get no flow entry, because this node need not be the VIP's entry node.
 *
 *   request  lo ─▶ place ─▶ the node IP as the source ─▶ the local server | a peer | the VIP's owner
 *   reply    NIC | tunnel | lo ─▶ the client's own address as the destination ─▶ lo
 *
 * Nothing here writes to a packet in place, or the kernel would copy the headers of every TCP segment on `lo`.
 */
#ifndef DPR_LOCAL_CLIENTS_H
#define DPR_LOCAL_CLIENTS_H

#include "local-fragments.h"
#include "local-placement.h"
#include "local-replies.h"
#include "local-screening.h"
#include "redirect-back.h"
#include "request-table.h"
#include "routed-clients.h"

inline_always int reset_local_client(struct __sk_buff *skb, const struct packet *packet)
{
	if ((is_syn(packet) && is_learning(config_of(packet))) || turn_into_reset(skb) != 0)
		return TC_ACT_SHOT;
	return is_routed(skb) && bpf_skb_change_type(skb, 0 /* PACKET_HOST */) != 0 ? TC_ACT_SHOT : TC_ACT_OK;
}

/* Sends a packet as the host would without the VIP on `lo`, so the owner need not be a node. Returns the tc action. */
inline_always int send_to_owner(struct __sk_buff *skb, struct packet *packet, const struct local_route *route)
{
	struct bpf_redir_neigh *hop = (void *)packet->scratch;

	skb->mark |= JUDGED_MARK;
	/* An IPv4 route lookup for one interface ignores the local route. An IPv6 lookup does not. */
	if (!packet->is_ipv6)
		return bpf_redirect_neigh(route->ifindex, NULL, 0, 0);
	hop->nh_family = 10 /* AF_INET6 */;
	__builtin_memcpy(hop->ipv6_nh, &route->next_hop, sizeof(hop->ipv6_nh));
	return bpf_redirect_neigh(route->ifindex, hop, sizeof(*hop), 0);
}

/* Lowers the TTL as `forward` does, which tells the peer that the packet has been placed. */
inline_always int send_by_mac(struct __sk_buff *skb, struct packet *packet, const struct member *member)
{
	/* The offset aligns the IP header. */
	void *frame = (void *)packet->scratch + 2;

	if (bpf_skb_load_bytes(skb, 0, frame, OUTER_END) != 0)
		return TC_ACT_SHOT;
	if (hops_left(packet, frame + ETH_HLEN) > 1)
		take_hop(packet, frame + ETH_HLEN, FORWARDS_MAX);
	write_macs(frame, member);
	return bpf_skb_store_bytes(skb, 0, frame, OUTER_END, 0) == 0 ? send_to(skb, member) : TC_ACT_SHOT;
}

/* Like `forward`, for a packet that no worker could take over. */
verified_once int forward_local_client(struct __sk_buff *skb, __u32 destination)
{
	struct packet *packet = this_packet();
	struct per_cpu *per_cpu = this_cpu();
	const struct member *member;
	struct in6_addr alias;
	const void *ip;

	if (!packet || !per_cpu || (member = member_at(config_of(packet), destination))->mode == MODE_NONE)
		return TC_ACT_SHOT;
	if (member->mode == MODE_MAC && !is_relayed(packet)) {
		count(per_cpu, COUNT_MAC);
		return send_by_mac(skb, packet, member);
	}
	if (is_to_node_ip(packet)) {
		alias = packet->addresses[SERVER];
		alias.in6_u.u6_addr32[0] = packet->is_ipv6 ? reserved_word(alias.in6_u.u6_addr32[0]) : packet->key.vip;
		if (set_address(skb, 0, SERVER, &alias) != 0)
			return TC_ACT_SHOT;
	}
	if (!(ip = header_at(skb, TC, packet, ETH_HLEN, sizeof(struct iphdr))))
		return TC_ACT_SHOT;
	return encapsulate(skb, BY_HELPER, config_of(packet), per_cpu, packet, member, inherited_from(packet, ip));
}

/* Gives a packet the source that its server sees. Returns nonzero on failure. */
verified_once int set_local_source(struct __sk_buff *skb)
{
	struct packet *packet = this_packet();
	const struct local_route *route = packet ? local_route_to(packet->server) : NULL;

	if (!route || (has_ports(packet) && set_client_port(skb, packet, packet, packet->stack_port) != 0))
		return -1;
	packet->key.client_port = packet->stack_port;
	return is_from_vip(packet) ? set_address(skb, 0, CLIENT, source_of(route, packet)) : 0;
}

/* Sends a local client's packet to another host. Returns the tc action. */
verified_once int send_local_client(struct __sk_buff *skb, __u32 destination)
{
	struct packet *packet = this_packet();
	const struct local_route *route = packet ? local_route_to(packet->server) : NULL;
	__u32 mtu;

	if (!route)
		return TC_ACT_SHOT;
	mtu = local_mtu(config_of(packet), route, destination, is_peer(destination) && is_relayed(packet));
	if (trim_fragment(skb, packet) != 0)
		return TC_ACT_SHOT;
	if (is_udp(packet) && skb->gso_size == 0 && ((is_routed(skb) && begins_fragment_pass(skb, packet)) || packet->bytes > mtu))
		return fragment_datagram(skb, mtu);
	if (set_local_source(skb) != 0 || clamp_to_mtu(skb, packet, mtu) != 0)
		return TC_ACT_SHOT;
	return is_peer(destination) ? forward_local_client(skb, destination) : send_to_owner(skb, packet, route);
}

/* Shows the health checks that the service has clients. A lost update does no harm. */
inline_always void count_local_syn(const struct packet *packet)
{
	struct meter *m = meter_for(packet);

	if (m)
		m->services[metered_service(m, packet)].local_syns++;
}

/* Gives a local client's packet to the local server. Returns the tc action. */
verified_once int deliver_local_client(struct __sk_buff *skb, int keeps_source)
{
	struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	const struct gate *gate;

	if (!d || !packet)
		return TC_ACT_UNSPEC;
	if (is_syn(packet) && skb->priority != CHECK_PRIORITY)
		count_local_syn(packet);
	gate = packet->has_service && packet->content == WHOLE_HEADER ? gate_of(d, packet) : NULL;
	if (skb->priority != CHECK_PRIORITY && is_shut(d, gate, packet))
		return reset_local_client(skb, packet);
	if (!keeps_source && set_local_source(skb) != 0)
		return TC_ACT_SHOT;
	return gate && translate_service(skb, BY_HELPER, d, packet, gate, 0) != 0 ? TC_ACT_SHOT : TC_ACT_UNSPEC;
}

inline_always int is_vip(const struct address *address)
{
	return address && (address->flags & (ADDRESS_VIP | ADDRESS_ALIAS)) == ADDRESS_VIP;
}

enum loopback_traffic {
	OTHER_TRAFFIC,
	TO_SERVICE,
	TO_OTHER_PORT, /* of a VIP */
	MAYBE_REPLY,
};

/* Parses a frame on `lo` as a request, and finds its service. */
verified_once enum loopback_traffic classify_loopback(struct __sk_buff *skb)
{
	struct packet *packet = this_packet(), *reverse = context_of(1);
	const struct address *address;
	const struct config *config;

	if (!packet || !reverse || !parse_frame(skb, packet, REQUEST))
		return OTHER_TRAFFIC;
	packet->is_tunnelled = 0;
	config = select_config(packet);
	address = find_address(config, packet->server);
	if (address && (is_vip(address) || (address->flags & ADDRESS_HAS_ALIAS)) && learn_ports()) {
		note_address(address, packet);
		widen_addresses(packet);
		if (find_service_at(config, address, packet))
			return TO_SERVICE;
		if (is_vip(address)) {
			/* A UDP server's reply to a client that has the VIP as its source opens no flow. */
			reverse->key = packet->key;
			reverse->key.service_port = packet->key.client_port;
			return is_udp(packet) && is_from_vip(packet) && find_service_at(config, address, reverse) ? OTHER_TRAFFIC : TO_OTHER_PORT;
		}
	}
	return packet->content == ICMP_ERROR || is_vip(find_address(config, packet->key.client)) ? MAYBE_REPLY : OTHER_TRAFFIC;
}

/* True for the host's own traffic, and for a frame that `to_loopback` or the daemon has sent. */
inline_always int skips_loopback_hook(struct __sk_buff *skb)
{
	const struct ethhdr *ethernet = linear_at(skb, TC, 0, ETH_HLEN + sizeof(struct iphdr) + sizeof(struct udphdr));
	const struct ipv6hdr *ipv6;
	const struct iphdr *ip;

	if (!ethernet)
		return !is_routed(skb) && (skb->mark & JUDGED_MARK);
	ip = (const void *)(ethernet + 1);
	ipv6 = (const void *)ip;
	if (ethernet->h_proto == bpf_htons(ETH_P_IP) ? *(const __u8 *)&ip->saddr == 127 && *(const __u8 *)&ip->daddr == 127 :
						       (ipv6->saddr.in6_u.u6_addr32[0] | ipv6->daddr.in6_u.u6_addr32[0]) == 0)
		return 1;
	return !is_routed(skb) && (mac_of(ethernet->h_source) != 0 || skb->priority == INJECTED_PRIORITY || is_host_traffic(skb));
}

/* Undoes the delivery's NAT in a local server's reply. Returns the tc action. */
verified_once int depart_on_loopback(struct __sk_buff *skb)
{
	return translate_on_loopback(skb);
}

/* Handles a frame on `lo`. Returns the tc action. */
inline_always int serve_local_client(struct __sk_buff *skb, const struct delivery *d, struct packet *packet)
{
	enum loopback_traffic traffic = classify_loopback(skb);
	__u32 destination;
	int action;

	if (d->serves_own && !is_routed(skb)) {
		if (traffic == TO_SERVICE && may_open_flow(packet))
			forget_redirected_back();
		else if ((action = return_to_entry_node(skb)) != TC_ACT_UNSPEC)
			return action;
	}
	if (traffic != TO_SERVICE && !is_routed(skb) &&
	    (packet->content == ICMP_ERROR || is_target_port(d, packet->key.client_port) || is_target_port(d, packet->key.service_port))) {
		__be16 port = packet->key.client_port;
		__be32 source = packet->key.client;

		if ((action = depart_on_loopback(skb)) != TC_ACT_UNSPEC)
			return action;
		traffic = classify_loopback(skb);
		if (source != packet->key.client || port != packet->key.client_port) {
			action = receive_for_local_client(skb);
			/* Conntrack has not recognized the translated reply. A loopback address cannot be routed again. */
			return action != TC_ACT_UNSPEC || (!packet->is_ipv6 && is_no_client(packet->server)) ? action : to_loopback(skb);
		}
	}
	if (traffic == OTHER_TRAFFIC)
		return TC_ACT_UNSPEC;
	if (traffic == MAYBE_REPLY)
		return receive_for_local_client(skb);
	if (traffic == TO_SERVICE && is_routed(skb) && is_routed_client_denied())
		return TC_ACT_SHOT;
	destination = place_local_client(skb);
	if ((__u16)destination == HERE && !is_routed(skb))
		return deliver_local_client(skb, destination & LOCAL_UNCHANGED);
	return destination < UNPLACED ? send_local_client(skb, destination) : reset_local_client(skb, packet);
}

#endif
