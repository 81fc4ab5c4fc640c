/*
 * The eBPF datapath. It implements the rules of core.ts for the common case: unfragmented TCP and UDP. All other
 * packets are punted unchanged through the steering filters to the user space worker, which applies the same rules and
 * owns the flow table. See Bestavros et al. 1998, section 3, "Stateful Approach".
 *
 * A packet passes one program per direction. The stages share one context (packet.h), which each of them extends:
 *
 *   dpr_tc       parse ─▶ service ─▶ flow ─▶ place (new flows only) ─▶ forward | relay | deliver ─▶ meter
 *   dpr_egress   parse ─▶ service ─▶ meter ─▶ undo the delivery's NAT ─▶ tunnel to the entry node
 *   dpr_loopback parse ─▶ service ─▶ place ─▶ forward | deliver, for local clients
 *   dpr_xdp      parse ─▶ service ─▶ flow ─▶ place (new flows only) ─▶ forward
 *   dpr_arp      answers ARP for the VIPs, as `dpr_tc` does for NDP (responder.h)
 *
 * Half-open flows are kept in the `openings` map, where a flood evicts the oldest. When the client's ACK arrives, the
 * flow moves to the `known` map (or the overflow map `flows`) and is reported to the worker. The worker gets an event
 * for every state change and for an occasional packet, and it deletes closed flows. If the event ring is full, the
 * program either punts the packet or forwards it without changing the flow's state. The worker's flow table therefore
 * never misses a flow that is in the map.
 *
 * `dpr_xdp` forwards redirected packets and passes all others to `dpr_tc`. A packet may thus be evaluated twice, which
 * is safe because the rules are idempotent. Only the first packet of a UDP flow must not be evaluated twice, because it
 * has no sequence number that would reveal the repeat. `dpr_xdp` therefore leaves that packet to `dpr_tc`.
 *
 * Only outer headers and the fields needed for parsing are validated. The backend node's stack validates the rest.
 */
#include "include/early-exit.h"
#include "include/load-push.h"
#include "include/local-clients.h"
#include "include/requests.h"
#include "include/routed-clients.h"

/* Parses an incoming frame. For a tunnel to this node, the context describes the inner packet. */
inline_always enum verdict parse(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu,
				 struct packet *packet)
{
	int is_ipv6 = skb->protocol == bpf_htons(ETH_P_IPV6);
	__u32 at = ETH_HLEN, end = skb->len;
	const struct iphdr *outer;

	if (!is_for_us(skb, ETH_P_IP) && !is_for_us(skb, ETH_P_IPV6))
		return TO_NEXT_FILTER;
	packet->is_early = 0;
	outer = is_ipv6 ? NULL : header_at(skb, TC, packet, at, sizeof(*outer));
	packet->is_tunnelled = outer && is_tunnel(config, outer);
	if (outer && packet->is_tunnelled) {
		packet->findings = 0;
		if (!is_valid_tunnel(config, outer, skb->ifindex))
			return punt(per_cpu, PASS_TUNNEL);
		if (skb->ifindex == config->wg_ingress)
			packet->is_tunnelled |= CAME_DECRYPTED;
		packet->sender = outer->saddr;
		packet->outer_ecn = outer->tos & ECN_MASK;
		is_ipv6 = outer->protocol == IPPROTO_IPV6;
		at = OUTER_END;
		end = at + carried_bytes(outer, end - ETH_HLEN);
	}
	if (!parse_network(skb, TC, packet, REQUEST, at, is_ipv6, 0))
		return packet->is_tunnelled ? punt(per_cpu, PASS_TUNNEL) : TO_NEXT_FILTER;
	next_stage(packet);
	parse_transport(skb, TC, packet, REQUEST, end);
	return UNDECIDED;
}

inline_always enum verdict find_service_of(struct __sk_buff *skb, const struct config *config, struct per_cpu *per_cpu,
					   struct packet *packet)
{
	const struct address *address;
	const struct ethhdr *ethernet;

	if (packet->is_tunnelled)
		return classify_tunnelled(skb, config, per_cpu, packet);
	address = find_address(config, packet->server);
	/* No peer redirects to the node IP, so the sender matters there only for a new flow. */
	ethernet = address && !((address->flags & ADDRESS_HAS_ALIAS) && (packet->tcp_flags & ACK)) ?
			   linear_at(skb, TC, 0, sizeof(*ethernet)) : NULL;
	packet->from_member = ethernet && is_sender(config, mac_of(ethernet->h_source));
	return classify(config, per_cpu, address, packet);
}

/*
 * Starts all the loads that a new connection needs and that usually miss the CPU cache, so that the misses overlap.
 * That includes the flow's bucket, which its ACK will write, unless most SYNs are a flood's and get no ACK.
 */
