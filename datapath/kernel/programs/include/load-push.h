/*
 * Load push (docs/design/load-push.md): sends this node's counts of a service to its peers when they change, and stores
 * theirs. ../../../requests/push-table.ts configures it.
 *
 * eBPF cannot allocate a packet, so `dpr_egress` clones a server's packet into its own hook:
 *
 *   server's packet ─▶ meter ─▶ push_changes ──────────────────────────────────▶ continues unchanged
 *                                    └─ clone ─▶ dpr_egress ─▶ push_from_clone ─▶ one push per peer
 */
#ifndef DPR_LOAD_PUSH_H
#define DPR_LOAD_PUSH_H

#include "request-table.h"
#include "tunnel.h"

#define PROTOCOL_PROBE 253
/* The magic number and version of a path probe, and a flag that the path prober rejects (path-probe.ts). */
#define PUSH_TYPE 0x64500140
/* Rate limit per service: one push per 5 ticks (190 a second), in bursts of 64. */
#define PUSH_INTERVAL 5
#define PUSH_BURST 64
/* Limit on a push's delay plus that of the receiver's latest push to the sender. */
#define PUSH_AGE_MAX_NS 250000000ULL

/* Follows an IPv4 header from node IP to node IP. All fields but `type` are little-endian. */
struct push {
	__be32 type;
	__u32 service; /* 0 in a clock message, which has no counts */
	__u32 live;
	__u32 open;
	__u64 opened; /* all connections so far, modulo 2^32 */
	__u64 sent; /* the sender's CLOCK_MONOTONIC in ns, which orders its pushes */
	__u64 echo; /* the receiver's clock at that time, as far as the sender knows; 0 if unknown */
	__u64 tag; /* SipHash-2-4 of the fields above, the sender's nonce and the receiver's nonce */
};

_Static_assert(sizeof(struct push) <= sizeof(((struct packet *)0)->scratch), "a received push is copied to `scratch`");

/* One frame serves all peers, so a push with fewer outer headers is padded. */
#define PUSH_FRAME_BYTES (OUTER_END + sizeof(struct udphdr) + sizeof(struct iphdr) + sizeof(struct push))
/* More than the offset of any TCP or UDP header that the meter follows. */
#define PUSH_PULLED_BYTES 128

inline_always __u64 push_tag(const __u64 *key, const struct push *push, __u64 sender, __u64 receiver)
{
	__u64 words[] = { push->type | (__u64)push->service << 32, push->live | (__u64)push->open << 32, push->opened,
			  push->sent, push->echo, sender, receiver };

	return sip_hash_words(key, words, 7);
}

inline_always struct push_set *push_set_at(struct meter *m, __u32 set)
{
	return &m->push.sets[set & (SCORE_SETS - 1)];
}

inline_always const struct terms *push_terms_at(const struct meter *m, __u32 set, __u32 member)
{
	return &m->terms[opaque(set * METER_MEMBERS + member, member) & (METER_TERMS - 1)];
}

inline_always __u32 pushed_count(__s32 count)
{
	return count < 0 ? 0 : count > PUSH_COUNT_MAX ? PUSH_COUNT_MAX : count;
}

inline_always __u32 push_lock_of(__u32 cpu)
{
	return (cpu + 1) * SCORE_SETS;
}

/* Writes an IPv4 header for the rest of the frame. */
inline_always long store_push_header(struct __sk_buff *skb, __u32 at, __u8 protocol, __be32 source, __be32 destination)
{
	struct iphdr ip = {};

	ip.version = 4;
	ip.ihl = 5;
	ip.frag_off = bpf_htons(DONT_FRAGMENT);
	ip.ttl = 64;
	ip.saddr = source;
	ip.daddr = destination;
	ip.protocol = protocol;
	ip.tot_len = bpf_htons(PUSH_FRAME_BYTES - at);
	/* `header_sum` reads the fields through another type. */
	asm volatile("" : : "r"(&ip) : "memory");
	ip.check = ~header_sum(&ip);
	return bpf_skb_store_bytes(skb, at, &ip, sizeof(ip), 0);
}

