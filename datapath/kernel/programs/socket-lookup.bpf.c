/*
 * Looks up a listening socket in another network namespace. It is never attached: ../socket-lookup.ts runs it with
 * BPF_PROG_TEST_RUN on a frame that contains the request.
 */
#include "include/frame.h"

struct request {
	__u32 namespace_id;
	__u16 is_tcp;
	__u16 is_ipv6;
	struct bpf_sock_tuple tuple;
};

#define LOOK_UP(helper, r) \
	(r.is_ipv6 ? helper(skb, &r.tuple, sizeof(r.tuple.ipv6), r.namespace_id, 0) : \
		     helper(skb, &r.tuple, sizeof(r.tuple.ipv4), r.namespace_id, 0))

/* @returns 1 if a socket would receive a packet with the tuple */
SEC("tc")
int dpr_has_socket(struct __sk_buff *skb)
{
	struct request request;
	struct bpf_sock *socket;

	if (bpf_skb_load_bytes(skb, ETH_HLEN, &request, sizeof(request)) != 0)
		return 0;
	socket = request.is_tcp ? LOOK_UP(bpf_sk_lookup_tcp, request) : LOOK_UP(bpf_sk_lookup_udp, request);
	if (!socket)
		return 0;
	bpf_sk_release(socket);
	return 1;
}

char LICENSE[] SEC("license") = "Apache-2.0";
