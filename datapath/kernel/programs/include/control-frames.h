/*
 * Tells responses from handshakes, session tickets and control frames for the request meter (requests.h). It goes by
 * record types and sizes, and decrypts nothing.
 */
#ifndef DPR_CONTROL_FRAMES_H
#define DPR_CONTROL_FRAMES_H

#include "multiplexing.h"

#define TLS_CHANGE_CIPHER_SPEC 0x14
#define TLS_ALERT 0x15
#define TLS_HANDSHAKE 0x16
#define TLS_DATA 0x17
#define TLS_CLIENT_HELLO 1
#define TLS_HEADER_BYTES 5
#define TLS_CHANGE_BYTES 6
/* Overhead per TLS record: header, authentication tag, and the content type (1.3) or explicit nonce (1.2). */
#define TLS13_OVERHEAD 22
#define TLS12_OVERHEAD 29
/* Size of ChangeCipherSpec plus the longest TLS 1.3 Finished message. */
#define TLS_FINISHED_BYTES 80
/* A TLS 1.3 alert, such as close_notify, is a data record with this much plaintext. */
#define TLS_ALERT_BYTES 2
#define TICKET_BYTES_MAX 600
/* A server that uses session tickets sends the first within this many microseconds of the client's Finished. */
#define TICKET_DELAY 5000
/*
 * Maximum size of the server's handshake messages if they contain no certificate. Such a handshake resumes a session,
 * and the server then sends only one session ticket.
 */
#define RESUMED_FLIGHT_BYTES_MAX 400
/*
 * If a server omits the usual pair of session tickets in this many full handshakes, the meter stops expecting tickets
 * from it.
 */
#define TICKET_MEMORY 64
/* Maximum size of two session tickets plus the HTTP/2 preface. */
#define PREAMBLE_BYTES_MAX 1400
#define RECORDS_MAX 5

/* Sizes of HTTP/2 control frames. WebSocket pings and pongs are at most as long as a WINDOW_UPDATE. */
#define SETTINGS_ACK_BYTES 9
#define WINDOW_UPDATE_BYTES 13
#define PING_BYTES 17
#define SETTINGS_BYTES_MAX 80
#define CONTROL_BYTES_MAX 128
/* A client packet larger than this, including TLS overhead, is never treated as a control frame. */
#define CLIENT_CONTROL_BYTES_MAX 56
/* Time limit for a client's SETTINGS acknowledgment: a generous round trip. */
#define ACKNOWLEDGEMENT_DELAY 300000
#define FRAME_SETTINGS 4
#define FRAME_PING 6
#define FRAME_WINDOW_UPDATE 8

/* A QUIC packet up to this size carries only acknowledgements and flow control. */
#define QUIC_CONTROL_BYTES 56
/* A single QUIC packet in this size range is treated as a path MTU probe. */
#define QUIC_FULL_BYTES 1200
#define QUIC_FULL_BYTES_MAX 1472

inline_always __s32 plaintext_of(const struct metered *flow, __u32 bytes)
{
	return bytes - (!(flow->flags & FLOW_ENCRYPTED) ? 0 : flow->flags & FLOW_TLS12 ? TLS12_OVERHEAD : TLS13_OVERHEAD);
}

inline_always int is_acknowledging(__s32 size)
{
	return size == SETTINGS_ACK_BYTES || size == WINDOW_UPDATE_BYTES;
}

inline_always int is_two_updates(__s32 size)
{
	return size == SETTINGS_ACK_BYTES + WINDOW_UPDATE_BYTES || size == 2 * WINDOW_UPDATE_BYTES;
}

inline_always int is_full_datagram(__u32 bytes)
{
	return bytes >= QUIC_FULL_BYTES && bytes <= QUIC_FULL_BYTES_MAX;
}

/* Whether the payload begins with a long header of QUIC version 1 or 2. */
inline_always int is_quic_handshake(struct __sk_buff *skb, const struct packet *packet)
{
	__u8 head[8] = {};

	if (bpf_skb_load_bytes(skb, packet->payload_at, head, 5) != 0 || !(head[0] & 0x80))
		return 0;
	return (head[1] == 0 && head[2] == 0 && head[3] == 0 && head[4] == 1) || (head[1] == 0x6b && head[2] == 0x33);
}

inline_always int is_going_away(const struct metered *flow)
{
	return (flow->flags & FLOW_HTTP2) && flow->size == PING_BYTES;
}

