/*
 * Ingress half of transparent delivery (docs/design/delivery.md). Every packet that a datapath delivers locally passes
 * through `deliver`. A redirected flow is DNATed to the node IP and enters the stack on the client-facing interface.
 * The egress half is in delivery.bpf.c.
 */
#ifndef DPR_DELIVERY_H
#define DPR_DELIVERY_H

#include "requests.h"
#include "translations.h"

/* Flags for how a packet arrived. */
#define CAME_TUNNELLED 1
#define CAME_BY_WORKER 2
#define CAME_UNJUDGED 4 /* no daemon runs, so no datapath has seen the packet; keep its interface and mark */
/* For packets from the worker, the bits above the flags hold the ingress interface's index in `links`. */
#define CAME_LINK_SHIFT 8

/* Return values of `translate` other than a client port. */
#define UNTRANSLATED (-1)
#define NO_TUPLE (-2)

#define DATAGRAM_SECONDS 30

inline_always __u32 service_number(const struct delivery *d, __u8 protocol, __be16 port)
{
	return d->services[protocol == IPPROTO_UDP][port] & (DELIVERY_SERVICES - 1);
}

inline_always int is_own(const struct family *family, const struct headers *h, enum end end)
{
	return family->own_number != 0 && h->numbers[end] == family->own_number;
}

inline_always int is_alias(const struct headers *h, enum end end)
{
	return h->is_ipv6 ? is_reserved_ipv6(&h->addresses[end]) : is_reserved(h->numbers[end]);
}

inline_always int opens_flow(__u8 protocol, __u8 tcp_flags)
{
	return protocol == IPPROTO_UDP || (tcp_flags & (SYN | ACK)) == SYN;
}

inline_always struct datagram_key datagram_of(const struct headers *h)
{
	return (struct datagram_key){ h->numbers[SOURCE], h->numbers[DESTINATION], h->id };
}

inline_always const struct datagram *find_datagram(struct delivery *d, const struct headers *h)
{
	struct datagram_key key = datagram_of(h);
	const struct datagram *datagram = bpf_map_lookup_elem(&datagrams, &key);

	return datagram && read_clock(d) - datagram->seen < DATAGRAM_SECONDS ? datagram : NULL;
}

inline_always void note_datagram(struct delivery *d, const struct headers *h, struct datagram *datagram)
{
	struct datagram_key key = datagram_of(h);

	datagram->seen = read_clock(d);
	bpf_map_update_elem(&datagrams, &key, datagram, BPF_ANY);
}

/*
 * Rewrites an address in the parsed frame, or in the packet that its ICMP error quotes.
 * @param alias the number of the alias address to write, or 0 to write the node IP
 */
__attribute__((noinline)) int rewrite_address(struct __sk_buff *skb, __u32 is_quoted, __u32 end, __be32 alias)
{
	const struct delivery *d = delivery_state();
	const struct headers *h = parsed_headers(is_quoted);
	struct in6_addr address = { .in6_u.u6_addr32 = { alias } };

	if (!d || !h)
		return -1;
	if (alias == 0) {
		address = d->families[h->is_ipv6 & 1].own;
	} else if (h->is_ipv6) {
		const struct in6_addr *known = bpf_map_lookup_elem(&aliases, &alias);
		if (!known)
			return -1;
		address = *known;
	}
	return set_address(skb, h, end, &address);
}

/*
 * Looks up a flow's NAT entry by its on-wire tuple and updates the entry for a client packet.
 * @returns the client port that the stack sees, UNTRANSLATED if the flow keeps its alias address, or NO_TUPLE if there
 * is no entry
 */
