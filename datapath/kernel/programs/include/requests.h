/*
 * The request meter (docs/design/requests.md). A request is in flight from the moment the client sends data until the
 * server sends response data. Handshakes, session tickets and control frames are neither requests nor responses. The
 * meter recognizes them by record type and size, and decrypts nothing.
 *
 *   meter_request      called for packets delivered to the local stack
 *   meter_response     called for packets sent by the local stack
 *   meter_redirected   called for client packets on the entry node, where the ACK number reveals the first response
 */
#ifndef DPR_REQUESTS_H
#define DPR_REQUESTS_H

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
/* A request is overtaken, and may be a long poll, if a request sent at least 3 s later is answered first. */
#define OVERTAKEN_MAX 2929688
/* A server that has spoken first is expected to do so until at most this many clients have spoken first. */
#define GREETING_MEMORY 8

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

/*
 * Starts timing a request. Each data packet from the client restarts the timer, so that a slow client does not look
 * like a slow server.
 */
inline_always void begin_wait(struct meter *m, struct metered *flow, __s32 size)
{
	flow->flags = (flow->flags & ~(is_waiting(flow) ? FLOW_TIMED : FLOW_TIMED | FLOW_RESTARTED)) | tick_meter(m);
	flow->answered = 0;
	flow->since = m->now;
	flow->size = size < 0xffff ? size : 0xffff;
	flow->response_bytes = 0;
	set_phase(m, flow, PHASE_WAITING);
}

verified_once int note_client_data(__u32 hash, __s32 size)
{
	struct meter *m = active_meter();
	struct metered *flow = m ? find_metered(m, hash) : NULL;

	if (!flow)
		return 0;
	/* A client that gives up must not restart the timer, or the server's close would look like a fast response. */
	if (size == TLS_ALERT_BYTES && (flow->flags & FLOW_ENCRYPTED))
		return 0;
	if (size == SETTINGS_ACK_BYTES && (flow->flags & FLOW_ENCRYPTED))
		note_http2(m, flow);
	if (size == PING_BYTES && (flow->flags & FLOW_PINGED)) {
		flow->flags &= ~FLOW_PINGED;
		return 0;
	}
	if (flow->response_bytes >= 16384 && is_two_updates(size))
		return 0;
	if (is_acknowledging(size) && is_waiting(flow) && (flow->flags & FLOW_ENCRYPTED)) {
		/*
		 * Treat a small record as an HTTP/2 acknowledgment only if it arrives soon. A later one may be the end
		 * of a slow client's request.
		 */
		tick_meter(m);
		if (m->now - flow->since < ACKNOWLEDGEMENT_DELAY)
			return 0;
	}
	if (size <= WINDOW_UPDATE_BYTES && !is_waiting(flow))
		return 0;
	note_overlap(hash);
	if (flow->phase == PHASE_IDLE)
		flow->stage = STAGE_OPEN;
	/*
	 * Forget the first record's length. Otherwise two responses of equal length could be mistaken for a pair of
	 * session tickets. An HTTP/2 client, however, may send its preface before a ticket and its request after it.
	 */
	if (flow->phase != PHASE_OPENING && !(is_waiting(flow) && service_of(m, flow)->is_http2))
		flow->ticket = 0;
	begin_wait(m, flow, size);
	return 0;
}

/*
 * Handles a client segment during the TLS handshake (up to Finished), or the first segment of a new entry. Returns the
 * size of the request data in the segment.
 */
