/*
 * The map of the ARP and NDP responder (responder.h). compile.sh generates the worker's constants and offsets from this
 * file. The next daemon adopts the map if its size is the same. Times are CLOCK_BOOTTIME in ns, which counts a suspend.
 */
#ifndef DPR_RESPONDER_LAYOUT_H
#define DPR_RESPONDER_LAYOUT_H

#include <linux/types.h>

/* As many as a node can claim, and as many interfaces as it can have. */
#define RESPONDER_VIPS 256
#define RESPONDER_LINKS 64

/*
 * How long after the lease's end the peers' probes are answered. With the lease of 1 s, that equals CRASH_SECONDS, and
 * ends before the last initial announcement of any peer that takes the VIP meanwhile.
 */
#define CLAIM_GRACE_MS 2000
/* How long after the lease's end the clients are answered, if no other host takes the VIP. */
#define ANSWER_GRACE_MS 300000
/* The time that another host gets to answer the responder's own probe, and for how long its silence counts. */
#define PROBE_WAIT_MS 100
#define PROBE_VALID_MS 3000

struct responder_vip {
	__u64 lease; /* the end of the daemon's lease; 0 if the VIP is withdrawn, or another host uses it */
	__u64 probed; /* when the responder last sent a probe */
	__u64 silent_until; /* until when it waits for the answer to a probe */
	__be32 number; /* the IPv4 address, or the number of the IPv6 address */
	__u32 ifindex; /* the only interface that announces the VIP; 0 if all do */
	__be32 ipv6[4]; /* zeros for IPv4 */
};

struct responder_link {
	__u32 ifindex;
	__u32 shares_segment; /* set once a frame from another of these interfaces has arrived */
	__u8 mac[8]; /* padded with zeros */
};

struct responder {
	__u32 answers; /* the number of answers sent */
	__u32 vip_count;
	struct responder_vip vips[RESPONDER_VIPS];
	struct responder_link links[RESPONDER_LINKS]; /* up to the first one with index 0 */
};

#endif
