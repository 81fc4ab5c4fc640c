/*
 * cgroup programs that keep the connections of check programs and deploy commands on this host (../check-cgroup.ts).
 * They set CHECK_PRIORITY, which the datapath never redirects.
 *
 * Sockets are not marked when they are created, because a command may start a server, whose replies need the datapath.
 */
#include "include/frame.h"

#define ALLOW 1
#define LOOPBACK 1
#define SOCKET_LEVEL 1
#define PRIORITY_OPTION 12

/*
 * The map has three kinds of keys. An IPv4 address is IPv4-mapped.
 *
 *   address, 0, 0             a service address
 *   address, port, protocol   a service that is reached as by any other client
 *   0, port, UDP              the port of a local server
 */
struct endpoint {
	__be32 address[4];
	__be16 port;
	__u16 protocol;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 1);
	__type(key, struct endpoint);
	__type(value, __u8);
} endpoints SEC(".maps");

/* @param to has only its address set */
inline_always int stays_local(struct endpoint *to, __u16 protocol, __be16 port)
{
	if (!bpf_map_lookup_elem(&endpoints, to))
		return 0;
	to->protocol = protocol;
	to->port = port;
	return !bpf_map_lookup_elem(&endpoints, to);
}

inline_always int mark_socket(struct bpf_sock_addr *call, struct endpoint *to)
{
	int priority = CHECK_PRIORITY;

	if (stays_local(to, call->protocol == IPPROTO_UDP ? IPPROTO_UDP : IPPROTO_TCP, call->user_port))
		bpf_setsockopt(call, SOCKET_LEVEL, PRIORITY_OPTION, &priority, sizeof(priority));
	return ALLOW;
}

SEC("cgroup/connect4")
int dpr_check_ipv4(struct bpf_sock_addr *call)
{
	struct endpoint to = {};

	to.address[2] = bpf_htonl(0xffff);
	to.address[3] = call->user_ip4;
	return mark_socket(call, &to);
}

SEC("cgroup/connect6")
int dpr_check_ipv6(struct bpf_sock_addr *call)
{
	struct endpoint to = {};

#pragma unroll
	for (int i = 0; i < 4; i++)
		to.address[i] = call->user_ip6[i];
	return mark_socket(call, &to);
}

/* Marks the datagrams of unconnected sockets. A sendmsg hook cannot set socket options in Linux 5.10. */
SEC("cgroup_skb/egress")
int dpr_check_udp(struct __sk_buff *skb)
{
	struct endpoint to = {}, from = {};
	__be16 ports[2];
	__u32 transport;
	union {
		struct iphdr v4;
		struct ipv6hdr v6;
	} ip;

	if (skb->ifindex != LOOPBACK)
		return ALLOW;
	if (skb->protocol == bpf_htons(ETH_P_IP)) {
		if (bpf_skb_load_bytes(skb, 0, &ip, sizeof(ip.v4)) != 0 || ip.v4.protocol != IPPROTO_UDP)
			return ALLOW;
		to.address[2] = bpf_htonl(0xffff);
		to.address[3] = ip.v4.daddr;
		transport = ip.v4.ihl * 4;
	} else {
		if (bpf_skb_load_bytes(skb, 0, &ip, sizeof(ip.v6)) != 0 || ip.v6.nexthdr != IPPROTO_UDP)
			return ALLOW;
		__builtin_memcpy(to.address, &ip.v6.daddr, sizeof(to.address));
		transport = sizeof(ip.v6);
	}
	if (bpf_skb_load_bytes(skb, transport, ports, sizeof(ports)) != 0)
		return ALLOW;
	from.protocol = IPPROTO_UDP;
	from.port = ports[0];
	if (stays_local(&to, IPPROTO_UDP, ports[1]) && !bpf_map_lookup_elem(&endpoints, &from))
		skb->priority = CHECK_PRIORITY;
	return ALLOW;
}

char LICENSE[] SEC("license") = "Apache-2.0";
