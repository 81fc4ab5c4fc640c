/* The eBPF datapath's verdict for a packet to a VIP. See Bestavros et al. 1998, section 3. */
#ifndef DPR_RULES_H
#define DPR_RULES_H

#include "packets.h"
#include "services.h"
#include "tcp-flows.h"
#include "udp-flows.h"

/* Looks up an IPv4 alias address. Returns NULL for any other address. */
inline_always const struct address *find_alias(const struct config *config, __be32 address)
{
	const struct address *found = is_reserved(address) ? find_address(config, address) : NULL;

	return found && (found->flags & ADDRESS_ALIAS) ? found : NULL;
}

inline_always const struct address *find_alias_ipv6(const struct config *config, const struct in6_addr *address)
{
	const struct address *found = is_reserved_ipv6(address) ? find_address(config, ipv6_number(address)) : NULL;

	return found && (found->flags & ADDRESS_ALIAS) ? found : NULL;
}

/* Result of `client_node` for a client that is not a cluster node. Other results are HERE, UNPLACED or a peer's index. */
#define NO_NODE -1

/*
 * Node-IP mode: finds the cluster node that has the client's address. Returns UNPLACED if only the 32-bit number of an
 * IPv6 address matches, because the worker must then compare the full addresses.
 */
verified_once int client_node(const struct packet *packet)
{
	const struct config *config = active_config();
	const struct address *found;
	struct in6_addr alias;

	if (!packet)
		return NO_NODE;
	alias = packet->client;
	alias.in6_u.u6_addr32[0] = reserved_word(alias.in6_u.u6_addr32[0]);
	found = packet->is_ipv6 ? find_alias_ipv6(config, &alias) : find_alias(config, packet->key.client | bpf_htonl(RESERVED));
	if (found)
		return found->successor;
	found = find_address(config, packet->key.client);
	if (!found)
		return NO_NODE;
	return packet->is_ipv6 ? UNPLACED : found->flags & ADDRESS_PUBLISHED ? HERE : found->successor;
}

/* Result of `decide_stateless`: the flow needs an entry. */
#define UNDECIDED -1

/* Returns the verdict for a client's packet of a stateless service, if its flow has no entry. */
inline_always int decide_stateless(const struct config *config, struct per_cpu *per_cpu, const struct table *table,
				   struct packet *packet, __u64 hash)
{
	int is_udp = packet->key.protocol == IPPROTO_UDP;
	__u32 destination;

	if (!packet->is_ipv6 && is_no_client(packet->key.client))
		return punt(per_cpu, PASS_ODD);
	if (table->ring.count == 0)
		return is_udp || (is_syn(packet) && is_remote(table)) ? UNDECIDED : TO_STACK;
	if (!is_udp)
		note_acknowledged(packet, hash, packet->sequence - 1);
	destination = client_slot(table, &packet->key);
	if (destination == config->self || (is_syn(packet) && is_refusing(config, table, destination)))
		return is_syn(packet) || is_udp ? UNDECIDED : TO_STACK;
	if (!(config->members[destination & (MEMBERS - 1)].flags & MEMBER_FORWARD))
		return punt(per_cpu, PASS_DESTINATION);
	if (is_syn(packet)) {
		repeat_handshake(HANDSHAKE(&packet->key, hash, packet->sequence), packet->now);
		note_placed(config, packet, hash, destination);
	}
	if (is_syn(packet) || is_udp)
		count_sent(per_cpu, hash, packet->sequence);
	return verdict_for(config, per_cpu, packet, destination);
}

/* eBPF has no prefetch instruction. A load whose result is unused does not delay the next few hundred instructions. */
inline_always void prefetch(const void *address)
{
	(void)*(const volatile __u8 *)address;
}

/*
 * Starts all the loads that a new connection needs and that usually miss the CPU cache, so that the misses overlap.
 * That includes the flow's bucket, which its ACK will write, unless most SYNs are a flood's and get no ACK.
 */
inline_always void prefetch_connection(const struct table *table, const struct packet *packet, const struct bucket *bucket,
				       __u64 hash)
{
	const struct flow_bucket *flow_bucket = is_crowded(packet) ? NULL : flow_bucket_of(hash);
	const struct handshake *records = packet->from_member ? NULL : handshake_bucket(hash);
	const union cell *slots = NULL;

	if ((table->options & OPTION_AFFINITY) && table->fallback.count != 0 && !packet->from_member)
		slots = cell_at(table->fallback.at + affinity_hash(packet) % table->fallback.count / CELL_SLOTS);
	if (flow_bucket) {
		prefetch(&flow_bucket->flows[0]);
		prefetch(&flow_bucket->flows[PLACES / 2]);
	}
	prefetch(bucket);
	if (records)
		prefetch(records);
	if (slots)
		prefetch(slots);
}

