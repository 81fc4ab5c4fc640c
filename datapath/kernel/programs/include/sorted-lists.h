/* Searches the sorted lists in the `cells` map, which sorted-lists.ts writes. */
#ifndef DPR_SORTED_LISTS_H
#define DPR_SORTED_LISTS_H

#include "packet.h"

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, union cell);
} cells SEC(".maps");

inline_always const union cell *cell_at(__u32 index)
{
	return bpf_map_lookup_elem(&cells, &index);
}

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

/*
 * Finds the packet's service among those of one address, and copies it to the context.
 * @param lists the first cell of a TCP and a UDP list
 * @param address 0 for the services of all addresses
 */
inline_always int find_service_in(struct packet *packet, __u32 lists, __be32 address)
{
	__u32 port = bpf_ntohs(packet->key.service_port), host = bpf_ntohl(address), elements = 0;
	__u32 found = search(lists + is_udp(packet), (__u64)host << 32 | port << 16 | 0xffff, ~0ULL, &elements);
	const union cell *cell = found ? cell_at(elements + found - 1) : NULL;

	if (!cell || cell->service.address != host || port > cell->service.last_port)
		return 0;
	*(union cell *)&packet->service = *cell;
	return packet->has_service = 1;
}

#endif
