/*
 * The request meter's table of recently active flows, its clock and its packet parser.
 *
 * There are no locks. A race between CPUs can make a live count wrong by one until the daemon recounts the table, which
 * it does ten times a second (../../../requests/request-meter.ts).
 */
#ifndef DPR_REQUEST_TABLE_H
#define DPR_REQUEST_TABLE_H

#include <linux/udp.h>
#include "requests-layout.h"

/*
 * Maximum readings of the precise clock per jiffy. A reading adds a third to the per-packet cost, so a busy host
 * measures the response time of only some requests.
 */
#define TIMINGS_PER_JIFFY 32

/* The meter's view of a TCP or UDP packet of a service. */
struct segment {
	__u64 who; /* client number, client port and service port, in this order in memory */
	__u32 at; /* offset of the payload */
	__u32 bytes; /* payload length */
	__u32 sequence; /* position in the server's stream: the client's ACK number or the server's sequence number */
	__u8 tcp_flags;
	__u8 is_udp;
	__u8 service;
};

/* Returns the meter, or NULL if it is disabled. */
inline_always struct meter *active_meter(void)
{
	__u32 zero = 0;
	struct meter *m = bpf_map_lookup_elem(&meter, &zero);

	return m && m->is_on ? m : NULL;
}

/*
 * Pulls a TCP packet's headers into the skb's linear area for `read_segment`, because virtio leaves them in paged data.
 * Returns true on success.
 */
inline_always int pull_headers(struct __sk_buff *skb)
{
	__u32 bytes = skb->protocol == bpf_htons(ETH_P_IP) ? FRAME_BYTES : FRAME_BYTES_IPV6;

	return (void *)(long)skb->data + bytes <= (void *)(long)skb->data_end || bpf_skb_pull_data(skb, bytes) == 0;
}

/* Parses a service packet. Returns 0 for other packets, fragments, and packets with IP options or extension headers. */
inline_always int read_segment(const struct __sk_buff *skb, const struct meter *m, int from_client, struct segment *s)
{
	void *network = (void *)(long)skb->data + ETH_HLEN, *end = (void *)(long)skb->data_end;
	const struct tcphdr *tcp;
	__u32 length, header = sizeof(struct udphdr);
	__be16 client_port, service_port;
	__be32 client;
	__u8 protocol;

	if (skb->protocol == bpf_htons(ETH_P_IP)) {
		const struct iphdr *ip = network;
		if ((void *)(ip + 1) + sizeof(struct udphdr) > end || !is_plain(ip) || is_fragment(ip))
			return 0;
		client = from_client ? ip->saddr : ip->daddr;
		protocol = ip->protocol;
		length = bpf_ntohs(ip->tot_len) - sizeof(*ip);
		s->at = ETH_HLEN + sizeof(*ip);
		tcp = (const void *)(ip + 1);
	} else {
		const struct ipv6hdr *ip = network;
		if (skb->protocol != bpf_htons(ETH_P_IPV6) || (void *)(ip + 1) + sizeof(struct udphdr) > end)
			return 0;
		client = ipv6_number(from_client ? &ip->saddr : &ip->daddr);
		protocol = ip->nexthdr;
		length = bpf_ntohs(ip->payload_len);
		s->at = ETH_HLEN + sizeof(*ip);
		tcp = (const void *)(ip + 1);
	}
	s->is_udp = protocol == IPPROTO_UDP;
	client_port = from_client ? tcp->source : tcp->dest;
	service_port = from_client ? tcp->dest : tcp->source;
	s->service = m->ports[s->is_udp][service_port] & (METER_SERVICES - 1);
	if (s->service == 0)
		return 0;
	s->tcp_flags = 0;
	s->sequence = 0;
	if (!s->is_udp) {
		if (protocol != IPPROTO_TCP || (void *)(tcp + 1) > end)
			return 0;
		s->tcp_flags = tcp_flags(tcp);
		s->sequence = bpf_ntohl(from_client ? tcp->ack_seq : tcp->seq);
		header = (((const __u8 *)tcp)[12] >> 4) * 4;
	}
	/* BIG TCP leaves the length field 0. */
	if ((__s32)length <= 0)
		length = skb->len - s->at;
	s->who = client | (__u64)((__u32)service_port << 16 | client_port) << 32;
	s->at += header;
	s->bytes = length > header ? length - header : 0;
	return 1;
}

