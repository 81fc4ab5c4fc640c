/*
 * Containers and other clients that this host routes (docs/design/routed-clients.md). If their connection must leave
 * this node, nftables makes the kernel forward it to a next hop that does not exist. It has thus passed the host's
 * firewall and SNAT when it reaches the NIC, and is placed like a program's connection (local-clients.h).
 */
#ifndef DPR_ROUTED_CLIENTS_H
#define DPR_ROUTED_CLIENTS_H

#include "filters-layout.h"
#include "local-flows.h"

/* True if a forwarded frame is a routed client's request. `destination` is an address number. */
inline_always int is_routed_client(struct __sk_buff *skb, __be32 destination)
{
	const __be32 *mac = linear_at(skb, TC, 0, sizeof(*mac));
	const struct delivery *d = delivery_state();

	/* A VPN device has no next hop, but its only service address is the node IP. */
	return (mac && *mac == bpf_htonl(ROUTED_MAC_WORD)) ||
	       (d && d->serves_own && destination == d->families[skb->protocol != bpf_htons(ETH_P_IP)].own_number);
}

/* Moves the frame to `lo`, with a destination MAC that keeps the stack from accepting it. Returns the tc action. */
inline_always int divert_routed_client(struct __sk_buff *skb, struct packet *packet)
{
	__be32 *macs = (void *)packet->scratch;

	macs[0] = bpf_htonl(ROUTED_MAC_WORD);
	macs[1] = macs[2] = 0;
	if (bpf_skb_store_bytes(skb, 0, macs, 2 * ETH_ALEN, 0) != 0)
		return TC_ACT_SHOT;
	return bpf_redirect(LOOPBACK_IFINDEX, BPF_F_INGRESS);
}

/*
 * True if a ban or an access list excludes the source with which a routed client leaves. The table `dpr_access` has
 * checked the client's own address.
 */
verified_once int is_routed_client_denied(void)
{
	struct packet *packet = this_packet();
	const struct local_route *route = packet ? local_route_to(packet->server) : NULL;

	if (!route || !may_open_flow(packet) || packet->key.client == packet->server ||
	    packet->key.client == number_of(packet, &route->node_ip) || packet->key.client == number_of(packet, &route->link_ip))
		return 0;
	return is_denied(config_of(packet), packet);
}

/*
 * True at a routed fragment's first pass through `lo`, which it notes in the destination MAC. The kernel has cut the
 * fragments for the NIC, so a tunnel needs smaller ones, which pass `lo` again. The short last fragment must not overtake
 * them, because the peer can translate it only after the first.
 */
inline_always int begins_fragment_pass(struct __sk_buff *skb, struct packet *packet)
{
	const __u8 *mac = linear_at(skb, TC, 0, ETH_ALEN);

	if (packet->fragment == WHOLE || !mac || mac[ETH_ALEN - 1] != 0)
		return 0;
	*(__u8 *)packet->scratch = 1;
	return bpf_skb_store_bytes(skb, ETH_ALEN - 1, packet->scratch, 1, 0) == 0;
}

#endif
