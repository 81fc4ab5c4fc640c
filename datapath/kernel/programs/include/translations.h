/*
 * The NAT table of transparent delivery. It records which flow owns each (client address, client port, service) tuple
 * on the node IP. Direct flows have entries too, so that redirected and direct flows never collide.
 *
 * The table uses no locks, and no atomic instructions because Linux 5.10 lacks them. If two CPUs take the same slot
 * simultaneously, the first packet of one flow gets a wrong reply. The client's retransmission then creates a new
 * entry.
 */
#ifndef DPR_TRANSLATIONS_H
#define DPR_TRANSLATIONS_H

#include "delivery-layout.h"
#include "rewrite.h"

/*
 * Minimum idle time before the entry of an open connection can be evicted from a full bucket. The daemon refreshes the
 * entries of connections that still have a socket.
 */
#define PROTECTED_SECONDS 600
/* Number of alternative client ports to try when a flow's original port is taken. */
#define PORT_TRIES 6
#define PORT_MIN 1024

inline_always struct delivery *delivery_state(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&delivery, &zero);
}

inline_always __u32 read_clock(struct delivery *d)
{
	__u32 now = bpf_ktime_get_boot_ns() >> SECOND_SHIFT;

	if (d->now != now)
		d->now = now;
	return now;
}

inline_always __u64 nat_key(__be32 client, __be16 client_port, __be16 service_port)
{
	return client | (__u64)((__u32)service_port << 16 | client_port) << 32;
}

inline_always __be16 port_of_key(__u64 key)
{
	return key >> 32;
}

inline_always __u64 with_port(__u64 key, __be16 client_port)
{
	return nat_key(key, client_port, key >> 48);
}

/* Must match the hash in ../../../delivery/translation-table.ts. */
inline_always __u32 nat_hash(const struct delivery *d, __u64 key)
{
	__u32 hash = ((__u32)key ^ d->seed) * 0xcc9e2d51;

	hash = ((hash ^ hash >> 15) + (__u32)(key >> 32)) * 0x85ebca6b;
	return ((hash ^ hash >> 13) + d->seed) * 0xc2b2ae35;
}

inline_always struct nat_bucket *nat_bucket_of(const struct delivery *d, __u64 key)
{
	__u32 index = nat_hash(d, key) >> (d->bucket_shift & 31);

	return bpf_map_lookup_elem(&translations, &index);
}

inline_always __u16 protocol_bit(const struct headers *h)
{
	return h->protocol == IPPROTO_UDP ? NAT_UDP : 0;
}

/*
 * The lookups below are global functions that return a slot index instead of a pointer. The verifier then checks each
 * of them once, instead of checking all later code once per slot.
 */

/* Returns the slot of the main entry for a key as the stack sees it, or -1. */
__attribute__((noinline)) int find_main_way(__u64 key, __u32 protocol)
{
	const struct delivery *d = delivery_state();
	const struct nat_bucket *bucket = d ? nat_bucket_of(d, key) : NULL;

	for (int i = 0; bucket && i < NAT_WAYS; i++)
		if (bucket->keys[i] == key && (bucket->entries[i].flags & (NAT_UDP | NAT_POINTER)) == protocol)
			return i;
	return -1;
}

/* Returns the slot of the main or pointer entry for an on-wire key and destination, or -1. */
__attribute__((noinline)) int find_wire_way(__u64 key, __u32 protocol, __be32 destination)
{
	const struct delivery *d = delivery_state();
	const struct nat_bucket *bucket = d ? nat_bucket_of(d, key) : NULL;

	for (int i = 0; bucket && i < NAT_WAYS; i++) {
		const struct translation *entry = &bucket->entries[i];
		if (bucket->keys[i] == key && entry->destination == destination && (entry->flags & NAT_UDP) == protocol &&
		    ((entry->flags & NAT_POINTER) || entry->other_port == port_of_key(key)))
			return i;
	}
	return -1;
}

inline_always struct translation *entry_at(const struct delivery *d, __u64 key, int way)
{
	struct nat_bucket *bucket = way < 0 ? NULL : nat_bucket_of(d, key);

	if (!bucket)
		return NULL;
	/* Keeps the compiler from doing pointer arithmetic before the NULL check, which the verifier rejects. */
	asm volatile("" : "+r"(bucket));
	return &bucket->entries[way & (NAT_WAYS - 1)];
}

inline_always void free_way(const struct delivery *d, __u64 key, int way)
{
	struct nat_bucket *bucket = way < 0 ? NULL : nat_bucket_of(d, key);

	if (bucket)
		bucket->keys[way & (NAT_WAYS - 1)] = 0;
}

inline_always struct translation *find_main(const struct delivery *d, __u64 key, __u16 protocol)
{
	return entry_at(d, key, find_main_way(key, protocol));
}

inline_always __u32 idle_seconds(const struct delivery *d, const struct translation *entry)
{
	__s32 idle = d->now - entry->seen;

	return idle < 0 ? 0 : idle;
}

inline_always int is_closed(const struct translation *entry)
{
	return (entry->flags & NAT_CLOSED) == NAT_CLOSED;
}

inline_always int is_live(const struct delivery *d, const struct translation *entry)
{
	__u32 limit = entry->flags & NAT_UDP ? UDP_SECONDS : entry->flags & NAT_OPEN ? OPEN_SECONDS : HALF_OPEN_SECONDS;

	return !is_closed(entry) && idle_seconds(d, entry) < limit;
}

