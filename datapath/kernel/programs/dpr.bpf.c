/*
 * The eBPF datapath. It implements the rules of core.ts for the common case: unfragmented TCP and UDP. All other
 * packets are punted unchanged through the steering filters to the user space worker, which applies the same rules and
 * owns the flow table. See Bestavros et al. 1998, section 3, "Stateful Approach".
 *
 *   known flow ─────▶ same backend node
 *   denied client ──▶ drop
 *   from a peer ────▶ local stack, never forwarded again
 *   SYN ────────────▶ local stack if below the local limit, otherwise the next ring slot
 *   policy `hash` ──▶ ring slot by hash, without an entry
 *   anything else ──▶ punt to user space, counted by reason
 *
 * Half-open flows are kept in the `openings` map, where a flood evicts the oldest. When the client's ACK arrives, the
 * flow moves to the `known` map (or the overflow map `flows`) and is reported to the worker. The worker gets an event
 * for every state change and for an occasional packet, and it deletes closed flows. If the event ring is full, the
 * program either punts the packet or forwards it without changing the flow's state. The worker's flow table therefore
 * never misses a flow that is in the map.
 *
 * The tc and XDP hooks share these rules. `dpr_tc` and `dpr_tc_ipv6` make the final decision. `dpr_xdp` forwards
 * redirected packets and passes all others to `dpr_tc`. A packet may thus be evaluated twice, which is safe because the
 * rules are idempotent. Only the first packet of a UDP flow must not be evaluated twice, because it has no sequence
 * number that would reveal the repeat. `dpr_xdp` therefore leaves that packet to `dpr_tc`.
 *
 * In node-IP mode (docs/design/node-ip.md), tunneled packets carry the entry node's alias address as their destination.
 * On the backend node, `dpr_reply` tunnels replies back to the entry node. On the entry node, `dpr_tc` relays them to
 * the client with the node IP as the source.
 *
 * Only outer headers and the fields needed for parsing are validated. The backend node's stack validates the rest.
 */
#include "include/delivery.h"
#include "include/relay.h"
#include "include/rules.h"
#include "include/screen.h"
#include "include/tunnel.h"

/* ── tc ingress ───────────────────────────────────────────────────────────────────────────────────────────────── */

/*
 * Internal verdict that tells the entry point to call `deliver`. The low bits hold the CAME_* flags. The rules do not
 * call `deliver` themselves, because all functions in an eBPF call chain share 512 bytes of stack.
 */
#define TO_DELIVERY 0x100
/* Internal verdict: call `meter_request`, then pass the packet to the stack unchanged. */
#define TO_METER 0x80
/* Internal verdict: the packet is not service traffic. Unlike a punted packet, it needs no screening. */
#define TO_NEXT_FILTER 0x40
/* Internal verdict: call `decide_by_service`. */
#define TO_LOOKUP 0x20

/* Returns the tc action for a packet that is neither delivered nor forwarded. */
inline_always int undelivered(int verdict)
{
	return verdict == TO_SERVICE ? TO_LOOKUP : verdict == TO_DROP ? TC_ACT_SHOT : TC_ACT_UNSPEC;
}

/* Delivers a packet to the local stack. */
inline_always int enter(struct __sk_buff *skb, const struct packet *packet, __u32 came, struct per_cpu *per_cpu)
{
	__u16 flags = packet->address_flags;
	enum target target = flags & ADDRESS_ALIAS ? TARGET_ALIAS : flags & ADDRESS_HAS_ALIAS ? TARGET_OWN : TARGET_VIP;
	struct meter *m;

	if (!is_delivered_as_is(skb, target, came, packet->is_ipv6, packet->key.protocol, packet->key.published_port,
				packet->tcp_flags))
		return TO_DELIVERY | came;
	count(per_cpu, COUNT_HERE);
	to_stack(skb);
	if (packet->tcp_flags & (SYN | FIN | RST))
		return TO_METER;
	if (packet->payload == 0 || !(m = active_meter()) ||
	    meter_open_flow(m, client_key(&packet->key), packet->key.protocol == IPPROTO_UDP, packet->payload))
		return TC_ACT_OK;
	return TO_METER;
}