inline_always __s32 follow_handshake(struct __sk_buff *skb, struct meter *m, struct metered *flow, const struct packet *packet)
{
	__u8 head[16] = {};
	__u8 type, message;

	if (flow->stage == STAGE_HELLO)
		begin_wait(m, flow, 0);
	if (flow->stage == STAGE_HELLO || bpf_skb_load_bytes(skb, packet->payload_at, head, 12) != 0)
		return 0;
	type = head[0] == TLS_CHANGE_CIPHER_SPEC ? head[TLS_CHANGE_BYTES] : head[0];
	message = head[0] == TLS_CHANGE_CIPHER_SPEC ? head[TLS_CHANGE_BYTES + TLS_HEADER_BYTES] : head[TLS_HEADER_BYTES];
	if (head[1] == 3 && type == TLS_ALERT)
		return 0;
	if (head[1] == 3 && (type == TLS_HANDSHAKE || type == TLS_DATA))
		flow->flags |= FLOW_ENCRYPTED;
	if ((flow->flags & FLOW_ENCRYPTED) && type == TLS_HANDSHAKE && message == TLS_CLIENT_HELLO) {
		/*
		 * Time the wait for the ServerHello, because clients queue at this stage if the server accepts
		 * connections only when one of its workers is free.
		 */
		flow->stage = STAGE_HELLO;
		begin_wait(m, flow, 0);
		return 0;
	}
	if (flow->stage == STAGE_NEW) {
		/* The HTTP/2 preface. A TLS connection whose handshake the meter has missed may be HTTP/2 too. */
		if (flow->flags & FLOW_ENCRYPTED ? service_of(m, flow)->is_http2 : head[0] == 'P' && head[1] == 'R' && head[2] == 'I')
			note_http2(m, flow);
		flow->stage = STAGE_OPEN;
		return plaintext_of(flow, packet->payload);
	}
	/*
	 * Set the phase again, because the daemon may have marked the flow idle during a slow handshake. The session
	 * tickets are still to come.
	 */
	set_phase(m, flow, PHASE_OPENING);
	flow->stage = STAGE_TICKETS;
	flow->flags |= flow->response_bytes <= RESUMED_FLIGHT_BYTES_MAX ? FLOW_RESUMED : 0;
	tick_meter(m);
	flow->since = m->now;
	if (type != TLS_HANDSHAKE)
		return plaintext_of(flow, packet->payload - TLS_FINISHED_BYTES);
	flow->flags |= FLOW_TLS12;
	return 0;
}

inline_always void note_client_datagram(struct __sk_buff *skb, struct meter *m, struct metered *flow, const struct packet *packet,
					__u32 hash)
{
	if (flow->stage != STAGE_OPEN && is_quic_handshake(skb, packet)) {
		flow->flags |= FLOW_ENCRYPTED;
		if (flow->stage == STAGE_NEW) {
			set_phase(m, flow, PHASE_OPENING);
			flow->stage = STAGE_TICKETS;
		}
		return;
	}
	if (flow->stage == STAGE_NEW) {
		flow->stage = STAGE_OPEN;
		flow->flags |= service_of(m, flow)->is_quic ? FLOW_ENCRYPTED : 0;
	}
	flow->flags &= ~FLOW_PINGED;
	if ((flow->flags & FLOW_ENCRYPTED) && (packet->payload <= QUIC_CONTROL_BYTES || is_full_datagram(packet->payload)))
		return;
	note_overlap(hash);
	begin_wait(m, flow, 0);
}

/* Handles a client's first data after the SYN. Returns true if the data needs no further handling. */
inline_always int note_first_data(struct __sk_buff *skb, struct meter *m, struct metered *flow, const struct packet *packet)
{
	__u8 type = 0;

	flow->flags &= ~FLOW_SILENT;
	if (service_of(m, flow)->greets > 0) {
		service_of(m, flow)->greets--;
		set_phase(m, flow, PHASE_OPENING);
	}
	/* However short it is, a first message is no control frame. */
	if (packet->payload > WINDOW_UPDATE_BYTES || bpf_skb_load_bytes(skb, packet->payload_at, &type, 1) != 0 || type == TLS_HANDSHAKE)
		return 0;
	flow->stage = STAGE_OPEN;
	begin_wait(m, flow, 0);
	return 1;
}

/* Handles a client's data on a flow that has an entry. */
verified_once int note_client_payload(struct __sk_buff *skb, __u32 hash)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	struct metered *flow = m ? find_metered(m, hash) : NULL;
	__s32 size;

	if (!flow || !packet)
		return 0;
	if (is_udp(packet)) {
		note_client_datagram(skb, m, flow, packet, hash);
		return 0;
	}
	if (!(flow->flags & FLOW_SILENT) || !note_first_data(skb, m, flow, packet)) {
		int is_past_handshake = flow->stage >= STAGE_TICKETS;

		size = is_past_handshake ? plaintext_of(flow, packet->payload) : follow_handshake(skb, m, flow, packet);
		if (is_past_handshake || size > 0)
			note_client_data(hash, size);
	}
	flow->received = packet->sequence + packet->payload;
	return 0;
}

