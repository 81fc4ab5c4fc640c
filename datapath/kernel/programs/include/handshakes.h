/*
 * Handshake tracking on the entry node. Counts the outcome of new flows per backend node. It also resolves the race
 * between relaying a backend node's reply and moving a retransmitted SYN to another backend node.
 * ../../../rules/handshakes.ts explains the states and applies the same operations to the same memory.
 */
#ifndef DPR_HANDSHAKES_H
#define DPR_HANDSHAKES_H

#include "half-open.h"

/* Handshake counters. Each daemon starts with an empty map. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1 << ROW_BITS);
	__type(key, __u32);
	__type(value, struct handshake_row);
} handshakes SEC(".maps");

/* `initial` is the SYN's sequence number, or 0 for UDP. */
inline_always __u32 handshake_tag(const struct packet *packet, __u32 initial)
{
	return (__u32)(packet->hash >> 32) ^ initial;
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
inline_always struct handshake *find_handshake(struct bucket *bucket, const struct packet *packet, __u32 initial, __u32 *state)
{
	__u32 tag = handshake_tag(packet, initial);

#pragma unroll
	for (int i = 0; i < HANDSHAKE_WAYS; i++) {
		if (bucket->records[i].tag != tag)
			continue;
		*state = *(volatile __u32 *)&bucket->records[i].state;
		if (*state != 0 && handshake_age(*state, packet->now) <= HANDSHAKE_LIFETIME)
			return &bucket->records[opaque(i, packet->hash) & (HANDSHAKE_WAYS - 1)];
	}
	return NULL;
}

inline_always int swap_state(struct handshake *record, __u32 from, __u32 to)
{
	return __sync_val_compare_and_swap(&record->state, from, to) == from;
}

inline_always struct handshake_row *row_at(__u32 index)
{
	index &= (1 << ROW_BITS) - 1;
	return bpf_map_lookup_elem(&handshakes, &index);
}

/* Returns the index of a key's row, which is claimed if necessary, or -1 if there is no space. */
verified_once int claim_row(__u64 key, __u32 first)
{
#pragma unroll
	for (int i = 0; i < ROW_PROBES; i++) {
		struct handshake_row *row = row_at(first + i);
		__u64 found;

		if (!row)
			break;
		found = *(volatile __u64 *)&row->key;
		if (found == 0)
			found = __sync_val_compare_and_swap(&row->key, 0, key);
		if (found == 0 || found == key)
			return first + i;
	}
	return -1;
}

/* Returns the bit of the client's IPv4 address or IPv6 /64. Must match `clientBit` in handshake-counters.ts. */
inline_always __u32 client_bit(const struct packet *packet)
{
	const __be32 *words = packet->addresses[CLIENT].in6_u.u6_addr32;
	__u32 sum = packet->is_ipv6 ? bpf_ntohl(words[0]) + bpf_ntohl(words[1]) : bpf_ntohl(packet->key.client);

	return 1U << sum % ROW_CLIENT_BITS;
}

inline_always enum handshake_clients clients_of(enum handshake_event event)
{
	return event == HANDSHAKES_STARTED ? CLIENTS_STARTED : event == HANDSHAKES_COMPLETED ? CLIENTS_COMPLETED : CLIENTS_FAILED;
}

inline_always void count_handshake(const struct packet *packet, __u32 member, enum handshake_event event)
{
	__u64 key = (__u64)packet->service.address << 32 | (__u32)packet->service.port << ROW_PORT_SHIFT | ROW_USED |
		    (member & HANDSHAKE_MEMBER) | is_udp(packet) * ROW_UDP | (packet->is_ipv6 & 1) * ROW_IPV6;
	int index = ((__u32)key + (__u32)(key >> 32) * 0x85ebca6b) * 0x9e3779b1 >> (32 - ROW_BITS);
	struct handshake_row *row = row_at(index);

	/* The service of a reply may have been removed. */
	if (!row || !packet->has_service)
		return;
	if (row->key != key && ((index = claim_row(key, index)) < 0 || !(row = row_at(index))))
		return;
	if (event <= HANDSHAKES_RETRANSMITTED) {
		struct handshake_sample *sample = &row->samples[event & 1];

		sample->client = bpf_ntohl(packet->key.client);
		sample->vip = bpf_ntohl(packet->key.vip);
		sample->ports = (__u32)bpf_ntohs(packet->key.client_port) << 16 | bpf_ntohs(packet->key.service_port);
	}
	if (event != HANDSHAKES_REPLIED && !(row->clients[clients_of(event)] & client_bit(packet)))
		__sync_fetch_and_or(&row->clients[clients_of(event)], client_bit(packet));
	__sync_fetch_and_add(&row->counts[event], 1);
}

/* Returns the way of the record to replace: a free one, or else the oldest. */
inline_always __u32 way_to_reuse(const struct handshake *bucket, __u32 at)
{
	__u32 oldest = 0;

	if (bucket[HANDSHAKE_WAYS - 1].state == 0)
		return HANDSHAKE_WAYS - 1;
#pragma unroll
	for (int i = 0; i < HANDSHAKE_WAYS; i++) {
		__u32 rank = opaque(eviction_age(bucket[i].state, at) * HANDSHAKE_WAYS + i, at);

		if (rank > oldest)
			oldest = rank;
	}
	return oldest;
}

/*
 * Records that the new flow of a SYN or UDP packet was assigned to a node.
 * @param member the node's index, ORed with HANDSHAKE_HASHED during a flood
 */
inline_always void start_handshake(struct bucket *bucket, const struct packet *packet, __u32 member)
{
	__u32 state, fresh = handshake_time(packet->now) | HANDSHAKE_USED | member;
	struct handshake *record = find_handshake(bucket, packet, packet->sequence, &state);

	if (record && !((state ^ member) & HANDSHAKE_MEMBER))
		return;
	if (record) {
		record->state = fresh | HANDSHAKE_MOVED;
	} else {
		next_stage(bucket);
		record = &bucket->records[opaque(way_to_reuse(bucket->records, packet->now), packet->hash) & (HANDSHAKE_WAYS - 1)];
		*(volatile __u64 *)record = (__u64)fresh << 32 | handshake_tag(packet, packet->sequence);
	}
	next_stage(packet);
	count_handshake(packet, member, HANDSHAKES_STARTED);
}

/* Returns the record of the current SYN, for the functions that only retransmissions reach. */
inline_always struct handshake *record_of_syn(const struct packet *packet, __u32 *state)
{
	struct bucket *bucket = packet ? half_open_bucket(packet->hash) : NULL;

	return bucket ? find_handshake(bucket, packet, packet->sequence, state) : NULL;
}

verified_once int note_repeated_syn(void)
{
	const struct packet *packet = this_packet();
	__u32 state;
	struct handshake *record = record_of_syn(packet, &state);

	if (!record)
		return 0;
	if (handshake_age(state, packet->now) > HANDSHAKE_REPEAT_GAP &&
	    swap_state(record, state, handshake_time(packet->now) | (__u16)state | HANDSHAKE_REPEATED)) {
		count_handshake(packet, state, HANDSHAKES_RETRANSMITTED);
		state |= HANDSHAKE_REPEATED;
	}
	return (state & (HANDSHAKE_REPEATED | HANDSHAKE_REPLIED)) == HANDSHAKE_REPEATED;
}

/* Counts the SYN if it is a retransmission. Returns true if the client has retransmitted and no reply was relayed. */
inline_always int repeat_handshake(const struct bucket *bucket, const struct packet *packet)
{
	__u32 tag = handshake_tag(packet, packet->sequence);

#pragma unroll
	for (int i = 0; i < HANDSHAKE_WAYS; i++)
		if (bucket->records[i].tag == tag)
			return note_repeated_syn();
	return 0;
}

/* Reassigns the current SYN to `member`. Returns 0 without reassigning it if a reply was already relayed to the client. */
verified_once int move_handshake(__u32 member)
{
	const struct packet *packet = this_packet();
	__u32 state;
	struct handshake *record = record_of_syn(packet, &state);

	if (!record || (state & HANDSHAKE_REPLIED) ||
	    !swap_state(record, state, handshake_time(packet->now) | HANDSHAKE_USED | HANDSHAKE_MOVED | member))
		return 0;
	count_handshake(packet, member, HANDSHAKES_STARTED);
	return 1;
}

/* Records the final ACK of a TCP handshake, or the first reply of a UDP flow. */
inline_always void complete_handshake(struct bucket *bucket, const struct packet *packet, __u32 initial)
{
	__u32 state;
	struct handshake *record = find_handshake(bucket, packet, initial, &state);

	if (record && swap_state(record, state, 0))
		count_handshake(packet, state, HANDSHAKES_COMPLETED);
}

/* Records the reply of node `sender` to a half-open TCP flow. Returns true if the reply should be relayed. */
inline_always int answer_handshake(struct bucket *bucket, const struct packet *packet, __u32 initial, __u32 sender)
{
	__u32 state, is_refusal = packet->tcp_flags & RST ? HANDSHAKE_REFUSED : 0, flags = is_refusal;
	struct handshake *record = find_handshake(bucket, packet, initial, &state);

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
		count_handshake(packet, sender, is_refusal ? HANDSHAKES_REFUSED : HANDSHAKES_REPLIED);
	return (flags & HANDSHAKE_REPLIED) != 0;
}

#endif
