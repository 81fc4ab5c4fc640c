/* How the probes of ../../../paths/address-prober.ts are recognized. compile.sh generates the daemon's constants. */
#ifndef DPR_PROBES_LAYOUT_H
#define DPR_PROBES_LAYOUT_H

/* The source ports of arrival probes and address probes. */
#define ARRIVAL_FIRST_PORT 17408
#define ARRIVAL_PORTS 1024
/* The sequence numbers of their SYNs. */
#define ARRIVAL_SEQUENCE 0x44505241
#define ADDRESS_PROBE_SEQUENCE 0x44505250
/* An owner probe is an address probe that is sent with TTL 255, and has passed at most one router (RFC 5082). */
#define OWNER_PROBE_TTL_MIN 254

#endif
