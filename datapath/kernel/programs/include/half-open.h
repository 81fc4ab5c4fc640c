/* Access to the map of half-open flows. See `struct half_open` in layout.h. */
#ifndef DPR_HALF_OPEN_H
#define DPR_HALF_OPEN_H

#include <stddef.h>
#include "maps.h"

/* Dietzfelbinger's multiply-shift hash. Without the secret multipliers, an attacker cannot craft collisions. */
inline_always __u64 flow_hash(const struct flow_key *key)
{
	__u32 ports = (__u32)key->client_port << 16 | key->service_port;

	__u64 hash = key->client * shared.factors[0] + key->vip * shared.factors[1] + ports * shared.factors[2];

	return key->protocol == IPPROTO_UDP ? ~hash : hash;
}

inline_always struct bucket *half_open_bucket(__u64 hash)
{
	__u32 number = (hash >> 32) & (shared.buckets - 1);

	return bpf_map_lookup_elem(&openings, &number);
}

/* Tolerance for half-open flows with a future timestamp, which a clock correction can cause: 1 s. */
#define HALF_OPEN_AHEAD 953

/*
 * Returns the entry's age plus HALF_OPEN_AHEAD. The result is unsigned, because a stale entry may be a month old and
 * would overflow a signed value.
 */
inline_always __u32 age_of(const struct half_open *half_open, __u32 at)
{
	return at + HALF_OPEN_AHEAD - half_open->created;
}

inline_always struct half_open *find_half_open(struct bucket *bucket, __u64 hash, __u32 at)
{
#pragma unroll
	for (int i = 0; i < BUCKET_HALF_OPEN_FLOWS; i++) {
		struct half_open *half_open = &bucket->openings[i];
		if (half_open->hash == hash && age_of(half_open, at) < HALF_OPEN_TICKS + HALF_OPEN_AHEAD)
			return &bucket->openings[opaque(i, hash) & (BUCKET_HALF_OPEN_FLOWS - 1)];
	}
	return NULL;
}

/*
 * Tests the flow's bit in the bucket's presence bitmap. The top bits of the hash select the bit, because only they
 * depend on the whole flow key.
 */
inline_always int may_be_known(const struct bucket *bucket, __u64 hash)
{
	return bucket->present[hash >> 63] >> (hash >> 57 & 63) & 1;
}

inline_always void note_known(struct bucket *bucket, __u64 hash)
{
	__sync_fetch_and_or(&bucket->present[hash >> 63], 1ULL << (hash >> 57 & 63));
}

/* Stores a half-open flow in a free slot, or evicts the older entry. */
inline_always void put_half_open(struct bucket *bucket, __u64 hash, const struct flow *flow)
{
	struct half_open *half_open = &bucket->openings[0], *other = &bucket->openings[1];

	if (half_open->hash != 0 && (other->hash == 0 || age_of(other, flow->seen) > age_of(half_open, flow->seen)))
		half_open = other;
	half_open->hash = hash;
	half_open->generation = flow->generation;
	half_open->initial = flow->initial;
	half_open->created = flow->seen;
	half_open->destination = flow->destination;
}

inline_always void read_half_open(struct half_open *half_open, struct flow *flow)
{
	flow->half_open = half_open;
	flow->what = STATE_HALF_OPEN + 1;
	flow->generation = half_open->generation;
	flow->destination = half_open->destination;
	flow->state = STATE_HALF_OPEN;
	flow->initial = half_open->initial;
	flow->next = half_open->initial + 1;
	flow->seen = half_open->created;
	flow->report = half_open->created >> SPAN_SHIFT;
}

#endif
