/*
 * Handshake tracking on the entry node. Counts the outcome of new flows per backend node. It also resolves the race
 * between relaying a backend node's reply and moving a retransmitted SYN to another backend node.
 * ../../../rules/handshakes.ts explains the states and applies the same operations to the same memory.
 *
 * The operations are global functions with scalar arguments, so the verifier checks each once instead of once per call
 * path.
 */
#ifndef DPR_HANDSHAKES_H
#define DPR_HANDSHAKES_H

#include "known.h"
#include "services.h"

/*
 * Handshake records and counters. Each daemon starts with an empty map. A flow without a record is not counted and is
 * never moved to another backend node.
 */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct handshakes);
} handshakes SEC(".maps");

inline_always struct handshakes *handshake_tables(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&handshakes, &zero);
}

/* Identifies a handshake: the upper half selects the bucket, the lower half is the record's tag. */
inline_always __u64 handshake_id(__u64 hash, __u32 initial)
{
	return hash >> 32 << 32 | ((__u32)(hash >> 32) ^ initial);
}

inline_always struct handshake *handshake_bucket(__u64 id)
{
	struct handshakes *tables = handshake_tables();

	return tables ? tables->records[id >> (64 - HANDSHAKE_BUCKET_BITS)] : NULL;
}

inline_always __u32 handshake_time(__u32 at)
{
	return at >> HANDSHAKE_UNIT_SHIFT << HANDSHAKE_TIME_SHIFT;
}

/* Time units since the last counted SYN, plus 1 in case the worker's clock is one unit ahead. */
inline_always __u32 handshake_age(__u32 state, __u32 at)
{
	return (__u16)((at >> HANDSHAKE_UNIT_SHIFT) + 1 - (state >> HANDSHAKE_TIME_SHIFT));
}

inline_always __u32 eviction_age(__u32 state, __u32 at)
{
	return state == 0 ? 0x1ffff : handshake_age(state, at) + (state & HANDSHAKE_HASHED) / HANDSHAKE_HASHED * HANDSHAKE_HASHED_AGE;
}

/* Finds a handshake record and stores a snapshot of its state in `*state`. Returns NULL if there is none. */
inline_always struct handshake *find_handshake(struct handshake *bucket, __u64 id, __u32 at, __u32 *state)
{
	if (!bucket)
		return NULL;
#pragma unroll
	for (int i = 0; i < HANDSHAKE_WAYS; i++) {
		if (bucket[i].tag != (__u32)id)
			continue;
		*state = *(volatile __u32 *)&bucket[i].state;
		if (*state != 0 && handshake_age(*state, at) <= HANDSHAKE_LIFETIME)
			return &bucket[opaque(i, id) & (HANDSHAKE_WAYS - 1)];
	}
	return NULL;
}

inline_always int swap_state(struct handshake *record, __u32 from, __u32 to)
{
	return __sync_val_compare_and_swap(&record->state, from, to) == from;
}

inline_always __u64 service_key(const struct flow_key *key)
{
	return key->published | (__u64)key->protocol << 32;
}

/* Returns the row key of a flow's service, or 0 if the service no longer exists. */
inline_always __u64 row_key(__u64 who, __u64 where, __u32 member)
{
	const struct service *service = service_at(where, bpf_ntohs(who >> 48), where >> 32);

	if (!service)
		return 0;
	return (__u64)service->address << 32 | (__u32)service->port << ROW_PORT_SHIFT | ROW_USED |
	       (member & HANDSHAKE_MEMBER) | (where >> 32 == IPPROTO_UDP ? ROW_UDP : 0) |
	       (bpf_ntohl(where) >> 28 == 14 ? ROW_IPV6 : 0);
}

/* Counts a handshake event. `who` and `where` are the packed flow key from `client_key` and `service_key`. */
inline_always int count_handshake(__u64 who, __u64 where, __u32 member, __u32 event)
{
	__u64 key = row_key(who, where, member);
	__u32 first = ((__u32)key + (__u32)(key >> 32) * 0x85ebca6b) * 0x9e3779b1 >> (32 - ROW_BITS);
	struct handshakes *tables = handshake_tables();
	struct handshake_row *row = NULL;

	if (!tables || !key)
		return 0;
#pragma unroll
	for (int i = 0; i < PROBES; i++) {
		struct handshake_row *probed = &tables->rows[(first + i) & ((1 << ROW_BITS) - 1)];
		__u64 found = *(volatile __u64 *)&probed->key;

		if (found == 0)
			found = __sync_val_compare_and_swap(&probed->key, 0, key);
		if (found == 0 || found == key) {
			row = &tables->rows[opaque(first + i, who) & ((1 << ROW_BITS) - 1)];
			break;
		}
	}
	if (!row)
		return 0;
	if (event <= HANDSHAKES_RETRANSMITTED) {
		struct handshake_sample *sample = &row->samples[opaque(event, who) & 1];

		sample->client = bpf_ntohl(who);
		sample->published = bpf_ntohl(where);
		sample->ports = bpf_ntohl(who >> 32);
	}
	__sync_fetch_and_add(&row->counts[event & (ROW_COUNTS - 1)], 1);
	return 0;
}

