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
/* Idle timeout of a local client's connection, which no flow lookup could recover: five days, as in conntrack. */
#define LOCAL_OPEN_SECONDS 402000
/* After this time, a local client's single UDP request is evicted like a closed flow. A resolver sends thousands. */
#define LOCAL_REQUEST_SECONDS 2

inline_always struct delivery *delivery_state(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&delivery, &zero);
}

/* Updates and returns `d->now`. The clock is read at most once per jiffy. */
inline_always __u32 read_clock(struct delivery *d)
{
	__u32 jiffy = bpf_jiffies64();

	if (d->jiffy != jiffy) {
		d->now = bpf_ktime_get_boot_ns() >> SECOND_SHIFT;
		d->jiffy = jiffy;
	}
	return d->now;
}

inline_always __be16 port_of_key(__u64 key)
{
	return key >> 32;
}

inline_always __u64 with_port(__u64 key, __be16 client_port)
{
	return (key & ~(0xffffULL << 32)) | (__u64)client_port << 32;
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

inline_always __u16 protocol_bit(const struct packet *packet)
{
	return is_udp(packet) * NAT_UDP;
}

/* Returns the main entry for a key as the stack sees it, or NULL. */
inline_always struct translation *find_main(const struct delivery *d, __u64 key, __u32 protocol)
{
	struct nat_bucket *bucket = nat_bucket_of(d, key);

	if (!bucket)
		return NULL;
#pragma unroll
	for (int i = 0; i < NAT_WAYS; i++)
		if (bucket->keys[i] == key && (bucket->entries[i].flags & (NAT_UDP | NAT_POINTER)) == protocol)
			return &bucket->entries[opaque(i, key) & (NAT_WAYS - 1)];
	return NULL;
}

/* Returns the main or pointer entry for an on-wire key and destination, or NULL. */
inline_always struct translation *find_on_wire(const struct delivery *d, __u64 key, __u32 protocol, __be32 destination)
{
	struct nat_bucket *bucket = nat_bucket_of(d, key);

	if (!bucket)
		return NULL;
#pragma unroll
	for (int i = 0; i < NAT_WAYS; i++) {
		const struct translation *entry = &bucket->entries[i];

		if (bucket->keys[i] == key && entry->destination == destination && (entry->flags & NAT_UDP) == protocol &&
		    ((entry->flags & NAT_POINTER) || (entry->other_port == port_of_key(key) && entry->other_service == 0)))
			return &bucket->entries[opaque(i, key) & (NAT_WAYS - 1)];
	}
	return NULL;
}

inline_always __u32 way_of(const struct nat_bucket *bucket, const struct translation *entry)
{
	__u64 offset = (long)entry - (long)bucket;

	asm volatile("" : "+r"(offset));
	return (offset - offsetof(struct nat_bucket, entries)) / sizeof(*entry) & (NAT_WAYS - 1);
}

inline_always void free_translation(const struct delivery *d, __u64 key, const struct translation *entry)
{
	struct nat_bucket *bucket = nat_bucket_of(d, key);

	if (bucket)
		bucket->keys[way_of(bucket, entry)] = 0;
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

	if ((entry->flags & (NAT_LOCAL_CLIENT | NAT_OPEN)) == (NAT_LOCAL_CLIENT | NAT_OPEN))
		limit = LOCAL_OPEN_SECONDS;
	return !is_closed(entry) && idle_seconds(d, entry) < limit;
}

#define FREE_RANK 0xffffffff

/* Returns a slot's eviction priority. Higher values are evicted first, and 0 is never evicted. */
inline_always __u32 eviction_rank(const struct delivery *d, __u64 key, const struct translation *entry)
{
	__u32 idle = idle_seconds(d, entry) & 0x0fffffff;

	if (key == 0)
		return FREE_RANK;
	if (!is_live(d, entry) ||
	    ((entry->flags & (NAT_LOCAL_CLIENT | NAT_UDP | NAT_SESSION)) == (NAT_LOCAL_CLIENT | NAT_UDP) && idle >= LOCAL_REQUEST_SECONDS))
		return 3 << 28 | idle;
	/*
	 * Evict a direct flow with its original client port early, because such a flow also works without a NAT entry.
	 */
	if (!(entry->flags & (NAT_ALIAS | NAT_POINTER)) && entry->other_port == port_of_key(key) && entry->other_service == 0)
		return 2 << 28 | idle;
	if (!(entry->flags & NAT_OPEN))
		return 1 << 28 | idle;
	return idle < PROTECTED_SECONDS ? 0 : idle;
}

/* Creates a NAT entry, replacing any existing entry with the same key. Returns 0, or -1 if the bucket is full. */
verified_once int add_translation(__u64 key, __be32 destination, __u32 other_port, __u32 flags, __u32 extra)
{
	const struct delivery *d = delivery_state();
	struct nat_bucket *bucket = d ? nat_bucket_of(d, key) : NULL;
	struct translation *entry;
	__u32 way;

	if (!bucket)
		return -1;
	entry = flags & NAT_POINTER ? find_on_wire(d, key, flags & NAT_UDP, destination) : find_main(d, key, flags & NAT_UDP);
	if (entry) {
		way = way_of(bucket, entry);
	} else {
		/* Holds the rank in the upper bits and the slot index in the low byte. */
		__u64 best = 0;

#pragma unroll
		for (__u32 i = 0; i < NAT_WAYS; i++) {
			__u64 rank = opaque((__u64)eviction_rank(d, bucket->keys[i], &bucket->entries[i]) << 8 | i, key);

			best = rank > best ? rank : best;
			if (best >> 8 == FREE_RANK)
				break;
		}
		if (best >> 8 == 0)
			return -1;
		way = best & (NAT_WAYS - 1);
	}
	entry = &bucket->entries[way];
	*(volatile __u64 *)&bucket->keys[way] = 0;
	*entry = (struct translation){ .destination = destination, .other_port = other_port, .flags = flags, .seen = d->now, .extra = extra };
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
	SOCKET_HALF_OPEN,
};

/* Returns the state of the local socket that would receive the packet with this destination and client port. */
inline_always enum socket_state find_socket(struct __sk_buff *skb, struct packet *packet, const struct in6_addr *destination,
					    __be16 client_port)
{
	struct bpf_sock_tuple *tuple = (void *)packet->scratch;
	__u32 bytes = sizeof(tuple->ipv4);
	struct bpf_sock *socket;
	enum socket_state found;

	if (packet->is_ipv6) {
		*(struct in6_addr *)tuple->ipv6.saddr = packet->addresses[CLIENT];
		*(struct in6_addr *)tuple->ipv6.daddr = *destination;
		tuple->ipv6.sport = client_port;
		tuple->ipv6.dport = packet->target;
		bytes = sizeof(tuple->ipv6);
	} else {
		tuple->ipv4.saddr = packet->key.client;
		tuple->ipv4.daddr = destination->in6_u.u6_addr32[0];
		tuple->ipv4.sport = client_port;
		tuple->ipv4.dport = packet->target;
	}
	if (is_udp(packet)) {
		socket = bpf_sk_lookup_udp(skb, tuple, bytes, BPF_F_CURRENT_NETNS, 0);
		if (!socket)
			return SOCKET_NONE;
		found = socket->state == BPF_TCP_ESTABLISHED ? SOCKET_CONNECTED : SOCKET_LISTENING;
	} else {
		socket = bpf_skc_lookup_tcp(skb, tuple, bytes, BPF_F_CURRENT_NETNS, 0);
		if (!socket)
			return SOCKET_NONE;
		found = socket->state == BPF_TCP_LISTEN	      ? SOCKET_LISTENING :
			socket->state == BPF_TCP_TIME_WAIT    ? SOCKET_TIME_WAIT :
			socket->state == BPF_TCP_NEW_SYN_RECV ? SOCKET_HALF_OPEN :
								SOCKET_CONNECTED;
	}
	bpf_sk_release(socket);
	return found;
}

#endif
