/*
 * The TUN datapath's bypass: a tc classifier that runs before the steering filters. Packets of local TCP flows go
 * directly to the network stack, and only packets that change a flow's state are punted to user space.
 *
 * A frame is delivered directly if all of these hold. Any other frame continues to the next filter unchanged.
 *   frame    untagged IPv4, addressed to this interface
 *   packet   TCP without SYN, FIN or RST; no IP options; not a fragment
 *   port     no flow of this port was translated to an anchor, which only the delivery programs do
 *   flow     the 4-tuple is in `flows`, where the worker lists its local flows (bypass.ts)
 *   punted   a packet of this flow was punted within the last nine minutes. The worker must see the handshake's
 *            final ACK, and one packet before each idle timeout (flow-table.ts).
 *   open     no FIN or RST was punted since the flow was added. After one, the worker must see all packets.
 *
 * A FIN or RST with an out-of-window sequence number is also delivered directly. It is a blind attack that the stack
 * ignores (RFC 5961, 3), but the worker does not know the sequence numbers and would close the flow.
 *
 * Nothing else is validated, because the network stack does that.
 */
#include "include/anchors.h"
#include "include/delivery.h"
#include "include/own-services.h"
#include "include/requests.h"

/* Time is in units of 2^30 ns (1.07 s), so that it fits in 32 bits. */
#define TIME_SHIFT 30
/*
 * Interval between punted packets of one flow: 9 min 10 s. This is far below the idle timeout, and long enough that
 * punting rarely reorders packets.
 */
#define SHOWN_FOR 512
/*
 * Range of valid sequence numbers for a FIN or RST, in bytes relative to the start of the flow's last packet. The range
 * extends further ahead because that packet may be 64 KB long.
 */
#define SEQUENCE_BEHIND 65536
#define SEQUENCE_AHEAD (2 * 65536)

/*
 * LRU map of bypassed flows. Evicted flows pass through user space. The map is preallocated: about 110 bytes per entry,
 * 7 MB in total.
 */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 65536);
	__type(key, struct connection);
	__type(value, struct bypassed);
} flows SEC(".maps");

/* Number of packets that bypassed user space. */
__u64 passed;

/* Returns the interface on which the worker has delivered a redirected flow's SYN, or NULL for the current one. */
inline_always const struct link *link_of(struct __sk_buff *skb, struct packet *packet)
{
	struct delivery *d = active_delivery();
	__u8 ttl;

	if (!d || d->link_count <= 1 || bpf_skb_load_bytes(skb, ETH_HLEN + offsetof(struct iphdr, ttl), &ttl, 1) != 0 ||
	    ttl > FORWARDS_MAX || !find_service(packet) || route_at(d, packet->service.slot, 0, 0)->entrance != ENTRANCE_CLIENTS)
		return NULL;
	return vip_link(d, packet);
}

SEC("tc")
int dpr_bypass(struct __sk_buff *skb)
{
	struct packet *packet = this_packet();
	const struct delivery *d = delivery_state();
	struct bypassed *flow;
	__u32 sequence, now;
	__u8 flags;

	if (!packet || !is_ipv4_for_us(skb) || !parse_frame(skb, packet, REQUEST) || packet->content != WHOLE_HEADER)
		return TC_ACT_UNSPEC;
	flags = packet->tcp_flags;
	if ((packet->oddity != USUAL && packet->oddity != MALFORMED) || is_udp(packet) || flags & SYN)
		return TC_ACT_UNSPEC;
	/* A flow key starts with the fields of `struct connection`. */
	flow = bpf_map_lookup_elem(&flows, &packet->key);
	if (!flow || flow->ended || !d || is_target_port(d, packet->key.service_port))
		return TC_ACT_UNSPEC;
	sequence = packet->sequence;
	if (flags & (FIN | RST)) {
		/* No packet of this flow has been seen yet, so there is no sequence number to compare with. */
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
	if (active_meter() && find_service(packet))
		meter_request(skb, packet);
	return hand_over(skb, link_of(skb, packet), 0);
}

char LICENSE[] SEC("license") = "Apache-2.0";
