/*
 * Recognizes flows that carry several requests at once (docs/design/requests.md#multiplexed-connections). On such a
 * flow the meter cannot tell which request a response belongs to. Either of two patterns marks a flow:
 *
 *   crossing   the client sends new data before it has received all of the previous response
 *   overlap    client, pause, client, server, pause, server
 *
 * Until then, one wait of an HTTP/2 flow is known: from its oldest request to the first response. A client stream looks
 * the same, so that time counts only for balancing, like the wait for a late response.
 */
#ifndef DPR_MULTIPLEXING_H
#define DPR_MULTIPLEXING_H

#include "request-table.h"

#define FULL_SEGMENT_BYTES 1000
/* Two writes that are at least this many microseconds apart are separate messages. */
#define MESSAGE_GAP 500
/* A mark lasts for this many responses, so that a rare coincidence on a serial flow costs few samples. */
#define MULTIPLEXED_RESPONSES 64
/* After a mark, this many flows of the service are marked at their first overlap, for this many responses. */
#define PRESUMED_FLOWS 4
#define PRESUMED_RESPONSES 8
/* The largest sizes without a request: HTTP/2's preface with its frames, and a PING with two WINDOW_UPDATEs. */
#define PREFACE_BYTES_MAX 82
#define CONTROL_FRAMES_BYTES_MAX 43
/* An HTTP/2 response is late if it follows the first one by this many microseconds, and takes twice as long. */
#define LATE_GAP 10000
/* A request that takes longer than this, 10 s, is a long poll. */
#define RESPONSE_TIME_MAX 9765625

inline_always void note_http2(struct meter *m, struct metered *flow)
{
	flow->flags |= FLOW_HTTP2;
	service_of(m, flow)->is_http2 = 1;
}

inline_always void mark_multiplexed(struct meter *m, struct metered *flow)
{
	flow->multiplexed = MULTIPLEXED_RESPONSES;
	service_of(m, flow)->multiplexes = PRESUMED_FLOWS;
}

/*
 * Call it before the timer of an HTTP/2 flow restarts. Without the older request's head start, any queue would look as
 * short as the gap between two requests. A full segment belongs to an upload, which has none.
 */
inline_always void note_head_start(struct meter *m, struct metered *flow, __s32 size)
{
	int follows_request = (flow->flags & FLOW_QUEUED) || (flow->size > CONTROL_FRAMES_BYTES_MAX && flow->size < FULL_SEGMENT_BYTES);

	if ((flow->flags & FLOW_RESTARTED) && follows_request && size < FULL_SEGMENT_BYTES) {
		flow->earlier += m->now - flow->since;
		flow->flags |= FLOW_QUEUED;
	} else if (flow->flags & FLOW_QUEUED) {
		flow->earlier = 0;
		flow->flags &= ~FLOW_QUEUED;
	}
}

/* Handles the first response after a head start. The next ones would be timed from the wrong requests. */
inline_always void end_head_start(struct service_times *service, struct metered *flow)
{
	if (flow->multiplexed == 0 && flow->earlier <= RESPONSE_TIME_MAX)
		__sync_fetch_and_add(&service->late_time, flow->earlier);
	if (flow->multiplexed == 0 && service->multiplexes > 0) {
		service->multiplexes--;
		flow->multiplexed = PRESUMED_RESPONSES;
	}
	flow->earlier = 0;
	flow->flags &= ~FLOW_QUEUED;
}

/* False if the client's packet is plainly a new request on an idle flow, or the next segment of an upload. */
inline_always int may_overlap(const struct metered *flow, const struct packet *packet)
{
	if (is_waiting(flow))
		return (flow->flags & (FLOW_TIMED | FLOW_RESTARTED)) == FLOW_TIMED &&
		       (flow->size < FULL_SEGMENT_BYTES || (flow->flags & FLOW_HTTP2));
	return !is_udp(packet) && packet->acknowledged != flow->sent;
}

/* Whether a flow is probably HTTP/1 over TLS: it is not HTTP/2, but its service is a web server. */
inline_always int is_https1(struct meter *m, const struct metered *flow, const struct packet *packet)
{
	return (flow->flags & (FLOW_ENCRYPTED | FLOW_HTTP2 | FLOW_UDP)) == FLOW_ENCRYPTED &&
	       (service_of(m, flow)->is_http2 || packet->service.port == 443 || packet->service.port == 8443);
}

/* Call it with request data, before the timer restarts. */
verified_once int note_overlap(__u32 hash)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	struct metered *flow = m ? find_metered(m, hash) : NULL;

	if (!flow || !packet || flow->stage != STAGE_OPEN || !may_overlap(flow, packet))
		return 0;
	/* A retransmission. */
	if (!is_udp(packet) && packet->sequence != flow->received)
		return 0;
	if (is_waiting(flow)) {
		if (!is_https1(m, flow, packet) && tick_meter(m) && m->now - flow->since >= MESSAGE_GAP)
			flow->flags |= FLOW_RESTARTED;
	} else if ((flow->flags & FLOW_ANSWERED) && flow->sent - packet->acknowledged < 1U << 24) {
		mark_multiplexed(m, flow);
	}
	return 0;
}

/*
 * Whether the server's packet begins a message. The next segment of a response that had to wait for the congestion
 * window does not, because it starts in the middle of a TLS record or an HTTP/2 frame.
 */
inline_always int begins_message(struct __sk_buff *skb, const struct metered *flow, const struct packet *packet)
{
	__u8 head[8] = {};

	if (is_udp(packet) || !(flow->flags & (FLOW_ENCRYPTED | FLOW_HTTP2)))
		return 1;
	if (bpf_skb_load_bytes(skb, packet->payload_at, head, 6) != 0)
		return 0;
	if (flow->flags & FLOW_ENCRYPTED)
		return head[0] == 0x17 && head[1] == 3 && head[2] == 3;
	/* A HEADERS frame. */
	return head[0] == 0 && head[3] == 1 && head[5] == 0;
}

/* HTTP/1 is serial, however its client and its server split their writes. */
inline_always int is_http1_response(struct __sk_buff *skb, const struct packet *packet)
{
	__be32 head = 0;

	return bpf_skb_load_bytes(skb, packet->payload_at, &head, sizeof(head)) == 0 && head == bpf_htonl(0x48545450);
}

/* Handles response data that no request seems to wait for, while `answered` is set. */
verified_once int note_further_response(struct __sk_buff *skb, __u32 hash)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	struct metered *flow = m ? find_metered(m, hash) : NULL;
	__u32 now, gap;

	if (!flow || !packet)
		return 0;
	if (flow->response_bytes - packet->payload >= LARGE_BYTES)
		flow->answered = 0;
	if (flow->answered == 0 || !begins_message(skb, flow, packet))
		return 0;
	now = bpf_ktime_get_ns() >> CLOCK_SHIFT | 1;
	gap = now - flow->answered;
	if (flow->flags & FLOW_RESTARTED) {
		if (gap < MESSAGE_GAP)
			return 0;
		mark_multiplexed(m, flow);
		set_phase(m, flow, PHASE_BUSY);
	} else if (gap < LATE_GAP || gap < flow->answered - flow->since) {
		return 0;
	} else if (flow->multiplexed == 0 && now - flow->since <= RESPONSE_TIME_MAX) {
		__sync_fetch_and_add(&service_of(m, flow)->late_time, now - flow->since);
		__sync_fetch_and_add(&service_of(m, flow)->late, 1);
	}
	flow->answered = 0;
	return 0;
}

#endif
