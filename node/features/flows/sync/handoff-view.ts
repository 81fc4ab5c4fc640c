/** The view of the cluster state that the flow handoff needs. Pure. */
import { parseIpv4 } from '../../../../system/ip/bytes.ts'
import { ipNumber, parseIpv6 } from '../../../../system/ip/ip-text.ts'
import type { PreviousVipOwner } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { ProbeLink } from '../../health/evidence/prober.ts'

/** A peer's address, and the local interface on the same L2 segment. */
export interface OnLinkHost {
  link: ProbeLink
  target: string
}

export interface HandoffView {
  self: { id: string; index: number }
  /**
   * Returns a node's index and generation as used in flow entries; undefined if the node is unknown or has no index.
   */
  indexOf: (id: string) => { index: number; generation: number } | undefined
  /** Returns the node id for a flow entry's index and generation; undefined if that node is gone. */
  idOf: (index: number, generation: number) => string | undefined
  /**
   * Returns the peers that are entry nodes for a service address: its owner and receiver, or all live peers for an anycast address.
   */
  othersAnnouncing: (published: number) => readonly string[]
  /**
   * The addresses for which this node is or may become an entry node. Each has a text that changes whenever flows may
   * move to this node: the live nodes and the VIP owners of an anycast address, or the epoch of a floating VIP.
   */
  entryNodes: ReadonlyMap<string, string>
  isAnycast: (address: string) => boolean
  /** Whether an address is the alias of this node's IP, which cannot fail over. */
  isOwn: (address: string) => boolean
  /** Returns the previous owner of a VIP, if that node is dead. */
  deadVipOwnerOf: (address: string) => PreviousVipOwner | undefined
  /** Whether an address is a service address or a node's own address, and therefore not a valid client address. */
  isOurs: (address: number) => boolean
  /** Returns the 16-byte IPv6 service address for an address number. */
  publishedIpv6: (published: number) => Uint8Array | undefined
  /** Returns the ARP request that probes a peer's host; undefined without a shared L2 segment. */
  arpQueryTo: (id: string) => OnLinkHost | undefined
}

/** Returns a getter for the current view. The view is cached until the membership or the links change. */
export function handoffViews(clusterState: () => ClusterState): () => HandoffView {
  let last: { membershipState: ClusterState['membershipState']; view: HandoffView } | undefined
  return () => {
    const now = clusterState()
    if (last?.membershipState !== now.membershipState)
      last = { membershipState: now.membershipState, view: handoffView(now) }
    return last.view
  }
}

function handoffView({ known, addresses, self, links }: ClusterState): HandoffView {
  const byId = new Map(known.map((one) => [one.id, one]))
  const byIndex = new Map(known.map((one) => [one.index, one]))
  const ours = new Set(addresses.map(({ address }) => ipNumber(address)))
  for (const { member } of known) {
    ours.add(parseIpv4(member.record.gossipAddress))
    for (const { address } of member.record.attachments) ours.add(parseIpv4(address))
  }
  const rows = new Map(addresses.map((row) => [row.address, row]))
  const others = new Map(
    addresses.map(({ address, vipOwners, isAnycast, receiver }) => [
      ipNumber(address),
      // Any node may have been the entry node for an anycast flow, even if it has withdrawn its route since.
      (isAnycast === true ? known.map(({ member }) => member) : [...new Set([...vipOwners, receiver ?? []].flat())])
        .filter(({ self: isSelf, status }) => !isSelf && (status === 'alive' || status === 'suspect'))
        .map(({ record }) => record.id),
    ]),
  )
  // A suspicion counts as a change, because routers detect short outages that gossip never confirms.
  const live = known.filter(({ member: { status } }) => status === 'alive').map(({ id }) => id)
  const entryNodes = new Map<string, string>()
  for (const { address, vipOwners, isAnycast, epoch, receiver } of addresses) {
    const owners = vipOwners.map(({ record }) => record.id)
    if (isAnycast === true) entryNodes.set(address, `${live.toSorted().join()} ${owners.toSorted().join()}`)
    else if (owners.includes(self.id)) entryNodes.set(address, [epoch, ...(receiver?.self ? ['here'] : [])].join(' '))
  }
  return {
    entryNodes,
    self: { id: self.id, index: self.index },
    indexOf(id) {
      // The result is copied to the packet thread.
      const one = byId.get(id)
      return one && { index: one.index, generation: one.generation }
    },
    idOf(index, generation) {
      const one = byIndex.get(index)
      return one?.generation === generation ? one.id : undefined
    },
    othersAnnouncing: (published) => others.get(published) ?? [],
    isAnycast: (address) => rows.get(address)?.isAnycast === true,
    isOwn(address) {
      const row = rows.get(address)
      return row?.own !== undefined && row.homes.some((preferredOwner) => preferredOwner.self)
    },
    deadVipOwnerOf(address) {
      const gone = rows.get(address)?.gone
      return gone?.status === 'dead' ? { id: gone.record.id, name: gone.record.name, why: 'dead' } : undefined
    },
    isOurs: (address) => ours.has(address),
    publishedIpv6(published) {
      const row = addresses.find(({ address }) => ipNumber(address) === published)
      return row && parseIpv6(row.address)
    },
    arpQueryTo(id) {
      const link = byId.get(id)?.ways.link
      const ifindex = link === undefined ? undefined : links.ifindexOf.get(link.ours.address)
      if (link === undefined || ifindex === undefined) return undefined
      return { link: { ...link.ours, ifindex }, target: link.theirs.address }
    },
  }
}
