/* The `prefixes` map of fallback-screening.h. compile.sh generates the daemon's constants and offsets from this file. */
#ifndef DPR_FALLBACK_LAYOUT_H
#define DPR_FALLBACK_LAYOUT_H

#include <linux/types.h>

/* Service address or 0, protocol in 16 bits, and port. The value is the first set of the access list, or NO_LIST. */
#define SET_SERVICES 0
#define NO_LIST 0

/* The other sets have client addresses. They come in pairs: IPv4 and IPv6. */
#define SET_BANS 2
#define SET_NODES 4
#define SET_FIRST_LIST 6

/* Offsets from the first set of an access list. */
#define LIST_ALLOW 0
#define LIST_DENY 2
#define LIST_SETS 4

struct prefix {
	__u32 bits; /* includes `set` */
	__u32 set;
	__be32 words[4];
};

#endif
