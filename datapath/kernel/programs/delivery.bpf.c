/*
 * Transparent delivery programs, used with both datapaths (docs/design/delivery.md). The tc filters keep them and their
 * maps alive while no daemon runs.
 *
 *   NIC ingress, first  dpr_arrive    lets delivered packets and replies to outbound UDP requests skip the datapath
 *   NIC ingress, last   dpr_unjudged  delivers direct flows and decapsulated packets while no datapath runs
 *   TUN device ingress  dpr_from_tun  delivers the packets that the worker writes
 *   NIC egress, first   dpr_depart    restores the alias address and client port in replies
 *   socket lookup       dpr_observe   records that a sampled packet or a probe has passed the firewall
 *   run by the daemon   dpr_inject    injects a probe packet
 */
#include "include/delivery.h"

/* Fast check whether the source or destination may be the node IP. It runs for all of the host's traffic. */
inline_always int may_be_own(const struct __sk_buff *skb, const struct delivery *d, enum end end)
{
	const struct iphdr *ip = (void *)(long)skb->data + ETH_HLEN;

	if (skb->protocol != bpf_htons(ETH_P_IP))
		return d->families[1].own_number != 0;
	if ((void *)(ip + 1) > (void *)(long)skb->data_end)
		return 1;
	return (end == SOURCE ? ip->saddr : ip->daddr) == d->families[0].own_number;
}

SEC("tc")
int dpr_arrive(struct __sk_buff *skb)
{
	struct delivery *d = delivery_state();
	struct translation *entry;
	const struct headers *h;

	if (skb->mark & JUDGED_MARK) {
		/* After a MAC address change, the frame has the old address until the daemon has updated the maps. */
		if (skb->pkt_type == 3 /* PACKET_OTHERHOST */)
			bpf_skb_change_type(skb, 0 /* PACKET_HOST */);
		return TC_ACT_OK;
	}
	meter_redirected(skb);
	if (!d || d->outbound_at == 0 || !may_be_own(skb, d, DESTINATION) || !(h = parse_frame(skb)) ||
	    h->protocol != IPPROTO_UDP || !is_own(&d->families[h->is_ipv6 & 1], h, DESTINATION))
		return TC_ACT_UNSPEC;
	if (h->fragment == LATER_FRAGMENT) {
		const struct datagram *datagram = find_datagram(d, h);
		return datagram && datagram->is_outbound ? to_stack(skb) : TC_ACT_UNSPEC;
	}
	if (service_number(d, IPPROTO_UDP, h->ports[DESTINATION]) == 0)
		return TC_ACT_UNSPEC;
	entry = find_main(d, nat_key(h->numbers[SOURCE], h->ports[SOURCE], h->ports[DESTINATION]), NAT_UDP);
	if (!entry || !(entry->flags & NAT_OUTBOUND))
		return TC_ACT_UNSPEC;
	read_clock(d);
	if (!is_live(d, entry))
		return TC_ACT_UNSPEC;
	d->outbound_at = entry->seen = d->now;
	if (h->fragment == FIRST_FRAGMENT) {
		struct datagram datagram = {};
		datagram.is_outbound = 1;
		note_datagram(d, h, &datagram);
	}
	return to_stack(skb);
}

SEC("tc")
int dpr_unjudged(struct __sk_buff *skb)
{
	const struct delivery *d = delivery_state();

	/* A marked packet comes from the fallback decapsulator, so it arrived through a tunnel. */
	if (skb->mark & JUDGED_MARK)
		return deliver(skb, CAME_TUNNELLED);
	return d && may_be_own(skb, d, DESTINATION) ? deliver(skb, CAME_UNJUDGED) : TC_ACT_UNSPEC;
}

inline_always int is_same_mac(const __u8 *a, const __u8 *b)
{
	const __u16 *x = (const __u16 *)a, *y = (const __u16 *)b;

	return ((x[0] ^ y[0]) | (x[1] ^ y[1]) | (x[2] ^ y[2])) == 0;
}

/*
 * The worker uses the frame's source MAC to indicate how a packet arrived (../../tun/transmit.ts). The TUN device's own
 * MAC means that the packet came through a tunnel. An interface's MAC means that it arrived on that interface. Any
 * other MAC stands for the first interface.
 */
SEC("tc")
int dpr_from_tun(struct __sk_buff *skb)
{
	const struct delivery *d = delivery_state();
	struct ethhdr ethernet __attribute__((aligned(8))) = {};
	__u32 came = CAME_BY_WORKER;

	/*
	 * A marked packet is a probe, or was redirected to this device as a fallback interface. It needs no further
	 * processing.
	 */
	if (skb->mark & JUDGED_MARK)
		return TC_ACT_OK;
	if (!d || bpf_skb_load_bytes(skb, 0, &ethernet, sizeof(ethernet)) != 0)
		return TC_ACT_UNSPEC;
	if (is_same_mac(ethernet.h_source, ethernet.h_dest))
		return deliver(skb, came | CAME_TUNNELLED);
	for (__u32 i = 0; i < DELIVERY_LINKS && i < d->link_count; i++)
		if (is_same_mac(ethernet.h_source, d->links[i].mac))
			return deliver(skb, came | i << CAME_LINK_SHIFT);
	return deliver(skb, came);
}

