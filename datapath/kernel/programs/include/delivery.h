/*
 * Ingress half of transparent delivery (docs/design/delivery.md). Every packet that a datapath delivers locally passes
 * through `deliver`. A redirected flow is DNATed to the node IP and enters the stack on the client-facing interface.
 * The egress half is in departure.h.
 */
#ifndef DPR_DELIVERY_H
#define DPR_DELIVERY_H

#include "destination.h"
#include "gates.h"

#define DATAGRAM_SECONDS 30
/* Results of `deliver` for an unchanged packet that the gate does not admit. A deferred client gets no RST. */
#define REFUSED 2
#define DEFERRED 3

/* Returns the state, or NULL while packets enter the stack unchanged. */
inline_always struct delivery *active_delivery(void)
{
	struct delivery *d = delivery_state();

	return d && d->is_active ? d : NULL;
}

inline_always struct datagram_key datagram_of(const struct packet *packet)
{
	if (packet->direction == REQUEST)
		return (struct datagram_key){ packet->key.client, packet->server, packet->fragment_id };
	return (struct datagram_key){ packet->server, packet->key.client, packet->fragment_id };
}

inline_always const struct datagram *find_datagram(struct delivery *d, const struct packet *packet)
{
	struct datagram_key key = datagram_of(packet);
	const struct datagram *datagram = bpf_map_lookup_elem(&datagrams, &key);

	return datagram && read_clock(d) - datagram->seen < DATAGRAM_SECONDS ? datagram : NULL;
}

inline_always void note_datagram(struct delivery *d, const struct packet *packet, struct datagram *datagram)
{
	struct datagram_key key = datagram_of(packet);

	datagram->seen = read_clock(d);
	bpf_map_update_elem(&datagrams, &key, datagram, BPF_ANY);
}

verified_once int follow_outbound(void)
{
	struct delivery *d = delivery_state();
	const struct packet *packet = this_packet();
	struct translation *entry;

	if (!d || !packet)
		return 0;
	if (packet->fragment == LATER_FRAGMENT) {
		const struct datagram *datagram = find_datagram(d, packet);

		return datagram && datagram->is_outbound;
	}
	entry = has_ports(packet) ? find_main(d, client_key(packet, packet->key.client_port), NAT_UDP) : NULL;
	read_clock(d);
	if (!entry || !(entry->flags & NAT_OUTBOUND) || !is_live(d, entry))
		return 0;
	d->outbound_at = entry->seen = d->now;
	if (packet->fragment == FIRST_FRAGMENT) {
		struct datagram datagram = {};

		/* An initializer would create a .rodata section. */
		datagram.is_outbound = 1;
		note_datagram(d, packet, &datagram);
	}
	return 1;
}

/* True for the response to a UDP request that the local server has sent. Such a packet must not be redirected. */
inline_always int is_outbound_response(const struct packet *packet)
{
	const struct delivery *d = is_udp(packet) ? delivery_state() : NULL;

	return d && d->outbound_at != 0 && is_own(d, packet) && follow_outbound();
}

/* Returns the tc action for a packet that already has JUDGED_MARK, because `hand_over` has moved it to this interface. */
inline_always int accept_delivered(struct __sk_buff *skb)
{
	/* After a MAC address change, the frame has the old address until the daemon has updated the maps. */
	if (skb->pkt_type == 3 /* PACKET_OTHERHOST */)
		bpf_skb_change_type(skb, 0 /* PACKET_HOST */);
	return TC_ACT_OK;
}

/*
 * Passes the packet to the local stack on the interface `link`, or on its current interface if `link` is NULL. The
 * packet is marked, so that it skips the datapath and the steering filters on `link`.
 */
inline_always int hand_over(struct __sk_buff *skb, const struct link *link, __u32 came)
{
	if (came & CAME_WITHOUT_DAEMON)
		return TC_ACT_UNSPEC;
	to_stack(skb);
	if (!link || link->ifindex == 0 || link->ifindex == skb->ifindex)
		return TC_ACT_OK;
	/* Set the interface's MAC, or the stack would drop the frame as addressed to another host. */
	__be16 type = skb->protocol;
	if (bpf_skb_store_bytes(skb, 0, link->mac, ETH_ALEN, 0) != 0 ||
	    bpf_skb_store_bytes(skb, offsetof(struct ethhdr, h_proto), &type, sizeof(type), 0) != 0)
		return TC_ACT_SHOT;
	return bpf_redirect(link->ifindex, BPF_F_INGRESS);
}

/* Returns a fallback interface, or NULL for the current interface. */
inline_always const struct link *fallback_link(const struct delivery *d, const struct packet *packet, __u32 came, __u8 entrance)
{
	if (entrance == ENTRANCE_UPLINK)
		return &d->uplink;
	if (entrance == ENTRANCE_ARRIVAL)
		return arrival_link(d, came);
	/*
	 * The TUN device exists only while a daemon runs. Without a daemon, leave packets of established connections on
	 * their current interface, because most firewalls accept them on any interface. Direct clients belong there anyway.
	 */
	if (!(came & CAME_BY_WORKER) && (!(packet->tcp_flags & SYN) || is_own(d, packet)) &&
	    bpf_ktime_get_boot_ns() > d->device_until_ns)
		return NULL;
	return &d->device;
}