/* A server's PING frame either acknowledges the client's PING or elicits an acknowledgment. Neither is a request. */
inline_always void note_ping(struct meter *m, struct metered *flow)
{
	if (is_waiting(flow) && flow->size == PING_BYTES)
		set_phase(m, flow, PHASE_IDLE);
	else
		flow->flags |= FLOW_PINGED;
}

/* Whether a server's TLS record of this length is a session ticket or a control frame. */
verified_once int is_control_record(__u32 hash, __u32 length)
{
	struct meter *m = active_meter();
	struct metered *flow = m ? find_metered(m, hash) : NULL;
	struct service_times *service;
	__s32 size;

	if (!flow)
		return 0;
	service = service_of(m, flow);
	size = plaintext_of(flow, length);
	if (flow->stage == STAGE_TICKETS) {
		flow->stage = STAGE_SETTINGS;
		if (!(flow->flags & FLOW_TLS12) && size <= TICKET_BYTES_MAX) {
			flow->ticket = length;
			if (service->sends_tickets > 0) {
				service->sends_tickets -= !(flow->flags & FLOW_RESUMED);
				return 1;
			}
			tick_meter(m);
			if (m->now - flow->since < TICKET_DELAY)
				return 1;
		}
	} else if (length == flow->ticket && flow->stage == STAGE_SETTINGS) {
		flow->ticket = 0;
		service->sends_tickets = TICKET_MEMORY;
		return 1;
	}
	if (flow->stage == STAGE_SETTINGS && size <= SETTINGS_BYTES_MAX) {
		flow->stage = STAGE_OPEN;
		note_http2(m, flow);
		return 1;
	}
	if (size == PING_BYTES || (size == TLS_ALERT_BYTES && is_going_away(flow))) {
		note_ping(m, flow);
		return 1;
	}
	return is_acknowledging(size) || is_two_updates(size);
}

inline_always int is_tls_response(struct __sk_buff *skb, const struct metered *flow, const struct packet *packet, __u32 hash)
{
	__u32 at = packet->payload_at, end = packet->payload_at + packet->payload;

	if (packet->payload > (flow->stage == STAGE_OPEN ? CONTROL_BYTES_MAX : PREAMBLE_BYTES_MAX))
		return 1;
	for (int i = 0; i < RECORDS_MAX && at < end; i++) {
		__u8 head[8] = {};
		__u32 length;

		if (bpf_skb_load_bytes(skb, at, head, TLS_HEADER_BYTES) != 0 || head[1] != 3)
			return 1;
		length = TLS_HEADER_BYTES + (head[3] << 8 | head[4]);
		if (head[0] == TLS_DATA && !is_control_record(hash, length))
			return 1;
		at += length;
	}
	return 0;
}

inline_always int is_plain_response(struct __sk_buff *skb, struct meter *m, struct metered *flow, const struct packet *packet)
{
	__u8 frame[8] = {};

	/* HTTP/2 without TLS: a 24-bit length, the type, flags, and the upper bytes of the stream number. */
	if (packet->payload > CONTROL_BYTES_MAX || bpf_skb_load_bytes(skb, packet->payload_at, frame, 8) != 0 || frame[0] != 0 || frame[1] != 0)
		return 1;
	if (frame[3] == FRAME_PING)
		note_ping(m, flow);
	return frame[3] != FRAME_SETTINGS && frame[3] != FRAME_PING && frame[3] != FRAME_WINDOW_UPDATE;
}

inline_always int is_udp_response(struct __sk_buff *skb, struct meter *m, struct metered *flow, const struct packet *packet)
{
	if (!(flow->flags & FLOW_ENCRYPTED))
		return 1;
	if (packet->payload <= QUIC_CONTROL_BYTES)
		return 0;
	if (flow->stage != STAGE_OPEN) {
		if (is_quic_handshake(skb, packet)) {
			service_of(m, flow)->is_quic = 1;
			return 0;
		}
		/*
		 * The server's first burst after the handshake is not a response. It holds HANDSHAKE_DONE, new
		 * connection IDs, the session ticket and SETTINGS.
		 */
		tick_meter(m);
		if (flow->stage == STAGE_TICKETS || !is_waiting(flow)) {
			flow->stage = STAGE_SETTINGS;
			flow->greeted = m->now;
		}
		if (m->now - flow->greeted < TICKET_DELAY)
			return 0;
	}
	if (!is_full_datagram(packet->payload) || (flow->flags & FLOW_PINGED))
		return 1;
	/*
	 * Treat a single full-size packet as a path MTU probe. A second one without a client packet in between is a
	 * response, because a server waits until its probe is acknowledged.
	 */
	flow->flags |= FLOW_PINGED;
	return 0;
}

#endif
