/*
 * The outermost filters of a host with floating IPs (docs/design/floating-ips.md), for both datapaths.
 *
 *   ingress, first  dpr_float_in   notes that packets arrive, and rewrites the anchor to the floating IP
 *   egress, last    dpr_float_out  steers replies to the worker while a peer is the receiver, or restores the anchor
 */
#include "include/rewrite.h"

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct floating_state);
} floating SEC(".maps");

inline_always struct floating_state *floating_state(void)
{
	__u32 key = 0;

	return bpf_map_lookup_elem(&floating, &key);
}

inline_always int find_service(struct packet *packet)
{
	const struct floating_state *state = floating_state();
	__u32 port = bpf_ntohs(packet->key.service_port);

	asm volatile("" : "+r"(port));
	return state && state->ports[is_udp(packet)][port >> 3 & (PORT_BITMAP_BYTES - 1)] >> (port & 7) & 1;
}

/* Returns the position of the floating IP that has this address, or on ingress this anchor; -1 if there is none. */
verified_once int find_floating_ip(__be32 address, int is_ingress)
{
	const struct floating_state *state = floating_state();

#pragma unroll
	for (__u32 i = 0; i < FLOATING_IPS; i++) {
		if (!state || address == 0 || state->ips[i].address == 0)
			break;
		if (state->ips[i].address == address || (is_ingress && state->ips[i].anchor == address))
			return i;
	}
	return -1;
}

/* Parses a frame that has a floating IP as its server address, and returns that address's entry. */
inline_always struct floating_ip *parse_floating(struct __sk_buff *skb, struct floating_state *state, struct packet *packet,
						 enum direction direction)
{
	int is_ipv6 = skb->protocol == bpf_htons(ETH_P_IPV6), at;

	if (!parse_network(skb, TC, packet, direction, ETH_HLEN, is_ipv6, 0) ||
	    (at = find_floating_ip(packet->server, direction == REQUEST)) < 0)
		return NULL;
	next_stage(packet);
	parse_transport(skb, TC, packet, direction, skb->len);
	asm volatile("" : "+r"(at));
	return &state->ips[at & (FLOATING_IPS - 1)];
}

/* True for the private blocks of RFC 1918 and RFC 6598, whose clients cannot have come through the provider's NAT. */
inline_always int is_private(__be32 address)
{
	__u32 host = bpf_ntohl(address);

	return host >> 24 == 10 || host >> 20 == 0xac1 || host >> 16 == 0xc0a8 || host >> 22 == 0x6440 >> 6;
}

/* See ../../paths/address-prober.ts. */
inline_always int is_arrival_probe(const struct packet *packet)
{
	return packet->content == WHOLE_HEADER && is_probe_port(packet->key.client_port) &&
	       (is_udp(packet) ? packet->payload == 0 : is_syn(packet) && packet->sequence == ARRIVAL_SEQUENCE);
}

/* True if a packet belongs to a service. A later fragment follows its first fragment, if that came first. */
inline_always int is_of_service(struct floating_state *state, const struct floating_ip *ip, struct packet *packet)
{
	__u32 datagram = mix(packet->key.client ^ packet->fragment_id), *seen = &state->datagrams[datagram >> 24];
	int is_service = has_ports(packet) && find_service(packet);

	if (packet->fragment == FIRST_FRAGMENT)
		*seen = datagram << 1 | is_service;
	if (packet->fragment != LATER_FRAGMENT)
		return is_service;
	return (*seen ^ datagram << 1) <= 1 ? *seen & 1 : !(ip->flags & FLOATING_AT_NODE_IP);
}

/* Rewrites the server's address in an ICMP error and in its quote, if the quoted packet belongs to a service. */
verified_once int rewrite_error(struct __sk_buff *skb, __be32 to)
{
	struct packet *error = this_packet(), *quoted;

	if (!error || !(quoted = parse_quoted(skb, error, error->direction == REQUEST ? REPLY : REQUEST)) ||
	    quoted->server != error->server || !find_service(quoted))
		return TC_ACT_UNSPEC;
	return set_server_ipv4(skb, BY_HELPER, quoted, 1, to) != 0 || set_server_ipv4(skb, BY_HELPER, error, 0, to) != 0 ?
		       TC_ACT_SHOT : TC_ACT_UNSPEC;
}

inline_always int rewrite(struct __sk_buff *skb, struct packet *packet, __be32 to)
{
	if (packet->content == ICMP_ERROR)
		return rewrite_error(skb, to);
	return set_server_ipv4(skb, BY_HELPER, packet, 0, to) != 0 ? TC_ACT_SHOT : TC_ACT_UNSPEC;
}

SEC("tc")
int dpr_float_in(struct __sk_buff *skb)
{
	struct floating_state *state = floating_state();
	struct packet *packet = this_packet();
	struct floating_ip *ip;

	/* A marked packet came through a tunnel or the worker. */
	if ((skb->mark & JUDGED_MARK) || skb->pkt_type != 0 /* PACKET_HOST */ || !state || !packet ||
	    !(ip = parse_floating(skb, state, packet, REQUEST)))
		return TC_ACT_UNSPEC;
	if (packet->content != ICMP_ERROR && !is_of_service(state, ip, packet))
		return TC_ACT_UNSPEC;
	if ((ip->flags & FLOATING_AT_NODE_IP) && packet->content != ICMP_ERROR && is_private(packet->key.client) &&
	    !is_arrival_probe(packet))
		return TC_ACT_UNSPEC;
	if (is_arrival_probe(packet)) {
		ip->arrivals = ARRIVED_PROBE;
		return TC_ACT_SHOT;
	}
	if ((ip->flags & FLOATING_DROPS_RESETS) && packet->server == ip->anchor && packet->content == WHOLE_HEADER &&
	    !is_udp(packet) && (packet->tcp_flags & (RST | ACK)) == RST)
		return TC_ACT_SHOT;
	/* All CPUs share this word, so write it only after the daemon has cleared it. */
	if (has_ports(packet) && !ip->arrivals && !is_address_probe(packet))
		ip->arrivals = ARRIVED_CLIENT;
	return packet->server == ip->address ? TC_ACT_UNSPEC : rewrite(skb, packet, ip->address);
}

SEC("tc")
int dpr_float_out(struct __sk_buff *skb)
{
	struct floating_state *state = floating_state();
	struct packet *packet = this_packet();
	const struct floating_ip *ip;

	if (!state || !packet || !(ip = parse_floating(skb, state, packet, REPLY)) || lacks_ethernet(skb))
		return TC_ACT_UNSPEC;
	if ((ip->flags & FLOATING_IS_REMOTE) && !(skb->mark & JUDGED_MARK) && is_server_reply(skb, packet))
		return bpf_redirect(state->device, 0);
	return ip->anchor ? rewrite(skb, packet, ip->anchor) : TC_ACT_UNSPEC;
}

char LICENSE[] SEC("license") = "Apache-2.0";