inline_always int finish(struct __sk_buff *skb, int verdict)
{
	struct per_cpu *per_cpu;

	if (verdict == TC_ACT_UNSPEC && active_config()->screens)
		return screen(skb);
	if (verdict == TO_NEXT_FILTER)
		return TC_ACT_UNSPEC;
	if (verdict < TO_METER)
		return verdict;
	if (verdict == TO_METER) {
		meter_request(skb);
		return TC_ACT_OK;
	}
	verdict = deliver(skb, verdict & CAME_TUNNELLED);
	per_cpu = this_cpu();
	if (per_cpu)
		count(per_cpu, verdict == TC_ACT_SHOT ? COUNT_CHANGE_FAILED : COUNT_HERE);
	return verdict;
}

inline_always int send_mac(struct ethhdr *ethernet, struct tcp_packet *packet, const struct member *member,
			   struct per_cpu *per_cpu)
{
	if (packet->ip.ttl <= 1)
		return to_worker(per_cpu, PASS_ODD);
	decrement_ttl(&packet->ip, FORWARDS_MAX);
	write_macs(ethernet, member);
	count(per_cpu, COUNT_MAC);
	return bpf_redirect(member->ifindex, 0);
}

/* Forwards a packet in an IPIP tunnel. `published` is the inner destination: the VIP, or the alias of the node IP. */
inline_always int send_ipip(struct __sk_buff *skb, struct tcp_packet *packet, __be32 published, const struct config *config,
			    const struct member *member, struct per_cpu *per_cpu)
{
	__u32 size = bpf_ntohs(packet->ip.tot_len);
	__be32 destination = packet->ip.daddr;
	__u8 protocol = packet->ip.protocol;
	struct iphdr outer;

	if (packet->ip.ttl <= 1)
		return to_worker(per_cpu, PASS_ODD);
	if (size > 65535 - sizeof(outer) || !may_fit(&packet->ip))
		return to_worker(per_cpu, PASS_SIZE);
	/* For a GSO packet, compare the segment size with the MTU. */
	if (skb->gso_size > 0)
		size = sizeof(packet->ip) + transport_bytes(&packet->tcp, protocol) + skb->gso_size;
	if (size > member->size || needs_segmentation(skb, protocol, member))
		return to_worker(per_cpu, PASS_SIZE);
	write_outer(&outer, &packet->ip, &config->members[config->self & (MEMBERS - 1)], member);
	decrement_ttl(&packet->ip, 255);
	if (destination != published &&
	    replace_address(skb, protocol, offsetof(struct iphdr, daddr), destination, published) != 0)
		return drop(per_cpu);
	return encapsulate_and_send(&outer, skb, member, per_cpu);
}

/*
 * Parses a tunneled packet and returns its service address, or NULL if the packet must be punted.
 * @param available frame length from the outer header on
 */
inline_always const struct address *read_tunnelled(const struct config *config, const struct tunnelled *tunnelled,
						   __u32 available, struct packet *packet)
{
	const struct iphdr *ip = &tunnelled->inner.ip;
	const struct address *published = find_address(config, ip->daddr);

	if (!is_simple_tunnel(config, &tunnelled->outer, published, ip->tos) || is_no_client(ip->saddr) ||
	    read_packet(&tunnelled->inner, carried_bytes(&tunnelled->outer, available), packet) != 0)
		return NULL;
	return published;
}

inline_always const struct address *read_tunnelled_ipv6(const struct config *config, const struct tunnelled_ipv6 *tunnelled,
							__u32 available, struct packet *packet)
{
	const struct ipv6hdr *ip = &tunnelled->inner.ip;
	const struct address *published;

	packet->key.published = ipv6_number(&ip->daddr);
	published = find_address(config, packet->key.published);
	/*
	 * Punt the packet if the 32-bit hash of the client's address equals that of a VIP. This may be a hash
	 * collision, so the worker compares the full addresses.
	 */
	if (!is_simple_tunnel(config, &tunnelled->outer, published, traffic_class(ip)) ||
	    read_packet_ipv6(&tunnelled->inner, carried_bytes(&tunnelled->outer, available), packet) != 0 ||
	    !is_tunnel_source(find_address(config, packet->key.client), published))
		return NULL;
	return published;
}

