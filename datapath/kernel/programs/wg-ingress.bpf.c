/*
 * Two tc classifiers for the WireGuard ingress device (../../host/wireguard.ts). `dpr_inlet` moves decrypted packets,
 * which have no Ethernet header, to that device. `dpr_inlet_end` drops the packets that no filter on that device has
 * consumed.
 */
#include "include/frame.h"

const volatile struct wg_ingress_settings wg_ingress;

/* Number of packets dropped because the kernel could not allocate space for the Ethernet header. */
__u64 lost;

/* Adds an Ethernet header to tunnel packets and redirects them to the ingress device. Drops all other packets. */
SEC("tc")
int dpr_inlet(struct __sk_buff *skb)
{
	struct ethhdr ethernet = {};
	struct iphdr ip;

	/* Packets decrypted by WireGuard are always linear. */
	if (bpf_skb_load_bytes_relative(skb, 0, &ip, sizeof(ip), BPF_HDR_START_NET) != 0 ||
	    (ip.protocol != IPPROTO_IPIP && ip.protocol != IPPROTO_IPV6))
		return TC_ACT_SHOT;
	/*
	 * Use a locally administered placeholder as the source MAC. Assign it here, because the compiler would put a
	 * nonzero initializer into .rodata, which must hold only `wg_ingress`.
	 */
	ethernet.h_source[0] = 0x02;
	ethernet.h_proto = bpf_htons(ETH_P_IP);
#pragma unroll
	for (int i = 0; i < ETH_ALEN; i++)
		ethernet.h_dest[i] = wg_ingress.mac[i];
	if (bpf_skb_change_head(skb, sizeof(ethernet), 0) != 0 ||
	    bpf_skb_store_bytes(skb, 0, &ethernet, sizeof(ethernet), 0) != 0) {
		__sync_fetch_and_add(&lost, 1);
		return TC_ACT_SHOT;
	}
	return bpf_redirect(wg_ingress.ifindex, BPF_F_INGRESS);
}

/* Runs last and drops everything. Otherwise the stack would send an ICMP error that quotes the packet in cleartext. */
SEC("tc")
int dpr_inlet_end(struct __sk_buff *skb)
{
	(void)skb;
	return TC_ACT_SHOT;
}

char LICENSE[] SEC("license") = "Apache-2.0";
