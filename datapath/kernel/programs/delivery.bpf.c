/*
 * Transparent delivery programs (docs/design/delivery.md). The tc filters keep them and their maps alive while no daemon
 * runs. The eBPF datapath contains the same stages, so its interfaces have neither `dpr_arrive` nor `dpr_depart`.
 *
 *   NIC ingress, first  dpr_arrive    lets delivered packets and replies to outbound UDP requests skip the datapath
 *   NIC ingress, last   dpr_unjudged  delivers direct flows and decapsulated packets while no datapath runs
 *   TUN device ingress  dpr_from_tun  delivers the packets that the worker writes
 *   NIC egress, first   dpr_depart    restores the alias address and client port in replies
 *   socket lookup       dpr_observe   records that a sampled packet or a probe has passed the firewall
 *   run by the daemon   dpr_inject    injects a probe packet
 *   VPN interface       dpr_vpn_*     add and remove an Ethernet header (include/vpn.h)
 */
#include "include/departure.h"
#include "include/own-services.h"
#include "include/requests.h"
#include "include/vpn.h"

/*
 * Delivers a non-first fragment in the same way as the first fragment. The worker always delivers the first fragment
 * before the others.
 */
inline_always int deliver_fragment(struct __sk_buff *skb, struct delivery *d, struct packet *packet, __u32 came)
{
	const struct datagram *datagram = find_datagram(d, packet);

	if (!datagram)
		return hand_over(skb, is_own(d, packet) ? clients_link(d, packet, came) : NULL, came);
	if (datagram->alias != 0 && rewrite_server(skb, 0, datagram->alias == packet->server ? 0 : datagram->alias) != 0)
		return TC_ACT_SHOT;
	return hand_over(skb, &datagram->link, came);
}

/*
 * Applies NAT to an incoming ICMP error that quotes one of this node's replies. The error gets the reply's service.
 * @returns nonzero if the packet must be dropped
 */
verified_once int translate_error(struct __sk_buff *skb)
{
	struct packet *error = this_packet(), *quoted;
	struct delivery *d = delivery_state();
	struct translation *entry;
	int port;

	if (!d || !error || !(quoted = parse_quoted(skb, error, REPLY)) || quoted->server != error->server || !find_service(quoted))
		return 0;
	error->service = quoted->service;
	error->has_service = 1;
	entry = find_on_wire(d, client_key(quoted, quoted->key.client_port), protocol_bit(quoted), quoted->server);
	if (!entry || (port = follow_client(d, quoted, entry, 0)) < 0)
		return 0;
	error->alias = is_own(d, error) ? 0 : error->server;
	error->anchor = quoted->anchor;
	return set_client_port(skb, error, quoted, port) != 0 ||
	       set_server_port(skb, error, quoted, quoted->key.service_port, quoted->target) != 0 ||
	       (error->alias != 0 && (rewrite_server(skb, 1, error->anchor) != 0 || rewrite_server(skb, 0, error->anchor) != 0));
}

/* Delivers any frame to the local network stack, and returns the tc action. */
verified_once int deliver_frame(struct __sk_buff *skb, __u32 came)
{
	struct delivery *d = active_delivery();
	struct packet *packet = this_packet();
	const struct link *link;

	if (!packet || !parse_frame(skb, packet, REQUEST))
		return hand_over(skb, NULL, came);
	if (clamp_at_alias(skb, packet) != 0)
		return TC_ACT_SHOT;
	if (!d)
		return hand_over(skb, NULL, came);
	/*
	 * A switch floods the frames of a host that has gone down. As a sample, such a packet would make the firewall
	 * seem to block the service.
	 */
	if ((came & CAME_WITHOUT_DAEMON) && !is_own(d, packet) && (skb->pkt_type != 0 /* PACKET_HOST */ || !anchor_of(packet->server)))
		return TC_ACT_UNSPEC;
	if (packet->fragment == LATER_FRAGMENT)
		return deliver_fragment(skb, d, packet, came);
	if (packet->content == WHOLE_HEADER)
		find_service(packet);
	else if (packet->content == ICMP_ERROR && translate_error(skb))
		return TC_ACT_SHOT;
	/*
	 * If a packet of no service is addressed to the node IP, deliver it on the interface where it originally arrived.
	 * If it is addressed to a VIP, leave it on its current interface.
	 */
	if (!packet->has_service)
		return hand_over(skb, is_own(d, packet) ? clients_link(d, packet, came) : NULL, came);
	if ((came & CAME_TUNNELLED) && is_alias(packet, SERVER) && is_from_node_ip(d, packet))
		came |= CAME_BACK;
	if (deliver(skb, BY_HELPER, d, packet, came, &link) != 0)
		return TC_ACT_SHOT;
	meter_request(skb, packet);
	if (packet->fragment == FIRST_FRAGMENT) {
		struct datagram datagram = { .alias = packet->alias && packet->anchor ? packet->anchor : packet->alias };

		if (link)
			datagram.link = *link;
		note_datagram(d, packet, &datagram);
	}
	return hand_over(skb, link, came);
}