/* Carries out the verdict for a tunneled packet. */
inline_always int act_on_tunnelled(struct __sk_buff *skb, struct per_cpu *per_cpu, const struct packet *packet, int verdict)
{
	const struct iphdr *outer = (void *)(long)skb->data + ETH_HLEN;
	int is_congested;

	if (verdict != TO_STACK || (void *)(outer + 1) > (void *)(long)skb->data_end)
		return undelivered(verdict);
	is_congested = (outer->tos & 3) == CONGESTED;
	verdict = packet->is_ipv6 ? ipv6_to_stack(skb) : ipv4_to_stack(skb);
	if (verdict == TC_ACT_UNSPEC)
		return to_worker(per_cpu, PASS_TUNNEL);
	if (verdict != TC_ACT_OK)
		return drop(per_cpu);
	count(per_cpu, COUNT_STRIPPED);
	if (is_congested)
		bpf_skb_ecn_set_ce(skb);
	return enter(skb, packet, CAME_TUNNELLED, per_cpu);
}

/* Decapsulates and processes an IPv4 or IPv6 packet that a peer has tunneled to this node. */
inline_always int strip(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu, struct packet *packet,
			int is_ipv6)
{
	__u32 available = skb->len - ETH_HLEN;
	void *data = (void *)(long)skb->data;
	const struct address *published, *source;
	const struct iphdr *outer;

	/* Either the packet is too short for an inner TCP header, or its headers are not in the linear area. */
	if (data + (is_ipv6 ? TUNNELLED_BYTES_IPV6 : TUNNELLED_BYTES) > (void *)(long)skb->data_end) {
		if (bpf_skb_pull_data(skb, is_ipv6 ? TUNNELLED_BYTES_IPV6 : TUNNELLED_BYTES) != 0)
			return to_worker(per_cpu, PASS_TUNNEL);
		data = (void *)(long)skb->data;
	}
	if (is_ipv6) {
		if (data + TUNNELLED_BYTES_IPV6 > (void *)(long)skb->data_end)
			return to_worker(per_cpu, PASS_TUNNEL);
		source = find_alias_ipv6(config, &((struct tunnelled_ipv6 *)(data + ETH_HLEN))->inner.ip.saddr);
		if (source)
			return relay_reply_ipv6(skb, config, per_cpu, source, data + ETH_HLEN, available);
		published = read_tunnelled_ipv6(config, data + ETH_HLEN, available, packet);
	} else {
		if (data + TUNNELLED_BYTES > (void *)(long)skb->data_end)
			return to_worker(per_cpu, PASS_TUNNEL);
		source = find_address(config, ((struct tunnelled *)(data + ETH_HLEN))->inner.ip.saddr);
		if (source && (source->flags & ADDRESS_ALIAS))
			return relay_reply(skb, config, per_cpu, source, data + ETH_HLEN, available);
		published = read_tunnelled(config, data + ETH_HLEN, available, packet);
		if (!is_tunnel_source(source, published))
			published = NULL;
	}
	outer = data + ETH_HLEN;
	if (!published || !is_allowed_transport(config, outer, skb->ifindex))
		return to_worker(per_cpu, PASS_TUNNEL);
	packet->from_member = 1;
	packet->is_tunnelled = 1;
	return act_on_tunnelled(skb, per_cpu, packet, decide(config, per_cpu, published, packet));
}

/* Carries out the verdict for an IPv4 packet that is not tunneled. */
inline_always int act_on_ipv4(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu,
			      const struct packet *packet, int verdict)
{
	const struct member *member = &config->members[packet->destination & (MEMBERS - 1)];
	void *data = (void *)(long)skb->data;

	if (verdict == TO_STACK)
		return enter(skb, packet, 0, per_cpu);
	if (verdict != TO_MEMBER || data + FRAME_BYTES > (void *)(long)skb->data_end)
		return undelivered(verdict);
	if (member->mode == MODE_MAC && !is_relayed(packet))
		return send_mac(data, data + ETH_HLEN, member, per_cpu);
	return send_ipip(skb, data + ETH_HLEN, packet->key.published, config, member, per_cpu);
}

/* Carries out the verdict of `decide_by_service`. */
verified_once int resume_ipv4(struct __sk_buff *skb, const struct packet *packet, int verdict)
{
	struct per_cpu *per_cpu = this_cpu();

	if (!packet || !per_cpu)
		return TC_ACT_UNSPEC;
	if (packet->is_tunnelled)
		return act_on_tunnelled(skb, per_cpu, packet, verdict);
	return act_on_ipv4(skb, active_config(), per_cpu, packet, verdict);
}

