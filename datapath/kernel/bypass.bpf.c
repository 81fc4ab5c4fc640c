/*
 * The classifier in front of the steering filters: a packet of a TCP flow that ends on this host goes straight to the
 * host's own stack, and only what changes the flow's state makes the detour through the engine.
 *
 * A frame passes to the stack if all of this holds; every other frame goes on to the next filter untouched:
 *   frame     addressed to the interface itself, IPv4 (tagged frames are not shown to a filter for IPv4)
 *   packet    no IP options, no fragment, TCP, none of SYN, FIN and RST
 *   flow      (source, destination, ports) is in `flows`, where the engine puts what it serves here (bypass.ts)
 *   shown     the engine has seen such a packet of this flow within the last nine minutes: it must see the handshake's
 *             last ACK, and a sign of life before its idle timeout ends (flow-table.ts)
 *   open      no FIN or RST has gone to the engine since it put the flow there: what follows one decides its state
 * A FIN or RST whose sequence is far from that of the flow's last packet passes as well. Somebody has guessed it: the stack
 * ignores it (RFC 5961, 3), and the engine, which has not seen the flow's sequences, could not tell.
 *
 * Nothing else is verified: whatever is wrong with such a packet, the stack that holds the socket finds out.
 */
#include "requests.h"

/* Time is counted in units of 2^30 ns, 1.07 s, so that it fits 32 bits. */
#define TIME_SHIFT 30
/* 9 min 10 s: far below the idle timeout of an established flow, and rare enough to disturb no order of packets. */
#define SHOWN_FOR 512
/* How far from the start of the last packet a FIN or RST may lie; that packet may be 64 KB long. Bytes. */
#define SEQUENCE_BEHIND 65536
#define SEQUENCE_AHEAD (2 * 65536)

/* As they lie side by side in a packet. */
struct connection {
	__be32 source;
	__be32 destination;
	__be16 source_port;
	__be16 destination_port;
};

/* All zeros when the engine admits a flow. */
struct bypassed {
	__u32 shown_until; /* 0: it has not been shown yet */
	__u32 sequence; /* of the last packet */
	__u32 ended;
};

/*
 * The flows most recently seen; others take the long way. The kernel takes the memory of all of them at once, some 110
 * bytes each: 7 MB.
 */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 65536);
	__type(key, struct connection);
	__type(value, struct bypassed);
} flows SEC(".maps");

/* Packets. */
__u64 passed;

SEC("tc")
int dpr_bypass(struct __sk_buff *skb)
{
	struct tcp_packet packet;
	struct bypassed *flow;
	__u32 sequence, now;
	__u8 flags;

	if (!is_ipv4_for_us(skb) || copy_packet(skb, &packet, sizeof(packet)) != 0)
		return TC_ACT_UNSPEC;
	flags = tcp_flags(&packet.tcp);
	if (!is_plain(&packet.ip) || is_fragment(&packet.ip) || packet.ip.protocol != IPPROTO_TCP || flags & SYN)
		return TC_ACT_UNSPEC;
	flow = bpf_map_lookup_elem(&flows, &packet.ip.saddr);
	if (!flow || flow->ended)
		return TC_ACT_UNSPEC;
	sequence = bpf_ntohl(packet.tcp.seq);
	if (flags & (FIN | RST)) {
		/* No packet of it was seen here, so none can be compared with. */
		if (flow->shown_until == 0)
			return TC_ACT_UNSPEC;
		if (sequence - flow->sequence + SEQUENCE_BEHIND <= SEQUENCE_BEHIND + SEQUENCE_AHEAD) {
			flow->ended = 1;
			return TC_ACT_UNSPEC;
		}
	} else {
		flow->sequence = sequence;
		now = bpf_ktime_get_ns() >> TIME_SHIFT;
		if (flow->shown_until <= now) {
			flow->shown_until = now + SHOWN_FOR;
			return TC_ACT_UNSPEC;
		}
	}
	__sync_fetch_and_add(&passed, 1);
	if (active_meter() && pull_headers(skb))
		meter_request(skb);
	return to_stack(skb);
}

char LICENSE[] SEC("license") = "Apache-2.0";
