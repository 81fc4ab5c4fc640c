/*
 * Fragments a local client's UDP datagram (RFC 791, 2.3; RFC 8200, 4.5). The kernel has not done so, because the MTU of
 * `lo` is 64 KiB. Each fragment is a copy of the remaining packet, which enters `lo` again and is trimmed there.
 */
#ifndef DPR_LOCAL_FRAGMENTS_H
#define DPR_LOCAL_FRAGMENTS_H

#include "local-flows.h"

/* `bpf_skb_adjust_room` cannot grow a packet beyond about 16 KB. */
#define FRAGMENTED_BYTES_MAX 15000
#define FRAGMENTS_MAX 16
#define CHUNK_BYTES 128
#define MORE_FRAGMENTS 0x2000
#define RESIZE_BYTES_MAX 4088

struct fragment_header {
	__u8 next;
	__u8 reserved;
	__be16 offset;
	__be32 id;
};

inline_always long resize(struct __sk_buff *skb, __s32 bytes)
{
	return bpf_skb_adjust_room(skb, bytes, BPF_ADJ_ROOM_NET, 0);
}

/* Adds the frame's bytes from an offset on, at most CHUNK_BYTES, to a ones' complement sum. */
verified_once __u32 add_chunk(struct __sk_buff *skb, __u32 at, __u32 sum)
{
	__be32 chunk[CHUNK_BYTES / 4] = {};
	__u64 last = skb->len - at > CHUNK_BYTES ? CHUNK_BYTES - 1 : skb->len - at - 1;

	asm volatile("" : "+r"(last));
	if (at >= skb->len || bpf_skb_load_bytes(skb, at, chunk, (last & (CHUNK_BYTES - 1)) + 1) != 0)
		return sum;
	return bpf_csum_diff(NULL, 0, chunk, sizeof(chunk), sum);
}

/*
 * Keeps the NIC from completing the checksum. No helper does that, but the kernel forgets the request when the packet
 * shrinks past its transport header. Older kernels notice it only at the second step.
 */
verified_once int cancel_checksum_offload(struct __sk_buff *skb, __u32 at)
{
	__u8 saved[CHUNK_BYTES];

	return bpf_skb_load_bytes(skb, at, saved, sizeof(saved)) || resize(skb, -CHUNK_BYTES / 2) || resize(skb, -CHUNK_BYTES / 2) ||
	       resize(skb, CHUNK_BYTES) || bpf_skb_store_bytes(skb, at, saved, sizeof(saved), 0);
}

inline_always int complete_checksum(struct __sk_buff *skb, const struct packet *packet)
{
	__u32 at = packet->transport, field = at + offsetof(struct udphdr, check);
	__u32 sum = bpf_htons(IPPROTO_UDP) + bpf_htons(skb->len - at) +
		    (packet->is_ipv6 ? address_sum(&packet->addresses[CLIENT]) + address_sum(&packet->addresses[SERVER]) :
				       halves_of(packet->key.client) + halves_of(packet->server));
	__u16 checksum = 0;

	if (cancel_checksum_offload(skb, at) != 0 || bpf_skb_store_bytes(skb, field, &checksum, sizeof(checksum), 0) != 0)
		return -1;
#pragma nounroll
	for (__u32 done = 0; done < FRAGMENTED_BYTES_MAX; done += CHUNK_BYTES)
		sum = add_chunk(skb, at + done, sum);
	checksum = (__u16)~fold(sum) ?: 0xffff;
	return bpf_skb_store_bytes(skb, field, &checksum, sizeof(checksum), 0);
}