verified_once int decide_ipv4(struct __sk_buff *skb, struct packet *packet)
{
	const struct config *config = active_config();
	void *data = (void *)(long)skb->data;
	const struct address *published;
	struct tcp_packet *bytes;
	struct per_cpu *per_cpu;
	int reason;

	if (!packet || !is_ipv4_for_us(skb))
		return TO_NEXT_FILTER;
	if (data + FRAME_BYTES > (void *)(long)skb->data_end) {
		/* Either the packet is very short, or its headers are not in the linear area. */
		if (bpf_skb_pull_data(skb, FRAME_BYTES) != 0)
			return TC_ACT_UNSPEC;
		data = (void *)(long)skb->data;
		if (data + FRAME_BYTES > (void *)(long)skb->data_end)
			return TC_ACT_UNSPEC;
	}
	bytes = data + ETH_HLEN;
	published = find_address(config, bytes->ip.daddr);
	if (!published)
		return TO_NEXT_FILTER;
	per_cpu = this_cpu();
	if (!per_cpu)
		return TC_ACT_UNSPEC;
	if (!(published->flags & ADDRESS_PUBLISHED)) {
		int is_ipv6 = bytes->ip.protocol == IPPROTO_IPV6;
		if ((published->flags & ADDRESS_OWN) && (bytes->ip.protocol == IPPROTO_IPIP || is_ipv6))
			return strip(skb, config, per_cpu, packet, is_ipv6);
		if (!(published->flags & ADDRESS_HAS_ALIAS))
			return TO_NEXT_FILTER;
	}
	if ((published->flags & ADDRESS_ALIAS) || find_alias(config, bytes->ip.saddr)) {
		count(per_cpu, COUNT_INNER_OUTSIDE);
		return TC_ACT_SHOT;
	}
	reason = read_packet(bytes, skb->len - ETH_HLEN, packet);
	packet->from_member = is_sender(config, mac_of(data + ETH_ALEN));
	if (published->flags & ADDRESS_HAS_ALIAS) {
		/* Traffic to other ports of the node IP is not load balanced. */
		if (reason != 0 || !is_service_port(config, &packet->key))
			return reason != 0 ? TC_ACT_UNSPEC : TO_NEXT_FILTER;
		packet->key.published = published->counterpart;
	}
	if (reason != 0)
		return to_worker(per_cpu, reason);
	return act_on_ipv4(skb, config, per_cpu, packet, decide(config, per_cpu, published, packet));
}

SEC("tc")
int dpr_tc(struct __sk_buff *skb)
{
	struct packet packet = {};
	int verdict = decide_ipv4(skb, &packet);

	if (verdict == TO_LOOKUP)
		verdict = resume_ipv4(skb, &packet, decide_by_service(&packet));
	return finish(skb, verdict);
}

/* ── tc egress ────────────────────────────────────────────────────────────────────────────────────────────────── */

/* Returns the entry node for a reply from an alias address. NULL if there is none or the worker must send the reply. */
inline_always const struct member *alias_owner(const struct config *config, struct per_cpu *per_cpu, const struct address *inner)
{
	const struct member *home;

	if (!inner || !(inner->flags & ADDRESS_ALIAS) || inner->successor == HERE)
		return NULL;
	home = &config->members[inner->successor & (MEMBERS - 1)];
	if (home->mode == MODE_IPIP)
		return home;
	count(per_cpu, PASS_DESTINATION);
	return NULL;
}

/*
 * Tunnels packets whose source is a peer's alias address back to that peer. All other packets leave unchanged, at
 * almost no cost. If this program punts a packet, the next tc filter steers the packet to the worker.
 */
