/* Decides which node serves a local client's flow (docs/design/local-clients.md#placement). */
#ifndef DPR_LOCAL_PLACEMENT_H
#define DPR_LOCAL_PLACEMENT_H

#include "local-flows.h"

/* A flag in the result of `place_local_client`: the flow has no entry, and keeps its source. */
#define LOCAL_UNCHANGED 0x10000
#define CLIENT_KIND (NAT_FROM_VIP | NAT_ROUTED | NAT_SHIFTED)
/* Number of Maglev slots in which a peer is sought. */
#define PEER_TRIES 8

/* True for a frame on `lo` that this host has forwarded for a container or another routed client. */
inline_always int is_routed(const struct __sk_buff *skb)
{
	return skb->pkt_type == 3 /* PACKET_OTHERHOST */;
}

/* The kernel gives a socket that connects to a local address that address as its source. */
inline_always int is_from_vip(const struct packet *packet)
{
	return packet->key.client == packet->server && !is_to_node_ip(packet);
}

/* Returns the client's address as servers see it. */
inline_always const struct in6_addr *source_of(const struct local_route *route, const struct packet *packet)
{
	return !is_from_vip(packet) ? &packet->addresses[CLIENT] : packet->has_service ? &route->node_ip : &route->link_ip;
}

inline_always __u32 owner_of(const struct local_route *route, const struct packet *packet)
{
	return route->ifindex == 0 || (packet->address_flags & ADDRESS_ARRIVES) ? HERE : LOCAL_TO_OWNER;
}

inline_always int has_table(const struct config *config, const struct packet *packet)
{
	return packet->has_service && table_number(packet) < TABLES && table_of(config, packet)->is_loaded;
}

/* Selects a peer by the Maglev table, so that a retransmission gets the same one. Returns UNPLACED if there is none. */
verified_once __u32 choose_peer(void)
{
	struct packet *packet = this_packet();
	const struct config *config;
	const struct table *table;
	__u32 slot;

	if (!packet)
		return UNPLACED;
	config = config_of(packet);
	table = table_of(config, packet);
	slot = table->options & OPTION_AFFINITY ? affinity_hash(packet) : bpf_ntohs(packet->key.client_port);
	packet->client_member = HERE;
#pragma unroll
	for (int i = 0; i < PEER_TRIES; i++) {
		__u32 node = best_from(&table->maglev, slot + i);

		if (node != config->self)
			return node;
	}
	return UNPLACED;
}

/* An older node replies from a floating IP only through its holder, and takes a node's own flow from a tunnel only with a gate. */
inline_always int may_ignore_flow(const struct member *peer, const struct packet *packet, int is_gated)
{
	return !(peer->flags & MEMBER_LOCAL_CLIENTS) && ((packet->address_flags & ADDRESS_FLOATING_IP) || (peer->mode == MODE_IPIP && !is_gated));
}

/* True if a peer would drop a program's flow, because the access list excludes the source and no tunnel proves it. */
verified_once int would_be_denied(__u32 peer)
{
	const struct packet *packet = this_packet();
	const struct local_route *route = packet ? local_route_to(packet->server) : NULL;
	struct packet *wire = context_of(1);
	const struct config *config;

	if (!route || !wire || packet->service.access == NO_ACCESS_LIST)
		return 0;
	config = config_of(packet);
	if (member_at(config, peer)->flags & MEMBER_AUTHENTICATED)
		return 0;
	wire->is_ipv6 = packet->is_ipv6;
	wire->addresses[CLIENT] = is_from_vip(packet) ? route->node_ip : packet->addresses[CLIENT];
	wire->key.client = wire->addresses[CLIENT].in6_u.u6_addr32[0];
	return is_blocked(config->access + 2 * packet->service.access, wire);
}

/* True if a flow leaves a node that could serve it. Slow start selects by port, so that a retransmission does the same. */
inline_always int sends_local_client(const struct table *table, const struct packet *packet)
{
	struct per_cpu *per_cpu;

	if (table->options & OPTION_SENDS_LOCAL_CLIENTS)
		return 1;
	return packet->key.client_port * 0x9e3779b1 >> 24 >= ramp_of(table) && (per_cpu = this_cpu()) && !is_lease_expired(now(per_cpu));
}

