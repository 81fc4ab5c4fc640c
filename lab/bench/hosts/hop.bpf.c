/*
 * The bare hop: a static forwarder that measures the cost of an extra hop without any load balancing logic. It forwards
 * all TCP packets for one address to one host. It does no lookups and does not decrement the TTL.
 *
 * It is compiled for each lab, with these -D constants:
 *
 *   PUBLISHED        the VIP
 *   HERE, THERE      node IPs of this node and of the backend node
 *   MACS             destination and source MAC addresses, as three words in memory order
 *   REPLY_MACS       the same for replies, which `tc/relay` forwards to the router
 */
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

/* Newer than some distributions' headers. */
#define ADJUST_FIXED_GSO (1ULL << 0)
#define ADJUST_ENCAP_IPV4 (1ULL << 1)

#define HEADER_BYTES (ETH_HLEN + sizeof(struct iphdr))

static __attribute__((always_inline)) inline struct iphdr *header_of(struct __sk_buff *skb)
{
	void *data = (void *)(long)skb->data;
	struct iphdr *ip = data + ETH_HLEN;

	if (data + HEADER_BYTES > (void *)(long)skb->data_end || skb->protocol != bpf_htons(ETH_P_IP))
		return NULL;
	return ip->daddr == bpf_htonl(VIP) && ip->protocol == IPPROTO_TCP ? ip : NULL;
}

static __attribute__((always_inline)) inline void write_macs(void *data, int is_reply)
{
	const __u32 requests[] = { MACS }, replies[] = { REPLY_MACS };
	const __u32 *macs = is_reply ? replies : requests;
	__u32 *to = data;

	to[0] = macs[0];
	to[1] = macs[1];
	to[2] = macs[2];
}

SEC("tc/mac")
int hop_mac(struct __sk_buff *skb)
{
	if (!header_of(skb))
		return TC_ACT_UNSPEC;
	write_macs((void *)(long)skb->data, 0);
	return bpf_redirect(skb->ifindex, 0);
}

/* Forwards both directions, like an entry node in node-IP mode, but without a tunnel. */
SEC("tc/relay")
int hop_relay(struct __sk_buff *skb)
{
	void *data = (void *)(long)skb->data;
	const struct iphdr *ip = data + ETH_HLEN;

	if (data + HEADER_BYTES > (void *)(long)skb->data_end)
		return TC_ACT_UNSPEC;
	if (ip->daddr == bpf_htonl(VIP))
		write_macs(data, 0);
	else if (ip->saddr == bpf_htonl(VIP))
		write_macs(data, 1);
	else
		return TC_ACT_UNSPEC;
	return bpf_redirect(skb->ifindex, 0);
}

SEC("tc/ipip")
int hop_ipip(struct __sk_buff *skb)
{
	struct iphdr *inner = header_of(skb);
	struct iphdr outer = {
		.version = 4,
		.ihl = 5,
		.frag_off = bpf_htons(0x4000),
		.ttl = 64,
		.protocol = IPPROTO_IPIP,
		.saddr = bpf_htonl(HERE),
		.daddr = bpf_htonl(THERE),
	};
	const __u16 *words = (const __u16 *)&outer;
	__u32 sum = 0;
	void *data;

	if (!inner)
		return TC_ACT_UNSPEC;
	/* All that is not constant. */
	outer.tot_len = bpf_htons(bpf_ntohs(inner->tot_len) + sizeof(outer));
#pragma unroll
	for (int i = 0; i < 10; i++)
		sum += words[i];
	sum = (sum & 0xffff) + (sum >> 16);
	outer.check = ~((sum & 0xffff) + (sum >> 16));
	if (bpf_skb_adjust_room(skb, sizeof(outer), BPF_ADJ_ROOM_MAC, ADJUST_FIXED_GSO | ADJUST_ENCAP_IPV4) != 0)
		return TC_ACT_SHOT;
	data = (void *)(long)skb->data;
	if (data + HEADER_BYTES > (void *)(long)skb->data_end)
		return TC_ACT_SHOT;
	write_macs(data, 0);
	*(struct iphdr *)(data + ETH_HLEN) = outer;
	return bpf_redirect(skb->ifindex, 0);
}

char LICENSE[] SEC("license") = "Apache-2.0";