/* The part of `meter_request` for everything but data on an open flow. */
verified_once int note_client_packet(struct __sk_buff *skb, __u32 hash)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	struct metered *flow;

	if (!m || !packet)
		return 0;
	flow = packet->tcp_flags & SYN ? NULL : find_metered(m, hash);
	if (!flow || (flow->flags & FLOW_REDIRECTED))
		flow = add_metered(m, packet, hash, m->self, packet->tcp_flags & SYN ? FLOW_SILENT : 0);
	if (!flow)
		return 0;
	if (!(packet->tcp_flags & SYN))
		return note_client_payload(skb, hash);
	if (!m->is_flooded) {
		set_phase(m, flow, PHASE_OPENING);
		count_opened(m, flow);
	}
	return 0;
}

inline_always void meter_request(struct __sk_buff *skb, const struct packet *packet)
{
	int is_ack = packet->payload == 0 && !(packet->tcp_flags & (SYN | FIN | RST));
	struct meter *m = is_ack && packet->has_lasted ? NULL : meter_for(packet);
	struct metered *flow;
	__u32 hash;

	if (!m || (is_ack && m->services[metered_service(m, packet)].greets == 0))
		return;
	hash = meter_hash(m, packet);
	flow = find_metered(m, hash);
	if (is_ack) {
		/* If the server speaks first, the client waits from the end of the handshake. */
		if (flow && (flow->flags & FLOW_SILENT) && !is_waiting(flow))
			begin_wait(m, flow, 0);
	} else if (packet->tcp_flags & (FIN | RST)) {
		if (flow)
			free_metered(m, flow, hash);
	} else if (flow && flow->stage == STAGE_OPEN && !(flow->flags & FLOW_REDIRECTED) && !(packet->tcp_flags & SYN) &&
		   (is_udp(packet) ? !(flow->flags & (FLOW_ENCRYPTED | FLOW_PINGED)) : packet->payload > CLIENT_CONTROL_BYTES_MAX) &&
		   !may_overlap(flow, packet)) {
		begin_wait(m, flow, is_udp(packet) ? 0 : packet->payload);
		flow->received = packet->sequence + packet->payload;
	} else {
		note_client_packet(skb, hash);
	}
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

verified_once int count_time(__u32 number, __u32 time, __u32 offset)
{
	struct meter *m = active_meter();
	struct service_times *service;
	__u32 shift = 0;

	if (!m)
		return 0;
	service = &m->services[number & (METER_SERVICES - 1)];
#pragma unroll
	for (int step = 16; step > 0; step >>= 1)
		if (time >> (shift + step) >= TIME_STEPS)
			shift += step;
	shift = shift * TIME_STEPS + (time >> shift) + offset;
	asm volatile("" : "+r"(shift));
	if (shift < TIME_BINS + OVERTAKEN_BINS)
		__sync_fetch_and_add(&service->bins[shift], 1);
	return 0;
}

inline_always void end_wait(struct meter *m, struct metered *flow)
{
	struct service_times *service = service_of(m, flow);
	int is_multiplexed = flow->multiplexed > 0;

	set_phase(m, flow, is_multiplexed ? PHASE_BUSY : PHASE_IDLE);
	flow->flags |= FLOW_ANSWERED;
	__sync_fetch_and_add(&service->responses, 1);
	if ((flow->flags & FLOW_HTTP2) || (flow->flags & (FLOW_UDP | FLOW_ENCRYPTED)) == (FLOW_UDP | FLOW_ENCRYPTED))
		__sync_fetch_and_add(&service->framed, 1);
	if (is_multiplexed) {
		flow->multiplexed--;
		__sync_fetch_and_add(&service->overlapped, 1);
	} else if ((__s32)(flow->since - service->answered) > 0) {
		service->answered = flow->since;
	}
	if (flow->flags & FLOW_TIMED) {
		__u32 now = bpf_ktime_get_ns() >> CLOCK_SHIFT, time = now - flow->since + flow->earlier;

		if (flow->flags & (FLOW_HTTP2 | FLOW_RESTARTED))
			flow->answered = now | 1;
		if (!is_multiplexed && time <= RESPONSE_TIME_MAX)
			count_time(flow->service, time, time > OVERTAKEN_MAX && service->answered - flow->since > OVERTAKEN_MAX ? OVERTAKEN_BINS : 0);
	}
	flow->earlier = 0;
}

/* The same for the rare paths, where an inlined copy would take the verifier too long. */
verified_once int end_wait_of(__u32 hash)
{
	struct meter *m = active_meter();
	struct metered *flow = m ? find_metered(m, hash) : NULL;

	if (flow)
		end_wait(m, flow);
	return 0;
}

/* Handles the server's first data on a connection whose client has sent none. */
inline_always void note_greeting(struct __sk_buff *skb, struct meter *m, struct metered *flow, const struct packet *packet,
				 __u32 hash)
{
	flow->flags &= ~FLOW_SILENT;
	if (!is_plain_response(skb, m, flow, packet)) {
		set_phase(m, flow, PHASE_OPENING);
		return;
	}
	if (service_of(m, flow)->greets < GREETING_MEMORY)
		service_of(m, flow)->greets++;
	flow->stage = STAGE_OPEN;
	if (is_waiting(flow))
		end_wait_of(hash);
	else
		set_phase(m, flow, PHASE_IDLE);
}

/* Returns false for a retransmission, which is not a response. The kernel resends a session ticket if its ACK is delayed. */
inline_always int count_sent_bytes(struct metered *flow, const struct packet *packet)
{
	if (!is_udp(packet)) {
		if (flow->sent != 0 && flow->sent - (packet->sequence + packet->payload) < 1U << 24)
			return 0;
		flow->sent = packet->sequence + packet->payload;
	}
	if (flow->response_bytes < 1U << 31)
		flow->response_bytes += packet->payload;
	return 1;
}

inline_always void note_server_data(struct __sk_buff *skb, struct meter *m, struct metered *flow, const struct packet *packet,
				    __u32 hash)
{
	if (!count_sent_bytes(flow, packet))
		return;
	if (flow->flags & FLOW_SILENT) {
		note_greeting(skb, m, flow, packet, hash);
		return;
	}
	if (flow->stage == STAGE_HELLO) {
		tick_meter(m);
		flow->earlier += m->now - flow->since;
		flow->since = m->now;
		flow->stage = STAGE_FLIGHT;
		set_phase(m, flow, PHASE_OPENING);
	}
	if (flow->stage < STAGE_TICKETS)
		return;
	if (is_udp(packet) ? !is_udp_response(skb, m, flow, packet) :
	    flow->flags & FLOW_ENCRYPTED ? !is_tls_response(skb, flow, packet, hash) :
					   !is_plain_response(skb, m, flow, packet))
		return;
	/*
	 * Do not enter STAGE_OPEN while this record could be the first of two session tickets. Only the second ticket
	 * shows that the server sends them in pairs.
	 */
	if (flow->ticket == 0 || flow->response_bytes > PREAMBLE_BYTES_MAX)
		flow->stage = STAGE_OPEN;
	if (!is_waiting(flow)) {
		if (flow->answered != 0)
			note_further_response(skb, hash);
		return;
	}
	if ((flow->flags & FLOW_RESTARTED) && is_http1_response(skb, packet))
		flow->flags &= ~FLOW_RESTARTED;
	end_wait_of(hash);
}

/* The part of `meter_response` for everything but plain data on an open flow. */
verified_once int note_server_packet(struct __sk_buff *skb, __u32 hash)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	struct metered *flow;

	if (!m || !packet)
		return 0;
	flow = find_metered(m, hash);
	if (!flow && !is_from_raw_socket(skb))
		flow = add_metered(m, packet, hash, m->self, 0);
	if (!flow || (flow->flags & FLOW_REDIRECTED))
		return 0;
	if (packet->payload > 0)
		note_server_data(skb, m, flow, packet, hash);
	if (!(packet->tcp_flags & (FIN | RST)))
		return 0;
	/*
	 * If the server closes the connection without responding, record a response anyway. Otherwise a server that
	 * fails fast would look idle. A client's GOAWAY frame, which is as long as a PING, expects no response.
	 */
	if (flow->phase == PHASE_OPENING || (flow->phase == PHASE_WAITING && !is_going_away(flow)))
		end_wait_of(hash);
	free_metered(m, flow, hash);
	return 0;
}

