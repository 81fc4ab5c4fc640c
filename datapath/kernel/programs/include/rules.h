/* The flow and placement stages: the verdict for a packet of a service. See Bestavros et al. 1998, section 3. */
#ifndef DPR_RULES_H
#define DPR_RULES_H

#include "destination.h"
#include "forwarding.h"
#include "tcp-flows.h"
#include "udp-flows.h"

/* Result of `client_node` for a client that is not a cluster node. Other results are HERE, UNPLACED or a peer's index. */
#define NO_NODE -1

/*
 * Node-IP mode: finds the cluster node that has the client's address. Returns UNPLACED if only the 32-bit number of an
 * IPv6 address matches, because the worker must then compare the full addresses.
 */
inline_always int client_node(const struct config *config, const struct packet *packet)
{
	__be32 number = packet->key.client | bpf_htonl(RESERVED);
	const struct address *found;

	if (packet->is_ipv6) {
		struct in6_addr alias = packet->addresses[CLIENT];

		alias.in6_u.u6_addr32[0] = reserved_word(alias.in6_u.u6_addr32[0]);
		number = ipv6_number(&alias);
	}
	found = find_alias(config, number);
	if (found)
		return found->successor;
	found = find_address(config, packet->key.client);
	if (!found)
		return NO_NODE;
	return packet->is_ipv6 ? UNPLACED : found->flags & ADDRESS_VIP ? HERE : found->successor;
}

/*
 * Forwarding caps the TTL. A frame with a peer's MAC and a higher TTL is thus not redirected: its client runs on the
 * peer's host, or has that host as its gateway.
 */
inline_always void note_origin(void *context, enum hook hook, struct packet *packet)
{
	const void *ip;

	packet->is_behind_peer = 0;
	if (!packet->from_member || packet->is_tunnelled || !(ip = header_at(context, hook, packet, ETH_HLEN, sizeof(struct iphdr))) ||
	    hops_left(packet, ip) <= FORWARDS_MAX || is_address_probe(packet))
		return;
	packet->from_member = 0;
	packet->is_behind_peer = 1;
}

/* Such a client is served like a redirected flow, unless this node is not eligible or another node has its flow. */
inline_always void keep_if_eligible(const struct config *config, struct packet *packet, const struct flow *flow)
{
	const struct table *table = table_of(config, packet);

	if (!packet->is_behind_peer || (flow->what && flow->destination != HERE) || is_remote(table) || is_refusing(config, table, HERE))
		return;
	if (!(table->options & OPTION_SENDS_LOCAL_CLIENTS) || !(member_at(config, config->self)->flags & MEMBER_PLACES_ALL))
		packet->from_member = 1;
}

/* Value of `from_member` for a flow that stays like a redirected one, but keeps its interface. The low bit is clear. */
#define FROM_OTHER_NIC 2

verified_once int is_other_nic(__u32 ifindex)
{
	const struct delivery *d = delivery_state();
	struct packet *packet = this_packet();
	const struct link *link = d && packet ? vip_link(d, packet) : NULL;

	return link && link->ifindex != ifindex;
}

/* True if a client is not on its VIP's interface. A backend node would deliver its packets there, past the firewall. */
inline_always int is_from_other_nic(void *context, enum hook hook, const struct packet *packet)
{
	if (!(packet->address_flags & (ADDRESS_ON_LINK | ADDRESS_OFF_LINK)) || packet->from_member || packet->is_behind_peer)
		return 0;
	return (packet->address_flags & ADDRESS_OFF_LINK) ||
	       is_other_nic(hook == XDP ? ((struct xdp_md *)context)->ingress_ifindex : ((struct __sk_buff *)context)->ifindex);
}

/* Applies the client filters and checks the placement table. Packets of known TCP flows need neither. */
inline_always enum verdict admit(const struct config *config, struct per_cpu *per_cpu, struct packet *packet)
{
	const struct table *table = table_of(config, packet);

	if (config->lacks_filters)
		return punt(per_cpu, PASS_DESTINATION);
	if (may_open_flow(packet) && is_denied(config, packet))
		return TO_DROP;
	if (table_number(packet) >= TABLES || !table->is_loaded)
		return punt(per_cpu, PASS_DESTINATION);
	packet->client_member = HERE;
	if (is_to_node_ip(packet)) {
		int node = client_node(config, packet);

		if (node == UNPLACED)
			return punt(per_cpu, PASS_ODD);
		if (node != NO_NODE)
			packet->client_member = node;
		/* The worker redirects some connections of a peer while this node is not eligible (peer-web-clients.ts). */
		if (packet->client_member != HERE && !is_udp(packet) && is_syn(packet) && !is_address_probe(packet) &&
		    (table->options & (OPTION_SENDS_LOCAL_CLIENTS | OPTION_IS_REMOTE)) == OPTION_SENDS_LOCAL_CLIENTS)
			return punt(per_cpu, PASS_DESTINATION);
		/* A cluster node is served locally if possible, like a flow that a peer has redirected. */
		packet->from_member = (packet->from_member || node != NO_NODE) && !is_remote(table);
	}
	return UNDECIDED;
}

