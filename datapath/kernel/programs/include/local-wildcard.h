/*
 * A UDP server on a wildcard address may leave its reply's source to the kernel. A local client (local-clients.h) has
 * the node IP, so the kernel selects the node IP too. The reply gets the VIP of the client's latest request instead.
 */
#ifndef DPR_LOCAL_WILDCARD_H
#define DPR_LOCAL_WILDCARD_H

#include "local-replies.h"

/* Returns the NAT key of a request. `ports` is the first word of its UDP header. */
inline_always __u64 request_key(__be32 client, __u32 ports)
{
	return client | (__u64)ports << 32;
}

/* Returns the number of the VIP that the latest request with this key had, or 0. */
verified_once __be32 latest_vip(__u64 key)
{
	const struct delivery *d = delivery_state();
	const struct nat_bucket *bucket = d ? nat_bucket_of(d, key) : NULL;

#pragma unroll
	for (int i = 0; i < NAT_WAYS; i++)
		if (bucket && bucket->keys[i] == key && (bucket->entries[i].flags & NAT_LATEST) && is_live(d, &bucket->entries[i]))
			return local_flow_tag(bucket->entries[i].destination, HERE);
	return 0;
}

/* Records the destination of a UDP request to the local server. The packet has the source that the server sees. */
verified_once int note_latest_request(void)
{
	const struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	struct translation *entry;
	__be32 before;
	__u64 key;

	if (!d || !packet || (before = latest_vip(key = client_key(packet, packet->key.client_port))) == packet->server)
		return 0;
	if (before && (entry = find_local_flow(d, key, before, NAT_UDP)))
		entry->flags &= ~NAT_LATEST;
	entry = find_local_flow(d, key, packet->server, NAT_UDP);
	if (!entry || entry->other_port != HERE || !(entry->flags & NAT_FROM_VIP))
		return 0;
	if (!packet->is_ipv6 || bpf_map_lookup_elem(&aliases, &packet->server) ||
	    bpf_map_update_elem(&aliases, &packet->server, &packet->addresses[SERVER], BPF_ANY) == 0)
		entry->flags |= NAT_LATEST;
	return 0;
}

/* Handles a datagram from a local address to itself. Returns true if it is such a reply, and now has the VIP as its source. */
verified_once int restore_wildcard_source(struct __sk_buff *skb)
{
	struct packet *packet = this_packet();
	const struct in6_addr *source;
	struct in6_addr vip = {};

	if (!packet || !is_udp(packet) || packet->content != WHOLE_HEADER || packet->fragment != WHOLE || packet->key.client != packet->server)
		return 0;
	vip.in6_u.u6_addr32[0] = latest_vip(request_key(packet->server, (__u32)packet->key.client_port << 16 | packet->key.service_port));
	if (vip.in6_u.u6_addr32[0] == 0) {
		note_latest_request();
		return 0;
	}
	if (packet->is_ipv6) {
		if (!(source = bpf_map_lookup_elem(&aliases, &vip)))
			return 0;
		vip = *source;
	}
	return set_address(skb, 0, CLIENT, &vip) == 0;
}

#endif