/* Returns the verdict for a packet whose service matters: a SYN, a UDP packet or a flow miss. */
verified_once int decide_by_service(struct packet *packet)
{
	const struct config *config = active_config();
	struct per_cpu *per_cpu = this_cpu();
	const struct service *service;
	const struct table *table;
	struct bucket *bucket;
	struct flow flow = {};
	int is_udp, may_open;
	__u32 number;
	__u64 hash;

	if (!packet || !per_cpu)
		return TO_WORKER;
	if (!config->services)
		return punt(per_cpu, PASS_DESTINATION);
	service = service_of(&packet->key);
	if (!service)
		return punt(per_cpu, PASS_PROTOCOL);
	is_udp = packet->key.protocol == IPPROTO_UDP;
	may_open = is_udp || is_syn(packet);
	number = table_number(service, packet);
	table = &config->tables[table_index(number)];
	hash = flow_hash(&packet->key);
	bucket = half_open_bucket(hash);
	if (!bucket)
		return punt(per_cpu, PASS_ODD);
	if (is_syn(packet))
		prefetch_connection(table, packet, bucket, hash);
	if (may_open && (!packet->from_member || is_relayed(packet)) && is_denied(config, per_cpu, service, packet))
		return TO_DROP;
	if (number >= TABLES || !table->is_loaded)
		return punt(per_cpu, PASS_DESTINATION);
	packet->client_member = HERE;
	if (is_relayed(packet)) {
		int node = client_node(packet);

		if (node == UNPLACED)
			return punt(per_cpu, PASS_ODD);
		if (node != NO_NODE)
			packet->client_member = node;
		/* A cluster node is served locally if possible, like a flow that a peer has redirected. */
		packet->from_member = (packet->from_member || node != NO_NODE) && !is_remote(table);
	}
	if (may_open)
		find_flow(&packet->key, hash, bucket, 1, packet->now, &flow);
	if (is_stateless(table, packet) && !packet->from_member && !flow.what) {
		int verdict = decide_stateless(config, per_cpu, table, packet, hash);

		if (verdict != UNDECIDED)
			return verdict;
	}
	if (is_syn(packet))
		return decide_syn(config, per_cpu, table, number, packet, &flow, bucket, hash);
	if (!is_udp)
		return punt(per_cpu, PASS_UNKNOWN);
	/*
	 * Leave a new UDP flow to the tc hook. If both XDP and tc processed the first packet, the flow would seem to have
	 * two packets.
	 */
	if (packet->is_early && !flow.what)
		return TO_WORKER;
	/* Without a worker, a punted packet is served locally, which is wrong for these tables. */
	if (!(table->options & OPTION_STATELESS) && needs_quic_inspection(packet, &flow) &&
	    !((table->options & (OPTION_AFFINITY | OPTION_IS_REMOTE)) && is_worker_gone(packet->now)))
		return punt(per_cpu, PASS_QUIC);
	return decide_udp(config, per_cpu, table, number, packet, &flow, bucket, hash);
}

/*
 * Returns the verdict for a packet of a known TCP flow, which needs no service lookup, or TO_SERVICE. The caller must
 * then return to its entry point and call `decide_by_service`, because an eBPF call chain has only 512 bytes of stack.
 */
inline_always int decide(const struct config *config, struct per_cpu *per_cpu, const struct address *published,
			 struct packet *packet)
{
	if (!is_service_port(config, &packet->key))
		return punt(per_cpu, PASS_PROTOCOL);
	packet->now = now(per_cpu);
	packet->address_flags = published->flags;
	packet->successor = published->successor;
	if (packet->key.protocol == IPPROTO_TCP && !is_syn(packet)) {
		__u64 hash = flow_hash(&packet->key);
		struct bucket *bucket = half_open_bucket(hash);
		struct flow flow = {};

		if (!bucket)
			return punt(per_cpu, PASS_ODD);
		/* Peers redirect to an alias address. A packet to the node IP is therefore a client's, from any sender. */
		packet->from_member = packet->from_member && !is_relayed(packet);
		find_flow(&packet->key, hash, bucket, 0, packet->now, &flow);
		if (flow.what)
			return decide_known(config, per_cpu, published, packet, &flow, bucket, hash);
	}
	return TO_SERVICE;
}

#endif