inline_always void meter_response(struct __sk_buff *skb, const struct packet *packet)
{
	struct meter *m = packet->payload > 0 || (packet->tcp_flags & (FIN | RST)) ? meter_for(packet) : NULL;
	struct metered *flow;
	__u32 hash;

	if (!m)
		return;
	hash = meter_hash(m, packet);
	flow = find_metered(m, hash);
	if (flow && flow->stage == STAGE_OPEN && !(flow->flags & FLOW_REDIRECTED) && !(packet->tcp_flags & (FIN | RST)) &&
	    (is_waiting(flow) ? !(flow->flags & FLOW_RESTARTED) : flow->answered == 0) &&
	    (is_udp(packet) ? !(flow->flags & FLOW_ENCRYPTED) : packet->payload > CONTROL_BYTES_MAX)) {
		if (count_sent_bytes(flow, packet) && is_waiting(flow))
			end_wait(m, flow);
	} else if (flow || packet->payload >= FULL_SEGMENT_BYTES) {
		/* A large packet without an entry may belong to a large transfer whose entry was evicted. */
		note_server_packet(skb, hash);
	}
}

/* Whether a client's segment acknowledges the first response of its redirected flow. */
inline_always int is_answered(struct __sk_buff *skb, struct meter *m, struct metered *flow, const struct packet *packet)
{
	__s32 advance = packet->acknowledged - flow->response_bytes;
	__u8 type = 0;

	tick_meter(m);
	flow->response_bytes = packet->acknowledged;
	if (flow->stage == STAGE_NEW) {
		flow->earlier = m->now - flow->since;
		flow->stage = STAGE_HELLO;
		set_phase(m, flow, PHASE_OPENING);
		advance = 0;
	}
	if (flow->stage == STAGE_HELLO) {
		if (packet->payload > 0 && bpf_skb_load_bytes(skb, packet->payload_at, &type, 1) == 0)
			flow->stage = type == TLS_HANDSHAKE ? STAGE_FLIGHT : STAGE_OPEN;
		return advance > 0;
	}
	if (flow->stage == STAGE_OPEN)
		return advance > 0;
	if (flow->stage == STAGE_FLIGHT) {
		flow->ticket |= advance > 0;
		if (flow->ticket && packet->payload > 0) {
			flow->stage = STAGE_TICKETS;
			flow->since = m->now;
		}
		return 0;
	}
	/* Data acknowledged one round trip after Finished is session tickets and SETTINGS, not a response. */
	return advance > PREAMBLE_BYTES_MAX ||
	       (advance > SETTINGS_BYTES_MAX && m->now - flow->since > flow->earlier + flow->earlier / 4 + 2 * TICKET_DELAY);
}

