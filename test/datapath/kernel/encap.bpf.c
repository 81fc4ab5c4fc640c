/*
 * Sender for the fallback decapsulator test. Encapsulates every packet for the VIP in IPIP and redirects it to another
 * interface. GSO packets and partial checksums are preserved, which is the hardest case for the decapsulator.
 */
#include "../../../datapath/kernel/programs/include/frame.h"

const volatile struct {
	__be32 vip;
	__be32 source;
	__be32 destination;
	__u32 ifindex;
	/* Destination and source. */
	__u8 macs[2 * ETH_ALEN];
} way;

SEC("tc")
int encap(struct __sk_buff *skb)
{
	struct {
		__u8 macs[2 * ETH_ALEN];
		__be16 type;
		struct iphdr ip;
	} __attribute__((packed)) head = { .type = bpf_htons(ETH_P_IP) };
	struct iphdr inner, outer = { .version = 4, .ihl = 5, .ttl = 64, .protocol = IPPROTO_IPIP };

	if (copy_packet(skb, &inner, sizeof(inner)) != 0 || !is_plain(&inner) || inner.daddr != way.vip)
		return TC_ACT_UNSPEC;
	outer.tot_len = bpf_htons(bpf_ntohs(inner.tot_len) + sizeof(outer));
	outer.frag_off = bpf_htons(DONT_FRAGMENT);
	outer.saddr = way.source;
	outer.daddr = way.destination;
	outer.check = ~header_sum(&outer);
	head.ip = outer;
	for (int i = 0; i < 2 * ETH_ALEN; i++)
		head.macs[i] = way.macs[i];
	if (bpf_skb_adjust_room(skb, sizeof(outer), BPF_ADJ_ROOM_MAC, ADJUST_FIXED_GSO | ADJUST_ENCAP_IPV4) != 0 ||
	    bpf_skb_store_bytes(skb, 0, &head, sizeof(head), 0) != 0)
		return TC_ACT_SHOT;
	return bpf_redirect(way.ifindex, 0);
}

char LICENSE[] SEC("license") = "Apache-2.0";
