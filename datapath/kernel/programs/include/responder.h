/*
 * Answers ARP requests (RFC 826) and neighbor solicitations (RFC 4861, 7.2.4) for this node's VIPs, also while the daemon
 * is stalled or dead (docs/design/restarts.md). The answers for a VIP end as soon as another host uses it.
 *
 *   time after the lease's end   peers' probes   clients' requests
 *   none                         answered        answered
 *   up to CLAIM_GRACE_MS         answered        answered, with a probe
 *   up to ANSWER_GRACE_MS        ignored         the same, but only after a recent probe
 *
 * The responder's own probes (RFC 5227, 2.1.1; RFC 4862, 5.4) find a new owner whose announcements this host has missed.
 *
 * An answered request is consumed. All other frames continue unchanged to the responder in user space
 * (paths/arp-responder.ts), which also announces and defends the VIPs.
 */
#ifndef DPR_RESPONDER_H
#define DPR_RESPONDER_H

#include "config.h"
#include "responder-layout.h"
#include "rewrite.h"

#define MS 1000000ULL
#define PACKET_MULTICAST 2

#define ARP_REQUEST 1
#define ARP_REPLY 2
#define ND_SOLICITATION 135
#define ND_ADVERTISEMENT 136
#define ND_SOURCE_MAC 1
#define ND_TARGET_MAC 2
#define ND_SOLICITED 0x40000000
#define ND_OVERRIDE 0x20000000
/* Length of an NDP message without options, and with one of eight bytes. Longer ones are left to user space. */
#define ND_BYTES 24
#define ND_OPTION_BYTES 8

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct responder);
} responder SEC(".maps");

/* A MAC that is copied in three aligned parts. */
struct mac {
	__u16 parts[3];
};

struct arp_frame {
	struct mac to, from;
	__be16 ethertype, hardware, protocol, lengths, operation;
	struct mac sender_mac;
	__u16 sender[2];
	struct mac target_mac;
	__u16 target[2];
};

struct nd_frame {
	__u16 padding; /* not part of the frame */
	struct mac to, from;
	__be16 ethertype;
	struct ipv6hdr ip;
	__u8 type, code;
	__u16 checksum;
	__be32 flags;
	struct in6_addr target;
	__u8 option, option_units;
	struct mac option_mac;
};

/* Holds the received frame and the one to send, for which the stack has no space. */
struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct nd_frame[2]);
} nd_frames SEC(".maps");

/* What to send for a request. */
enum {
	SEND_ANSWER = 1,
	SEND_PROBE = 2,
};

inline_always struct responder *responder_state(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&responder, &zero);
}

/* Returns the position of a VIP, or RESPONDER_VIPS. */
verified_once int vip_position(__be32 number)
{
	const struct responder *state = responder_state();

	for (__u32 i = 0; state && i < RESPONDER_VIPS && i < state->vip_count; i++)
		if (state->vips[i].number == number)
			return i;
	return RESPONDER_VIPS;
}

/* Returns the position of the interface with this index, or with this MAC if the index is 0; or RESPONDER_LINKS. */
verified_once int link_position(__u32 ifindex, __u64 mac)
{
	const struct responder *state = responder_state();

	for (__u32 i = 0; state && i < RESPONDER_LINKS && state->links[i].ifindex != 0; i++)
		if (ifindex ? state->links[i].ifindex == ifindex : *(const __u64 *)state->links[i].mac == mac)
			return i;
	return RESPONDER_LINKS;
}

/* Limits a position in the register that is then used. Linux 6.1 forgets a limit if the value was saved on the stack. */
inline_always __u64 limited_position(__u64 at, __u32 count)
{
	asm volatile("" : "+r"(at));
	at &= count - 1;
	asm volatile("" : "+r"(at));
	return at;
}

inline_always struct responder_vip *find_vip(struct responder *state, __be32 number, const struct in6_addr *ipv6)
{
	__u32 at = vip_position(number);
	struct responder_vip *vip = &state->vips[limited_position(at, RESPONDER_VIPS)];

	for (int i = 0; i < 4; i++)
		if (vip->ipv6[i] != (ipv6 ? ipv6->in6_u.u6_addr32[i] : 0))
			return NULL;
	return at < RESPONDER_VIPS ? vip : NULL;
}

/* Returns the interface that has received a frame; NULL unless the frame is from another host, and for this one. */
inline_always struct responder_link *receiving_link(const struct __sk_buff *skb, struct responder *state, const struct mac *sender)
{
	__u32 own = link_position(0, mac_of((const __u8 *)sender)), at = link_position(skb->ifindex, 0);
	struct responder_link *link = &state->links[limited_position(at, RESPONDER_LINKS)];

	if (at >= RESPONDER_LINKS || skb->pkt_type > PACKET_MULTICAST)
		return NULL;
	if (own >= RESPONDER_LINKS)
		return link;
	if (mac_of(link->mac) != mac_of((const __u8 *)sender))
		link->shares_segment = 1;
	return NULL;
}