__attribute__((noinline)) int follow_client(__u64 key, __u32 protocol, __be32 destination, __u32 tcp_flags)
{
	struct delivery *d = delivery_state();
	int way = find_wire_way(key, protocol, destination);
	struct translation *entry = d ? entry_at(d, key, way) : NULL, *main = entry;
	__be16 port = port_of_key(key);

	if (!entry)
		return NO_TUPLE;
	if ((entry->flags & (NAT_POINTER | NAT_KEPT)) == NAT_POINTER) {
		port = entry->other_port;
		main = find_main(d, with_port(key, port), protocol);
		if (!main || main->destination != destination || main->other_port != port_of_key(key)) {
			free_way(d, key, way);
			return NO_TUPLE;
		}
		if (!(main->flags & NAT_ALIAS) && d->displaced_at != d->now)
			d->displaced_at = d->now;
	}
	if (protocol == NAT_UDP && !is_live(d, main)) {
		free_way(d, key, way);
		return NO_TUPLE;
	}
	/* The client is reusing its port for a new connection. */
	if ((tcp_flags & (SYN | ACK)) == SYN && !is_live(d, main))
		main->flags &= ~NAT_STATE;
	note_packet(d, main, tcp_flags, NAT_CLIENT_FIN);
	if (entry->flags & NAT_POINTER) {
		entry->seen = main->seen;
		entry->flags = main->flags | NAT_POINTER;
	}
	return entry->flags & NAT_KEPT ? UNTRANSLATED : port;
}

enum occupancy {
	TUPLE_FREE,
	TUPLE_TIME_WAIT, /* usable, but the stack may reject the SYN because of its unrelated TCP timestamp */
	TUPLE_TAKEN,
};

/* Checks whether another flow uses the tuple that this packet would have after DNAT with the given client port. */
__attribute__((noinline)) int occupancy_of(struct __sk_buff *skb, __u32 port)
{
	const struct delivery *d = delivery_state();
	const struct headers *h = parsed_headers(0);
	const struct translation *entry;
	const struct family *family;
	enum socket_state socket;

	if (!d || !h)
		return TUPLE_TAKEN;
	family = &d->families[h->is_ipv6 & 1];
	entry = find_main(d, nat_key(h->numbers[SOURCE], port, h->ports[DESTINATION]), protocol_bit(h));
	if (entry && is_live(d, entry))
		return TUPLE_TAKEN;
	/*
	 * A socket without a NAT entry belongs to a direct flow. If this packet is also direct and has the same tuple,
	 * it belongs to that flow, so there is no conflict.
	 */
	if (!entry && port == h->ports[SOURCE] && is_own(family, h, DESTINATION))
		return TUPLE_FREE;
	socket = find_socket(skb, h, &family->own, port);
	return socket == SOCKET_CONNECTED ? TUPLE_TAKEN : socket == SOCKET_TIME_WAIT ? TUPLE_TIME_WAIT : TUPLE_FREE;
}

/*
 * True if the flow must keep the alias address as its destination. That is the case if its socket already uses the
 * alias address, or if the server listens only on that address.
 */
inline_always int is_served_at_alias(struct __sk_buff *skb, const struct family *family, const struct headers *h)
{
	enum socket_state at_alias = find_socket(skb, h, &h->addresses[DESTINATION], h->ports[SOURCE]);

	return at_alias == SOCKET_CONNECTED ||
	       (at_alias == SOCKET_LISTENING && find_socket(skb, h, &family->own, h->ports[SOURCE]) == SOCKET_NONE);
}

/*
 * Creates the NAT entry for a new flow. The flow keeps its client port unless another flow already uses that tuple.
 * @returns the same values as `follow_client`
 */