SEC("tc")
int dpr_reply(struct __sk_buff *skb)
{
	const struct config *config = active_config();
	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	struct tcp_packet *packet = data + ETH_HLEN;
	const struct member *home;
	struct iphdr outer;
	struct per_cpu *per_cpu;
	__u32 size;

	if ((void *)(&packet->ip + 1) > end || !is_reserved(packet->ip.saddr))
		return TC_ACT_UNSPEC;
	per_cpu = this_cpu();
	home = per_cpu ? alias_owner(config, per_cpu, find_address(config, packet->ip.saddr)) : NULL;
	if (!home)
		return TC_ACT_UNSPEC;
	if (!is_plain(&packet->ip))
		return to_worker(per_cpu, PASS_OPTIONS);
	size = bpf_ntohs(packet->ip.tot_len);
	/* A length below the header size means a BIG TCP packet, whose length does not fit in the field. */
	if (size < sizeof(packet->ip) || size > 65535 - sizeof(outer))
		return to_worker(per_cpu, PASS_SIZE);
	if (skb->gso_size > 0) {
		if ((void *)(packet + 1) > end)
			return to_worker(per_cpu, PASS_SIZE);
		size = sizeof(packet->ip) + skb->gso_size +
		       transport_bytes(&packet->tcp, packet->ip.protocol);
	}
	if (size > home->size || needs_segmentation(skb, packet->ip.protocol, home))
		return to_worker(per_cpu, PASS_SIZE);
	write_outer(&outer, &packet->ip, &config->members[config->self & (MEMBERS - 1)], home);
	return encapsulate_and_send(&outer, skb, home, per_cpu);
}

/* ── IPv6 ─────────────────────────────────────────────────────────────────────────────────────────────────────── */

/* Decrements the hop limit, which must be above 1, and caps it at `most`. */
inline_always void decrement_hop_limit(struct ipv6hdr *ip, __u8 most)
{
	__u8 left = ip->hop_limit - 1;

	ip->hop_limit = left < most ? left : most;
}

/* Forwards an IPv6 packet. If `is_own` is set, its destination is rewritten from the node IP to the alias address. */
inline_always int send_ipv6(struct __sk_buff *skb, struct ethhdr *ethernet, struct tcp_packet_ipv6 *packet, int is_own,
			    const struct config *config, const struct member *member, struct per_cpu *per_cpu)
{
	__u32 size = bpf_ntohs(packet->ip.payload_len) + sizeof(packet->ip);
	__be32 word = packet->ip.daddr.in6_u.u6_addr32[0];
	__u8 protocol = packet->ip.nexthdr;
	struct iphdr outer;

	if (packet->ip.hop_limit <= 1)
		return to_worker(per_cpu, PASS_ODD);
	if (member->mode == MODE_MAC && !is_own) {
		decrement_hop_limit(&packet->ip, FORWARDS_MAX);
		write_macs(ethernet, member);
		count(per_cpu, COUNT_MAC);
		return bpf_redirect(member->ifindex, 0);
	}
	if (size > 65535 - sizeof(outer))
		return to_worker(per_cpu, PASS_SIZE);
	if (skb->gso_size > 0)
		size = sizeof(packet->ip) + transport_bytes(&packet->tcp, protocol) + skb->gso_size;
	if (size > member->size || needs_segmentation(skb, protocol, member))
		return to_worker(per_cpu, PASS_SIZE);
	write_outer_ipv6(&outer, &packet->ip, &config->members[config->self & (MEMBERS - 1)], member);
	decrement_hop_limit(&packet->ip, 255);
	if (is_own && replace_address_ipv6(skb, protocol, offsetof(struct ipv6hdr, daddr), word, reserved_word(word)) != 0)
		return drop(per_cpu);
	return encapsulate_and_send(&outer, skb, member, per_cpu);
}

SEC("tc")
int dpr_reply_ipv6(struct __sk_buff *skb)
{
	const struct config *config = active_config();
	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	struct tcp_packet_ipv6 *packet = data + ETH_HLEN;
	const struct member *home;
	struct iphdr outer;
	struct per_cpu *per_cpu;
	__u32 size;

	if ((void *)(&packet->ip + 1) > end || !is_reserved_ipv6(&packet->ip.saddr))
		return TC_ACT_UNSPEC;
	per_cpu = this_cpu();
	home = per_cpu ? alias_owner(config, per_cpu, find_address(config, ipv6_number(&packet->ip.saddr))) : NULL;
	if (!home)
		return TC_ACT_UNSPEC;
	size = bpf_ntohs(packet->ip.payload_len) + sizeof(packet->ip);
	/* A payload length of 0 means a BIG TCP packet, whose length does not fit in the field. */
	if (packet->ip.payload_len == 0 || size > 65535 - sizeof(outer))
		return to_worker(per_cpu, PASS_SIZE);
	if (skb->gso_size > 0) {
		/* The segment size cannot be computed if there are extension headers. */
		if ((void *)(packet + 1) > end ||
		    (packet->ip.nexthdr != IPPROTO_TCP && packet->ip.nexthdr != IPPROTO_UDP))
			return to_worker(per_cpu, PASS_SIZE);
		size = sizeof(packet->ip) + skb->gso_size +
		       transport_bytes(&packet->tcp, packet->ip.nexthdr);
	}
	if (size > home->size || needs_segmentation(skb, packet->ip.nexthdr, home))
		return to_worker(per_cpu, PASS_SIZE);
	write_outer_ipv6(&outer, &packet->ip, &config->members[config->self & (MEMBERS - 1)], home);
	return encapsulate_and_send(&outer, skb, home, per_cpu);
}

