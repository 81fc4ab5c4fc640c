/** The view of the cluster state that the flow handoff needs. Pure. */
import { ipNumber, parseIpv6 } from '../../../../system/ip/ip-text.ts'
import type { Member } from '../../../../gossip/types.ts'
import { inCandidateOrder, isCandidate } from '../../../state/candidates.ts'
import type { PreviousVipOwner } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { rendezvous } from '../../../state/name-hashes.ts'
import { lastPathReplyMs } from '../../../state/path-choice.ts'

/** Number of peers that get copies of an address's UDP sessions. Routers may choose any node for an anycast VIP. */
const STANDBYS_MAX = { floating: 4, anycast: 16 }

/** `daemons` is a text that changes whenever a standby may have lost its copies. */
interface Standbys {
  ids: readonly string[]
  daemons: string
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
  othersAnnouncing: (vip: number) => readonly string[]
  /**
   * The addresses for which this node is or may become an entry node. Each has a text that changes whenever flows may
   * move to this node: the live nodes and the VIP owners of an anycast address, or the epoch of a floating VIP.
   */
  entryNodes: ReadonlyMap<string, string>
  /** Returns the peers that are most likely to become an address's entry node. */
  standbysOf: (vip: number) => Standbys
  /** Returns whether a peer's host has shown that it is up, whatever the state of its daemon. */
  hostOf: (id: string) => 'up' | 'unknown' | 'gone'
  /** Whether a peer's datapath has answered a path probe of this daemon. */
  hasPathReply: (id: string) => boolean
  /** Whether flow entries may refer to an earlier boot of a peer's host. */
  hasRebooted: (id: string) => boolean
  isAnycast: (address: string) => boolean
  isFloatingIp: (vip: number) => boolean
  /** Whether an address is the alias of this node's IP, which cannot fail over. */
  isOwn: (address: string) => boolean
  /** Returns the previous owner of a VIP, if that node is dead. */
  deadVipOwnerOf: (address: string) => PreviousVipOwner | undefined
  /** Whether an address is a service address, and therefore not a valid client address. */
  isOurs: (address: number) => boolean
  /** Returns the 16-byte IPv6 service address for an address number. */
  vipIpv6: (vip: number) => Uint8Array | undefined
}

/** Returns a getter for the current view. The view is cached until the membership or the links change. */
export function handoffViews(clusterState: () => ClusterState): () => HandoffView {
  let last: { membershipState: ClusterState['membershipState']; view: HandoffView } | undefined
  return () => {
    const now = clusterState()
    if (last?.membershipState !== now.membershipState)
      last = { membershipState: now.membershipState, view: handoffView(clusterState) }
    return last.view
  }
}

function standbysAmong({ members, addresses }: ClusterState, vip: number): Standbys {
  const row = addresses.find(({ address }) => ipNumber(address) === vip)
  // A node IP never moves.
  if (row === undefined || row.own !== undefined) return { ids: [], daemons: '' }
  const segments = new Set(
    row.preferredOwners.flatMap(({ record }) => record.attachments.map(({ segment }) => segment)),
  )
  const isOnLink = ({ record }: Member): number =>
    Number(row.isFloatingIp === true || record.attachments.some(({ segment }) => segments.has(segment)))
  const candidates = members.filter((member) => !member.self && isCandidate(member, row.address))
  const records = inCandidateOrder(row.address, candidates, rendezvous, isOnLink)
    .slice(0, STANDBYS_MAX[row.isAnycast ? 'anycast' : 'floating'])
    .map(({ record }) => record)
  const daemons = records.map(({ id, incarnation }) => `${id} ${incarnation}`)
  return { ids: records.map(({ id }) => id), daemons: daemons.toSorted().join() }
}

function handoffView(latest: () => ClusterState): HandoffView {
  const { known, addresses, self } = latest()
  const standbys = new Map<number, Standbys>()
  const byId = new Map(known.map((one) => [one.id, one]))
  const byIndex = new Map(known.map((one) => [one.index, one]))
  const ours = new Set(addresses.map(({ address }) => ipNumber(address)))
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
    else if (owners.includes(self.id) || receiver?.self === true)
      entryNodes.set(address, [epoch, ...(receiver?.self ? ['here'] : [])].join(' '))
  }
  return {
    entryNodes,
    standbysOf: (vip) => standbys.getOrInsertComputed(vip, () => standbysAmong(latest(), vip)),
    hostOf(id) {
      const one = latest().known.find((other) => other.id === id)
      if (one === undefined || one.status === 'left' || one.existing === 'reset') return 'gone'
      return one.status !== 'suspect' && one.existing === 'forward' ? 'up' : 'unknown'
    },
    hasPathReply: (id) => lastPathReplyMs(latest().known.find((one) => one.id === id)?.path) > 0,
    hasRebooted: (id) => byId.get(id)?.generation !== byId.get(id)?.firstGeneration,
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
    othersAnnouncing: (vip) => others.get(vip) ?? [],
    isAnycast: (address) => rows.get(address)?.isAnycast === true,
    isFloatingIp: (vip) => addresses.some((row) => row.isFloatingIp && ipNumber(row.address) === vip),
    isOwn(address) {
      const row = rows.get(address)
      return row?.own !== undefined && row.preferredOwners.some((preferredOwner) => preferredOwner.self)
    },
    deadVipOwnerOf(address) {
      const gone = rows.get(address)?.gone
      return gone?.status === 'dead' ? { id: gone.record.id, name: gone.record.name, why: 'dead' } : undefined
    },
    isOurs: (address) => ours.has(address),
    vipIpv6(vip) {
      const row = addresses.find(({ address }) => ipNumber(address) === vip)
      return row && parseIpv6(row.address)
    },
  }
}