/* Overwrites the whole frame with the headers for a peer and zeros. Returns the offset of the push, or 0. */
verified_once __u32 address_push(struct __sk_buff *skb, __u32 image, __u32 index)
{
	const struct config *config = &shared.images[image & 1];
	const struct member *member = member_at(config, index);
	__be32 source = member_at(config, config->self)->address;
	__u16 frame[PUSH_FRAME_BYTES / 2] __attribute__((aligned(8))) = {};
	__u32 at = ETH_HLEN;

	/* A clone cannot be sent through the neighbor subsystem. A VPN interface needs no next hop. */
	if (member->mode == MODE_NONE || (!knows_next_hop(member) && *(const __be16 *)member->own_mac != bpf_htons(VPN_MAC_PREFIX)))
		return 0;
	write_macs((void *)frame, member);
	frame[ETH_ALEN] = bpf_htons(ETH_P_IP);
	if (member->mode == MODE_IPIP)
		at = OUTER_END;
	if (member->mode == MODE_IPIP && member->port) {
		at += sizeof(struct udphdr);
		write_udp((void *)frame + OUTER_END, 0, member->port, PUSH_FRAME_BYTES - at);
	}
	/* The flag completes `blank_clone`. */
	if (bpf_skb_store_bytes(skb, 0, frame, sizeof(frame), BPF_F_RECOMPUTE_CSUM | BPF_F_INVALIDATE_HASH) != 0 ||
	    (at != ETH_HLEN && store_push_header(skb, ETH_HLEN, member->port ? IPPROTO_UDP : IPPROTO_IPIP, source, member->address) != 0) ||
	    store_push_header(skb, at, PROTOCOL_PROBE, source, member->address) != 0)
		return 0;
	return at + sizeof(struct iphdr);
}

/* Completes and sends a frame from `address_push`. */
verified_once int send_push(struct __sk_buff *skb, __u32 set, __u32 number, __u32 at, __u32 ifindex)
{
	struct meter *m = active_meter();
	struct push_peer *peer;
	struct push push;

	if (!m)
		return 0;
	peer = &m->push.peers[number & (PUSH_NODES - 1)];
	push.type = bpf_htonl(PUSH_TYPE);
	push.service = push_set_at(m, set)->key;
	push.live = push_set_at(m, set)->live;
	push.open = push_set_at(m, set)->open;
	push.opened = push_set_at(m, set)->opened;
	push.sent = bpf_ktime_get_ns();
	push.echo = peer->clock != 0 ? push.sent + peer->offset : 0;
	push.tag = push_tag(m->push.keys[0], &push, m->push.nonce, peer->nonce);
	if (bpf_skb_store_bytes(skb, at, &push, sizeof(push), 0) != 0 || bpf_clone_redirect(skb, ifindex, 0) != 0)
		return 0;
	peer->needs_clock = 0;
	m->push.sent++;
	return 0;
}

/* Sends the counts of a score set to one peer. Set 0 sends a clock message, if the peer needs one. */
verified_once int push_to_peer(struct __sk_buff *skb, __u32 set, __u32 number)
{
	const struct meter *m = active_meter();
	const struct push_peer *peer;
	__u32 image, ifindex, at;

	if (!m)
		return 0;
	peer = &m->push.peers[number & (PUSH_NODES - 1)];
	if (peer->nonce == 0 || (set == 0 ? !peer->needs_clock : peer->clock == 0))
		return 0;
	image = shared.current & 1;
	ifindex = member_at(&shared.images[image], peer->member)->ifindex;
	/* Two calls in a row need less stack than nested ones. */
	at = address_push(skb, image, peer->member);
	return at != 0 && send_push(skb, set, number, at, ifindex);
}

/* Sends the current counts to all peers. The caller holds the lock, and `skb` is an IPv4 frame of the right size. */
inline_always void push_to_peers(struct __sk_buff *skb, struct meter *m, __u32 set)
{
	const struct terms *own = push_terms_at(m, set, m->self);
	struct push_set *state = push_set_at(m, set);

	if (set != 0) {
		state->opened = m->services[state->service & (METER_SERVICES - 1)].opened;
		state->live = pushed_count(own->live);
		state->open = pushed_count(own->open + state->open_base);
	}
	skb->mark = JUDGED_MARK;
	skb->priority = 0;
	skb->tc_index = 0;
#pragma unroll
	for (int number = 1; number < PUSH_NODES; number++)
		push_to_peer(skb, set, number);
}

/* Takes the lock and a token of the rate limit. Returns false if no push may be sent now. */
inline_always int begin_push(struct meter *m, __u32 set)
{
	struct push_set *state = push_set_at(m, set);
	struct per_cpu *per_cpu = this_cpu();
	__u32 at, debt;

	if (!per_cpu || m->is_flooded)
		return 0;
	at = now(per_cpu);
	debt = state->refilled - at;
	/* The time has passed. The margin is for a CPU whose clock lags. */
	if (debt > 2 * PUSH_BURST * PUSH_INTERVAL)
		debt = 0;
	if (debt >= PUSH_BURST * PUSH_INTERVAL || is_lease_expired(at) ||
	    __sync_val_compare_and_swap(&m->push.lock, 0, push_lock_of(bpf_get_smp_processor_id())) != 0)
		return 0;
	state->refilled = at + debt + PUSH_INTERVAL;
	return 1;
}