__attribute__((noinline)) int open_translation(struct __sk_buff *skb)
{
	struct delivery *d = delivery_state();
	const struct headers *h = parsed_headers(0);
	const struct family *family;
	__u32 flags, hash;
	int chosen = NO_TUPLE;
	__u64 key;

	if (!d || !h)
		return NO_TUPLE;
	family = &d->families[h->is_ipv6 & 1];
	key = nat_key(h->numbers[SOURCE], h->ports[SOURCE], h->ports[DESTINATION]);
	flags = protocol_bit(h) | (is_own(family, h, DESTINATION) ? 0 : NAT_ALIAS);
	if ((flags & NAT_ALIAS) && is_served_at_alias(skb, family, h))
		return UNTRANSLATED;
	if ((flags & NAT_ALIAS) && h->is_ipv6 && !bpf_map_lookup_elem(&aliases, &h->numbers[DESTINATION]) &&
	    bpf_map_update_elem(&aliases, &h->numbers[DESTINATION], &h->addresses[DESTINATION], BPF_ANY) != 0)
		return UNTRANSLATED;
	hash = nat_hash(d, key) + h->numbers[DESTINATION];
	for (int i = 0; i <= PORT_TRIES; i++) {
		__be16 port = i == 0 ? h->ports[SOURCE] : bpf_htons(PORT_MIN + (hash >> 8) % (65536 - PORT_MIN));
		enum occupancy occupancy = occupancy_of(skb, port);
		if (occupancy == TUPLE_FREE || (occupancy == TUPLE_TIME_WAIT && chosen == NO_TUPLE))
			chosen = port;
		if (occupancy == TUPLE_FREE)
			break;
		hash = hash * 0x9e3779b1 + 1;
	}
	if (chosen == NO_TUPLE)
		return NO_TUPLE;
	if (chosen == h->ports[SOURCE])
		return add_translation(key, h->numbers[DESTINATION], chosen, flags) == 0 || !(flags & NAT_ALIAS) ? chosen : NO_TUPLE;
	if (!(flags & NAT_ALIAS))
		d->displaced_at = d->now;
	if (add_translation(with_port(key, chosen), h->numbers[DESTINATION], h->ports[SOURCE], flags) != 0 ||
	    add_translation(key, h->numbers[DESTINATION], chosen, flags | NAT_POINTER) != 0)
		return NO_TUPLE;
	return chosen;
}

/*
 * Applies NAT to a TCP or UDP packet that is addressed to the node IP or an alias address. A mid-stream packet without
 * a NAT entry is left unchanged, because its connection was opened before the NAT table existed.
 * @returns the same values as `follow_client`. NO_TUPLE means that the packet must be dropped.
 */
__attribute__((noinline)) int translate(struct __sk_buff *skb, int keeps_alias)
{
	struct delivery *d = delivery_state();
	const struct headers *h = parsed_headers(0);
	const struct family *family;
	int is_redirected, opens, port;
	__u64 key;

	if (!d || !h)
		return NO_TUPLE;
	family = &d->families[h->is_ipv6 & 1];
	key = nat_key(h->numbers[SOURCE], h->ports[SOURCE], h->ports[DESTINATION]);
	is_redirected = !is_own(family, h, DESTINATION);
	opens = opens_flow(h->protocol, h->tcp_flags);
	if (opens)
		read_clock(d);
	if (opens && is_redirected && (keeps_alias || !family->translates)) {
		/* This flow needs no NAT, but an earlier connection attempt may have left a NAT entry. */
		int way = find_wire_way(key, protocol_bit(h), h->numbers[DESTINATION]);
		const struct translation *entry = entry_at(d, key, way);
		if (!entry || !is_live(d, entry) || (keeps_alias && !(entry->flags & NAT_OPEN))) {
			free_way(d, key, way);
			return UNTRANSLATED;
		}
	}
	port = follow_client(key, protocol_bit(h), h->numbers[DESTINATION], h->tcp_flags);
	if (port == NO_TUPLE)
		port = opens ? open_translation(skb) : UNTRANSLATED;
	if (port < 0)
		return port;
	if (set_port(skb, h, SOURCE, port) != 0 ||
	    (is_redirected && (rewrite_address(skb, 0, DESTINATION, 0) != 0 ||
			       ((h->tcp_flags & SYN) && clamp_mss(skb, family->mss) != 0))))
		return NO_TUPLE;
	return port;
}

/*
 * Applies NAT to an incoming ICMP error that quotes one of this node's replies.
 * @returns the quoted reply's service number, 0 if it belongs to no service, or -1 if the packet must be dropped
 */