/* Returns the verdict for a client's packet of a stateless service, or UNDECIDED if its flow needs an entry. */
verified_once enum verdict place_stateless(void)
{
	struct packet *packet = this_packet();
	struct per_cpu *per_cpu = this_cpu();
	const struct config *config;
	const struct table *table;
	struct bucket *bucket;
	__u32 destination;

	if (!packet || !per_cpu || !(bucket = half_open_bucket(packet->hash)))
		return TO_WORKER;
	config = config_of(packet);
	table = table_of(config, packet);
	if (!packet->is_ipv6 && is_no_client(packet->key.client))
		return punt(per_cpu, PASS_ODD);
	if (table->ring.count == 0) {
		if (is_udp(packet) || (is_syn(packet) && is_remote(table)))
			return UNDECIDED;
		if (is_syn(packet))
			note_repeated_syn();
	}
	if (!is_udp(packet))
		note_acknowledged(packet, bucket, packet->sequence - 1);
	next_stage(packet);
	next_stage(bucket);
	if (table->ring.count == 0)
		return TO_STACK;
	destination = client_slot(table, &packet->key);
	if (destination == config->self || (is_syn(packet) && is_refusing(config, table, destination)))
		return may_open_flow(packet) ? UNDECIDED : TO_STACK;
	if (!(member_at(config, destination)->flags & MEMBER_FORWARD))
		return punt(per_cpu, PASS_DESTINATION);
	if (is_syn(packet)) {
		repeat_handshake(bucket, packet);
		next_stage(bucket);
		note_placed(config, packet, bucket, destination);
	}
	if (may_open_flow(packet))
		count_sent(per_cpu, packet->hash, packet->sequence);
	return verdict_for(config, per_cpu, packet, destination);
}

/* An address probe tests this node and leaves no state. The worker refuses it if the service does not run here. */
inline_always enum verdict answer_probe(const struct config *config, struct per_cpu *per_cpu, const struct packet *packet)
{
	if (!packet->is_ipv6 && is_no_client(packet->key.client))
		return punt(per_cpu, PASS_ODD);
	if (!is_syn(packet) || !is_remote(table_of(config, packet)))
		return TO_STACK;
	/* Without a worker, the fallback decapsulator would deliver a punted packet. */
	return packet->is_tunnelled ? discard(per_cpu, COUNT_PROBE) : punt(per_cpu, PASS_PROTOCOL);
}

/* The flow stage for a SYN, an address probe, or a TCP packet whose flow has no entry. */
verified_once enum verdict begin_tcp(void)
{
	struct packet *packet = this_packet();
	struct per_cpu *per_cpu = this_cpu();
	const struct config *config;
	struct bucket *bucket;
	struct flow flow = {};
	enum verdict verdict;

	if (!packet || !per_cpu || !(bucket = half_open_bucket(packet->hash)))
		return TO_WORKER;
	config = config_of(packet);
	if ((verdict = admit(config, per_cpu, packet)) != UNDECIDED)
		return verdict;
	next_stage(packet);
	if (is_address_probe(packet))
		return answer_probe(config, per_cpu, packet);
	next_stage(packet);
	if (is_syn(packet)) {
		find_flow(packet, bucket, 1, &flow);
		keep_if_eligible(config, packet, &flow);
	}
	next_stage(packet);
	if (!flow.what && is_placed_by_hash(table_of(config, packet), packet) && (verdict = place_stateless()) != UNDECIDED)
		return verdict;
	return is_syn(packet) ? follow_syn(config, per_cpu, table_of(config, packet), packet, &flow, bucket) : punt(per_cpu, PASS_UNKNOWN);
}

/* Only the worker answers an owner probe, because the answer shows that the daemon runs. */
inline_always int is_owner_probe(void *context, enum hook hook, struct packet *packet)
{
	const void *ip;

	return is_address_probe(packet) && !packet->is_tunnelled &&
	       (ip = header_at(context, hook, packet, ETH_HLEN, sizeof(struct iphdr))) && hops_left(packet, ip) >= OWNER_PROBE_TTL_MIN;
}

