/*
 * The state of local clients (local-clients.h). Each flow has one entry in the translation table, with the client's
 * address and port as the server sees them. `other_port` is a peer's index, HERE or LOCAL_TO_OWNER.
 */
#ifndef DPR_LOCAL_FLOWS_H
#define DPR_LOCAL_FLOWS_H

#include "departure.h"
#include "relay.h"

/* By the number of a VIP or node IP. Each daemon creates its own map (delivery/local-routes.ts). */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, ADDRESSES / 2);
	__type(key, __be32);
	__type(value, struct local_route);
} local_routes SEC(".maps");

inline_always const struct local_route *local_route_to(__be32 server)
{
	return bpf_map_lookup_elem(&local_routes, &server);
}

/* The barrier keeps the mask in `member_at`, as in `table_index`. */
inline_always int is_peer(__u32 destination)
{
	asm volatile("" : "+r"(destination));
	return destination < MEMBERS;
}

/* A flow that stays here may also have the entries of a target port, which must not match this one. */
inline_always __be32 local_flow_tag(__be32 server, __u32 destination)
{
	return is_peer(destination) ? server : ~server;
}

/* Returns the position of a flow's entry in its bucket, or NAT_WAYS. */
verified_once __u32 local_flow_way(__u64 key, __be32 server, __u32 protocol)
{
	const struct delivery *d = delivery_state();
	const struct nat_bucket *bucket = d ? nat_bucket_of(d, key) : NULL;

#pragma unroll
	for (int i = 0; i < NAT_WAYS; i++)
		if (bucket && bucket->keys[i] == key &&
		    (bucket->entries[i].flags & (NAT_LOCAL_CLIENT | NAT_UDP)) == (NAT_LOCAL_CLIENT | protocol) &&
		    bucket->entries[i].destination == local_flow_tag(server, bucket->entries[i].other_port))
			return i;
	return NAT_WAYS;
}

inline_always struct translation *find_local_flow(const struct delivery *d, __u64 key, __be32 server, __u32 protocol)
{
	__u32 way = local_flow_way(key, server, protocol);
	struct nat_bucket *bucket = way < NAT_WAYS ? nat_bucket_of(d, key) : NULL;

	asm volatile("" : "+r"(way));
	return bucket ? &bucket->entries[way & (NAT_WAYS - 1)] : NULL;
}

inline_always __be16 shifted(__be16 port, int by)
{
	return bpf_htons(bpf_ntohs(port) + by);
}

/* Fills `addresses` for IPv4 too, so that both families share the code. */
inline_always void widen_addresses(struct packet *packet)
{
	if (packet->is_ipv6)
		return;
	packet->addresses[CLIENT].in6_u.u6_addr32[0] = packet->key.client;
	packet->addresses[SERVER].in6_u.u6_addr32[0] = packet->server;
}

inline_always __be32 number_of(const struct packet *packet, const struct in6_addr *address)
{
	return packet->is_ipv6 ? ipv6_number(address) : address->in6_u.u6_addr32[0];
}

/* Exchanges the roles of the two addresses in a context. */
inline_always void swap_sides(struct packet *packet)
{
	volatile __u64 *halves = (void *)packet->addresses;
	__be32 number = packet->key.client;

	packet->key.client = packet->server;
	packet->server = number;
	packet->direction ^= 1;
	asm volatile("" ::: "memory");
#pragma unroll
	for (int i = 0; i < 2; i++) {
		__u64 half = halves[i];

		halves[i] = halves[i + 2];
		halves[i + 2] = half;
	}
	asm volatile("" ::: "memory");
}

