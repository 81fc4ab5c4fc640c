/* Access to the map of half-open flows. See `struct opening` in layout.h. */
#ifndef DPR_OPENINGS_H
#define DPR_OPENINGS_H

#include <stddef.h>
#include "maps.h"

/* Dietzfelbinger's multiply-shift hash. Without the secret multipliers, an attacker cannot craft collisions. */
inline_always __u64 opening_hash(const struct flow_key *key)
{
	__u32 ports = (__u32)key->client_port << 16 | key->published_port;

	__u64 hash = key->client * shared.factors[0] + key->published * shared.factors[1] + ports * shared.factors[2];

	return key->protocol == IPPROTO_UDP ? ~hash : hash;
}

inline_always struct bucket *opening_bucket(__u64 hash)
{
	__u32 number = (hash >> 32) & (shared.buckets - 1);

	return bpf_map_lookup_elem(&openings, &number);
}

/* Tolerance for half-open flows with a future timestamp, which a clock correction can cause: 1 s. */
#define OPENING_AHEAD 953

/* Returns the entry's age plus OPENING_AHEAD. It is unsigned because a stale entry may be a month old. */
inline_always __u32 age_of(const struct opening *opening, __u32 at)
{
	return at + OPENING_AHEAD - opening->created;
}

inline_always struct opening *find_opening(struct bucket *bucket, __u64 hash, __u32 at)
{
#pragma unroll
	for (int i = 0; i < BUCKET_OPENINGS; i++) {
		struct opening *opening = &bucket->openings[i];
		if (opening->hash == hash && age_of(opening, at) < OPENING_TICKS + OPENING_AHEAD)
			return &bucket->openings[opaque(i, hash) & (BUCKET_OPENINGS - 1)];
	}
	return NULL;
}

/* Tests the flow's presence bit. It uses the top bits of the hash, because only those depend on the whole key. */
inline_always int may_be_known(const struct bucket *bucket, __u64 hash)
{
	return bucket->present[hash >> 63] >> (hash >> 57 & 63) & 1;
}

inline_always void note_known(struct bucket *bucket, __u64 hash)
{
	__sync_fetch_and_or(&bucket->present[hash >> 63], 1ULL << (hash >> 57 & 63));
}

/* Stores a half-open flow in a free slot, or evicts the older entry. */
inline_always void put_opening(struct bucket *bucket, __u64 hash, const struct flow *flow)
{
	struct opening *opening = &bucket->openings[0], *other = &bucket->openings[1];

	if (opening->hash != 0 && (other->hash == 0 || age_of(other, flow->seen) > age_of(opening, flow->seen)))
		opening = other;
	opening->hash = hash;
	opening->generation = flow->generation;
	opening->initial = flow->initial;
	opening->created = flow->seen;
	opening->destination = flow->destination;
}

inline_always void read_opening(struct opening *opening, struct flow *flow)
{
	flow->opening = opening;
	flow->what = STATE_OPENING + 1;
	flow->generation = opening->generation;
	flow->destination = opening->destination;
	flow->state = STATE_OPENING;
	flow->initial = opening->initial;
	flow->next = opening->initial + 1;
	flow->seen = opening->created;
	flow->report = opening->created >> SPAN_SHIFT;
}

#endif
