/* The gates of service slots (`struct gate`): refusing connections while the health check fails, and target ports. */
#ifndef DPR_GATES_H
#define DPR_GATES_H

#include "nat.h"

/* Returns the gate that applies to a packet of a service, or NULL. */
inline_always const struct gate *gate_of(const struct delivery *d, const struct packet *packet)
{
	if (__builtin_expect(!d->has_gates, 1) || (is_own(d, packet) && !d->serves_own))
		return NULL;
	return &d->gates[packet->service.slot & (SERVICE_SLOTS - 1)];
}

/* True if the service's flows may have NAT entries for a target port. */
inline_always int may_translate(const struct gate *gate)
{
	return gate && (gate->target || (gate->flags & GATE_REDUCED));
}

/* True if the packet would open a flow although this node has no passing health check for the service. */
inline_always int is_shut(struct delivery *d, const struct gate *gate, const struct packet *packet)
{
	return gate && (gate->flags & GATE_FAILS_CLOSED) && may_open_flow(packet) && read_clock(d) >= gate->until[packet->is_ipv6 & 1];
}

/* True if a shut gate's lease has just ended, so that a retransmission may reach a peer. A node IP never moves. */
inline_always int is_handing_over(const struct delivery *d, const struct gate *gate, const struct packet *packet)
{
	__u32 until = gate->until[packet->is_ipv6 & 1];

	return until != 0 && d->now - until < GATE_HANDOVER_SECONDS && !is_own(d, packet);
}

/* True for a packet of a target port at the node IP. Its flow may be direct or translated. */
inline_always int is_at_target(const struct delivery *d, const struct packet *packet)
{
	return is_target_port(d, packet->key.service_port) && has_ports(packet) && is_own(d, packet);
}

/*
 * If a packet of the local server has a NAT entry at a target port or an anchor, gives it the service and port of that
 * entry.
 */
inline_always void find_target_service(const struct delivery *d, struct packet *packet)
{
	const struct translation *entry;

	if (!is_target_port(d, packet->key.service_port) || !has_ports(packet))
		return;
	entry = find_main(d, stack_key(packet, packet->key.client_port), protocol_bit(packet));
	if (!entry || !is_entry_at(d, packet, entry))
		return;
	if (entry->slot || !packet->has_service)
		packet->service.slot = entry->slot;
	packet->has_service = 1;
	if (entry->other_service)
		packet->key.service_port = entry->other_service;
}

/*
 * Turns an unchanged TCP packet into the RST that answers it (RFC 9293, 3.10.7.1). Exchanging addresses and ports leaves
 * the checksums as they are. Returns nonzero if the packet must be dropped instead.
 */
verified_once int turn_into_reset(struct __sk_buff *skb)
{
	struct packet *packet = this_packet();
	struct tcphdr *tcp;
	__u16 *flags, before;
	__be32 *addresses;

	if (!packet || is_udp(packet) || packet->oddity != USUAL || packet->content != WHOLE_HEADER || (packet->tcp_flags & RST))
		return -1;
	tcp = (void *)packet->scratch;
	flags = (__u16 *)tcp + 6;
	if (bpf_skb_load_bytes(skb, packet->transport, tcp, 14) != 0)
		return -1;
	before = *flags;
	*flags = (before & 0xff) | (RST | ACK) << 8;
	tcp->source = packet->key.service_port;
	tcp->dest = packet->key.client_port;
	tcp->seq = is_syn(packet) ? 0 : bpf_htonl(packet->acknowledged);
	if (update_checksum(skb, packet, tcp->ack_seq, bpf_htonl(packet->sequence + is_syn(packet)), 4) != 0)
		return -1;
	tcp->ack_seq = bpf_htonl(packet->sequence + is_syn(packet));
	if (update_checksum(skb, packet, bpf_htonl(packet->sequence), tcp->seq, 4) != 0 ||
	    update_checksum(skb, packet, before, *flags, 2) != 0 || bpf_skb_store_bytes(skb, packet->transport, tcp, 14, 0) != 0)
		return -1;
	if (packet->is_ipv6)
		return bpf_skb_store_bytes(skb, packet->network + offsetof(struct ipv6hdr, saddr), &packet->addresses[SERVER], 16, 0) |
		       bpf_skb_store_bytes(skb, packet->network + offsetof(struct ipv6hdr, daddr), &packet->addresses[CLIENT], 16, 0);
	addresses = (void *)packet->scratch;
	addresses[0] = packet->server;
	addresses[1] = packet->key.client;
	return bpf_skb_store_bytes(skb, packet->network + offsetof(struct iphdr, saddr), addresses, 8, 0);
}

/* Answers a client's SYN with a RST through the interface on which it arrived. Returns the tc action. */
verified_once int refuse_client(struct __sk_buff *skb)
{
	struct packet *packet = this_packet();
	__u8 *macs;

	if (!packet || turn_into_reset(skb) != 0)
		return TC_ACT_SHOT;
	macs = (void *)packet->scratch;
	if (bpf_skb_load_bytes(skb, 0, macs + ETH_ALEN, ETH_ALEN) != 0 || bpf_skb_load_bytes(skb, ETH_ALEN, macs, ETH_ALEN) != 0 ||
	    bpf_skb_store_bytes(skb, 0, macs, 2 * ETH_ALEN, 0) != 0)
		return TC_ACT_SHOT;
	skb->mark |= JUDGED_MARK;
	return bpf_redirect(skb->ifindex, 0);
}

#endif
