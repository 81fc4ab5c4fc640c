/*
 * The entry node's part of the request meter (requests.h). It sees only a redirected flow's client packets, whose ACK
 * numbers reveal the first response.
 */
#ifndef DPR_REDIRECTED_REQUESTS_H
#define DPR_REDIRECTED_REQUESTS_H

#include "control-frames.h"
#include "first-bytes.h"

/* The entry node cannot verify a redirected flow's ACK, so it trusts none for 10 s after a flood has forged a local one. */
#define FORGED_MEMORY 9765625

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
		if (flow->opened == 0)
			count_opened(m, flow);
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
	int is_new;

	if (!flow || !packet || (flow->opened == 0 && m->now - m->forged_at < FORGED_MEMORY))
		return 0;
	is_new = flow->stage <= STAGE_HELLO;
	if ((flow->flags & FLOW_AWAITING) && (packet->tcp_flags & ACK) && packet->acknowledged != flow->response_bytes)
		note_first_bytes(hash);
	if (packet->tcp_flags & (FIN | RST)) {
		free_metered(m, flow, hash);
	} else if (is_answered(skb, m, flow, packet)) {
		/* The entry stays, so that an early close is subtracted from the backend node's connections. */
		set_phase(m, flow, PHASE_IDLE);
		flow->flags |= FLOW_ANSWERED;
	} else if (is_new && (packet->payload > 0 || service_of(m, flow)->greets > 0)) {
		await_first_bytes(hash);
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