/* Returns a slot's eviction priority. Higher values are evicted first, and 0 is never evicted. */
__attribute__((noinline)) __u32 eviction_rank(__u64 key, __u32 way)
{
	const struct delivery *d = delivery_state();
	const struct nat_bucket *bucket = d ? nat_bucket_of(d, key) : NULL;
	const struct translation *entry;
	__u32 idle;

	if (!bucket)
		return 0;
	if (bucket->keys[way & (NAT_WAYS - 1)] == 0)
		return 0xffffffff;
	entry = &bucket->entries[way & (NAT_WAYS - 1)];
	idle = idle_seconds(d, entry) & 0x0fffffff;
	if (!is_live(d, entry))
		return 3 << 28 | idle;
	/*
	 * Evict a direct flow with its original client port early, because such a flow also works without a NAT entry.
	 */
	if (!(entry->flags & (NAT_ALIAS | NAT_POINTER)) && entry->other_port == port_of_key(bucket->keys[way & (NAT_WAYS - 1)]))
		return 2 << 28 | idle;
	if (!(entry->flags & NAT_OPEN))
		return 1 << 28 | idle;
	return idle < PROTECTED_SECONDS ? 0 : idle;
}

/* Creates a NAT entry, replacing any existing entry with the same key. Returns 0, or -1 if the bucket is full. */
__attribute__((noinline)) int add_translation(__u64 key, __be32 destination, __u32 other_port, __u32 flags)
{
	const struct delivery *d = delivery_state();
	struct nat_bucket *bucket = d ? nat_bucket_of(d, key) : NULL;
	int way = flags & NAT_POINTER ? find_wire_way(key, flags & NAT_UDP, destination) : find_main_way(key, flags & NAT_UDP);
	struct translation *entry;

	if (!bucket)
		return -1;
	if (way < 0) {
		/* Holds the rank in the upper bits and the slot index in the low byte. */
		__u64 best = 0;
		for (__u32 i = 0; i < NAT_WAYS && best >> 8 != 0xffffffff; i++) {
			__u64 rank = (__u64)eviction_rank(key, i) << 8 | i;
			best = rank > best ? rank : best;
		}
		if (best >> 8 == 0)
			return -1;
		way = best & 0xff;
	}
	way &= NAT_WAYS - 1;
	entry = &bucket->entries[way];
	*(volatile __u64 *)&bucket->keys[way] = 0;
	*entry = (struct translation){ .destination = destination, .other_port = other_port, .flags = flags, .seen = d->now };
	asm volatile("" ::: "memory");
	*(volatile __u64 *)&bucket->keys[way] = key;
	return 0;
}

/* Updates an entry's timestamp and close flags. `fin` is the FIN flag for the packet's direction. */
inline_always void note_packet(const struct delivery *d, struct translation *entry, __u8 tcp_flags, __u16 fin)
{
	if (entry->seen != d->now)
		entry->seen = d->now;
	if (tcp_flags & (FIN | RST))
		entry->flags |= tcp_flags & RST ? NAT_CLOSED : fin;
}

enum socket_state {
	SOCKET_NONE,
	SOCKET_LISTENING,
	SOCKET_TIME_WAIT,
	SOCKET_CONNECTED,
};

/* Returns the state of the local socket that would receive the packet with this destination and client port. */
static __attribute__((noinline)) enum socket_state find_socket(struct __sk_buff *skb, const struct headers *h,
							 const struct in6_addr *destination, __be16 client_port)
{
	struct bpf_sock_tuple tuple = {};
	struct bpf_sock *socket;
	enum socket_state found;

	if (h->is_ipv6) {
		__builtin_memcpy(tuple.ipv6.saddr, &h->addresses[SOURCE], sizeof(tuple.ipv6.saddr));
		__builtin_memcpy(tuple.ipv6.daddr, destination, sizeof(tuple.ipv6.daddr));
		tuple.ipv6.sport = client_port;
		tuple.ipv6.dport = h->ports[DESTINATION];
	} else {
		tuple.ipv4.saddr = h->numbers[SOURCE];
		tuple.ipv4.daddr = destination->in6_u.u6_addr32[0];
		tuple.ipv4.sport = client_port;
		tuple.ipv4.dport = h->ports[DESTINATION];
	}
	if (h->protocol == IPPROTO_UDP) {
		socket = bpf_sk_lookup_udp(skb, &tuple, h->is_ipv6 ? sizeof(tuple.ipv6) : sizeof(tuple.ipv4), BPF_F_CURRENT_NETNS, 0);
		if (!socket)
			return SOCKET_NONE;
		found = socket->state == BPF_TCP_ESTABLISHED ? SOCKET_CONNECTED : SOCKET_LISTENING;
	} else {
		socket = bpf_skc_lookup_tcp(skb, &tuple, h->is_ipv6 ? sizeof(tuple.ipv6) : sizeof(tuple.ipv4), BPF_F_CURRENT_NETNS, 0);
		if (!socket)
			return SOCKET_NONE;
		found = socket->state == BPF_TCP_LISTEN	   ? SOCKET_LISTENING :
			socket->state == BPF_TCP_TIME_WAIT ? SOCKET_TIME_WAIT :
							     SOCKET_CONNECTED;
	}
	bpf_sk_release(socket);
	return found;
}

#endif