/* Selects the destination of a new flow. UNPLACED refuses the flow. */
verified_once __u32 choose_for_local_client(int must_leave)
{
	const struct delivery *d = delivery_state();
	const struct packet *packet = this_packet();
	const struct local_route *route = packet ? local_route_to(packet->server) : NULL;
	const struct config *config;
	const struct table *table;
	const struct gate *gate;
	__u32 owner, peer;
	int is_gated, places_all;

	/* Without the NICs' filters no other host can reply. */
	if (!d || !route || !d->is_active)
		return HERE;
	config = config_of(packet);
	table = table_of(config, packet);
	gate = packet->has_service ? gate_of(d, packet) : NULL;
	is_gated = gate && (gate->flags & GATE_LOCAL_CLIENTS);
	places_all = must_leave || (route->flags & LOCAL_PLACES_ALL);
	if (!is_gated && !places_all)
		return HERE;
	owner = owner_of(route, packet);
	if (!has_table(config, packet) ||
	    (owner != HERE && (route->flags & LOCAL_IS_FIRST_START) && (member_at(config, config->self)->flags & MEMBER_STARTING)))
		return owner;
	if (!must_leave && !is_remote(table) && !(places_all && sends_local_client(table, packet)))
		return HERE;
	peer = choose_peer();
	if (!must_leave && !is_remote(table) && would_be_denied(peer == UNPLACED ? config->self : peer))
		return HERE;
	if (peer != UNPLACED)
		return owner != HERE && may_ignore_flow(member_at(config, peer), packet, is_gated) ? owner : peer;
	/* The owner may reach a node that this one does not. The table of policy `local` has no peers at all. */
	if (places_all && owner != HERE && (is_gated || !is_remote(table)))
		return owner;
	return is_gated && is_remote(table) ? UNPLACED : HERE;
}

/* Finds the node of a connection that the VIP's owner has placed, after the VIP has moved here with its flows. */
verified_once __u32 inherited_node(__u64 key)
{
	struct packet *packet = this_packet(), *wire = context_of(1);
	struct per_cpu *per_cpu = this_cpu();
	struct bucket *bucket;
	struct flow flow = {};

	if (!packet || !wire || !per_cpu || !has_table(config_of(packet), packet))
		return UNPLACED;
	wire->key = packet->key;
	wire->key.client = key;
	wire->key.client_port = port_of_key(key);
	wire->hash = flow_hash(&wire->key);
	wire->now = now(per_cpu);
	if ((bucket = half_open_bucket(wire->hash)))
		find_flow(wire, bucket, 0, &flow);
	if (flow.what && is_peer(flow.destination))
		return flow.destination;
	/* The client retransmits until the flow sync has ended. After that, a wrong peer resets the connection. */
	return packet->address_flags & ADDRESS_TAKEN_OVER ? LOCAL_TO_OWNER : choose_peer();
}

/*
 * Returns the value of `extra` in a flow's entry. A connected socket's packets have a random hash, which tells a UDP
 * session from a new socket that has got the same port.
 */
inline_always __u32 identity_of(const struct __sk_buff *skb, const struct packet *packet, __u32 destination)
{
	return (is_peer(destination) ? member_at(config_of(packet), destination)->generation : 0) ^ (is_udp(packet) ? skb->hash : 0);
}

/* True if a flow's next packet may go to the same destination. A UDP session leaves a node only with its server. */
verified_once int keeps_destination(struct __sk_buff *skb, __u32 destination, __u32 identity)
{
	const struct packet *packet = this_packet();
	const struct config *config;
	const struct table *table;
	__u8 flags;

	if (!packet)
		return 0;
	config = config_of(packet);
	table = table_of(config, packet);
	flags = member_at(config, index_of(config, destination))->flags;
	if ((packet->fragment == WHOLE && identity != identity_of(skb, packet, destination)) || (is_peer(destination) && (flags & MEMBER_DOWN)))
		return 0;
	if (!is_udp(packet) || packet->fragment == LATER_FRAGMENT)
		return 1;
	/* Replacing the entry for each datagram would lose the replies that another CPU handles meanwhile. */
	if (destination == LOCAL_TO_OWNER)
		return !packet->has_service;
	if (!has_table(config, packet) || is_refusing(config, table, destination))
		return 0;
	if (destination == HERE)
		return !(table->options & OPTION_SENDS_LOCAL_SESSIONS);
	return flags & MEMBER_FORWARD;
}

