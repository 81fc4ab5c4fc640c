/* Lookups in the active snapshot, and the keyed hash that makes all nodes select the same slot for a flow. */
#ifndef DPR_CONFIG_H
#define DPR_CONFIG_H

#include "maps.h"
#include "sorted-lists.h"

/* Returns the snapshot that applies to a packet. All stages use the same one, even if the worker publishes another. */
inline_always const struct config *config_of(const struct packet *packet)
{
	return &shared.images[packet->image & 1];
}

inline_always const struct config *select_config(struct packet *packet)
{
	packet->image = shared.current;
	return config_of(packet);
}

inline_always const struct member *member_at(const struct config *config, __u32 index)
{
	return &config->members[index & (MEMBERS - 1)];
}

inline_always const struct address *find_address(const struct config *config, __be32 address)
{
	__u32 first = (address * 0x9e3779b1) >> (32 - ADDRESS_BITS);
	const struct address *found = &config->addresses[first];

#pragma nounroll
	for (__u32 i = 1; __builtin_expect(found->address != address, 0); i++) {
		if (__builtin_expect(found->address == 0, 1) || i == PROBES)
			return NULL;
		found = &config->addresses[(first + i) & (ADDRESSES - 1)];
	}
	return found;
}

/* Converts a port in network byte order to an array index. */
inline_always __u32 port_index(__be16 port)
{
	__u32 index = bpf_ntohs(port);

	/*
	 * Up to Linux 6.12 the verifier loses the bounds after a byte swap. The barrier keeps the compiler from
	 * removing the mask.
	 */
	asm volatile("" : "+r"(index));
	return index & 0xffff;
}

/* The barrier keeps the mask after a range check, whose result Linux 6.1 loses if the number is on the stack. */
inline_always __u32 table_index(__u32 number)
{
	asm volatile("" : "+r"(number));
	return number & (TABLES - 1);
}

inline_always __u32 table_number(const struct packet *packet)
{
	return packet->is_ipv6 ? packet->service.ipv6_table : packet->service.table;
}

inline_always const struct table *table_of(const struct config *config, const struct packet *packet)
{
	return &config->tables[table_index(table_number(packet))];
}

enum cursor {
	RING_CURSOR,
	FIXED_CURSOR,
};

/* Returns the position of the next slot in one of the placement table's lists. */
inline_always __u32 *cursor_of(const struct packet *packet, enum cursor which)
{
	return &shared.cursors[2 * table_index(table_number(packet)) + which];
}

/* Node-IP mode: true if a client has sent the packet to this node's IP. */
inline_always int is_to_node_ip(const struct packet *packet)
{
	return packet->address_flags & ADDRESS_HAS_ALIAS;
}

/* True if the replies of redirected flows are relayed through this node. */
inline_always int is_relayed(const struct packet *packet)
{
	return packet->address_flags & (ADDRESS_HAS_ALIAS | ADDRESS_FLOATING_IP);
}

inline_always int is_remote(const struct table *table)
{
	return table->options & OPTION_IS_REMOTE;
}

/* Selection result: punt the packet, so that the worker chooses the backend node. */
#define UNPLACED 0xfffe

inline_always __u64 mac_of(const __u8 *bytes)
{
	const __u16 *part = (const __u16 *)bytes;

	return part[0] | (__u64)part[1] << 16 | (__u64)part[2] << 32;
}

/* True if the MAC belongs to a peer. With OWN_MAC set in `mac`, true if it belongs to this node. */
inline_always int is_sender(const struct config *config, __u64 mac)
{
	__u32 slot = ((__u32)(mac >> 16) * 0x9e3779b1) >> 20;

#pragma unroll
	for (int i = 0; i < PROBES; i++) {
		__u64 found = config->senders[(slot + i) & (SENDERS - 1)];
		if (found == mac)
			return 1;
		if (found == 0)
			return 0;
	}
	return 0;
}

#define ROTATE(x, bits) (((x) << (bits)) | ((x) >> (64 - (bits))))
#define SIP_ROUND(a, b, c, d) \
	do { \
		a += b; b = ROTATE(b, 13); b ^= a; a = ROTATE(a, 32); \
		c += d; d = ROTATE(d, 16); d ^= c; \
		a += d; d = ROTATE(d, 21); d ^= a; \
		c += b; b = ROTATE(b, 17); b ^= c; c = ROTATE(c, 32); \
	} while (0)

/* SipHash-2-4 of up to seven words. Must match siphash.ts. */
inline_always __u64 sip_hash_words(const __u64 *key, const __u64 *words, __u64 count)
{
	__u64 a = key[0] ^ 0x736f6d6570736575ULL;
	__u64 b = key[1] ^ 0x646f72616e646f6dULL;
	__u64 c = key[0] ^ 0x6c7967656e657261ULL;
	__u64 d = key[1] ^ 0x7465646279746573ULL;

	/* clang unrolls before it inlines, so the bound must be a constant. Linux 6.1 rejects the loop. */
#pragma unroll
	for (__u64 i = 0; i < 8; i++) {
		__u64 word = i < count ? words[i] : 8 * count << 56;

		if (i > count)
			continue;
		d ^= word;
		SIP_ROUND(a, b, c, d);
		SIP_ROUND(a, b, c, d);
		a ^= word;
	}
	c ^= 0xff;
	SIP_ROUND(a, b, c, d);
	SIP_ROUND(a, b, c, d);
	SIP_ROUND(a, b, c, d);
	SIP_ROUND(a, b, c, d);
	return a ^ b ^ c ^ d;
}

/* Returns the low 32 bits of the hash of 16 bytes. */
verified_once __u32 sip_hash(__u64 low, __u64 high)
{
	__u64 words[] = { low, high };

	return sip_hash_words(shared.key, words, 2);
}

/* Returns the node in slot `number` modulo the length of a list, which must not be empty. */
inline_always __u32 slot_at(const struct list *slots, __u32 number)
{
	__u32 index = number % slots->count;
	const union cell *cell = cell_at(slots->at + index / CELL_SLOTS);

	return cell ? cell->slots[index & (CELL_SLOTS - 1)] : UNPLACED;
}

/* Stateless selection: returns the node in the ring slot that the client's address and port hash to. */
inline_always __u32 client_slot(const struct table *table, const struct flow_key *key)
{
	__u64 words = bpf_ntohl(key->client) | (__u64)bpf_ntohs(key->client_port) << 32;

	return slot_at(&table->ring, sip_hash(words, 0));
}

inline_always __u32 maglev_hash(const struct flow_key *key)
{
	__u64 addresses = bpf_ntohl(key->client) | (__u64)bpf_ntohl(key->vip) << 32;
	__u32 ports = (__u32)bpf_ntohs(key->client_port) << 16 | bpf_ntohs(key->service_port);

	return sip_hash(addresses, ports | (__u64)key->protocol << 32);
}

/* Hashes the client's address, or its /64. Must match affinity-hash.ts. */
inline_always __u32 affinity_hash(const struct packet *packet)
{
	const __be32 *words = packet->addresses[CLIENT].in6_u.u6_addr32;
	__u32 first = bpf_ntohl(packet->is_ipv6 ? words[0] : packet->key.client);
	__u32 second = packet->is_ipv6 ? bpf_ntohl(words[1]) : 0;

	return mix(mix(first ^ shared.affinity_seeds[0]) + (second ^ shared.affinity_seeds[1]));
}

#endif