inline_always void end_push(struct meter *m)
{
	__sync_lock_test_and_set(&m->push.lock, 0);
}

/*
 * Turns a clone into an IPv4 frame of a push's size, without offloads. A new length ends GSO. No helper cancels checksum
 * offload, but the kernel does once the start of the checksummed bytes has been pulled off the packet; older kernels at
 * the next store with BPF_F_RECOMPUTE_CSUM.
 */
inline_always int blank_clone(struct __sk_buff *skb)
{
	int is_ipv6 = skb->protocol == bpf_htons(ETH_P_IPV6);
	__u32 longer = is_ipv6 ? sizeof(struct ipv6hdr) - sizeof(struct iphdr) : 0;

	return bpf_skb_change_tail(skb, PUSH_FRAME_BYTES + PUSH_PULLED_BYTES + longer, 0) == 0 &&
	       (!is_ipv6 || bpf_skb_change_proto(skb, bpf_htons(ETH_P_IP), 0) == 0) &&
	       bpf_skb_adjust_room(skb, -PUSH_PULLED_BYTES, BPF_ADJ_ROOM_MAC, 0) == 0 && skb->len == PUSH_FRAME_BYTES;
}

/* If the packet is the clone that this CPU has just made, sends the pushes and returns true. */
verified_once int push_from_clone(struct __sk_buff *skb)
{
	struct meter *m = active_meter();
	__u32 lock = push_lock_of(bpf_get_smp_processor_id()), set;

	if (!m || (set = m->push.lock - lock) == 0 || set >= SCORE_SETS)
		return 0;
	m->push.lock = lock;
	if (blank_clone(skb))
		push_to_peers(skb, m, set);
	return 1;
}

/* True if the packet was a clone, which must be dropped. A clone that is missed is only a duplicate to the client. */
inline_always int consume_clone(struct __sk_buff *skb, const struct packet *packet)
{
	const struct meter *m = packet->has_service ? active_meter() : NULL;

	return m && __builtin_expect(m->push.lock != 0, 0) && push_from_clone(skb);
}

verified_once int clone_for_push(struct __sk_buff *skb, __u32 set)
{
	struct packet *packet = this_packet(), saved;
	struct meter *m = active_meter();

	if (!m || !packet || !begin_push(m, set))
		return 0;
	push_set_at(m, set)->service = metered_service(m, packet);
	/* The clone and the pushes pass tc hooks during the call, and their programs use the same context. */
	saved = *packet;
	m->push.lock += set;
	bpf_clone_redirect(skb, skb->ifindex, 0);
	*packet = saved;
	end_push(m);
	return 0;
}

inline_always int differs_by_over(__u32 a, __u32 b, __u32 slack)
{
	return a - b + slack > 2 * slack;
}

inline_always int is_at_rest(const struct push_set *state, __u32 open)
{
	return open - state->open_rest <= state->open_slack;
}

/* Pushes the counts of an outgoing packet's service if they have changed enough. */
inline_always void push_changes(struct __sk_buff *skb, const struct packet *packet)
{
	struct meter *m = packet->has_service && packet->oddity == USUAL ? active_meter() : NULL;
	const struct push_set *state;
	const struct terms *own;
	__u32 set, live, open;

	if (!m)
		return;
	set = score_set_of(m, packet);
	state = push_set_at(m, set);
	if (!state->is_sending)
		return;
	own = push_terms_at(m, set, m->self);
	live = pushed_count(own->live);
	open = pushed_count(own->open + state->open_base);
	/* Peers must not take an idle node for a busy one, however small the difference. */
	if (differs_by_over(live, state->live, live == 0 && state->live_slack < PUSH_COUNT_MAX ? 0 : state->live_slack) ||
	    (open != state->open && !(is_at_rest(state, open) && is_at_rest(state, state->open))))
		clone_for_push(skb, set);
}

/* Sends a push on the daemon's request. The frame's first byte is the score set. */
inline_always void push_on_request(struct __sk_buff *skb)
{
	struct meter *m = active_meter();
	__u8 set = 0;

	if (!m || bpf_skb_load_bytes(skb, 0, &set, 1) != 0 || bpf_skb_change_tail(skb, PUSH_FRAME_BYTES, 0) != 0 || !begin_push(m, set))
		return;
	push_to_peers(skb, m, set);
	end_push(m);
}