/* True if a peer could not answer the client's address. */
inline_always int is_confined(const struct packet *packet, const struct in6_addr *source)
{
	const struct address *address = packet->key.client == packet->server ? NULL : find_address(config_of(packet), packet->key.client);

	return (packet->is_ipv6 ? is_no_client_ipv6(source) : is_no_client(source->in6_u.u6_addr32[0])) ||
	       (address && (address->flags & ADDRESS_VIP));
}

/* Selects the destination of a packet that has no entry to follow. */
verified_once __u32 locate_local_flow(struct __sk_buff *skb, __u64 key)
{
	const struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	const struct local_route *route = packet ? local_route_to(packet->server) : NULL;
	__u32 destination;

	if (!d || !route || skb->priority == CHECK_PRIORITY)
		return HERE | LOCAL_UNCHANGED;
	if (!may_open_flow(packet)) {
		if (is_from_vip(packet) || is_to_node_ip(packet) || find_on_wire(d, key, 0, packet->server) ||
		    has_socket(skb, SERVER, &packet->addresses[CLIENT]))
			return HERE | LOCAL_UNCHANGED;
		/* The connection is older than the VIP on `lo`. */
		return LOCAL_TO_OWNER;
	}
	if (is_udp(packet) && !packet->has_service && has_socket(skb, SERVER, &packet->addresses[CLIENT]))
		return HERE | LOCAL_UNCHANGED;
	destination = choose_for_local_client(is_routed(skb));
	if (is_confined(packet, source_of(route, packet)))
		return destination != HERE && packet->has_service && gate_of(d, packet) && gate_of(d, packet)->flags &&
				       is_remote(table_of(config_of(packet), packet)) ? UNPLACED : HERE | LOCAL_UNCHANGED;
	if (destination == HERE && (!packet->has_service || !(route->flags & LOCAL_PLACES_ALL) || (is_to_node_ip(packet) && !is_udp(packet))))
		return HERE | LOCAL_UNCHANGED;
	return destination;
}

/* True if another client's flow has this key. The kernel cannot avoid that, because it knows one of them by the VIP. */
verified_once int is_port_taken(__u64 key, __u32 kind)
{
	const struct delivery *d = delivery_state();
	const struct packet *packet = this_packet();
	const struct translation *entry = d && packet ? find_local_flow(d, key, packet->server, protocol_bit(packet)) : NULL;

	if (!entry)
		return 0;
	/* The shifted port is a flow's last choice, and a resolver's finished requests may have all ports. */
	if (((entry->flags | kind) & (NAT_FROM_VIP | NAT_SHIFTED)) && is_live(d, entry) && may_open_flow(packet) &&
	    !((kind & NAT_SHIFTED) && is_udp(packet) && idle_seconds(d, entry) >= LOCAL_REQUEST_SECONDS))
		return 1;
	free_translation(d, key, entry);
	return 0;
}

/*
 * True if a program's connection to the local server could share its tuple with a routed client's. For a service with a
 * gate, nftables gives those the node IP too, and neither translation knows the other's ports.
 */
inline_always int may_meet_routed_client(const struct packet *packet)
{
	const struct delivery *d = delivery_state();
	const struct gate *gate = d && !d->serves_own ? gate_of(d, packet) : NULL;

	return gate && (gate->flags & GATE_LOCAL_CLIENTS) && is_syn(packet) && is_from_vip(packet) &&
	       bpf_ntohs(packet->key.client_port) >= EPHEMERAL_PORT_MIN;
}