/* Applies the table at the top of this file. */
inline_always int response_to(struct responder_vip *vip, const struct responder_link *link, int is_probe)
{
	__u64 now = bpf_ktime_get_boot_ns(), lease = *(volatile __u64 *)&vip->lease;
	int is_claimed = now <= lease + CLAIM_GRACE_MS * MS, response = 0;

	/* Two interfaces on one segment would both answer (ARP flux). */
	if (lease == 0 || now > lease + ANSWER_GRACE_MS * MS || (link->shares_segment && vip->ifindex && vip->ifindex != link->ifindex))
		return 0;
	if (now <= lease || is_probe)
		return is_claimed ? SEND_ANSWER : 0;
	if (!is_claimed && now > vip->probed + PROBE_VALID_MS * MS)
		vip->silent_until = now + PROBE_WAIT_MS * MS;
	if (now > vip->probed + PROBE_WAIT_MS * MS) {
		vip->probed = now;
		response = SEND_PROBE;
	}
	return is_claimed || now >= vip->silent_until ? response | SEND_ANSWER : response;
}

/* Sends a frame in the place of the request's first bytes, and restores those. Further bytes act as padding. */
inline_always int send_frame(struct __sk_buff *skb, const void *frame, const void *request, __u32 bytes)
{
	int is_sent = bpf_skb_store_bytes(skb, 0, frame, bytes, 0) == 0 && bpf_clone_redirect(skb, skb->ifindex, 0) == 0;

	bpf_skb_store_bytes(skb, 0, request, bytes, 0);
	return is_sent;
}

/* Returns whether it has answered the frame. */
inline_always int answer_arp(struct __sk_buff *skb)
{
	struct responder *state = responder_state();
	const struct responder_link *link;
	struct responder_vip *vip;
	struct arp_frame in, out;
	__be32 sender;
	int response;

	if (!state || bpf_skb_load_bytes(skb, 0, &in, sizeof(in)) != 0 || in.hardware != bpf_htons(1) ||
	    in.protocol != bpf_htons(ETH_P_IP) || in.lengths != bpf_htons(ETH_ALEN << 8 | sizeof(sender)) ||
	    (in.operation != bpf_htons(ARP_REQUEST) && in.operation != bpf_htons(ARP_REPLY)) ||
	    !(link = receiving_link(skb, state, &in.sender_mac)))
		return 0;
	sender = in.sender[0] | (__u32)in.sender[1] << 16;
	if ((vip = find_vip(state, sender, NULL))) {
		vip->lease = 0;
		return 0;
	}
	if (in.operation != bpf_htons(ARP_REQUEST) || !(vip = find_vip(state, in.target[0] | (__u32)in.target[1] << 16, NULL)))
		return 0;
	response = response_to(vip, link, sender == 0);
	out = in;
	out.from = out.sender_mac = *(const struct mac *)link->mac;
	if (response & SEND_PROBE) {
		out.to = (struct mac){ { 0xffff, 0xffff, 0xffff } };
		out.target_mac = (struct mac){};
		out.sender[0] = out.sender[1] = 0;
		send_frame(skb, &out, &in, sizeof(out));
	}
	out.operation = bpf_htons(ARP_REPLY);
	out.to = out.target_mac = in.sender_mac;
	for (int i = 0; i < 2; i++) {
		out.sender[i] = in.target[i];
		out.target[i] = in.sender[i];
	}
	if (!(response & SEND_ANSWER) || !send_frame(skb, &out, &in, sizeof(out)))
		return 0;
	__sync_fetch_and_add(&state->answers, 1);
	return 1;
}

/* Returns the ones' complement sum of the pseudo-header and the message. An absent option must be zeros. */
inline_always __u16 nd_sum(struct nd_frame *frame)
{
	__u32 rest = frame->ip.payload_len + bpf_htons(IPPROTO_ICMPV6);

	return fold(bpf_csum_diff(NULL, 0, (__be32 *)&frame->ip.saddr, 2 * sizeof(struct in6_addr) + ND_BYTES + ND_OPTION_BYTES, rest));
}