inline_always void prefetch_connection(const struct config *config, const struct packet *packet)
{
	const struct flow_bucket *flow_bucket = is_crowded(packet) ? NULL : flow_bucket_of(packet->hash);
	const struct bucket *bucket = half_open_bucket(packet->hash);
	const struct table *table = table_of(config, packet);
	int may_stay = packet->from_member || table->limit != 0;
	const struct delivery *d = may_stay && (packet->address_flags & (ADDRESS_ALIAS | ADDRESS_HAS_ALIAS)) ? active_delivery() : NULL;
	const struct nat_bucket *nat = d ? nat_bucket_of(d, client_key(packet, packet->key.client_port)) : NULL;
	struct meter *m = active_meter();
	const union cell *slots = NULL;

	if ((table->options & OPTION_AFFINITY) && table->maglev.count != 0 && !packet->from_member)
		slots = cell_at(table->maglev.at + affinity_hash(packet) % table->maglev.count / CELL_SLOTS);
	if (m && (may_stay || m->is_placing)) {
		const struct meter_bucket *metered = meter_bucket_of(m, meter_hash(m, packet));

		prefetch(metered);
		prefetch(&metered->flows[METER_WAYS - 1]);
	}
	if (bucket) {
		prefetch(bucket);
		prefetch(bucket->records);
	}
	if (slots)
		prefetch(slots);
	if (flow_bucket) {
		prefetch(&flow_bucket->flows[0]);
		prefetch(&flow_bucket->flows[PLACES / 2]);
	}
	if (nat) {
		prefetch(nat->keys);
		prefetch(&nat->entries[0]);
		prefetch(&nat->entries[NAT_WAYS / 2]);
	}
}

/* Completes the context for the flow tables. */
inline_always void prepare_lookup(const struct config *config, struct per_cpu *per_cpu, struct packet *packet)
{
	packet->hash = flow_hash(&packet->key);
	packet->now = now(per_cpu);
	if (is_syn(packet))
		prefetch_connection(config, packet);
}

/* Refuses a new flow. A redirected packet is only dropped: the entry node answers the retransmission. */
inline_always int refuse(struct __sk_buff *skb, struct per_cpu *per_cpu, struct packet *packet, int is_deferred)
{
	count_packet(per_cpu, packet, COUNT_NO_BACKEND);
	/* Keep the packet from the meter. */
	packet->has_service = 0;
	return packet->is_tunnelled || ((packet->from_member || is_deferred || is_learning(config_of(packet))) && !is_address_probe(packet)) ?
		       TC_ACT_SHOT : refuse_client(skb);
}

inline_always int deliver_locally(struct __sk_buff *skb, struct per_cpu *per_cpu, struct packet *packet)
{
	__u32 came = (packet->is_tunnelled & (CAME_TUNNELLED | CAME_BACK)) | (packet->from_member & 1) * CAME_FROM_PEER;
	struct delivery *d = active_delivery();
	const struct link *link = NULL;
	int result = d ? deliver(skb, IN_PLACE, d, packet, came, &link) : 0, action;

	next_stage(packet);
	if (result == REFUSED || result == DEFERRED)
		return refuse(skb, per_cpu, packet, result == DEFERRED);
	action = result != 0 || (packet->alias == 0 && clamp_at_alias(skb, packet) != 0) ? TC_ACT_SHOT : hand_over(skb, link, came);
	count_packet(per_cpu, packet, action == TC_ACT_SHOT ? COUNT_CHANGE_FAILED : COUNT_HERE);
	return action;
}

/* True if a punted packet would open a flow of a fail-closed service while no worker can decide about it. */
inline_always int would_pass_gate(struct per_cpu *per_cpu, const struct packet *packet)
{
	const struct delivery *d = packet->has_service && may_open_flow(packet) ? delivery_state() : NULL;
	const struct gate *gate = d ? gate_of(d, packet) : NULL;

	return gate && (gate->flags & GATE_FAILS_CLOSED) && is_worker_gone(now(per_cpu));
}

inline_always int is_for_node_ip(const struct packet *packet)
{
	const struct delivery *d = delivery_state();

	return d && d->has_gates && !packet->is_tunnelled && packet->content == WHOLE_HEADER && is_own(d, packet);
}

/* Handles a packet to the node IP that belongs to no service. Inlined, because `translate` needs much stack. */
inline_always int receive_at_node_ip(struct __sk_buff *skb, struct packet *packet)
{
	struct delivery *d = delivery_state();

	/* A direct flow to a target port may have the same client address and port as a translated one. */
	if (!d || !is_at_target(d, packet) || !needs_translation(d, packet, 0))
		return TC_ACT_UNSPEC;
	return translate(skb, BY_HELPER, d, packet, 0, 0) != 0 ? TC_ACT_SHOT : to_stack(skb);
}

