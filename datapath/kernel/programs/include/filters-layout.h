/*
 * Maps and load-time constants of the small tc programs, and the packet mark. compile.sh generates the daemon's
 * constants and offsets from this file. Addresses and ports are in network byte order.
 */
#ifndef DPR_FILTERS_LAYOUT_H
#define DPR_FILTERS_LAYOUT_H

#include <linux/types.h>

/*
 * Packet mark bit: the datapath has decided to deliver this packet locally, so the host may answer it with a RST or
 * ICMP error (../../../host/nft.ts). kube-proxy, Calico, Tailscale and flannel do not use this bit. Cilium's IPsec
 * encryption does, and the CNI portmap plugin sets it after DPR has cleared it (docs/host-changes.md).
 */
#define JUDGED_MARK 0x2000

/* `skb->priority` of health checks, which stay on their host. Firewall rules would overwrite a mark. */
#define CHECK_PRIORITY 0x44505200
/* `skb->priority` of the daemon's segments to local sockets. They have the socket's own addresses, and need no NAT. */
#define INJECTED_PRIORITY 0x44505210

/* The first four bytes of the MAC to which the kernel forwards routed clients (routed-clients.h). */
#define ROUTED_MAC_WORD 0x02445052

/* bypass.bpf.c: a flow key, with the fields in the same order as in the packet. */
struct connection {
	__be32 source;
	__be32 destination;
	__be16 source_port;
	__be16 destination_port;
};

/* bypass.bpf.c: per-flow state. All zeros when the worker adds the flow. */
struct bypassed {
	__u32 shown_until; /* time of the next punt; 0 if no packet was punted yet */
	__u32 sequence; /* sequence number of the last packet */
	__u32 ended;
};

/* fallback.bpf.c */
struct fallback_settings {
	__be32 restored; /* the VIP that `dpr_restore` writes */
	__u32 has_delivery; /* nonzero if the next filter delivers decapsulated packets (delivery.bpf.c) */
};

/* floating.bpf.c */
#define FLOATING_IPS 16
#define PORT_BITMAP_BYTES 8192
#define FLOATING_IS_REMOTE 1 /* a peer is the receiver */
#define FLOATING_AT_NODE_IP 2 /* the anchor is the node IP or a public IP, so it has other traffic too */
#define FLOATING_DROPS_RESETS 4 /* the address is leaving a public anchor */
#define ARRIVED_CLIENT 1
#define ARRIVED_PROBE 2

struct floating_ip {
	__be32 address; /* its number; 0 ends the list */
	__be32 anchor; /* 0 if packets are not rewritten */
	__u32 flags;
	__u32 arrivals; /* the flags ARRIVED_*, until the daemon clears them */
};

struct floating_state {
	struct floating_ip ips[FLOATING_IPS];
	__u32 device; /* index of the TUN device */
	__u32 datagrams[256]; /* hashes of recent first fragments; the lowest bit is set for those of services */
	__u8 ports[2][PORT_BITMAP_BYTES]; /* the services' TCP and UDP ports */
};

/* queue.bpf.c */
struct queue_settings {
	__u32 seed;
	__u32 workers;
	__u32 packet_at; /* offset of the IP header; 0 under BPF_PROG_TEST_RUN, which strips the Ethernet header */
};

/* udp.bpf.c */
struct udp_settings {
	__be32 known_as; /* the address that peers use for this node */
	__be32 own; /* this node's address on the local network */
	__be16 port;
	__u16 has_foreign_ipip;
};

/* vpn.h: the placeholder MAC of a VPN interface is this locally administered prefix and the interface index. */
#define VPN_MAC_PREFIX 0x0644

/* wg-ingress.bpf.c: the WireGuard ingress device. */
struct wg_ingress_settings {
	__u32 ifindex;
	__u8 mac[6];
};

#endif