/*
 * Hashes a flow for the meter's table. Must match the hash in ../../../requests/live-placement.ts. The upper bits
 * select the bucket, and the whole hash is the entry's tag.
 */
inline_always __u32 meter_hash(const struct meter *m, __u64 who, __u32 is_udp)
{
	__u32 hash = ((__u32)who ^ m->seed) * 0xcc9e2d51;

	hash = ((hash ^ hash >> 15) + (__u32)(who >> 32)) * 0x85ebca6b;
	return ((hash ^ hash >> 13) + is_udp) * 0xc2b2ae35 | 1;
}

inline_always struct meter_bucket *meter_bucket_of(struct meter *m, __u32 hash)
{
	return &m->buckets[hash >> (32 - METER_BUCKET_BITS)];
}

/* Hides a value from the verifier, which then checks the following code once instead of once per value. */
inline_always __u32 hide_from_verifier(__u32 value, __u32 hash)
{
	value += hash;
	asm volatile("" : "+r"(value));
	return value - hash;
}

/* Returns the flow's slot in the bucket, or METER_WAYS if it has no entry. */
inline_always __u32 find_metered(const struct meter_bucket *bucket, __u32 hash)
{
	__u32 way = METER_WAYS;

#pragma unroll
	for (int i = 0; i < METER_WAYS; i++)
		if (bucket->tags[i] == hash)
			way = i;
	return hide_from_verifier(way, hash);
}

inline_always int is_counted(__u32 phase)
{
	return phase == PHASE_OPENING || phase == PHASE_WAITING;
}

inline_always void set_phase(struct meter *m, struct metered *flow, enum phase phase)
{
	int change = is_counted(phase) - is_counted(flow->phase);

	flow->phase = phase;
	if (change != 0)
		__sync_fetch_and_add(&m->terms[flow->member & (METER_MEMBERS - 1)].live, change);
}

inline_always void free_metered(struct meter *m, struct meter_bucket *bucket, __u32 way)
{
	set_phase(m, &bucket->flows[way & (METER_WAYS - 1)], PHASE_IDLE);
	bucket->tags[way & (METER_WAYS - 1)] = 0;
}

/* Updates `m->now`. Returns FLOW_TIMED if the time is precise, or 0 if it may be up to a jiffy old. */
inline_always __u8 tick_meter(struct meter *m)
{
	__u32 jiffy = bpf_jiffies64();

	if (m->jiffy != jiffy) {
		m->jiffy = jiffy;
		m->timings = 0;
	}
	if (m->timings >= TIMINGS_PER_JIFFY)
		return 0;
	m->timings++;
	m->now = bpf_ktime_get_ns() >> CLOCK_SHIFT;
	return FLOW_TIMED;
}

/*
 * Creates an entry in the idle phase, replacing the flow's old entry if there is one. In a full bucket, the oldest idle
 * flow or long poll is evicted. If there is none, the oldest connecting flow or large transfer is evicted. A flow that
 * awaits a response is never evicted.
 * @returns the slot, or METER_WAYS if no slot can be freed
 */
__attribute__((noinline)) __u32 add_metered(__u32 hash, __u32 member, __u32 service, __u32 flags)
{
	struct meter *m = active_meter();
	struct meter_bucket *bucket;
	__u32 best = 0, way;

	if (!m)
		return METER_WAYS;
	bucket = meter_bucket_of(m, hash);
	tick_meter(m);
#pragma unroll
	for (int i = 0; i < METER_WAYS; i++) {
		const struct metered *flow = &bucket->flows[i];
		__u32 rank = ((m->now - flow->since) >> 4) + 1;

		if (bucket->tags[i] == hash)
			rank = 3 << 28;
		else if (bucket->tags[i] == 0)
			rank = 2 << 28;
		else if (flow->phase == PHASE_WAITING)
			rank = 0;
		else if (flow->phase != PHASE_OPENING && flow->bytes < LARGE_BYTES)
			rank += 1 << 28;
		rank = hide_from_verifier(rank * METER_WAYS + i, hash);
		best = rank > best ? rank : best;
	}
	if (best < METER_WAYS)
		return METER_WAYS;
	way = best & (METER_WAYS - 1);
	if (bucket->tags[way] != 0)
		free_metered(m, bucket, way);
	bucket->flows[way] = (struct metered){ .since = m->now, .member = member, .service = service, .flags = flags };
	bucket->tags[way] = hash;
	return way;
}

#endif