/*
 * True for a reply to this host's address probe from an address that is on `lo`. The prober's packet socket has seen
 * the reply already, and the stack would log it as a martian.
 */
inline_always int is_martian_reply(const struct config *config, const struct packet *packet)
{
	const struct address *source =
		is_address_probe_reply(packet, packet->key.service_port) ? find_address(config, packet->key.client) : NULL;

	return source && (source->flags & ADDRESS_VIP);
}

SEC("tc")
int dpr_tc(struct __sk_buff *skb)
{
	const struct config *config;
	struct per_cpu *per_cpu;
	struct packet *packet;
	enum verdict verdict;
	int action;

	if (skb->mark & JUDGED_MARK)
		return accept_delivered(skb);
	if ((action = exit_early(skb, REQUEST)) != TO_PIPELINE)
		return action;
	if (!(packet = this_packet()) || !(per_cpu = this_cpu()))
		return TC_ACT_UNSPEC;
	config = select_config(packet);

	/* 1. Parse. */
	verdict = parse(skb, config, per_cpu, packet);
	if (verdict == UNDECIDED && consume_push(skb, packet))
		return TC_ACT_SHOT;
	if (verdict == UNDECIDED && !packet->is_tunnelled && is_outbound_response(packet))
		return to_stack(skb);

	/* 2. Find the service. */
	next_stage(packet);
	if (verdict == UNDECIDED && (verdict = find_service_of(skb, config, per_cpu, packet)) == TO_NEXT_FILTER) {
		next_stage(packet);
		if (is_martian_reply(config, packet))
			return TC_ACT_SHOT;
		if ((action = receive_for_local_client(skb)) != TC_ACT_UNSPEC)
			return action;
		return is_for_node_ip(packet) ? receive_at_node_ip(skb, packet) : TC_ACT_UNSPEC;
	}

	/* 3. Find the flow. */
	next_stage(packet);
	if (verdict == UNDECIDED) {
		prepare_lookup(config, per_cpu, packet);
		next_stage(packet);
		if (packet->direction == REPLY && find_address(config, packet->key.client) &&
		    (action = receive_for_local_client(skb)) != TC_ACT_UNSPEC)
			return action;
		verdict = packet->direction == REPLY ? follow_reply(skb, config, per_cpu, packet) :
						       follow_flow(skb, TC, config, per_cpu, packet);
	}

	/* 4. Place a new flow. */
	next_stage(packet);
	if (verdict == UNDECIDED)
		verdict = place_flow(packet);

	/* 5. Forward, relay or deliver the packet, and 6. meter it. */
	next_stage(packet);
	if (packet->is_tunnelled && (verdict == TO_STACK || verdict == TO_CLIENT))
		verdict = decapsulate(skb, config, per_cpu, packet, verdict);
	next_stage(packet);
	switch (verdict) {
	case TO_STACK:
		action = deliver_locally(skb, per_cpu, packet);
		next_stage(packet);
		if (action != TC_ACT_SHOT && packet->has_service)
			meter_request(skb, packet);
		return action;
	case TO_CLIENT:
		return relay(skb, config, per_cpu, packet);
	case TO_WORKER:
		if ((action = receive_for_local_client(skb)) != TC_ACT_UNSPEC)
			return action;
		/* fall through */
	case TO_MEMBER:
		/* A packet from a tunnel is never forwarded again. */
		if (packet->is_tunnelled)
			return would_pass_gate(per_cpu, packet) ? TC_ACT_SHOT : TC_ACT_UNSPEC;
		if (verdict == TO_MEMBER)
			action = forward(skb, config, per_cpu, packet);
		else if (would_pass_gate(per_cpu, packet))
			return refuse(skb, per_cpu, packet, 0);
		next_stage(packet);
		meter_redirected(skb, packet);
		return action == TC_ACT_UNSPEC && fails_screening(config, per_cpu, packet) ? TC_ACT_SHOT : action;
	case TO_DROP:
		return TC_ACT_SHOT;
	default:
		return TC_ACT_UNSPEC;
	}
}

/*
 * Runs for all packets that leave the host. It never hides a packet from others' filters unless it tunnels or drops it.
 * Marked packets have passed the pipeline already: they are forwarded, relayed or tunneled.
 */
