/* The service stage of the eBPF datapath, and client filters. Mirrors service-index.ts and client-filters.ts. */
#ifndef DPR_SERVICES_H
#define DPR_SERVICES_H

#include "account.h"
#include "config.h"

/* Finds the packet's service, first among those of the address. `address` is the server's entry, or NULL. */
inline_always int find_service_at(const struct config *config, const struct address *address, struct packet *packet)
{
	if (address && (address->flags & ADDRESS_HAS_ALIAS))
		packet->key.vip = address->counterpart;
	if (!config->services)
		return 0;
	if (address && address->services && find_service_in(packet, config->services + address->services, packet->key.vip))
		return 1;
	return find_service_in(packet, config->services, 0);
}

inline_always int find_service(struct packet *packet)
{
	const struct config *config = select_config(packet);

	return find_service_at(config, find_address(config, packet->server), packet);
}

/* Looks up an alias address. Returns NULL for any other address. */
inline_always const struct address *find_alias(const struct config *config, __be32 number)
{
	const struct address *found = find_address(config, number);

	return found && (found->flags & ADDRESS_ALIAS) ? found : NULL;
}

/* Copies what the later stages need to know about the service address to the context. */
inline_always void note_address(const struct address *address, struct packet *packet)
{
	packet->address_flags = address->flags;
	packet->successor = address->flags & ADDRESS_FLOATING_IP ? HERE : address->successor;
	packet->ours_since = address->ours_since;
}

/*
 * Finds the service of a packet that is not tunneled.
 * @param address the entry of its destination, or NULL
 */
inline_always enum verdict classify(const struct config *config, struct per_cpu *per_cpu, const struct address *address,
				    struct packet *packet)
{
	if (!address || !(address->flags & (ADDRESS_VIP | ADDRESS_HAS_ALIAS)))
		return TO_NEXT_FILTER;
	if ((address->flags & ADDRESS_ALIAS) || (is_alias(packet, CLIENT) && find_alias(config, packet->key.client)))
		return discard(per_cpu, COUNT_INNER_OUTSIDE);
	note_address(address, packet);
	if (has_ports(packet))
		find_service_at(config, address, packet);
	if (packet->is_ipv6 && is_no_client_ipv6(&packet->addresses[CLIENT]))
		note_oddity(packet, MALFORMED);
	if (__builtin_expect(packet->has_service && packet->oddity == USUAL, 1))
		return UNDECIDED;
	/* Other traffic of the node IP is not load balanced. The steering filters select what the worker must see. */
	if (is_to_node_ip(packet))
		return packet->oddity == USUAL ? TO_NEXT_FILTER : TO_WORKER;
	if (packet->oddity != USUAL)
		return punt(per_cpu, PASS_OPTIONS + ((packet->oddity - HAS_OPTIONS) & 3));
	return punt(per_cpu, config->services ? PASS_PROTOCOL : PASS_DESTINATION);
}

inline_always __u64 address_half(const __be32 *words)
{
	return (__u64)bpf_ntohl(words[0]) << 32 | bpf_ntohl(words[1]);
}

/* True if the filter whose two lists start at cell `lists` blocks the client. */
inline_always int is_blocked(__u32 lists, const struct packet *packet)
{
	const __be32 *words = packet->addresses[CLIENT].in6_u.u6_addr32;
	__u64 high = packet->is_ipv6 ? address_half(words) : (__u64)bpf_ntohl(packet->key.client) << 32;
	__u32 elements;

	return search(lists + packet->is_ipv6, high, packet->is_ipv6 ? address_half(words + 2) : 0, &elements) & 1;
}

/* True unless a peer has redirected the packet. Peers redirect to a VIP or an alias address. */
inline_always int is_from_client(const struct packet *packet)
{
	return !(packet->from_member & 1) || is_to_node_ip(packet);
}

/* A flag in `is_tunnelled`: WireGuard has authenticated the sender. */
#define CAME_DECRYPTED 0x80

/*
 * True if a peer has provably redirected the packet for a client on a node. Anybody can forge a peer's MAC or the outer
 * source of a cleartext tunnel. The nodes' filter precedes the access lists.
 */
verified_once int is_from_node(void)
{
	const struct packet *packet = this_packet();
	const struct address *source;

	if (!packet || !(packet->is_tunnelled & CAME_DECRYPTED) || is_to_node_ip(packet))
		return 0;
	/* Only the address table has the peers that a restarted daemon has not met yet. */
	source = packet->is_ipv6 ? NULL : find_address(config_of(packet), packet->key.client);
	return (source && (source->flags & ADDRESS_MEMBER)) || !is_blocked(config_of(packet)->access - 2, packet);
}

verified_once int apply_filters(void)
{
	const struct packet *packet = this_packet();
	struct per_cpu *per_cpu = this_cpu();
	const struct config *config;

	if (!packet || !per_cpu)
		return 0;
	config = config_of(packet);
	if (config->bans && is_blocked(config->bans, packet)) {
		count_packet(per_cpu, packet, COUNT_BANNED);
		return 1;
	}
	if (packet->service.access != NO_ACCESS_LIST && is_blocked(config->access + 2 * packet->service.access, packet) &&
	    !is_from_node()) {
		count_packet(per_cpu, packet, COUNT_DENIED);
		return 1;
	}
	return 0;
}

/* True if the client is banned or may not use the service. The packet is then counted as dropped. */
inline_always int is_denied(const struct config *config, const struct packet *packet)
{
	return (config->bans || packet->service.access != NO_ACCESS_LIST) && apply_filters();
}

/* A first fragment that ends inside the TCP header is treated as a SYN (RFC 1858). */
inline_always int needs_screening(const struct packet *packet)
{
	return packet->has_service && (packet->content != WHOLE_HEADER || may_open_flow(packet));
}

/* True if the client filters drop an unusual packet. It is then counted. */
inline_always int is_odd_packet_denied(const struct config *config, struct per_cpu *per_cpu, const struct packet *packet)
{
	if (!config->bans && !config->access)
		return 0;
	/* Too many extension headers hide the port. */
	if (packet->is_ipv6 && is_extension(packet->key.protocol) && packet->fragment != LATER_FRAGMENT) {
		count(per_cpu, COUNT_DENIED);
		return 1;
	}
	return needs_screening(packet) && is_denied(config, packet);
}

/*
 * True if a punted packet must be dropped. Without a worker, a punted packet reaches the local stack. A client must not
 * get past the client filters in that way, or reach a service that this node does not run.
 */
inline_always int fails_screening(const struct config *config, struct per_cpu *per_cpu, const struct packet *packet)
{
	if (!config->screens)
		return 0;
	if (is_odd_packet_denied(config, per_cpu, packet))
		return 1;
	if (!needs_screening(packet) || table_number(packet) >= TABLES || !is_remote(table_of(config, packet)) ||
	    !is_worker_gone(now(per_cpu)))
		return 0;
	count_packet(per_cpu, packet, COUNT_NO_BACKEND);
	return 1;
}

#endif
