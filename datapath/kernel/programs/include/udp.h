/*
 * UDP encapsulation for networks that block IP protocols 4 and 41. The inner packet's IP version identifies the
 * protocol:
 *
 *   [ IPv4, 4 or 41 | packet ]   ⇄   [ IPv4, 17 | UDP | packet ]
 *
 * The UDP checksum is 0, because the inner packet has its own checksums (RFC 6936, section 4).
 */
#ifndef DPR_UDP_H
#define DPR_UDP_H

#include <linux/udp.h>
#include "frame.h"

/*
 * The source port varies per flow, so that ECMP and RSS spread the tunnel traffic (RFC 8086, section 3.2.1). The range
 * is small because a stateful firewall needs one entry per port and node pair.
 */
#define SOURCE_PORT 49152
#define SOURCE_PORTS 64

/* Builds the UDP header. `bytes` is the inner packet's length. */
inline_always void write_udp(struct udphdr *udp, __u32 flow_hash, __be16 port, __u32 bytes)
{
	udp->source = bpf_htons(SOURCE_PORT + (flow_hash & (SOURCE_PORTS - 1)));
	udp->dest = port;
	udp->len = bpf_htons(bytes + sizeof(*udp));
	udp->check = 0;
}

/* Sets the outer header's protocol, adds `more` to its length and recomputes its checksum. */
inline_always void set_outer_protocol(struct iphdr *outer, __u8 protocol, __s32 more)
{
	outer->protocol = protocol;
	outer->tot_len = bpf_htons(bpf_ntohs(outer->tot_len) + more);
	outer->check = 0;
	outer->check = ~header_sum(outer);
}

#endif