/* Carries out the verdict for an IPv6 packet. */
inline_always int act_on_ipv6(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu,
			      const struct packet *packet, int verdict)
{
	void *data = (void *)(long)skb->data;

	if (verdict == TO_STACK)
		return enter(skb, packet, 0, per_cpu);
	if (verdict != TO_MEMBER || data + FRAME_BYTES_IPV6 > (void *)(long)skb->data_end)
		return undelivered(verdict);
	return send_ipv6(skb, data, data + ETH_HLEN, is_relayed(packet), config,
			 &config->members[packet->destination & (MEMBERS - 1)], per_cpu);
}

verified_once int resume_ipv6(struct __sk_buff *skb, const struct packet *packet, int verdict)
{
	struct per_cpu *per_cpu = this_cpu();

	return packet && per_cpu ? act_on_ipv6(skb, active_config(), per_cpu, packet, verdict) : TC_ACT_UNSPEC;
}

verified_once int decide_ipv6(struct __sk_buff *skb, struct packet *packet)
{
	const struct config *config = active_config();
	void *data = (void *)(long)skb->data;
	const struct address *published;
	struct tcp_packet_ipv6 *bytes;
	struct per_cpu *per_cpu = this_cpu();
	int reason;

	if (!packet || !per_cpu || !is_for_us(skb, ETH_P_IPV6))
		return TO_NEXT_FILTER;
	if (data + FRAME_BYTES_IPV6 > (void *)(long)skb->data_end) {
		if (bpf_skb_pull_data(skb, FRAME_BYTES_IPV6) != 0)
			return TC_ACT_UNSPEC;
		data = (void *)(long)skb->data;
		if (data + FRAME_BYTES_IPV6 > (void *)(long)skb->data_end)
			return TC_ACT_UNSPEC;
	}
	bytes = data + ETH_HLEN;
	packet->key.published = ipv6_number(&bytes->ip.daddr);
	published = find_address(config, packet->key.published);
	if (!published || !(published->flags & (ADDRESS_PUBLISHED | ADDRESS_HAS_ALIAS)))
		return TO_NEXT_FILTER;
	if ((published->flags & ADDRESS_ALIAS) || find_alias_ipv6(config, &bytes->ip.saddr)) {
		count(per_cpu, COUNT_INNER_OUTSIDE);
		return TC_ACT_SHOT;
	}
	reason = read_packet_ipv6(bytes, skb->len - ETH_HLEN, packet);
	packet->from_member = is_sender(config, mac_of(data + ETH_ALEN));
	if (published->flags & ADDRESS_HAS_ALIAS) {
		if (reason != 0 || !is_service_port(config, &packet->key))
			return reason != 0 ? TC_ACT_UNSPEC : TO_NEXT_FILTER;
		packet->key.published = published->counterpart;
	}
	if (reason != 0)
		return to_worker(per_cpu, reason);
	return act_on_ipv6(skb, config, per_cpu, packet, decide(config, per_cpu, published, packet));
}

SEC("tc")
int dpr_tc_ipv6(struct __sk_buff *skb)
{
	struct packet packet = {};
	int verdict = decide_ipv6(skb, &packet);

	if (verdict == TO_LOOKUP)
		verdict = resume_ipv6(skb, &packet, decide_by_service(&packet));
	return finish(skb, verdict);
}

/* ── XDP ──────────────────────────────────────────────────────────────────────────────────────────────────────── */