SEC("tc")
int dpr_egress(struct __sk_buff *skb)
{
	const struct address *address;
	const struct config *config;
	struct packet *packet;
	struct delivery *d;
	int action;

	if (skb->mark & JUDGED_MARK)
		return TC_ACT_UNSPEC;
	if ((action = exit_early(skb, REPLY)) != TO_PIPELINE)
		return action;

	/* 1. Parse. */
	if (!(packet = this_packet()) || !parse_frame(skb, packet, REPLY))
		return TC_ACT_UNSPEC;
	if (skb->ingress_ifindex > LOOPBACK_IFINDEX && is_routed_client(skb, packet->key.client) && !is_redirected_back())
		return divert_routed_client(skb, packet);
	config = select_config(packet);
	address = find_address(config, packet->server);

	if ((d = active_delivery())) {
		/* 2. Find the service. Translated connections must also work while the snapshot has no services. */
		next_stage(packet);
		if (has_ports(packet) && (address || is_own(d, packet)) && !find_service_at(config, address, packet) &&
		    !config->services) {
			packet->service.slot = 0;
			packet->has_service = 1;
		}
		find_target_service(d, packet);

		/* 3. Meter the response, and push the new counts to the peers. */
		next_stage(packet);
		if (consume_clone(skb, packet))
			return TC_ACT_STOLEN;
		meter_response(skb, packet);
		next_stage(packet);
		push_changes(skb, packet);

		/* 4. Undo the delivery's NAT. */
		next_stage(packet);
		if (depart(skb, d, packet))
			return TC_ACT_SHOT;
	}

	/* 5. Tunnel a reply from an alias address or a floating IP to its entry node. */
	next_stage(packet);
	if (packet->alias != 0)
		address = find_address(config, packet->alias);
	else if (!is_alias(packet, SERVER) && !(address && (address->flags & ADDRESS_FLOATING_IP)))
		return address && (address->flags & ADDRESS_HAS_ALIAS) ? leave_reply_alone(skb, packet) : TC_ACT_UNSPEC;
	else if (clamp_at_alias(skb, packet) != 0)
		return TC_ACT_SHOT;
	return tunnel_reply(skb, config, packet, address);
}

/* Runs on `lo` while this node places local clients. */
SEC("tc")
int dpr_loopback(struct __sk_buff *skb)
{
	const struct delivery *d;
	struct packet *packet;

	if (skb->tc_index == SEGMENTED_BY_LOOPBACK && (packet = this_packet()))
		return send_segment(skb, select_config(packet));
	if (skips_loopback_hook(skb) || !(d = delivery_state()) || !(packet = this_packet()))
		return TC_ACT_UNSPEC;
	return serve_local_client(skb, d, packet);
}

SEC("tc")
int dpr_arp(struct __sk_buff *skb)
{
	return answer_arp(skb) ? TC_ACT_STOLEN : TC_ACT_UNSPEC;
}

/* Never attached: the daemon runs it (../push-trigger.ts). */
SEC("tc")
int dpr_push(struct __sk_buff *skb)
{
	push_on_request(skb);
	return TC_ACT_SHOT;
}

SEC("xdp.frags")
int dpr_xdp(struct xdp_md *context)
{
	const struct ethhdr *ethernet = linear_at(context, XDP, 0, sizeof(*ethernet));
	struct packet *packet = this_packet();
	const struct address *address;
	const struct config *config;
	struct per_cpu *per_cpu;
	enum verdict verdict;

	/* 1. Parse. XDP also sees frames for other hosts and has no `pkt_type`, so check the destination MAC. */
	if (!packet || !ethernet || ethernet->h_proto != bpf_htons(ETH_P_IP) ||
	    !parse_network(context, XDP, packet, REQUEST, ETH_HLEN, 0, 0))
		return XDP_PASS;
	config = select_config(packet);
	address = find_address(config, packet->server);
	if (!address || (address->flags & (ADDRESS_VIP | ADDRESS_ALIAS | ADDRESS_FLOATING_IP)) != ADDRESS_VIP ||
	    is_alias(packet, CLIENT) || !is_sender(config, mac_of(ethernet->h_dest) | OWN_MAC) || !(per_cpu = this_cpu()))
		return XDP_PASS;
	packet->from_member = is_sender(config, mac_of(ethernet->h_source));
	packet->is_tunnelled = 0;
	packet->is_early = 1;
	parse_transport(context, XDP, packet, REQUEST, ETH_HLEN + 65535);

	/* 2. Find the service. */
	next_stage(packet);
	note_address(address, packet);
	if (packet->oddity != USUAL || !find_service_at(config, address, packet))
		return XDP_PASS;

	/* 3. Find the flow, or 4. place a new one. */
	next_stage(packet);
	prepare_lookup(config, per_cpu, packet);
	next_stage(packet);
	verdict = follow_flow(context, XDP, config, per_cpu, packet);
	if (verdict == UNDECIDED)
		verdict = place_flow(packet);

	/* 5. Forward. */
	next_stage(packet);
	return verdict == TO_MEMBER ? forward_early(context, config, per_cpu, packet) : verdict == TO_DROP ? XDP_DROP : XDP_PASS;
}

char LICENSE[] SEC("license") = "Apache-2.0";