/* Stores the flow's entry, and sets `stack_port`. Returns as `place_local_client` does. */
verified_once __u32 add_local_flow(struct __sk_buff *skb, __u64 key, __u32 flags, __u32 destination)
{
	struct packet *packet = this_packet();
	const struct local_route *route = packet ? local_route_to(packet->server) : NULL;
	__u32 failed = destination == HERE ? HERE | LOCAL_UNCHANGED : UNPLACED;
	__u64 other = with_port(key, shifted(port_of_key(key), -LOCAL_PORT_SHIFT));

	if (!route)
		return failed;
	if (!(flags & NAT_SHIFTED) &&
	    ((destination == HERE && may_meet_routed_client(packet) && !is_port_taken(other, flags)) || is_port_taken(key, flags) ||
	     ((flags & NAT_FROM_VIP) && is_syn(packet) && has_socket(skb, CLIENT, source_of(route, packet))))) {
		flags |= NAT_SHIFTED;
		key = other;
		if (is_port_taken(key, flags))
			return failed;
	}
	packet->stack_port = port_of_key(key);
	flags |= NAT_LOCAL_CLIENT | NAT_POINTER | protocol_bit(packet);
	return add_translation(key, local_flow_tag(packet->server, destination), destination, flags, identity_of(skb, packet, destination)) == 0 ?
		       destination : failed;
}

/*
 * Returns the destination of a local client's packet: a peer's index, HERE, LOCAL_TO_OWNER, or UNPLACED to reset the
 * connection. Sets `stack_port` to the client port that the server sees.
 */
verified_once __u32 place_local_client(struct __sk_buff *skb)
{
	struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	const struct local_route *route = packet ? local_route_to(packet->server) : NULL;
	struct translation *entry;
	__u32 kind, destination;
	__u64 key, other;

	if (!d || !route)
		return HERE | LOCAL_UNCHANGED;
	read_clock(d);
	key = client_key(packet, packet->key.client_port) >> 32 << 32 | number_of(packet, source_of(route, packet));
	/* IPv6 masquerading also selects the VIP as the source. */
	kind = opaque((is_routed(skb) ? NAT_ROUTED : 0) | (is_from_vip(packet) ? NAT_FROM_VIP : 0), key);
	entry = find_local_flow(d, key, packet->server, protocol_bit(packet));
	if (!entry || (entry->flags & CLIENT_KIND) != kind) {
		other = with_port(key, shifted(port_of_key(key), -LOCAL_PORT_SHIFT));
		entry = find_local_flow(d, other, packet->server, protocol_bit(packet));
		if (entry && (entry->flags & CLIENT_KIND) == (kind | NAT_SHIFTED)) {
			key = other;
			kind |= NAT_SHIFTED;
		} else {
			entry = NULL;
		}
	}
	packet->stack_port = port_of_key(key);
	if (entry && !is_syn(packet) && !(is_udp(packet) && (skb->priority == CHECK_PRIORITY || !is_live(d, entry)))) {
		destination = entry->other_port;
		if (!keeps_destination(skb, destination, entry->extra)) {
			if (!is_udp(packet))
				return UNPLACED;
		} else if (destination != LOCAL_TO_OWNER || owner_of(route, packet) != HERE) {
			if (is_udp(packet) && entry->seen != d->now)
				entry->flags |= NAT_SESSION;
			note_packet(d, entry, packet->tcp_flags, NAT_CLIENT_FIN);
			return destination;
		}
	}
	if (entry)
		free_translation(d, key, entry);
	destination = entry && !may_open_flow(packet) ? LOCAL_TO_OWNER : locate_local_flow(skb, key);
	if (destination == LOCAL_TO_OWNER && owner_of(route, packet) == HERE)
		destination = inherited_node(key);
	/* The entry of an earlier flow must not capture the replies. */
	if ((destination & LOCAL_UNCHANGED) && may_open_flow(packet) && !(kind & NAT_FROM_VIP))
		is_port_taken(key, kind);
	/* The kernel's RST for a stray segment has the node IP as its source, and must not replace a client's entry. */
	if (destination == UNPLACED || (destination & LOCAL_UNCHANGED) || (packet->tcp_flags & RST))
		return destination;
	return add_local_flow(skb, key, kind, destination);
}

#endif
