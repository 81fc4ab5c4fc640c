/* Lookups in the `anchors` map, which pairs floating IPs with the local addresses at which they arrive. */
#ifndef DPR_ANCHORS_H
#define DPR_ANCHORS_H

#include "delivery-layout.h"

/* Returns NULL on a host without anchors. */
inline_always const struct anchor_list *anchor_list(void)
{
	__u32 zero = 0;
	const struct anchor_list *list = bpf_map_lookup_elem(&anchors, &zero);

	return list && list->floating_ips[0] ? list : NULL;
}

/* Returns the anchor of the first pair that has `address` as its anchor or as its floating IP, or 0. */
verified_once __be32 find_anchor(__be32 address, int is_by_anchor)
{
	const struct anchor_list *list = anchor_list();

#pragma unroll
	for (int i = 0; i < FLOATING_IPS; i++) {
		if (!list || list->floating_ips[i] == 0)
			break;
		if ((is_by_anchor ? list->anchors : list->floating_ips)[i] == address)
			return list->anchors[i];
	}
	return 0;
}

inline_always __be32 anchor_of(__be32 floating_ip)
{
	return find_anchor(floating_ip, 0);
}

inline_always int is_anchor(__be32 address)
{
	return find_anchor(address, 1) != 0;
}

/* True if flows are or were translated to this port, at the node IP or at an anchor. */
inline_always int is_target_port(const struct delivery *d, __u16 port)
{
	return d->has_gates && (d->targets[port >> 3] >> (port & 7) & 1);
}

#endif