/* Checks the tag of the push in the context's `scratch` against one key. */
verified_once int is_push_signed(__u32 key, __u64 sender)
{
	const struct packet *packet = this_packet();
	const struct meter *m = active_meter();
	const struct push *push;

	if (!m || !packet || key >= m->push.key_count)
		return 0;
	push = (const void *)packet->scratch;
	return push->tag == push_tag(m->push.keys[key & (PUSH_KEYS - 1)], push, sender, m->push.nonce);
}

/* Stores the counts of the push in `scratch` if they are for this score set. Returns false if it has newer ones. */
verified_once int store_push(__u32 set, __u32 number, __u64 at)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	struct fresh_counts *counts;
	const struct terms *terms;
	const struct push *push;
	__s64 pending;

	if (!m || !packet)
		return 0;
	push = (const void *)packet->scratch;
	if (push_set_at(m, set)->key != push->service)
		return 1;
	counts = &m->push.counts[(set * PUSH_NODES + number) & (SCORE_SETS * PUSH_NODES - 1)];
	if (push->sent <= counts->sent)
		return 0;
	terms = push_terms_at(m, set, m->push.peers[number & (PUSH_NODES - 1)].member);
	/* If this node has redirected more connections than the peer has opened, the others are still under way. */
	pending = (__s64)(__s32)(terms->open - counts->open_mark) - (__u32)(push->opened - counts->opened);
	counts->opened = push->opened;
	counts->sent = push->sent;
	counts->live = push->live;
	counts->open = push->open;
	counts->open_mark = terms->open - (pending > 0 ? pending : 0);
	counts->arrived = at >> CLOCK_SHIFT | 1;
	return 1;
}

/* Returns the number of the peer with this node IP, or 0. */
verified_once __u32 find_push_peer(__u32 image, __be32 address)
{
	const struct meter *m = active_meter();

	if (!m)
		return 0;
#pragma unroll
	for (int number = 1; number < PUSH_NODES; number++) {
		const struct push_peer *peer = &m->push.peers[number];

		if (peer->nonce != 0 && member_at(&shared.images[image & 1], peer->member)->address == address)
			return number;
	}
	return 0;
}

inline_always int accept_push(struct meter *m, const struct packet *packet, const struct push *push)
{
	__u32 number = find_push_peer(packet->image, packet->key.client);
	struct push_peer *peer = &m->push.peers[number & (PUSH_NODES - 1)];
	int is_signed = 0, is_timely, is_latest;
	__u64 at;

	if (peer->nonce == 0)
		return 0;
#pragma unroll
	for (int key = 0; key < PUSH_KEYS; key++)
		is_signed |= is_push_signed(key, peer->nonce);
	if (!is_signed || (push->live | push->open) > PUSH_COUNT_MAX)
		return 0;
	at = bpf_ktime_get_ns();
	is_timely = at - push->echo + PUSH_AGE_MAX_NS <= 2 * PUSH_AGE_MAX_NS;
	is_latest = push->sent > peer->clock;
	/* A delayed push makes this node's echoes look older, never newer. */
	if (is_latest) {
		peer->offset = push->sent - at;
		peer->clock = push->sent;
		peer->needs_clock |= !is_timely;
	}
	if (push->service == 0)
		return is_latest;
	if (!is_timely)
		return 0;
#pragma unroll
	for (int set = 1; set < SCORE_SETS; set++)
		if (!store_push(set, number, at))
			return 0;
	return 1;
}

verified_once int receive_push(struct __sk_buff *skb)
{
	struct packet *packet = this_packet();
	struct meter *m = active_meter();
	const struct address *destination;
	struct push *push;

	if (!packet || packet->is_ipv6 || packet->fragment != WHOLE)
		return 0;
	push = (void *)packet->scratch;
	if (bpf_skb_load_bytes(skb, packet->transport, push, sizeof(push->type)) != 0 || push->type != bpf_htonl(PUSH_TYPE))
		return 0;
	destination = find_address(config_of(packet), packet->server);
	if (!packet->is_tunnelled && !(destination && (destination->flags & ADDRESS_OWN)))
		return 0;
	if (!m)
		return 1;
	if (bpf_skb_load_bytes(skb, packet->transport, push, sizeof(*push)) == 0 && accept_push(m, packet, push))
		__sync_fetch_and_add(&m->push.received, 1);
	else
		__sync_fetch_and_add(&m->push.rejected, 1);
	return 1;
}

/* True if the parsed packet was a push to this node, valid or not. It must then be dropped. */
inline_always int consume_push(struct __sk_buff *skb, const struct packet *packet)
{
	return __builtin_expect(packet->key.protocol == PROTOCOL_PROBE, 0) && receive_push(skb);
}

#endif
