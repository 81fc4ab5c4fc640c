/**
 * Decides which anycast addresses this node announces. A routing daemon advertises the routes to the routers. Pure.
 *
 *   serving ─────────────────────────────────▶ announced
 *   draining, or unable to serve or redirect ─▶ withdrawn, if a healthy peer announces the address
 *
 * The last route is never withdrawn: a faulty health check that fails on all nodes must not take the site offline.
 */
import type { MemberRecord } from '../../gossip/types.ts'
import type { AnnouncedAddress } from './vip-owners.ts'

export interface AnnouncingHost {
  /** Whether this node is draining. */
  isLeaving: boolean
  /** Whether this node can serve new flows or redirect them to a peer that can. */
  canTake: boolean
  /** Whether a member has a working server at the address. */
  serves: (record: MemberRecord, address: string) => boolean
}

/**
 * Returns the anycast addresses that this node should announce now.
 * @param own the anycast addresses in this node's configuration
 */
export function announcedByRoutes(
  published: readonly AnnouncedAddress[],
  own: readonly string[],
  { isLeaving, canTake, serves }: AnnouncingHost,
): string[] {
  const mayGo = isLeaving || !canTake
  return published
    .filter((one) => own.includes(one.address) && (!mayGo || !isAnnouncedByHealthyPeer(one, serves)))
    .map(({ address }) => address)
}

/** Whether a healthy peer that is not draining announces the address. */
function isAnnouncedByHealthyPeer({ address, vipOwners }: AnnouncedAddress, serves: AnnouncingHost['serves']): boolean {
  return vipOwners.some(
    ({ self, status, record }) => !self && status === 'alive' && !record.draining && serves(record, address),
  )
}