/* Rewrites an address in the frame or in its quote, and in the context. Returns nonzero on failure. */
verified_once int set_address(struct __sk_buff *skb, __u32 is_quoted, enum side side, const struct in6_addr *to)
{
	struct packet *frame = this_packet(), *packet = context_of(is_quoted);
	int result;

	if (!frame || !packet || !to)
		return -1;
	if (side == CLIENT)
		swap_sides(packet);
	next_stage(packet);
	result = packet->is_ipv6 ? set_server_ipv6(skb, frame, packet, is_quoted, to) :
				   set_server_ipv4(skb, BY_HELPER, packet, is_quoted, to->in6_u.u6_addr32[0]);
	next_stage(packet);
	next_stage(to);
	packet->addresses[SERVER] = *to;
	packet->server = number_of(packet, to);
	if (side == CLIENT)
		swap_sides(packet);
	return result;
}

/* True if this host has one side's connected socket for the packet's flow, with this client address. */
verified_once int has_socket(struct __sk_buff *skb, enum side side, const struct in6_addr *client)
{
	struct packet *packet = this_packet(), *probe = context_of(1);

	if (!packet || !probe || !client)
		return 0;
	probe->is_ipv6 = packet->is_ipv6;
	probe->key.protocol = packet->key.protocol;
	probe->addresses[CLIENT] = *client;
	probe->addresses[SERVER] = packet->addresses[SERVER];
	if (side == CLIENT)
		swap_sides(probe);
	probe->key.client = probe->addresses[CLIENT].in6_u.u6_addr32[0];
	probe->target = side == CLIENT ? packet->key.client_port : packet->key.service_port;
	return find_socket(skb, probe, &probe->addresses[SERVER], side == CLIENT ? packet->key.service_port : packet->key.client_port) >=
	       SOCKET_TIME_WAIT;
}

/* Remembers the ports of a first fragment, or gives them to a later one. Returns false if the ports are unknown. */
verified_once int learn_ports(void)
{
	struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	struct datagram first = {};
	const struct datagram *found;

	if (!d || !packet)
		return 0;
	if (packet->fragment == WHOLE || (packet->fragment == FIRST_FRAGMENT && packet->content != WHOLE_HEADER))
		return packet->content == WHOLE_HEADER;
	/* Delivery may have its own entry for the datagram. */
	packet->fragment_id = ~packet->fragment_id;
	found = &first;
	if (packet->fragment == FIRST_FRAGMENT) {
		first.ports[CLIENT] = packet->key.client_port;
		first.ports[SERVER] = packet->key.service_port;
		note_datagram(d, packet, &first);
	} else if ((found = find_datagram(d, packet))) {
		packet->key.client_port = found->ports[CLIENT];
		packet->key.service_port = found->ports[SERVER];
	}
	packet->fragment_id = ~packet->fragment_id;
	return found != NULL;
}

/* Returns the size of the largest packet that reaches a flow's destination. */
inline_always __u32 local_mtu(const struct config *config, const struct local_route *route, __u32 destination, int is_tunnelled)
{
	const struct member *member = member_at(config, destination);

	if (is_peer(destination) && member->mode == MODE_IPIP)
		return member->size;
	return route->mtu - (is_tunnelled ? sizeof(struct iphdr) : 0);
}

/* The client's stack derives its MSS from the MTU of `lo`. */
inline_always int clamp_to_mtu(struct __sk_buff *skb, const struct packet *packet, __u32 mtu)
{
	return packet->tcp_flags & SYN ? clamp_mss(skb, mtu - (packet->transport - packet->network) - sizeof(struct tcphdr)) : 0;
}

/*
 * Returns the tc action that lets a frame arrive on `lo`, where conntrack sees it as a new packet. Its source MAC makes
 * `dpr_loopback` skip it.
 */
verified_once int to_loopback(struct __sk_buff *skb)
{
	struct ethhdr ethernet __attribute__((aligned(8))) = {};

	ethernet.h_source[0] = 2;
	ethernet.h_proto = skb->protocol;
	if (bpf_skb_store_bytes(skb, 0, &ethernet, sizeof(ethernet), 0) != 0)
		return TC_ACT_SHOT;
	to_stack(skb);
	return bpf_redirect(LOOPBACK_IFINDEX, BPF_F_INGRESS);
}

#endif
