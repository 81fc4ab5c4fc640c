/* DNAT of packets to the node IP or an anchor, by the table in translations.h. */
#ifndef DPR_NAT_H
#define DPR_NAT_H

#include "anchors.h"
#include "translations.h"

/* Results of the functions that return the client port that the stack sees. */
#define UNTRANSLATED (-1) /* the flow keeps its destination and its client port */
#define NO_TUPLE (-2)

/* In place of a target port: a new flow goes to `packet->anchor`. */
#define TARGET_ANCHOR 0x10000
/* The start of the default `ip_local_port_range`. */
#define EPHEMERAL_PORT_MIN 32768

inline_always const struct family *family_of(const struct delivery *d, const struct packet *packet)
{
	return &d->families[packet->is_ipv6 & 1];
}

/* True if the server's address is the node IP. */
inline_always int is_own(const struct delivery *d, const struct packet *packet)
{
	return packet->server == family_of(d, packet)->own_number && packet->server != 0;
}

/* True if a main entry belongs to the server's address, as the stack sees it. The key lacks that address. */
inline_always int is_entry_at(const struct delivery *d, const struct packet *packet, const struct translation *entry)
{
	return __builtin_expect(entry->flags & NAT_ANCHOR, 0) ? anchor_of(entry->destination) == packet->server : is_own(d, packet);
}

/* Returns an IPv4 address in the form that `find_socket` takes. */
inline_always const struct in6_addr *widened(struct packet *packet, __be32 address)
{
	packet->addresses[SERVER].in6_u.u6_addr32[0] = address;
	return &packet->addresses[SERVER];
}

/*
 * Rewrites the server's address in the parsed frame, or in the packet that its ICMP error quotes.
 * @param alias the number of the address to write, or 0 to write the node IP
 */
verified_once int rewrite_server(struct __sk_buff *skb, __u32 is_quoted, __be32 alias)
{
	struct packet *frame = this_packet(), *packet = context_of(is_quoted);
	const struct delivery *d = delivery_state();
	const struct in6_addr *address;

	if (!d || !frame || !packet)
		return -1;
	if (!packet->is_ipv6)
		return set_server_ipv4(skb, BY_HELPER, packet, is_quoted, alias ? alias : d->families[0].own_number);
	address = alias ? bpf_map_lookup_elem(&aliases, &alias) : &d->families[1].own;
	return address ? set_server_ipv6(skb, frame, packet, is_quoted, address) : -1;
}

/*
 * Clamps the MSS of a connection that keeps its alias address, also while transparent delivery is suspended. Returns
 * nonzero if the packet must be dropped.
 */
inline_always int clamp_at_alias(struct __sk_buff *skb, const struct packet *packet)
{
	const struct delivery *d = (packet->tcp_flags & SYN) && is_alias(packet, SERVER) ? delivery_state() : NULL;

	return d ? clamp_mss(skb, family_of(d, packet)->mss) : 0;
}

/* Like `rewrite_server`, for a TCP or UDP packet. Also clamps the MSS. */
inline_always int translate_server(struct __sk_buff *skb, enum access access, const struct delivery *d, struct packet *packet,
				   __be32 alias)
{
	if (packet->is_ipv6 ? rewrite_server(skb, 0, alias) : set_server_ipv4(skb, access, packet, 0, alias ? alias : d->families[0].own_number))
		return -1;
	return packet->tcp_flags & SYN ? clamp_mss(skb, family_of(d, packet)->mss) : 0;
}

/*
 * Updates a flow's NAT entry for a client packet, and sets `target` and `anchor`. Returns NO_TUPLE if the entry is stale.
 * @param entry the result of `find_on_wire`
 */
