/*
 * The request meter (docs/design/requests.md). A request is in flight from the moment the client sends data until the
 * server sends response data. Handshakes, session tickets and control frames are neither requests nor responses
 * (control-frames.h).
 *
 *   meter_request      called for packets delivered to the local stack
 *   meter_response     called for packets sent by the local stack
 *   meter_redirected   called for client packets on the entry node (redirected-requests.h)
 */
#ifndef DPR_REQUESTS_H
#define DPR_REQUESTS_H

#include "control-frames.h"
#include "redirected-requests.h"

/* A request is overtaken, and may be a long poll, if a request sent at least 3 s later is answered first. */
#define OVERTAKEN_MAX 2929688
/* A server that has spoken first is expected to do so until at most this many clients have spoken first. */
#define GREETING_MEMORY 8
/* Not a size. A part of a TLS record can have a slightly negative one. */
#define NO_DATA (-0x10000)

/*
 * Starts timing a request. Each data packet from the client restarts the timer, so that a slow client does not look
 * like a slow server.
 */
inline_always void begin_wait(struct meter *m, struct metered *flow, __s32 size)
{
	flow->flags = (flow->flags & ~(is_waiting(flow) ? FLOW_TIMED : FLOW_TIMED | FLOW_RESTARTED)) | tick_meter(m);
	if (flow->flags & FLOW_HTTP2)
		note_head_start(m, flow, size);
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
	if (flow->flags & FLOW_UDP) {
		note_overlap(hash);
		begin_wait(m, flow, 0);
		return 0;
	}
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
	/* A channel may open long before its first request. */
	if (flow->phase == PHASE_OPENING && service_of(m, flow)->is_http2 && size <= PREFACE_BYTES_MAX)
		size = 0;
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

/* Returns true if the datagram is a request. */
inline_always int note_client_datagram(struct __sk_buff *skb, struct meter *m, struct metered *flow, const struct packet *packet)
{
	if (flow->stage != STAGE_OPEN && is_quic_handshake(skb, packet)) {
		flow->flags |= FLOW_ENCRYPTED;
		if (flow->stage == STAGE_NEW) {
			set_phase(m, flow, PHASE_OPENING);
			flow->stage = STAGE_TICKETS;
		}
		return 0;
	}
	if (flow->stage == STAGE_NEW) {
		flow->stage = STAGE_OPEN;
		flow->flags |= service_of(m, flow)->is_quic ? FLOW_ENCRYPTED : 0;
	}
	flow->flags &= ~FLOW_PINGED;
	return !(flow->flags & FLOW_ENCRYPTED) || (packet->payload > QUIC_CONTROL_BYTES && !is_full_datagram(packet->payload));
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

/* Follows a flow's handshake. Returns the size of the data that the client has sent beyond it, or NO_DATA. */
verified_once int note_client_payload(struct __sk_buff *skb, __u32 hash)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	struct metered *flow = m ? find_metered(m, hash) : NULL;
	__s32 size;

	if (!flow || !packet)
		return NO_DATA;
	if (is_udp(packet))
		return note_client_datagram(skb, m, flow, packet) ? 0 : NO_DATA;
	if ((flow->flags & FLOW_SILENT) && note_first_data(skb, m, flow, packet))
		return NO_DATA;
	if (flow->stage >= STAGE_TICKETS)
		return plaintext_of(flow, packet->payload);
	size = follow_handshake(skb, m, flow, packet);
	return size > 0 ? size : NO_DATA;
}

/* Counts a connection whose handshake is complete, unless its SYN still counts. */
inline_always void end_handshake(struct meter *m, struct metered *flow)
{
	flow->flags &= ~FLOW_HALF_OPEN;
	if (flow->opened != 0)
		return;
	set_phase(m, flow, PHASE_OPENING);
	count_opened(m, flow);
}

/*
 * Handles a client's packet on a half-open flow. Only the real client has seen the SYN-ACK, so another ACK number is
 * forged. The SYN then no longer counts, and the result is false.
 */
verified_once int accept_handshake(__u32 hash)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	struct metered *flow = m ? find_metered(m, hash) : NULL;

	if (!flow || !packet)
		return 0;
	if (flow->sent == 0 || flow->sent == packet->acknowledged) {
		end_handshake(m, flow);
		return 1;
	}
	m->forged_at = m->now;
	__sync_fetch_and_add(&m->forged, 1);
	set_phase(m, flow, PHASE_IDLE);
	if (flow->opened != 0) {
		flow->opened = 0;
		__sync_fetch_and_add(&m->terms[flow->terms & (METER_TERMS - 1)].open, -1);
		__sync_fetch_and_add(&service_of(m, flow)->opened, -1);
	}
	return 0;
}