/* Sends up to `step` bytes as a fragment, and leaves the rest as the next one. Returns true if there is a rest. */
verified_once int split_ipv4(struct __sk_buff *skb, __u32 step)
{
	__u32 left = skb->len - ETH_HLEN - sizeof(struct iphdr), offset;
	struct iphdr ip;

	if (copy_packet(skb, &ip, sizeof(ip)) != 0)
		return 0;
	offset = bpf_ntohs(ip.frag_off) & FRAGMENT_MASK;
	ip.tot_len = bpf_htons(sizeof(ip) + (left > step ? step : left));
	ip.frag_off = bpf_htons(offset | (left > step ? MORE_FRAGMENTS : 0));
	/* A packet with DF may have no ID. */
	if (ip.id == 0 && offset == 0)
		ip.id = bpf_get_prandom_u32();
	ip.check = 0;
	asm volatile("" ::: "memory");
	ip.check = ~header_sum(&ip);
	if (bpf_skb_store_bytes(skb, ETH_HLEN, &ip, sizeof(ip), 0) != 0 || bpf_clone_redirect(skb, LOOPBACK_IFINDEX, BPF_F_INGRESS) != 0)
		return 0;
	ip.frag_off = bpf_htons(offset + step / 8);
	return left > step && resize(skb, -step) == 0 && bpf_skb_store_bytes(skb, ETH_HLEN, &ip, sizeof(ip), 0) == 0;
}

/* Like `split_ipv4`, for a packet that has a fragment header. */
verified_once int split_ipv6(struct __sk_buff *skb, __u32 step)
{
	struct {
		struct ipv6hdr ip;
		struct fragment_header fragment;
	} head;
	__u32 left = skb->len - ETH_HLEN - sizeof(head), offset;

	if (copy_packet(skb, &head, sizeof(head)) != 0)
		return 0;
	offset = bpf_ntohs(head.fragment.offset);
	head.ip.nexthdr = IPPROTO_FRAGMENT;
	head.ip.payload_len = bpf_htons(sizeof(head.fragment) + (left > step ? step : left));
	head.fragment.offset = bpf_htons(offset | (left > step));
	if (bpf_skb_store_bytes(skb, ETH_HLEN, &head, sizeof(head), 0) != 0 || bpf_clone_redirect(skb, LOOPBACK_IFINDEX, BPF_F_INGRESS) != 0)
		return 0;
	head.fragment.offset = bpf_htons(offset + step);
	return left > step && resize(skb, -step) == 0 && bpf_skb_store_bytes(skb, ETH_HLEN, &head, sizeof(head), 0) == 0;
}

/* Replaces an unchanged datagram or fragment with fragments of at most `mtu` bytes. Returns the tc action. */
verified_once int fragment_datagram(struct __sk_buff *skb, __u32 mtu)
{
	const struct packet *packet = this_packet();
	struct fragment_header fragment = {};
	__u32 header, added, step;

	if (!packet || !is_udp(packet) || packet->bytes > FRAGMENTED_BYTES_MAX)
		return TC_ACT_SHOT;
	header = packet->is_ipv6 ? sizeof(struct ipv6hdr) + sizeof(fragment) : sizeof(struct iphdr);
	added = packet->is_ipv6 && packet->fragment == WHOLE ? sizeof(fragment) : 0;
	if (packet->transport + added != ETH_HLEN + header || (packet->fragment == WHOLE && complete_checksum(skb, packet) != 0))
		return TC_ACT_SHOT;
	fragment.next = IPPROTO_UDP;
	fragment.id = bpf_get_prandom_u32();
	if (added && (resize(skb, added) != 0 || bpf_skb_store_bytes(skb, packet->transport, &fragment, sizeof(fragment), 0) != 0))
		return TC_ACT_SHOT;
	step = mtu - header > RESIZE_BYTES_MAX ? RESIZE_BYTES_MAX : (mtu - header) & ~7;
#pragma unroll
	for (int i = 0; i < FRAGMENTS_MAX; i++)
		if (!(packet->is_ipv6 ? split_ipv6(skb, step) : split_ipv4(skb, step)))
			break;
	return TC_ACT_STOLEN;
}

inline_always int trim_fragment(struct __sk_buff *skb, const struct packet *packet)
{
	return packet->fragment != WHOLE && skb->len > ETH_HLEN + packet->bytes ? bpf_skb_change_tail(skb, ETH_HLEN + packet->bytes, 0) : 0;
}

#endif