__attribute__((noinline)) int translate_error(struct __sk_buff *skb)
{
	struct delivery *d = delivery_state();
	const struct headers *h = parsed_headers(0), *quoted;
	const struct family *family;
	__u32 number;
	int port;

	if (!d || !h || !(quoted = parse_quoted(skb, h)) ||
	    quoted->numbers[SOURCE] != h->numbers[DESTINATION])
		return 0;
	family = &d->families[h->is_ipv6 & 1];
	number = service_number(d, quoted->protocol, quoted->ports[SOURCE]);
	if (number == 0)
		return 0;
	port = follow_client(nat_key(quoted->numbers[DESTINATION], quoted->ports[DESTINATION], quoted->ports[SOURCE]),
			     protocol_bit(quoted), quoted->numbers[SOURCE], 0);
	if (port < 0)
		return number;
	if (set_port(skb, quoted, DESTINATION, port) != 0 ||
	    (!is_own(family, h, DESTINATION) && (rewrite_address(skb, 1, SOURCE, 0) != 0 ||
						  rewrite_address(skb, 0, DESTINATION, 0) != 0)))
		return -1;
	return number;
}

/*
 * Passes the packet to the local stack on the interface `link`, or on its current interface if `link` is NULL. The
 * packet is marked, so that `dpr_arrive` lets it skip the other tc filters on `link`.
 */