/* Returns the way of the record to replace: a free one, or else the oldest. */
inline_always __u32 way_to_reuse(const struct handshake *bucket, __u32 at)
{
	__u32 oldest = 0;

	if (bucket[HANDSHAKE_WAYS - 1].state == 0)
		return HANDSHAKE_WAYS - 1;
#pragma unroll
	for (int i = 0; i < HANDSHAKE_WAYS; i++) {
		__u32 rank = eviction_age(bucket[i].state, at) * HANDSHAKE_WAYS + i;

		if (rank > oldest)
			oldest = rank;
	}
	return oldest;
}

/* False if the handshake has no record. Saves the call to `repeat_handshake` for most SYNs. */
inline_always int may_have_record(__u64 id)
{
	const struct handshake *bucket = handshake_bucket(id);

#pragma unroll
	for (int i = 0; bucket && i < HANDSHAKE_WAYS; i++)
		if (bucket[i].tag == (__u32)id)
			return 1;
	return 0;
}

/*
 * Records that a new flow was assigned to a node.
 * @param member the node's index, ORed with HANDSHAKE_HASHED during a flood
 */
verified_once int start_handshake(__u64 who, __u64 where, __u64 id, __u32 member, __u32 at)
{
	struct handshake *bucket = handshake_bucket(id);
	__u32 state, fresh = handshake_time(at) | HANDSHAKE_USED | member;
	struct handshake *record = find_handshake(bucket, id, at, &state);

	if (!bucket || (record && !((state ^ member) & HANDSHAKE_MEMBER)))
		return 0;
	if (record)
		record->state = fresh | HANDSHAKE_MOVED;
	else
		*(volatile __u64 *)&bucket[opaque(way_to_reuse(bucket, at), id) & (HANDSHAKE_WAYS - 1)] =
			(__u64)fresh << 32 | (__u32)id;
	return count_handshake(who, where, member, HANDSHAKES_STARTED);
}

/* Counts the SYN if it is a retransmission. Returns true if the client has retransmitted and no reply was relayed. */
verified_once int repeat_handshake(__u64 who, __u64 where, __u64 id, __u32 at)
{
	__u32 state;
	struct handshake *record = find_handshake(handshake_bucket(id), id, at, &state);

	if (!record)
		return 0;
	if (handshake_age(state, at) > HANDSHAKE_REPEAT_GAP &&
	    swap_state(record, state, handshake_time(at) | (__u16)state | HANDSHAKE_REPEATED)) {
		count_handshake(who, where, state, HANDSHAKES_RETRANSMITTED);
		state |= HANDSHAKE_REPEATED;
	}
	return (state & (HANDSHAKE_REPEATED | HANDSHAKE_REPLIED)) == HANDSHAKE_REPEATED;
}

/*
 * Reassigns the handshake to `member`. Returns 0 without reassigning it if a reply was already relayed to the client.
 */
verified_once int move_handshake(__u64 who, __u64 where, __u64 id, __u32 member, __u32 at)
{
	__u32 state;
	struct handshake *record = find_handshake(handshake_bucket(id), id, at, &state);

	if (!record || (state & HANDSHAKE_REPLIED) ||
	    !swap_state(record, state, handshake_time(at) | HANDSHAKE_USED | HANDSHAKE_MOVED | member))
		return 0;
	count_handshake(who, where, member, HANDSHAKES_STARTED);
	return 1;
}

/* Records the final ACK of a TCP handshake, or the first reply of a UDP flow. */
verified_once int complete_handshake(__u64 who, __u64 where, __u64 id, __u32 at)
{
	__u32 state;
	struct handshake *record = find_handshake(handshake_bucket(id), id, at, &state);

	if (record && swap_state(record, state, 0))
		count_handshake(who, where, state, HANDSHAKES_COMPLETED);
	return 0;
}

/*
 * Records a backend node's reply to a half-open TCP flow.
 * @param sender the backend node's index, ORed with HANDSHAKE_REFUSED for a RST
 * @returns true if the reply should be relayed
 */
verified_once int answer_handshake(__u64 who, __u64 where, __u64 id, __u32 sender, __u32 at)
{
	__u32 state, is_refusal = sender & HANDSHAKE_REFUSED, flags = is_refusal;
	struct handshake *record = find_handshake(handshake_bucket(id), id, at, &state);

	if (!record)
		return 1;
	if ((state ^ sender) & HANDSHAKE_MEMBER)
		return 0;
	if (state & HANDSHAKE_REPLIED)
		return 1;
	if (!is_refusal || (state & (HANDSHAKE_REPEATED | HANDSHAKE_MOVED)))
		flags |= HANDSHAKE_REPLIED;
	if (!swap_state(record, state, state | flags))
		return 0;
	if (!(state & is_refusal))
		count_handshake(who, where, sender, is_refusal ? HANDSHAKES_REFUSED : HANDSHAKES_REPLIED);
	return (flags & HANDSHAKE_REPLIED) != 0;
}

/* Expands to the `who`, `where` and `id` arguments. `initial` is the SYN's sequence number, or 0 for UDP. */
#define HANDSHAKE(key, hash, initial) client_key(key), service_key(key), handshake_id(hash, initial)

#endif