/*
 * Records what happened to a flow's first packet, if the flow is being sampled or is a probe. Returns true for a probe.
 */
inline_always int observe(struct delivery *d, __u64 key, __u8 protocol, __u8 is_ipv6, __u8 seen)
{
	__u16 place = bpf_ntohs(port_of_key(key)) - d->probe.first_port;
	struct route *routes = d->routes[service_number(d, protocol, key >> 48)][is_ipv6 & 1];

	if (d->probe.client == (__be32)key && d->probe.service_port == key >> 48 && place < PROBE_PORTS) {
		asm volatile("" : "+r"(place));
		d->probe.seen[place & (PROBE_PORTS - 1)] |= seen;
		return 1;
	}
	if (routes[0].sample == key)
		routes[0].seen |= seen;
	if (routes[1].sample == key)
		routes[1].seen |= seen;
	return 0;
}

/* Reverses the NAT in an outgoing ICMP error that quotes a client's packet. */
__attribute__((noinline)) int depart_error(struct __sk_buff *skb)
{
	struct delivery *d = delivery_state();
	const struct headers *h = parsed_headers(0), *quoted;
	const struct translation *entry;
	__u64 key;

	if (!d || !h || !(quoted = parse_quoted(skb, h)) ||
	    service_number(d, quoted->protocol, quoted->ports[DESTINATION]) == 0 || is_from_raw_socket(skb))
		return TC_ACT_UNSPEC;
	key = nat_key(quoted->numbers[SOURCE], quoted->ports[SOURCE], quoted->ports[DESTINATION]);
	/* A UDP probe has TTL 1, so "time exceeded" means that it would have been forwarded to a container. */
	if (observe(d, key, quoted->protocol, h->is_ipv6,
		    *(const __u8 *)h->ports == (h->is_ipv6 ? ICMPV6_TIME_EXCEEDED : ICMP_TIME_EXCEEDED) ? SEEN_ANSWERED : SEEN_REFUSED))
		return TC_ACT_SHOT;
	entry = is_own(&d->families[h->is_ipv6 & 1], quoted, DESTINATION) ? find_main(d, key, protocol_bit(quoted)) : NULL;
	if (!entry)
		return TC_ACT_UNSPEC;
	if (set_port(skb, quoted, SOURCE, entry->other_port) != 0 ||
	    ((entry->flags & NAT_ALIAS) && (rewrite_address(skb, 1, DESTINATION, entry->destination) != 0 ||
					    rewrite_address(skb, 0, SOURCE, entry->destination) != 0)))
		return TC_ACT_SHOT;
	return TC_ACT_UNSPEC;
}

/*
 * Updates and returns the NAT entry for a packet that the local server sends from the node IP. Returns NULL if the
 * packet needs no translation.
 */
inline_always const struct translation *follow_server(struct delivery *d, const struct headers *h, __u64 key)
{
	int way = find_main_way(key, protocol_bit(h));
	struct translation *entry = entry_at(d, key, way);

	if (h->protocol == IPPROTO_UDP) {
		read_clock(d);
		if (!entry || !is_live(d, entry)) {
			d->outbound_at = d->now;
			add_translation(key, h->numbers[SOURCE], h->ports[DESTINATION], NAT_UDP | NAT_OUTBOUND);
			return NULL;
		}
		if (entry->flags & NAT_OUTBOUND)
			d->outbound_at = d->now;
	}
	if (!entry)
		return NULL;
	if (h->tcp_flags & SYN) {
		read_clock(d);
		/*
		 * The entry is left from an earlier connection, so remove it. This happens if the client's SYN did not
		 * pass through `deliver`, for example after a downgrade.
		 */
		if (is_closed(entry) || idle_seconds(d, entry) >= HALF_OPEN_SECONDS) {
			free_way(d, key, way);
			return NULL;
		}
	} else if (h->protocol == IPPROTO_TCP && !(entry->flags & NAT_OPEN)) {
		entry->flags |= NAT_OPEN;
	}
	note_packet(d, entry, h->tcp_flags, NAT_SERVER_FIN);
	return entry;
}

/* Fast check for packets that `depart` would not change: tunnels, other ports and TCP data from a VIP. */
inline_always int leaves_as_is(const struct __sk_buff *skb, const struct delivery *d)
{
	void *network = (void *)(long)skb->data + ETH_HLEN, *end = (void *)(long)skb->data_end;
	const struct tcphdr *tcp;
	int may_translate;
	__u8 protocol;

	if (skb->protocol == bpf_htons(ETH_P_IP)) {
		const struct tcp_packet *packet = network;
		if ((void *)(packet + 1) > end || !is_plain(&packet->ip) || is_fragment(&packet->ip))
			return 0;
		protocol = packet->ip.protocol;
		may_translate = packet->ip.saddr == d->families[0].own_number;
		tcp = &packet->tcp;
	} else {
		const struct tcp_packet_ipv6 *packet = network;
		if ((void *)(packet + 1) > end)
			return 0;
		protocol = packet->ip.nexthdr;
		may_translate = d->families[1].own_number != 0;
		tcp = &packet->tcp;
	}
	if (protocol != IPPROTO_TCP && protocol != IPPROTO_UDP)
		return protocol == IPPROTO_IPIP || protocol == IPPROTO_IPV6;
	return service_number(d, protocol, tcp->source) == 0 ||
	       (protocol == IPPROTO_TCP && !may_translate && !(tcp_flags(tcp) & (SYN | RST)));
}