SEC("tc")
int dpr_arrive(struct __sk_buff *skb)
{
	const struct delivery *d = delivery_state();
	const struct meter *m = active_meter();
	int has_redirected = m && m->has_redirected;
	struct packet *packet;

	if (skb->mark & JUDGED_MARK)
		return accept_delivered(skb);
	if (!d || (d->outbound_at == 0 && !has_redirected) || !(packet = this_packet()) || !parse_frame(skb, packet, REQUEST))
		return TC_ACT_UNSPEC;
	if (has_redirected && has_ports(packet) && find_service(packet))
		meter_redirected(skb, packet);
	return is_outbound_response(packet) ? to_stack(skb) : TC_ACT_UNSPEC;
}

SEC("tc")
int dpr_unjudged(struct __sk_buff *skb)
{
	const struct delivery *d = delivery_state();

	/* A marked packet comes from the fallback decapsulator, so it arrived through a tunnel. */
	if (skb->mark & JUDGED_MARK)
		return deliver_frame(skb, CAME_TUNNELLED);
	if (!d || (d->families[skb->protocol != bpf_htons(ETH_P_IP)].own_number == 0 && !anchor_list()))
		return TC_ACT_UNSPEC;
	return deliver_frame(skb, CAME_WITHOUT_DAEMON);
}

inline_always int is_same_mac(const __u8 *a, const __u8 *b)
{
	const __u16 *x = (const __u16 *)a, *y = (const __u16 *)b;

	return ((x[0] ^ y[0]) | (x[1] ^ y[1]) | (x[2] ^ y[2])) == 0;
}

/*
 * The worker uses the frame's source MAC to indicate how a packet arrived (../../tun/transmit.ts). The TUN device's own
 * MAC means that the packet came through a tunnel. An interface's MAC means that it arrived on that interface. Any
 * other MAC stands for the first interface. The group bit is set if a peer has sent the frame.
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
		return deliver_frame(skb, came | CAME_TUNNELLED);
	if (ethernet.h_source[0] & 1) {
		came |= CAME_FROM_PEER;
		ethernet.h_source[0] &= ~1;
		bpf_skb_store_bytes(skb, ETH_ALEN, ethernet.h_source, 1, 0);
	}
	for (__u32 i = 0; i < DELIVERY_LINKS && i < d->link_count; i++)
		if (is_same_mac(ethernet.h_source, d->links[i].mac))
			return deliver_frame(skb, came | i << CAME_LINK_SHIFT);
	return deliver_frame(skb, came);
}

SEC("tc")
int dpr_depart(struct __sk_buff *skb)
{
	struct delivery *d = active_delivery();
	struct packet *packet = this_packet();

	/* A marked packet is a relayed reply, which belongs to no local socket. */
	if (!d || !packet || (skb->mark & JUDGED_MARK) || !parse_frame(skb, packet, REPLY))
		return TC_ACT_UNSPEC;
	if (has_ports(packet))
		find_service(packet);
	find_target_service(d, packet);
	meter_response(skb, packet);
	return depart(skb, d, packet) || clamp_at_alias(skb, packet) ? TC_ACT_SHOT : TC_ACT_UNSPEC;
}

SEC("sk_lookup")
int dpr_observe(struct bpf_sk_lookup *lookup)
{
	struct delivery *d = delivery_state();
	__u32 is_ipv6 = lookup->family != 2 /* AF_INET */, port = lookup->local_port;
	__be16 client_port = lookup->remote_port;
	__be32 client = lookup->remote_ip4;
	struct in6_addr address;
	__u64 key;

	if (!d)
		return SK_PASS;
	if (is_ipv6) {
#pragma unroll
		for (int i = 0; i < 4; i++)
			address.in6_u.u6_addr32[i] = *(volatile __u32 *)&lookup->remote_ip6[i];
		client = ipv6_number(&address);
	}
	key = client | (__u64)client_port << 32;
	/*
	 * Recognize a probe by its source alone, because a DNAT rule may have changed its destination port. Drop UDP
	 * probes before the server sees them. TCP probes can pass, because they never complete the handshake.
	 */
	if (client != 0 && observe_probe(d, key | (__u64)d->probe.service_port << 48, SEEN_REACHED))
		return lookup->protocol == IPPROTO_UDP ? SK_DROP : SK_PASS;
	key |= (__u64)bpf_htons(port) << 48;
	observe_sample(d, *sampled_slot(d, key), is_ipv6, key, SEEN_REACHED);
	return SK_PASS;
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
