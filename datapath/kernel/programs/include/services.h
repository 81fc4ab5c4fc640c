/* Service lookup and client filters. Mirrors service-index.ts and client-filters.ts, which describe the data. */
#ifndef DPR_SERVICES_H
#define DPR_SERVICES_H

#include "account.h"
#include "config.h"

/* Maximum steps of a binary search, enough for LIST_CELLS_MAX cells. */
#define SEARCH_STEPS 17

/* Returns the index after the last cell of a sorted list that is not greater than the 128-bit key. */
inline_always __u32 search(__u32 at, __u32 cells, __u64 high, __u64 low)
{
#pragma nounroll
	for (int i = 0; i < SEARCH_STEPS && cells > 0; i++) {
		__u32 half = cells / 2;
		const union cell *cell = cell_at(at + half);

		if (!cell)
			break;
		if (cell->boundary.high < high || (cell->boundary.high == high && cell->boundary.low <= low)) {
			at += half + 1;
			cells -= half + 1;
		} else {
			cells = half;
		}
	}
	return at;
}

/* False if no service has this port at any address. Much cheaper than `find_service`. */
inline_always int is_service_port(const struct config *config, const struct flow_key *key)
{
	__u32 port = port_index(key->published_port);
	const __u64 *ports = key->protocol == IPPROTO_UDP ? config->udp_ports : config->tcp_ports;

	return ports[port / 64] >> (port & 63) & 1;
}

inline_always __u32 service_in(const struct config *config, struct service_range range, __u64 key)
{
	__u32 first = config->services + range.first, found;
	const union cell *cell;

	found = search(first, range.count, key, ~0ULL) - 1;
	cell = found + 1 == first ? NULL : cell_at(found);
	return cell && cell->service.protocol == (__u16)(key >> 16) && (__u16)key <= cell->service.last_port ? found : 0;
}

/* Returns the index of the service's cell, or 0 if there is no such service. `port` is in host byte order. */
inline_always __u32 service_at(__be32 published, __u32 port, __u32 protocol)
{
	const struct config *config = active_config();
	const struct address *address = find_address(config, published);
	__u64 key = (__u64)bpf_ntohl(published) << 32 | protocol << 16 | port;
	__u32 found = address ? service_in(config, address->services, key) : 0;

	return found ? found : service_in(config, config->any_address, (__u32)key);
}

/* Like `service_at`, for callers that have a stack frame to spare. */
verified_once __u32 find_service(__be32 published, __u32 port, __u32 protocol)
{
	return service_at(published, port, protocol);
}

inline_always const struct service *service_of(const struct flow_key *key)
{
	__u32 found = find_service(key->published, bpf_ntohs(key->published_port), key->protocol);
	const union cell *cell = found ? cell_at(found) : NULL;

	return cell ? &cell->service : NULL;
}

inline_always __u32 table_number(const struct service *service, const struct packet *packet)
{
	return packet->is_ipv6 ? service->ipv6_table : service->table;
}

/* True if filter `number` of the group that starts at cell `group` blocks the address. */
verified_once int is_blocked(__u32 group, __u32 number, __u32 is_ipv6, __u64 high, __u64 low)
{
	const union cell *cell = cell_at(group + number);
	struct list list;

	if (!cell)
		return 0;
	list = is_ipv6 ? cell->filter.ipv6 : cell->filter.ipv4;
	list.at += group;
	return (search(list.at, list.count, high, low) - list.at) & 1;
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

	if (config->bans && is_blocked(config->bans, 0, packet->is_ipv6, high, low)) {
		count(per_cpu, COUNT_BANNED);
		return 1;
	}
	if (service->access != NO_ACCESS_LIST && is_blocked(config->access, service->access, packet->is_ipv6, high, low)) {
		count(per_cpu, COUNT_DENIED);
		return 1;
	}
	return 0;
}

#endif