verified_once int note_redirected_packet(struct __sk_buff *skb, __u32 hash)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	struct metered *flow = m ? find_metered(m, hash) : NULL;

	if (!flow || !packet)
		return 0;
	if (packet->tcp_flags & (FIN | RST)) {
		free_metered(m, flow, hash);
	} else if (is_answered(skb, m, flow, packet)) {
		/* The entry stays, so that an early close is subtracted from the backend node's connections. */
		set_phase(m, flow, PHASE_IDLE);
		flow->flags |= FLOW_ANSWERED;
	}
	return 0;
}

inline_always void meter_redirected(struct __sk_buff *skb, const struct packet *packet)
{
	/* The daemon removes the entry of a redirected flow before the flow counts as established. */
	struct meter *m = packet->has_lasted || is_udp(packet) || (packet->tcp_flags & SYN) ? NULL : meter_for(packet);
	const struct metered *flow;
	__u32 hash;

	if (!m || !m->has_redirected)
		return;
	hash = meter_hash(m, packet);
	flow = find_metered(m, hash);
	if (flow && (flow->flags & FLOW_REDIRECTED) && (!(flow->flags & FLOW_ANSWERED) || (packet->tcp_flags & (FIN | RST))))
		note_redirected_packet(skb, hash);
}

#endif
