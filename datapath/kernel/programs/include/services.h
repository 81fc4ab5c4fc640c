/* Service lookup and client filters. Mirrors service-index.ts and client-filters.ts, which describe the data. */
#ifndef DPR_SERVICES_H
#define DPR_SERVICES_H

#include "account.h"
#include "config.h"

/* Maximum steps of a binary search, enough for LIST_CELLS_MAX cells. */
#define SEARCH_STEPS 16

inline_always int is_at_most(__u32 element, __u64 high, __u64 low)
{
	const union cell *cell = cell_at(element);

	return cell && (cell->boundary.high < high || (cell->boundary.high == high && cell->boundary.low <= low));
}

/* Returns the number of cells from `first` on that are not greater than the 128-bit key. */
verified_once __u32 bisect(__u32 first, __u32 count, __u64 high, __u64 low)
{
	__u32 at = first;

#pragma nounroll
	for (int i = 0; i < SEARCH_STEPS && count > 0; i++) {
		__u32 half = count / 2, is_below = is_at_most(at + half, high, low);

		at += is_below * (half + 1);
		count = half - (is_below & ~count);
	}
	return at - first;
}

/*
 * Returns the number of elements of a sorted list that are not greater than the 128-bit key.
 * @param elements set to the cell of the first element
 */
inline_always __u32 search(__u32 header, __u64 high, __u64 low, __u32 *elements)
{
	const union cell *cell = cell_at(header);
	__u32 directory, at, count;
	__u64 bucket;

	if (!cell)
		return 0;
	bucket = high < cell->list.base ? 0 : (high - cell->list.base) >> cell->list.shift;
	if (bucket > cell->list.last_bucket)
		bucket = cell->list.last_bucket;
	directory = header + cell->list.directory;
	*elements = directory + cell->list.last_bucket / CELL_RANGES + 1;
	cell = cell_at(directory + bucket / CELL_RANGES);
	if (!cell)
		return 0;
	at = cell->ranges[bucket & (CELL_RANGES - 1)].first;
	count = cell->ranges[bucket & (CELL_RANGES - 1)].count;
	/* A bucket usually has at most one service, or the two boundaries of one block. */
	if (count > 2)
		return at + bisect(*elements + at, count, high, low);
	if (count == 0 || !is_at_most(*elements + at, high, low))
		return at;
	return at + 1 + (count == 2 && is_at_most(*elements + at + 1, high, low));
}

/* False if no service has this port at any address. Much cheaper than `service_at`. */
inline_always int is_service_port(const struct config *config, const struct flow_key *key)
{
	__u32 port = port_index(key->published_port);
	const __u64 *ports = key->protocol == IPPROTO_UDP ? config->udp_ports : config->tcp_ports;

	return ports[port / 64] >> (port & 63) & 1;
}

/* `lists` is the first cell of an address's two lists. */
inline_always const struct service *service_in(__u32 lists, __u64 key)
{
	__u32 elements = 0, found = search(lists + ((__u16)(key >> 16) == IPPROTO_UDP), key, ~0ULL, &elements);
	const union cell *cell = found ? cell_at(elements + found - 1) : NULL;

	return cell && (__u16)key <= cell->service.last_port ? &cell->service : NULL;
}

/* Finds a service, first among those of the address. `port` is in host byte order. */
inline_always const struct service *service_at(__be32 published, __u32 port, __u32 protocol)
{
	const struct config *config = active_config();
	const struct address *address = find_address(config, published);
	__u64 key = (__u64)bpf_ntohl(published) << 32 | protocol << 16 | port;
	const struct service *found = NULL;

	if (!config->services)
		return NULL;
	if (address && address->services)
		found = service_in(config->services + address->services, key);
	return found ? found : service_in(config->services, (__u32)key);
}

inline_always const struct service *service_of(const struct flow_key *key)
{
	return service_at(key->published, bpf_ntohs(key->published_port), key->protocol);
}

inline_always __u32 table_number(const struct service *service, const struct packet *packet)
{
	return packet->is_ipv6 ? service->ipv6_table : service->table;
}

/* True if the filter whose two lists start at cell `lists` blocks the address. */
inline_always int is_blocked(__u32 lists, __u32 is_ipv6, __u64 high, __u64 low)
{
	__u32 elements;

	return search(lists + is_ipv6, high, low, &elements) & 1;
}

inline_always __u64 address_half(const __be32 *words)
{
	return (__u64)bpf_ntohl(words[0]) << 32 | bpf_ntohl(words[1]);
}

/* True if the client is banned or may not use the service. The packet is then counted as dropped. */
inline_always int is_denied(const struct config *config, struct per_cpu *per_cpu, const struct service *service,
			    const struct packet *packet)
{
	const __be32 *words = packet->client.in6_u.u6_addr32;
	__u64 high = packet->is_ipv6 ? address_half(words) : (__u64)bpf_ntohl(packet->key.client) << 32;
	__u64 low = packet->is_ipv6 ? address_half(words + 2) : 0;

	if (config->bans && is_blocked(config->bans, packet->is_ipv6, high, low)) {
		count(per_cpu, COUNT_BANNED);
		return 1;
	}
	if (service->access != NO_ACCESS_LIST &&
	    is_blocked(config->access + 2 * service->access, packet->is_ipv6, high, low)) {
		count(per_cpu, COUNT_DENIED);
		return 1;
	}
	return 0;
}

#endif