/* The part of `meter_request` for everything but data on an open flow. */
verified_once int note_client_packet(struct __sk_buff *skb, __u32 hash)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	struct metered *flow;

	if (!m || !packet || is_address_probe(packet))
		return 0;
	flow = packet->tcp_flags & SYN ? NULL : find_metered(m, hash);
	if (!flow || (flow->flags & FLOW_REDIRECTED))
		flow = add_metered(m, packet, hash, m->self, packet->tcp_flags & SYN ? FLOW_SILENT | FLOW_HALF_OPEN : 0);
	if (!flow)
		return 0;
	if (!(packet->tcp_flags & SYN)) {
		int is_first = flow->flags & FLOW_SILENT;
		/* Two calls in a row need less stack than nested ones. */
		__s32 size = note_client_payload(skb, hash);

		if (size != NO_DATA)
			note_client_data(hash, size);
		if (is_first)
			await_first_bytes(hash);
		flow->received = packet->sequence + packet->payload;
	} else if (!m->is_flooded) {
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

	if (!m)
		return;
	hash = meter_hash(m, packet);
	flow = find_metered(m, hash);
	if (flow && (flow->flags & FLOW_HALF_OPEN) && !(packet->tcp_flags & (SYN | FIN | RST)) && !accept_handshake(hash))
		return;
	if (is_ack) {
		/* If the server speaks first, the client waits from the end of the handshake. */
		if (flow && (flow->flags & FLOW_SILENT) && !is_waiting(flow) && service_of(m, flow)->greets != 0) {
			begin_wait(m, flow, 0);
			await_first_bytes(hash);
		}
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

	if (flow->flags & FLOW_QUEUED)
		end_head_start(service, flow);
	set_phase(m, flow, flow->multiplexed > 0 ? PHASE_BUSY : PHASE_IDLE);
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

/* Handles a server's packet on a half-open flow. Returns true if the flow stays half-open. */
verified_once int stays_half_open(__u32 hash)
{
	const struct packet *packet = this_packet();
	struct meter *m = active_meter();
	struct metered *flow = m ? find_metered(m, hash) : NULL;

	if (!flow || !packet)
		return 0;
	if (packet->tcp_flags & SYN)
		flow->sent = packet->sequence + 1;
	else if (packet->payload > 0) /* TCP Fast Open */
		end_handshake(m, flow);
	/* A RST after the SYN-ACK answers a forged ACK, and is no response of the server. */
	return (flow->flags & FLOW_HALF_OPEN) && flow->sent != 0;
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
	if (!flow || (flow->flags & FLOW_REDIRECTED) || ((flow->flags & FLOW_HALF_OPEN) && stays_half_open(hash)))
		return 0;
	if (flow->flags & FLOW_AWAITING)
		note_first_bytes(hash);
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
	struct meter *m = packet->payload > 0 || (packet->tcp_flags & (SYN | FIN | RST)) ? meter_for(packet) : NULL;
	struct metered *flow;
	__u32 hash;

	if (!m)
		return;
	hash = meter_hash(m, packet);
	flow = find_metered(m, hash);
	if (flow && flow->stage == STAGE_OPEN && !(flow->flags & (FLOW_REDIRECTED | FLOW_AWAITING)) && !(packet->tcp_flags & (FIN | RST)) &&
	    (is_waiting(flow) ? !(flow->flags & FLOW_RESTARTED) : flow->answered == 0) &&
	    (is_udp(packet) ? !(flow->flags & FLOW_ENCRYPTED) : packet->payload > CONTROL_BYTES_MAX)) {
		if (count_sent_bytes(flow, packet) && is_waiting(flow))
			end_wait(m, flow);
	} else if (flow || packet->payload >= FULL_SEGMENT_BYTES) {
		/* A large packet without an entry may belong to a large transfer whose entry was evicted. */
		note_server_packet(skb, hash);
	}
}

#endif