/* Carries out a verdict in XDP. Packets that are neither forwarded nor dropped go to `dpr_tc`. */
inline_always int act_early(struct xdp_md *context, const struct config *config, struct per_cpu *per_cpu,
			    const struct packet *packet, int verdict)
{
	const struct member *member = &config->members[packet->destination & (MEMBERS - 1)];
	void *data = (void *)(long)context->data;
	struct tcp_packet *bytes = data + ETH_HLEN;
	struct ethhdr *ethernet = data;
	struct iphdr outer;

	if (verdict != TO_MEMBER || data + FRAME_BYTES > (void *)(long)context->data_end)
		return verdict == TO_SERVICE ? TO_LOOKUP : verdict == TO_DROP ? XDP_DROP : XDP_PASS;
	/*
	 * Forward in XDP only if the packet leaves through the interface on which it arrived. Many drivers, and all
	 * VLAN devices, would drop a packet that XDP redirects to them.
	 */
	if (bytes->ip.ttl <= 1 || !knows_next_hop(member) || member->ifindex != context->ingress_ifindex || member->port)
		return XDP_PASS;
	if (member->mode == MODE_MAC) {
		decrement_ttl(&bytes->ip, FORWARDS_MAX);
		write_macs(ethernet, member);
		count(per_cpu, COUNT_MAC);
	} else {
		if (bpf_ntohs(bytes->ip.tot_len) > member->size || !may_fit(&bytes->ip))
			return XDP_PASS;
		write_outer(&outer, &bytes->ip, &config->members[config->self & (MEMBERS - 1)], member);
		decrement_ttl(&bytes->ip, 255);
		if (bpf_xdp_adjust_head(context, -(int)sizeof(outer)) != 0) {
			drop(per_cpu);
			return XDP_DROP;
		}
		data = (void *)(long)context->data;
		if (data + TUNNELLED_BYTES > (void *)(long)context->data_end) {
			drop(per_cpu);
			return XDP_DROP;
		}
		ethernet = data;
		write_macs(ethernet, member);
		ethernet->h_proto = bpf_htons(ETH_P_IP);
		*(struct iphdr *)(data + ETH_HLEN) = outer;
		count(per_cpu, COUNT_IPIP);
		per_cpu->counters[COUNT_TUNNEL_BYTES] += bpf_ntohs(outer.tot_len);
	}
	return XDP_TX;
}

verified_once int resume_early(struct xdp_md *context, const struct packet *packet, int verdict)
{
	struct per_cpu *per_cpu = this_cpu();

	return packet && per_cpu ? act_early(context, active_config(), per_cpu, packet, verdict) : XDP_PASS;
}

verified_once int decide_early(struct xdp_md *context, struct packet *packet)
{
	const struct config *config = active_config();
	void *data = (void *)(long)context->data;
	struct ethhdr *ethernet = data;
	const struct address *published;
	struct tcp_packet *bytes;
	struct per_cpu *per_cpu;

	if (!packet || data + FRAME_BYTES > (void *)(long)context->data_end || ethernet->h_proto != bpf_htons(ETH_P_IP))
		return XDP_PASS;
	bytes = data + ETH_HLEN;
	published = find_address(config, bytes->ip.daddr);
	if (!published || (published->flags & (ADDRESS_PUBLISHED | ADDRESS_ALIAS)) != ADDRESS_PUBLISHED ||
	    find_alias(config, bytes->ip.saddr))
		return XDP_PASS;
	/* XDP also sees frames for other hosts and has no `pkt_type`, so check the destination MAC. */
	if (!is_sender(config, mac_of(ethernet->h_dest) | OWN_MAC))
		return XDP_PASS;
	per_cpu = this_cpu();
	if (!per_cpu || read_packet(bytes, 65535, packet) != 0)
		return XDP_PASS;
	packet->from_member = is_sender(config, mac_of(ethernet->h_source));
	packet->is_early = 1;
	return act_early(context, config, per_cpu, packet, decide(config, per_cpu, published, packet));
}

SEC("xdp.frags")
int dpr_xdp(struct xdp_md *context)
{
	struct packet packet = {};
	int verdict = decide_early(context, &packet);

	return verdict == TO_LOOKUP ? resume_early(context, &packet, decide_by_service(&packet)) : verdict;
}

char LICENSE[] SEC("license") = "Apache-2.0";
