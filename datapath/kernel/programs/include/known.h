/* Access to the map of established flows. See `struct known` in layout.h. */
#ifndef DPR_KNOWN_H
#define DPR_KNOWN_H

#include <stddef.h>
#include "maps.h"

inline_always __u32 protocol_flag(const struct flow_key *key)
{
	return key->protocol == IPPROTO_UDP ? KNOWN_UDP : 0;
}

inline_always __u32 what_of(const struct flow *flow, __u32 flags)
{
	return (__u32)flow->destination << DESTINATION_SHIFT | (flow->generation & GENERATION_MASK) << GENERATION_SHIFT |
	       flags | (flow->state + 1);
}

inline_always int is_member(const struct member *member, const struct flow *flow)
{
	return ((member->generation ^ flow->generation) & GENERATION_MASK) == 0;
}

inline_always struct flow_bucket *flow_bucket_of(__u64 hash)
{
	__u32 number = hash >> shared.places_shift;

	return bpf_map_lookup_elem(&known, &number);
}

inline_always struct known *find_known(struct flow_bucket *flow_bucket, const struct packet *packet)
{
	const struct flow_key *key = &packet->key;
	__u64 who = client_key(packet, key->client_port), hash = packet->hash;
	__u32 protocol = protocol_flag(key);

#pragma unroll
	for (int i = 0; i < PLACES; i++) {
		struct known *known = &flow_bucket->flows[i];
		if (known->who == who && known->vip == key->vip && (known->what & KNOWN_UDP) == protocol)
			return &flow_bucket->flows[opaque(i, hash) & (PLACES - 1)];
	}
	return NULL;
}

inline_always void read_known(struct known *known, __u32 at, struct flow *flow)
{
	__u32 what = *(volatile __u32 *)&known->what;

	if (!what)
		return;
	flow->known = known;
	flow->what = what;
	flow->generation = what >> GENERATION_SHIFT & GENERATION_MASK;
	/* The arithmetic shift sign-extends an all-ones field to HERE. */
	flow->destination = (__s32)what >> DESTINATION_SHIFT;
	flow->state = (what & KNOWN_STATE) - 1;
	flow->initial = known->initial;
	flow->next = known->next;
	flow->acknowledged = known->acknowledged;
	flow->seen = ((at >> UNIT_SHIFT) - (__s16)((at >> UNIT_SHIFT) - known->seen)) << UNIT_SHIFT;
	flow->report = known->report;
}

/* Writes all fields of a flow entry except its key. */
inline_always void write_known(struct known *known, const struct flow *flow, __u32 protocol)
{
	known->initial = flow->initial;
	known->next = flow->next;
	known->acknowledged = flow->acknowledged;
	known->seen = flow->seen >> UNIT_SHIFT;
	known->report = flow->report;
	*(volatile __u32 *)&known->what = what_of(flow, protocol);
}

/* Changes a flow's state by compare-and-swap. Returns false if the entry has changed since it was read. */
inline_always int change_state(const struct flow *flow, __u32 state)
{
	__u32 what = (flow->what & ~KNOWN_STATE) | (state + 1);

	return __sync_val_compare_and_swap(&flow->known->what, flow->what, what) == flow->what;
}

/* Reserves a free slot in the bucket. Returns NULL if the bucket is full. */
inline_always struct known *reserve_slot(struct flow_bucket *flow_bucket, __u64 hash)
{
#pragma unroll
	for (int i = 0; i < PLACES; i++)
		if (flow_bucket->flows[i].client == 0 &&
		    __sync_val_compare_and_swap(&flow_bucket->flows[i].client, 0, TAKEN) == 0)
			return &flow_bucket->flows[opaque(i, hash) & (PLACES - 1)];
	return NULL;
}

/* Adds a flow to its bucket or to the overflow map. Returns false if both are full. */
inline_always int add_known(struct packet *packet, struct flow *flow)
{
	struct flow_bucket *flow_bucket = flow_bucket_of(packet->hash);
	struct known *known = flow_bucket ? reserve_slot(flow_bucket, packet->hash) : NULL;
	const struct flow_key *key = &packet->key;

	flow->is_apart = !known;
	if (!known)
		known = (struct known *)packet->scratch;
	known->client_port = key->client_port;
	known->service_port = key->service_port;
	known->vip = key->vip;
	write_known(known, flow, protocol_flag(key));
	if (flow->is_apart) {
		known->client = key->client;
		return bpf_map_update_elem(&flows, key, packet->scratch, BPF_ANY) == 0;
	}
	/* Publish the entry. The atomic store is ordered after the other fields on all architectures. */
	__sync_lock_test_and_set(&known->client, key->client);
	return 1;
}

#endif