__attribute__((noinline)) int depart(struct __sk_buff *skb)
{
	struct delivery *d = delivery_state();
	const struct translation *entry;
	struct datagram datagram = {};
	const struct family *family;
	const struct headers *h;
	__u64 key;

	if (!d || !(h = parse_frame(skb)))
		return TC_ACT_UNSPEC;
	family = &d->families[h->is_ipv6 & 1];
	if (h->fragment == LATER_FRAGMENT) {
		const struct datagram *first = is_own(family, h, SOURCE) && !is_from_raw_socket(skb) ? find_datagram(d, h) : NULL;
		return first && first->alias != 0 && rewrite_address(skb, 0, SOURCE, first->alias) != 0 ? TC_ACT_SHOT : TC_ACT_UNSPEC;
	}
	if (is_icmp_error(h))
		return depart_error(skb);
	if (!has_ports(h) || service_number(d, h->protocol, h->ports[SOURCE]) == 0 || is_from_raw_socket(skb))
		return TC_ACT_UNSPEC;
	key = nat_key(h->numbers[DESTINATION], h->ports[DESTINATION], h->ports[SOURCE]);
	if ((h->protocol == IPPROTO_UDP || (h->tcp_flags & (SYN | RST))) &&
	    observe(d, key, h->protocol, h->is_ipv6, h->tcp_flags & RST ? SEEN_REFUSED : SEEN_ANSWERED))
		return TC_ACT_SHOT;
	if (!is_own(family, h, SOURCE))
		return TC_ACT_UNSPEC;
	entry = follow_server(d, h, key);
	if (entry && (entry->flags & NAT_ALIAS))
		datagram.alias = entry->destination;
	if (h->fragment == FIRST_FRAGMENT)
		note_datagram(d, h, &datagram);
	if (entry && set_port(skb, h, DESTINATION, entry->other_port) != 0)
		return TC_ACT_SHOT;
	if (datagram.alias != 0 && (rewrite_address(skb, 0, SOURCE, datagram.alias) != 0 ||
				    ((h->tcp_flags & SYN) && clamp_mss(skb, family->mss) != 0)))
		return TC_ACT_SHOT;
	return TC_ACT_UNSPEC;
}

SEC("tc")
int dpr_depart(struct __sk_buff *skb)
{
	const struct delivery *d = delivery_state();

	/* Skip marked packets, which are replies that the eBPF datapath relays for a backend node. */
	if (!d || !d->is_active || (skb->mark & JUDGED_MARK))
		return TC_ACT_UNSPEC;
	meter_response(skb);
	return leaves_as_is(skb, d) ? TC_ACT_UNSPEC : depart(skb);
}

SEC("sk_lookup")
int dpr_observe(struct bpf_sk_lookup *lookup)
{
	struct delivery *d = delivery_state();
	__u8 protocol = lookup->protocol, is_ipv6 = lookup->family != 2 /* AF_INET */;
	__be16 port = bpf_htons(lookup->local_port), client_port = lookup->remote_port;
	int is_probe_port = 0;
	struct in6_addr client;
	__be32 number;

	asm volatile("" : "+r"(port));
	if (!d)
		return SK_PASS;
	/* Recognize a probe by its source port, because a DNAT rule may have changed its destination port. */
	if (d->probe.client != 0 && (__u16)(bpf_ntohs(client_port) - d->probe.first_port) < PROBE_PORTS)
		is_probe_port = 1;
	else if (service_number(d, protocol, port) == 0)
		return SK_PASS;
	number = lookup->remote_ip4;
	if (is_ipv6) {
#pragma unroll
		for (int i = 0; i < 4; i++)
			client.in6_u.u6_addr32[i] = *(volatile __u32 *)&lookup->remote_ip6[i];
		number = ipv6_number(&client);
	}
	if (is_probe_port && number == d->probe.client)
		port = d->probe.service_port;
	/*
	 * Drop UDP probes before the server sees them. TCP probes can pass, because they never complete the handshake.
	 */
	return observe(d, nat_key(number, client_port, port), protocol, is_ipv6, SEEN_REACHED) && protocol == IPPROTO_UDP ?
		       SK_DROP :
		       SK_PASS;
}

SEC("tc")
int dpr_inject(struct __sk_buff *skb)
{
	const struct delivery *d = delivery_state();

	if (!d)
		return TC_ACT_SHOT;
	to_stack(skb);
	return bpf_clone_redirect(skb, d->probe.ifindex, BPF_F_INGRESS) == 0 ? TC_ACT_OK : TC_ACT_SHOT;
}

char LICENSE[] SEC("license") = "Apache-2.0";