/* True if strict rp_filter would drop the translated packet on `link`. */
inline_always int is_asymmetric(const struct __sk_buff *skb, const struct delivery *d, struct packet *packet,
				const struct link *link)
{
	struct reverse_path *path = (void *)packet->scratch;
	const __u32 *is_dropped;

	if (__builtin_expect(!d->has_asymmetric, 1) || packet->is_ipv6)
		return 0;
	path->bits = 8 * (sizeof(*path) - sizeof(path->bits));
	path->ifindex = skb->ifindex;
	asm volatile("" ::: "memory");
	if (link && link->ifindex != 0)
		path->ifindex = link->ifindex;
	path->destination = !packet->alias ? packet->server : packet->anchor ? packet->anchor : d->families[0].own_number;
	path->client = packet->key.client;
	if (!(is_dropped = bpf_map_lookup_elem(&asymmetric, path))) {
		path->destination = 0;
		is_dropped = bpf_map_lookup_elem(&asymmetric, path);
	}
	return is_dropped && *is_dropped;
}

inline_always struct route *route_at(struct delivery *d, __u32 slot, __u32 is_ipv6, __u32 is_tunnelled)
{
	return &d->routes[slot & (SERVICE_SLOTS - 1)][is_ipv6 & 1][is_tunnelled & 1];
}

/* Returns where the slot of a sampled flow is stored for `dpr_observe`, which sees no packet. */
inline_always __u16 *sampled_slot(struct delivery *d, __u64 key)
{
	return &d->sampled[nat_hash(d, key) >> (32 - SAMPLED_BITS)];
}

/* True if only a VIP was translated. Such a packet uses no fallback interface. */
inline_always int is_for_bound_server(const struct packet *packet)
{
	return packet->alias != 0 && !is_alias(packet, SERVER) && !has_target(packet);
}

verified_once int take_sample(struct __sk_buff *skb, __u32 came, __u32 is_fixed)
{
	const struct packet *packet = this_packet();
	struct delivery *d = delivery_state();
	const struct link *arrival;
	__u32 ifindex = skb->ifindex;
	struct route *route;
	__u64 key;

	if (!d || !packet || is_address_probe(packet))
		return 0;
	/*
	 * Read `skb->ifindex` here. Otherwise the compiler may use one pointer for both the context and a map, which
	 * the verifier rejects.
	 */
	asm volatile("" : "+r"(ifindex));
	arrival = came & CAME_TUNNELLED ? &d->wg_ingress : &d->links[came >> CAME_LINK_SHIFT & (DELIVERY_LINKS - 1)];
	route = route_at(d, packet->service.slot, packet->is_ipv6, came & CAME_TUNNELLED);
	route->client = packet->addresses[CLIENT];
	route->destination = packet->addresses[SERVER];
	if (!packet->is_ipv6) {
		route->client.in6_u.u6_addr32[0] = packet->key.client;
		route->destination.in6_u.u6_addr32[0] = packet->server;
	}
	route->arrival = came & CAME_BY_WORKER ? arrival->ifindex : ifindex;
	route->seen = 0;
	route->is_fixed = !is_for_bound_server(packet) ? is_fixed : packet->anchor ? SAMPLE_TO_ANCHOR : SAMPLE_TO_NODE_IP;
	key = client_key(packet, packet->stack_port);
	*sampled_slot(d, key) = packet->service.slot;
	asm volatile("" ::: "memory");
	route->sample = key;
	return 0;
}

/* Records what happened to a flow's first packet, if the flow is being sampled. */
inline_always void observe_sample(struct delivery *d, __u32 slot, __u32 is_ipv6, __u64 key, __u8 seen)
{
	struct route *routes = route_at(d, slot, is_ipv6, 0);

	if (routes[0].sample == key)
		routes[0].seen |= seen;
	if (routes[1].sample == key)
		routes[1].seen |= seen;
}

/* Like `observe_sample`, for a probe. Returns true if the flow is one. */
inline_always int observe_probe(struct delivery *d, __u64 key, __u8 seen)
{
	__u16 place = bpf_ntohs(port_of_key(key)) - d->probe.first_port;

	if (d->probe.client != (__be32)key || d->probe.service_port != key >> 48 || place >= PROBE_PORTS)
		return 0;
	asm volatile("" : "+r"(place));
	d->probe.seen[place & (PROBE_PORTS - 1)] |= seen;
	return 1;
}

/* True if a packet must look up its NAT entry. Established direct connections need not, unless one has a remapped port. */
inline_always int needs_translation(const struct delivery *d, const struct packet *packet, __u32 came)
{
	if (!is_own(d, packet))
		return (came & CAME_TUNNELLED) && is_alias(packet, SERVER);
	return is_udp(packet) || (packet->tcp_flags & (SYN | FIN | RST)) || d->displaced_at != 0;
}