inline_always int hand_over(struct __sk_buff *skb, const struct link *link, __u32 came)
{
	if (came & CAME_UNJUDGED)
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

/* Returns the interface on which a direct client's packet would have arrived, or NULL for the current interface. */
inline_always const struct link *clients_link(const struct delivery *d, const struct headers *h, __u32 came)
{
	if (came & CAME_TUNNELLED)
		return is_alias(h, DESTINATION) ? &d->families[h->is_ipv6 & 1].link : &d->uplink;
	return came & CAME_BY_WORKER ? &d->links[came >> CAME_LINK_SHIFT & (DELIVERY_LINKS - 1)] : NULL;
}

/* Returns the fallback interface for a route, or NULL for the current interface. */
inline_always const struct link *fallback_link(const struct delivery *d, const struct headers *h, __u32 came, __u8 entrance)
{
	if (entrance == ENTRANCE_UPLINK)
		return &d->uplink;
	if (entrance == ENTRANCE_ARRIVAL)
		return came & CAME_BY_WORKER ? &d->wg_ingress : NULL;
	/*
	 * The TUN device exists only while a daemon runs. Without a daemon, leave packets of established connections on
	 * their current interface, because most firewalls accept them on any interface.
	 */
	if (!(came & CAME_BY_WORKER) && !(h->tcp_flags & SYN) && bpf_ktime_get_boot_ns() > d->device_until_ns)
		return NULL;
	return &d->device;
}

inline_always void take_sample(const struct __sk_buff *skb, const struct delivery *d, struct route *route,
			       const struct headers *h, __be16 port, __u32 came, int is_fixed)
{
	const struct link *arrival = came & CAME_TUNNELLED ? &d->wg_ingress : &d->links[came >> CAME_LINK_SHIFT & (DELIVERY_LINKS - 1)];
	__u32 ifindex = skb->ifindex;

	/*
	 * Read `skb->ifindex` here. Otherwise the compiler may use one pointer for both the context and a map, which
	 * the verifier rejects.
	 */
	asm volatile("" : "+r"(ifindex));
	route->client = h->addresses[SOURCE];
	route->destination = h->addresses[DESTINATION];
	route->arrival = came & CAME_BY_WORKER ? arrival->ifindex : ifindex;
	route->seen = 0;
	route->is_fixed = is_fixed;
	asm volatile("" ::: "memory");
	route->sample = nat_key(h->numbers[SOURCE], port, h->ports[DESTINATION]);
}

/*
 * Delivers a non-first fragment in the same way as the first fragment. The worker always delivers the first fragment
 * before the others.
 */
inline_always int deliver_fragment(struct __sk_buff *skb, struct delivery *d, const struct headers *h, __u32 came)
{
	const struct family *family = &d->families[h->is_ipv6 & 1];
	const struct datagram *datagram = find_datagram(d, h);

	if (!datagram)
		return hand_over(skb, is_own(family, h, DESTINATION) ? clients_link(d, h, came) : NULL, came);
	if (datagram->alias != 0 && rewrite_address(skb, 0, DESTINATION, 0) != 0)
		return TC_ACT_SHOT;
	return hand_over(skb, &datagram->link, came);
}

/* Delivers a packet to the local network stack and returns the tc verdict. */
__attribute__((noinline)) int deliver(struct __sk_buff *skb, __u32 came)
{
	struct delivery *d = delivery_state();
	const struct headers *h;
	const struct link *link;
	struct route *route;
	int number = 0, port = UNTRANSLATED, is_direct, is_fixed;

	if (!d || !d->is_active || !(h = parse_frame(skb)))
		return hand_over(skb, NULL, came);
	/*
	 * A switch floods the frames of a host that has gone down. As a sample, such a packet would make the firewall
	 * seem to block the service.
	 */
	if ((came & CAME_UNJUDGED) && !is_own(&d->families[h->is_ipv6 & 1], h, DESTINATION))
		return TC_ACT_UNSPEC;
	if (h->fragment == LATER_FRAGMENT)
		return deliver_fragment(skb, d, h, came);
	if (has_ports(h))
		number = service_number(d, h->protocol, h->ports[DESTINATION]);
	else if (is_icmp_error(h))
		number = translate_error(skb);
	if (number < 0)
		return TC_ACT_SHOT;
	is_direct = is_own(&d->families[h->is_ipv6 & 1], h, DESTINATION);
	link = clients_link(d, h, came);
	/*
	 * The packet belongs to no service. If it is addressed to the node IP, deliver it on the interface where it
	 * originally arrived. If it is addressed to a VIP, leave it on its current interface.
	 */
	if (number == 0)
		return hand_over(skb, is_direct ? link : NULL, came);
	route = &d->routes[number & (DELIVERY_SERVICES - 1)][h->is_ipv6 & 1][came & CAME_TUNNELLED];
	/* A direct flow that did not pass through the worker always stays on its ingress interface. */
	is_fixed = is_direct && !(came & CAME_BY_WORKER);
	if (route->entrance != ENTRANCE_CLIENTS && !is_fixed)
		link = fallback_link(d, h, came, route->entrance);
	if (has_ports(h)) {
		if (is_direct || ((came & CAME_TUNNELLED) && is_alias(h, DESTINATION)))
			port = translate(skb, route->keeps_alias);
		if (port == NO_TUPLE)
			return TC_ACT_SHOT;
		if (route->sample == 0 && opens_flow(h->protocol, h->tcp_flags))
			take_sample(skb, d, route, h, port < 0 ? h->ports[SOURCE] : port, came, is_fixed);
		meter_request(skb);
	}
	if (h->fragment == FIRST_FRAGMENT) {
		struct datagram datagram = { .alias = port >= 0 && !is_direct ? h->numbers[DESTINATION] : 0 };
		if (link)
			datagram.link = *link;
		note_datagram(d, h, &datagram);
	}
	return hand_over(skb, link, came);
}

/* Type of a packet's destination address. */
enum target {
	TARGET_VIP,
	TARGET_OWN,
	TARGET_ALIAS,
};

/*
 * Fast check for the eBPF datapath: true if `to_stack` is enough for this TCP or UDP packet and `deliver` can be
 * skipped.
 */
inline_always int is_delivered_as_is(const struct __sk_buff *skb, enum target target, __u32 came, __u8 is_ipv6, __u8 protocol,
				     __be16 port, __u8 tcp_flags)
{
	const struct delivery *d = delivery_state();

	if (!d || !d->is_active)
		return 1;
	if (target == TARGET_OWN)
		return protocol == IPPROTO_TCP && !(tcp_flags & (SYN | FIN | RST)) && d->displaced_at == 0;
	if (target == TARGET_ALIAS || d->has_fallback || ((came & CAME_TUNNELLED) && skb->ifindex != d->uplink.ifindex))
		return 0;
	return !opens_flow(protocol, tcp_flags) ||
	       d->routes[service_number(d, protocol, port)][is_ipv6 & 1][came & CAME_TUNNELLED].sample != 0;
}

#endif