inline_always int follow_client(struct delivery *d, struct packet *packet, struct translation *entry, __u8 tcp_flags)
{
	__u64 key = client_key(packet, packet->key.client_port);
	struct translation *main = entry;
	__be16 port = packet->key.client_port, service = entry->other_service ? packet->key.service_port : 0;

	packet->target = entry->other_service ? entry->other_service : packet->key.service_port;
	if ((entry->flags & (NAT_POINTER | NAT_KEPT)) == NAT_POINTER) {
		port = entry->other_port;
		main = find_main(d, stack_key(packet, port), protocol_bit(packet));
		if (main && (main->destination != packet->server || main->other_port != packet->key.client_port ||
			     main->other_service != service))
			main = NULL;
		if (main && !(main->flags & NAT_ALIAS) && !service && d->displaced_at != d->now)
			d->displaced_at = d->now;
	}
	if (!main || (is_udp(packet) && !is_live(d, main))) {
		free_translation(d, key, entry);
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
	packet->anchor = __builtin_expect(entry->flags & NAT_ANCHOR, 0) ? anchor_of(packet->server) : 0;
	return entry->flags & NAT_KEPT ? UNTRANSLATED : port;
}

enum occupancy {
	TUPLE_FREE,
	TUPLE_TIME_WAIT, /* usable, but the stack may reject the SYN because of its unrelated TCP timestamp */
	TUPLE_TAKEN,
};

/* Checks whether another flow uses the tuple that this packet would have after DNAT with the given client port. */
verified_once enum occupancy occupancy_of(struct __sk_buff *skb, __u32 port)
{
	const struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	const struct translation *entry;
	enum socket_state socket;

	if (!d || !packet)
		return TUPLE_TAKEN;
	entry = find_main(d, stack_key(packet, port), protocol_bit(packet));
	if (entry && is_live(d, entry))
		return TUPLE_TAKEN;
	/*
	 * A socket without a NAT entry belongs to a direct flow. If this packet is also direct and has the same tuple,
	 * it belongs to that flow, so there is no conflict.
	 */
	if (!entry && port == packet->key.client_port && is_own(d, packet) && !has_target(packet))
		return TUPLE_FREE;
	socket = find_socket(skb, packet, packet->anchor ? widened(packet, packet->anchor) : &family_of(d, packet)->own, port);
	return socket >= SOCKET_CONNECTED ? TUPLE_TAKEN : socket == SOCKET_TIME_WAIT ? TUPLE_TIME_WAIT : TUPLE_FREE;
}

/*
 * True if the flow must keep the alias address as its destination. That is the case if its socket already uses the
 * alias address, or if the server listens only on that address.
 * @param is_vacant set to true if no connection has the flow's tuple at the node IP
 */
inline_always int is_served_at_alias(struct __sk_buff *skb, const struct delivery *d, struct packet *packet, int *is_vacant)
{
	enum socket_state at_alias, at_own;

	if (!packet->is_ipv6)
		packet->addresses[SERVER].in6_u.u6_addr32[0] = packet->server;
	at_alias = find_socket(skb, packet, &packet->addresses[SERVER], packet->key.client_port);
	at_own = find_socket(skb, packet, &family_of(d, packet)->own, packet->key.client_port);
	*is_vacant = at_own <= SOCKET_LISTENING;
	return at_alias >= SOCKET_CONNECTED || (at_alias == SOCKET_LISTENING && at_own == SOCKET_NONE);
}

/*
 * True for a connection that a peer has redirected back (redirect-back.h). The kernel may give its port to a direct
 * connection too, and conntrack could not tell the two apart.
 */
inline_always int must_change_port(const struct delivery *d, const struct packet *packet)
{
	return packet->key.client == family_of(d, packet)->own_number && is_alias(packet, SERVER) && !is_udp(packet) &&
	       bpf_ntohs(packet->key.client_port) >= PORT_MIN;
}

/* Returns the client port for one try of `choose_port`. With any port range, `connect` usually selects even ports. */
verified_once __u32 candidate_port(__u32 random, int is_first)
{
	const struct delivery *d = delivery_state();
	const struct packet *packet = this_packet();

	if (!d || !packet)
		return 0;
	if (must_change_port(d, packet))
		return bpf_htons((PORT_MIN + random % (EPHEMERAL_PORT_MIN - PORT_MIN)) | 1);
	return is_first ? packet->key.client_port : bpf_htons(PORT_MIN + random % (65536 - PORT_MIN));
}

/* Returns the first free client port among the flow's own and a few random ones, or NO_TUPLE. */
inline_always int choose_port(struct __sk_buff *skb, const struct delivery *d, const struct packet *packet, __u64 key)
{
	__u32 hash = nat_hash(d, key) + packet->server;
	int chosen = NO_TUPLE;

#pragma unroll
	for (int i = 0; i <= PORT_TRIES; i++) {
		__be16 port = candidate_port(hash >> 8, i == 0);
		enum occupancy occupancy = occupancy_of(skb, port);

		if (occupancy == TUPLE_FREE)
			return port;
		if (occupancy == TUPLE_TIME_WAIT && chosen == NO_TUPLE)
			chosen = port;
		hash = hash * 0x9e3779b1 + 1;
	}
	return chosen;
}

/*
 * Creates the NAT entry for a new flow, or for an older connection to an anchor. The flow keeps its client port unless
 * another flow already uses that tuple.
 * @param target as for `translate`
 */
verified_once int open_translation(struct __sk_buff *skb, __u32 target)
{
	struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	int port, is_vacant = 1;
	__u32 flags, slot;
	__u64 key;

	if (!d || !packet)
		return NO_TUPLE;
	flags = protocol_bit(packet) | (is_own(d, packet) ? 0 : NAT_ALIAS);
	if (target & TARGET_ANCHOR) {
		__u16 bit = packet->target;

		flags |= NAT_ANCHOR;
		if (!is_target_port(d, bit))
			d->targets[bit >> 3] |= 1 << (bit & 7);
	} else {
		packet->anchor = 0;
	}
	if (target)
		is_vacant = !may_open_flow(packet);
	else if ((flags & NAT_ALIAS) && is_served_at_alias(skb, d, packet, &is_vacant))
		return UNTRANSLATED;
	if ((flags & NAT_ALIAS) && packet->is_ipv6 && !bpf_map_lookup_elem(&aliases, &packet->server) &&
	    bpf_map_update_elem(&aliases, &packet->server, &packet->addresses[SERVER], BPF_ANY) != 0)
		return UNTRANSLATED;
	key = client_key(packet, packet->key.client_port);
	port = is_vacant && !must_change_port(d, packet) && !find_main(d, key, protocol_bit(packet)) ?
		       packet->key.client_port : choose_port(skb, d, packet, key);
	if (port == NO_TUPLE)
		return NO_TUPLE;
	slot = packet->has_service ? (__u32)packet->service.slot << 16 : 0;
	if (port == packet->key.client_port && !has_target(packet))
		return add_translation(key, packet->server, port, flags, slot) == 0 || !(flags & NAT_ALIAS) ? port : NO_TUPLE;
	if (!(flags & NAT_ALIAS) && !has_target(packet))
		d->displaced_at = d->now;
	if (add_translation(stack_key(packet, port), packet->server, packet->key.client_port, flags,
			    has_target(packet) ? slot | packet->key.service_port : slot) != 0 ||
	    add_translation(key, packet->server, port, flags | NAT_POINTER, has_target(packet) ? packet->target : 0) != 0)
		return NO_TUPLE;
	return port;
}

/* True if an entry from `find_on_wire` leads to another port or address than `target`. */
inline_always int leads_elsewhere(const struct translation *entry, const struct packet *packet, __u32 target)
{
	__be16 port = target;

	return entry->other_service != (port == packet->key.service_port ? 0 : port) ||
	       !(entry->flags & NAT_ANCHOR) != !(target & TARGET_ANCHOR);
}

/*
 * Applies NAT to a TCP or UDP packet that is addressed to the node IP, to an alias address or to a service with a
 * target port or an anchor, and sets `stack_port`, `target`, `alias` and `anchor`. A mid-stream packet without a NAT
 * entry is left unchanged, because its connection was opened before the NAT table existed.
 * @param target the target port for a new flow, TARGET_ANCHOR, or 0
 * @returns nonzero if the packet must be dropped
 */
inline_always int translate(struct __sk_buff *skb, enum access access, struct delivery *d, struct packet *packet, int keeps_alias,
			    __u32 target)
{
	__u64 key = client_key(packet, packet->key.client_port);
	struct translation *entry = find_on_wire(d, key, protocol_bit(packet), packet->server);
	int port;

	read_clock(d);
	/* This flow needs no NAT, but an earlier connection attempt may have left a NAT entry. */
	if (!target && may_open_flow(packet) && !is_own(d, packet) && (keeps_alias || !family_of(d, packet)->translates) &&
	    (!entry || !is_live(d, entry) || (keeps_alias && !(entry->flags & NAT_OPEN)))) {
		if (entry)
			free_translation(d, key, entry);
		return 0;
	}
	/* The service's destination has changed since an earlier connection or datagram from this client port. */
	if (entry && may_open_flow(packet) && leads_elsewhere(entry, packet, target) && (is_udp(packet) || !is_live(d, entry))) {
		free_translation(d, key, entry);
		entry = NULL;
	}
	port = entry ? follow_client(d, packet, entry, packet->tcp_flags) : NO_TUPLE;
	if (port == NO_TUPLE) {
		packet->target = (__be16)target ? target : packet->key.service_port;
		port = may_open_flow(packet) || (target & TARGET_ANCHOR) ? open_translation(skb, target) : UNTRANSLATED;
	}
	if (port < 0)
		return port == NO_TUPLE;
	packet->stack_port = port;
	if (set_client_port(skb, packet, packet, port) != 0 ||
	    set_server_port(skb, packet, packet, packet->key.service_port, packet->target) != 0)
		return -1;
	if (is_own(d, packet))
		return 0;
	packet->alias = packet->server;
	return translate_server(skb, access, d, packet, packet->anchor);
}

#endif