/*
 * Translates a TCP or UDP packet of a service for the local server.
 * @param gate the result of `gate_of`
 * @returns nonzero if the packet must be dropped
 */
inline_always int translate_service(struct __sk_buff *skb, enum access access, struct delivery *d, struct packet *packet,
				    const struct gate *gate, __u32 came)
{
	int is_needed;
	__u32 target = 0;

	if (__builtin_expect(gate != NULL, 0)) {
		/* A connection that is older than DPR has no flow entry, so its first packet here comes through the worker. */
		if ((may_open_flow(packet) || (came & (CAME_BY_WORKER | CAME_WITHOUT_DAEMON))) && (gate->target || anchor_list()))
			target = choose_destination(skb, gate->target, came);
		packet->is_blocked = (target & TARGET_BLOCKED) != 0;
		target &= ~TARGET_BLOCKED;
		next_stage(packet);
	}
	is_needed = needs_translation(d, packet, came);
	if (!is_needed && !(gate && (target || may_translate(gate) || is_target_port(d, packet->key.service_port))))
		return 0;
	return translate(skb, access, d, packet,
			 !is_needed || route_at(d, packet->service.slot, packet->is_ipv6, came & CAME_TUNNELLED)->keeps_alias, target);
}

/* True if the client has the node IP. An IPv6 client elsewhere can choose an address with the same number. */
inline_always int is_from_node_ip(const struct delivery *d, const struct packet *packet)
{
	const __be32 *own = d->families[1].own.in6_u.u6_addr32, *client = packet->addresses[CLIENT].in6_u.u6_addr32;

	if (!packet->is_ipv6)
		return packet->key.client == d->families[0].own_number;
	return ((own[0] ^ client[0]) | (own[1] ^ client[1]) | (own[2] ^ client[2]) | (own[3] ^ client[3])) == 0;
}

/* True if the packet's own destination has a half-open socket for it, such as that of a proxy which DPR replaces. */
verified_once int has_half_open_socket(struct __sk_buff *skb)
{
	const struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	const struct translation *entry;

	if (!d || !packet)
		return 0;
	/* At the node IP, the socket may belong to another flow that was translated to this tuple. */
	entry = is_own(d, packet) ? find_main(d, stack_key(packet, packet->key.client_port), protocol_bit(packet)) : NULL;
	if (entry && (entry->destination != packet->server || entry->other_port != packet->key.client_port))
		return 0;
	if (!packet->is_ipv6)
		widened(packet, packet->server);
	return find_socket(skb, packet, &packet->addresses[SERVER], packet->key.client_port) == SOCKET_HALF_OPEN;
}

/*
 * The delivery stage: translates a packet of a service and selects its interface.
 * @param link set to the argument for `hand_over`
 * @returns nonzero if the packet must be dropped
 */
inline_always int deliver(struct __sk_buff *skb, enum access access, struct delivery *d, struct packet *packet, __u32 came,
			  const struct link **link)
{
	const struct gate *gate = gate_of(d, packet);
	const struct route *route;
	int is_fixed;

	/* That socket retransmits its SYN-ACK, so a RST or a second handshake would break the client's connection. */
	if (gate && is_syn(packet) && (gate->target || is_shut(d, gate, packet)) && has_half_open_socket(skb))
		gate = NULL;
	if (is_shut(d, gate, packet))
		return is_handing_over(d, gate, packet) ? DEFERRED : REFUSED;
	if (packet->content == WHOLE_HEADER) {
		if (translate_service(skb, access, d, packet, gate, came) != 0)
			return -1;
		if (gate && packet->is_blocked) {
			*link = clients_link(d, packet, came);
			return 0;
		}
	}
	/* A local source address is a martian on any interface but `lo`. The source MAC makes `dpr_loopback` skip the frame. */
	if (__builtin_expect(came & CAME_BACK, 0) && (!packet->is_ipv6 || is_from_node_ip(d, packet))) {
		*link = &d->loopback;
		packet->scratch[0] = 0x0202020202020202;
		return bpf_skb_store_bytes(skb, ETH_ALEN, packet->scratch, ETH_ALEN, 0);
	}
	next_stage(packet);
	route = route_at(d, packet->service.slot, packet->is_ipv6, came & CAME_TUNNELLED);
	/*
	 * A direct flow that did not pass through the worker stays on its ingress interface. Hosts with strict rp_filter
	 * are exempt, because their firewalls may expect all clients on the TUN device.
	 */
	is_fixed = is_own(d, packet) && !(came & CAME_BY_WORKER) && (!d->has_strict || (came & CAME_WITHOUT_DAEMON));
	*link = route->entrance == ENTRANCE_CLIENTS || is_fixed || is_for_bound_server(packet) ?
			clients_link(d, packet, came) : fallback_link(d, packet, came, route->entrance);
	if (is_asymmetric(skb, d, packet, *link))
		*link = fallback_link(d, packet, came, ENTRANCE_DEVICE);
	else if (route->sample == 0 && packet->content == WHOLE_HEADER && may_open_flow(packet) && !has_target(packet))
		take_sample(skb, came, is_fixed);
	return 0;
}

#endif