/* The flow stage. Returns UNDECIDED for the first packet of a flow that needs an entry. */
inline_always enum verdict follow_flow(void *context, enum hook hook, const struct config *config, struct per_cpu *per_cpu,
				       struct packet *packet)
{
	struct bucket *bucket = half_open_bucket(packet->hash);
	struct flow flow = {};
	enum verdict verdict;

	if (!bucket)
		return TO_WORKER;
	if (!is_udp(packet)) {
		if (is_syn(packet) || is_address_probe(packet)) {
			if (is_owner_probe(context, hook, packet))
				return hook == XDP ? TO_WORKER : punt(per_cpu, PASS_PROTOCOL);
			note_origin(context, hook, packet);
			if (is_syn(packet) && is_from_other_nic(context, hook, packet)) {
				/* XDP may see a port of the VIP's bond, so `dpr_tc` decides. */
				if (hook == XDP)
					return TO_WORKER;
				packet->from_member = FROM_OTHER_NIC;
			}
			return begin_tcp();
		}
		packet->from_member = !is_from_client(packet);
		find_flow(packet, bucket, 0, &flow);
		next_stage(packet);
		if (__builtin_expect((!flow.what || flow.destination != HERE) && packet->from_member, 0))
			note_origin(context, hook, packet);
		return flow.what ? follow_tcp(config, per_cpu, packet, &flow, bucket) : begin_tcp();
	}
	note_origin(context, hook, packet);
	packet->quic = quic_form(context, hook, packet);
	if ((verdict = admit(config, per_cpu, packet)) != UNDECIDED)
		return verdict;
	next_stage(packet);
	find_flow(packet, bucket, 1, &flow);
	keep_if_eligible(config, packet, &flow);
	next_stage(packet);
	if (flow.what)
		return follow_udp(config, per_cpu, packet, &flow, bucket);
	if (is_from_other_nic(context, hook, packet))
		packet->from_member = FROM_OTHER_NIC;
	next_stage(packet);
	if (is_placed_by_hash(table_of(config, packet), packet) && (verdict = place_stateless()) != UNDECIDED)
		return verdict;
	return begin_udp(config, per_cpu, packet);
}

/* True if this node selects the flow's backend node. A flow from a peer is never forwarded again. */
inline_always int needs_backend(const struct packet *packet)
{
	return !packet->from_member && !(packet->opening & OPENING_MOVED);
}

verified_once __u32 select_backend(void)
{
	const struct packet *packet = this_packet();
	struct per_cpu *per_cpu = this_cpu();

	return packet && per_cpu ? choose_backend(config_of(packet), per_cpu, packet) : UNPLACED;
}

/* Stores a new flow as half-open. That includes UDP flows, because most have only one request. */
verified_once enum verdict add_flow(__u32 destination)
{
	struct packet *packet = this_packet();
	struct per_cpu *per_cpu = this_cpu();
	const struct config *config;
	struct bucket *bucket;

	if (!packet || !per_cpu || !(bucket = half_open_bucket(packet->hash)))
		return TO_WORKER;
	config = config_of(packet);
	if (packet->from_member && is_remote(table_of(config, packet)))
		return discard(per_cpu, COUNT_NOT_BACKEND);
	if (!is_placed(config, destination))
		return punt(per_cpu, PASS_DESTINATION);
	if (!(packet->opening & OPENING_REPEATED))
		count(per_cpu, packet->from_member ? COUNT_FLOWS_RECEIVED : destination == HERE ? COUNT_FLOWS_HERE : COUNT_FLOWS_SENT);
	/* The only answer to a UDP flow that this node can see is a relayed reply. */
	if (needs_backend(packet) && (!is_udp(packet) || (destination != HERE && is_relayed(packet))))
		note_placed(config, packet, bucket, destination);
	next_stage(packet);
	if (!(packet->opening & OPENING_REPLACES) || !replace_flow(destination)) {
		struct flow fresh = new_flow(config, packet, destination);

		put_half_open(bucket, packet->hash, &fresh);
	}
	note_half_open(packet->now, destination == HERE, is_udp(packet));
	return verdict_for(config, per_cpu, packet, destination);
}

/* The placement stage. */
inline_always enum verdict place_flow(const struct packet *packet)
{
	return add_flow(needs_backend(packet) ? select_backend() : HERE);
}

#endif