/* Completes and sends a message. A multicast group has its own MAC (RFC 2464, 7). */
inline_always int send_nd(struct __sk_buff *skb, struct nd_frame *out, const struct nd_frame *in, __u32 bytes)
{
	const __be16 *to = out->ip.daddr.in6_u.u6_addr16;

	if (out->ip.daddr.in6_u.u6_addr8[0] == 0xff)
		out->to = (struct mac){ { 0x3333, to[6], to[7] } };
	*(__be32 *)&out->ip = bpf_htonl(6 << 28);
	out->ip.payload_len = bpf_htons(bytes);
	out->checksum = 0;
	out->checksum = ~nd_sum(out);
	return send_frame(skb, &out->to, &in->to, ETH_HLEN + sizeof(out->ip) + bytes);
}

/* Reads and validates an NDP message (RFC 4861, 7.1). */
inline_always int read_nd(const struct __sk_buff *skb, struct nd_frame *in)
{
	const __u32 bytes = ETH_HLEN + sizeof(in->ip) + ND_BYTES;

	__builtin_memset(&in->option, 0, ND_OPTION_BYTES);
	if (bpf_skb_load_bytes(skb, 0, &in->to, bytes) != 0 || in->ip.version != 6 || in->ip.hop_limit != 255 || in->code != 0 ||
	    (in->type != ND_SOLICITATION && in->type != ND_ADVERTISEMENT))
		return 0;
	if (in->ip.payload_len != bpf_htons(ND_BYTES) &&
	    (in->ip.payload_len != bpf_htons(ND_BYTES + ND_OPTION_BYTES) ||
	     bpf_skb_load_bytes(skb, bytes, &in->option, ND_OPTION_BYTES) != 0 || in->option_units != 1))
		return 0;
	return nd_sum(in) == 0xffff;
}

/* Takes an ICMPv6 packet. Returns whether it has answered it. */
verified_once int answer_ndp(struct __sk_buff *skb)
{
	const __u32 answer_bytes = sizeof(struct nd_frame) - sizeof(__u16);
	struct responder *state = responder_state();
	struct nd_frame *in = bpf_map_lookup_elem(&nd_frames, &(__u32){ 0 }), *out;
	const struct responder_link *link;
	const struct in6_addr *used;
	struct responder_vip *vip;
	int has_mac, is_probe, response;
	const __be32 *source;
	struct mac sender;

	if (!state || !in || !read_nd(skb, in))
		return 0;
	out = in + 1;
	source = in->ip.saddr.in6_u.u6_addr32;
	has_mac = in->option == (in->type == ND_SOLICITATION ? ND_SOURCE_MAC : ND_TARGET_MAC);
	is_probe = (source[0] | source[1] | source[2] | source[3]) == 0;
	sender = has_mac ? in->option_mac : in->from;
	if ((is_probe && (has_mac || in->type == ND_ADVERTISEMENT)) || !(link = receiving_link(skb, state, &sender)))
		return 0;
	used = in->type == ND_SOLICITATION ? &in->ip.saddr : &in->target;
	if ((vip = find_vip(state, ipv6_number(used), used))) {
		vip->lease = 0;
		return 0;
	}
	if (in->type != ND_SOLICITATION || !(vip = find_vip(state, ipv6_number(&in->target), &in->target)))
		return 0;
	response = response_to(vip, link, is_probe);
	*out = (struct nd_frame){ .from = *(const struct mac *)link->mac, .ethertype = in->ethertype, .target = in->target };
	out->ip.nexthdr = IPPROTO_ICMPV6;
	out->ip.hop_limit = 255;
	if (response & SEND_PROBE) {
		out->type = ND_SOLICITATION;
		out->ip.daddr = (struct in6_addr){ .in6_u.u6_addr32 = { bpf_htonl(0xff020000), 0, bpf_htonl(1),
								       bpf_htonl(0xff000000) | in->target.in6_u.u6_addr32[3] } };
		send_nd(skb, out, in, ND_BYTES);
	}
	if (!(response & SEND_ANSWER) || (skb->len < answer_bytes && bpf_skb_change_tail(skb, answer_bytes, 0) != 0))
		return 0;
	out->to = sender;
	out->ip.saddr = in->target;
	out->ip.daddr = in->ip.saddr;
	if (is_probe)
		out->ip.daddr = (struct in6_addr){ .in6_u.u6_addr32 = { bpf_htonl(0xff020000), 0, 0, bpf_htonl(1) } };
	out->type = ND_ADVERTISEMENT;
	out->flags = bpf_htonl(is_probe ? ND_OVERRIDE : ND_OVERRIDE | ND_SOLICITED);
	out->option = ND_TARGET_MAC;
	out->option_units = 1;
	out->option_mac = out->from;
	if (!send_nd(skb, out, in, ND_BYTES + ND_OPTION_BYTES))
		return 0;
	__sync_fetch_and_add(&state->answers, 1);
	return 1;
}

#endif
