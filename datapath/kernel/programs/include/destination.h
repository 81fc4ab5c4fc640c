/*
 * Chooses the local address and port to which a new flow is delivered: its own destination, a target port at the node IP,
 * or the anchor of its floating IP (docs/design/delivery.md#servers-bound-to-one-address).
 */
#ifndef DPR_DESTINATION_H
#define DPR_DESTINATION_H

#include "nat.h"

/* Flags for how a packet arrived. */
#define CAME_TUNNELLED 1
#define CAME_BY_WORKER 2
#define CAME_WITHOUT_DAEMON 4 /* no daemon runs, so no datapath has seen the packet; keep its interface and mark */
#define CAME_FROM_PEER 0x80 /* a peer has redirected the packet by MAC rewriting */
/* For packets from the worker, the bits above the flags hold the ingress interface's index in `links`. */
#define CAME_LINK_SHIFT 8

/* Flag of `choose_destination`: the firewall is expected to drop the packet. */
#define TARGET_BLOCKED 0x20000

/* Returns the interface whose subnet contains the packet's VIP, or NULL. */
inline_always const struct link *vip_link(const struct delivery *d, struct packet *packet)
{
	struct reverse_path *path = (void *)packet->scratch;
	const __u32 *place;

	path->bits = 8 * (sizeof(path->ifindex) + sizeof(path->destination));
	path->ifindex = 0;
	path->destination = packet->server;
	place = bpf_map_lookup_elem(&asymmetric, path);
	return place ? &d->links[*place & (DELIVERY_LINKS - 1)] : NULL;
}

/* Returns the interface on which the packet has arrived, or NULL for the current interface. */
inline_always const struct link *arrival_link(const struct delivery *d, __u32 came)
{
	if (!(came & CAME_BY_WORKER))
		return NULL;
	return came & CAME_TUNNELLED ? &d->wg_ingress : &d->links[came >> CAME_LINK_SHIFT & (DELIVERY_LINKS - 1)];
}

/* Returns the interface on which a direct client's packet would have arrived, or NULL for the current interface. */
inline_always const struct link *clients_link(const struct delivery *d, struct packet *packet, __u32 came)
{
	const struct link *link;

	/* A client's own packet never changes its NIC, because that would bypass the firewall. */
	if (__builtin_expect(d->link_count > 1, 0) && (came & (CAME_TUNNELLED | CAME_FROM_PEER)) && (link = vip_link(d, packet)))
		return link;
	if (came & CAME_TUNNELLED)
		return is_alias(packet, SERVER) ? &family_of(d, packet)->link : &d->uplink;
	return arrival_link(d, came);
}

/* Returns the flags OVERRIDE_* for the packet's client. */
inline_always __u32 find_override(const struct __sk_buff *skb, const struct delivery *d, struct packet *packet, __u32 came)
{
	const struct link *link = clients_link(d, packet, came);
	struct override_key *key = (void *)packet->scratch;
	const __u32 *found;

	key->bits = 8 * (sizeof(*key) - sizeof(key->bits));
	key->ifindex = skb->ifindex;
	asm volatile("" ::: "memory");
	if (link && link->ifindex != 0)
		key->ifindex = link->ifindex;
	key->destination = is_alias(packet, SERVER) ? family_of(d, packet)->own_number : packet->server;
	key->slot = packet->service.slot;
	key->client = packet->addresses[CLIENT];
	if (!packet->is_ipv6)
		key->client.in6_u.u6_addr32[0] = packet->key.client;
	found = bpf_map_lookup_elem(&overrides, key);
	return found ? *found : 0;
}

/* Looks up an IPv4 packet's socket at an address. A new flow uses client port 0, so that `dpr_observe` ignores it. */
inline_always enum socket_state socket_at(struct __sk_buff *skb, struct packet *packet, __be32 address)
{
	return find_socket(skb, packet, widened(packet, address), may_open_flow(packet) ? 0 : packet->key.client_port);
}

/* True if a packet to a floating IP belongs to a server at `packet->anchor`. */
inline_always int is_served_at_anchor(struct __sk_buff *skb, struct packet *packet, __u32 override, __u32 came)
{
	enum socket_state at_vip = socket_at(skb, packet, packet->server), at_anchor;

	if (may_open_flow(packet) ? at_vip != SOCKET_NONE && !override : at_vip > SOCKET_LISTENING)
		return 0;
	at_anchor = socket_at(skb, packet, packet->anchor);
	if (may_open_flow(packet))
		return at_anchor != SOCKET_NONE || (override && at_vip == SOCKET_NONE) || (override & OVERRIDE_BLOCKED);
	/*
	 * The connection is older than DPR. Without a socket, it may be a container's. Without a daemon it may also be a
	 * peer's, and `dpr_guard` suppresses no RST from the anchor.
	 */
	return at_anchor >= SOCKET_CONNECTED ||
	       ((at_anchor == SOCKET_LISTENING || override == OVERRIDE_ANCHOR) && at_vip == SOCKET_NONE && !(came & CAME_WITHOUT_DAEMON));
}

/*
 * Returns the argument `target` for `translate`, optionally with TARGET_BLOCKED.
 * @param target the service's target port, or 0
 */
verified_once __u32 choose_destination(struct __sk_buff *skb, __u32 target, __u32 came)
{
	struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	__u32 override, blocked;

	if (!d || !packet || (!target && !(packet->anchor = anchor_of(packet->server))))
		return 0;
	override = find_override(skb, d, packet, came);
	blocked = (override & OVERRIDE_BLOCKED) && may_open_flow(packet) ? TARGET_BLOCKED : 0;
	if (override & OVERRIDE_KEEP)
		return blocked;
	if (target)
		return target;
	next_stage(packet);
	return is_served_at_anchor(skb, packet, override, came) ? TARGET_ANCHOR | blocked : 0;
}

#endif
