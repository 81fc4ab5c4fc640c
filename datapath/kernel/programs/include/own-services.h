/*
 * The service stage of the programs that also run without the eBPF datapath. They have no snapshot, so the daemon keeps
 * one list of all addresses per protocol for them (../../../delivery/routes.ts).
 */
#ifndef DPR_OWN_SERVICES_H
#define DPR_OWN_SERVICES_H

#include "sorted-lists.h"
#include "translations.h"

inline_always int find_service(struct packet *packet)
{
	const struct delivery *d = delivery_state();
	__u32 lists = d ? d->services : 0;

	return lists && (find_service_in(packet, lists, packet->server) || find_service_in(packet, lists, 0));
}

#endif
