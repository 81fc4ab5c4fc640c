/*
 * Repeatedly runs an eBPF program that modifies its packet. `again` restores the headers and then calls the program.
 * The overhead of `again` is measured by calling `nothing` instead.
 */
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

/* Of the frames that are measured: Ethernet, IPv4, TCP. */
#define FRAME_BYTES 54
#define OUTER_BYTES 20
/* Offsets of the source address and the destination port. */
#define CLIENT 26
#define PORT 36

struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
} measured SEC(".maps");

enum clients {
	SAME, /* as in the header */
	NEXT, /* another one with each packet */
	RANDOM, /* one of so many */
	HANDSHAKES, /* another one with every second packet; the packets alternate between both frames */
};

struct {
	__u8 frames[2][FRAME_BYTES + 2];
	__u32 clients;
	__u32 number; /* the next one, or how many */
	__u32 ports; /* number of consecutive service ports that the clients use */
} setup;

static __always_inline void restore(__u16 *to, void *end)
{
	__u32 alternates = setup.clients == HANDSHAKES, client;
	__u16 *from = (__u16 *)setup.frames[setup.number & alternates];

	if ((void *)to + FRAME_BYTES > end)
		return;
#pragma unroll
	for (int i = 0; i < FRAME_BYTES / 2; i++)
		to[i] = from[i];
	if (setup.clients != SAME) {
		client = setup.clients == RANDOM ? bpf_get_prandom_u32() % setup.number : setup.number++ >> alternates;
		/* Clients have no order, and another number is another client. */
		client = client * 0x2c1b3d & 0xffffff;
		client ^= client >> 11;
		client = client * 0x297a2d & 0xffffff;
		client ^= client >> 12;
		/* The even addresses in 8.0.0.0/7. */
		*(__u32 *)&to[CLIENT / 2] = bpf_htonl(0x08000000 | client << 1);
		to[PORT / 2] = bpf_htons(80 + client % setup.ports);
	}
}

/* For a program that changes only the mark. */
SEC("tc")
int unmarked(struct __sk_buff *skb)
{
	skb->mark = 0;
	bpf_tail_call(skb, &measured, 0);
	return TC_ACT_SHOT;
}

SEC("tc")
int again_tc(struct __sk_buff *skb)
{
	skb->mark = 0;
	restore((void *)(long)skb->data, (void *)(long)skb->data_end);
	bpf_tail_call(skb, &measured, 0);
	return TC_ACT_SHOT;
}

SEC("xdp.frags")
int again(struct xdp_md *context)
{
	/* Remove the outer header that the program has added. */
	if (context->data_end - context->data > FRAME_BYTES && bpf_xdp_adjust_head(context, OUTER_BYTES) != 0)
		return XDP_ABORTED;
	restore((void *)(long)context->data, (void *)(long)context->data_end);
	bpf_tail_call(context, &measured, 0);
	return XDP_ABORTED;
}

SEC("xdp.frags")
int nothing(struct xdp_md *context)
{
	return XDP_TX;
}

/* What it costs to move the beginning of a packet, by nowhere. */
SEC("xdp.frags")
int move(struct xdp_md *context)
{
	return bpf_xdp_adjust_head(context, 0) == 0 ? XDP_TX : XDP_ABORTED;
}

SEC("tc")
int nothing_tc(struct __sk_buff *skb)
{
	return TC_ACT_OK;
}

char LICENSE[] SEC("license") = "Apache-2.0";
