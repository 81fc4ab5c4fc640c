/**
 * Keeps this node's long-lived connections listed on peers, which reset the clients if this host dies (peer-lists.ts).
 * It sends only additions, and replaces a list once a quarter of it is obsolete. Node IPs are exempt, because no peer
 * can send from them.
 */
import type { ProbedConnection } from '../../../../datapath/flows/flow.ts'
import type { Member, Membership } from '../../../../gossip/types.ts'
import { inCandidateOrder, isCandidate } from '../../../state/candidates.ts'
import { isClaimed, segmentsFor, successors } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { rendezvous } from '../../../state/name-hashes.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'
import type { Connections } from './connections.ts'
import type { LongLivedConnections } from './long-lived-connections.ts'
import { BATCH_MAX, encodeBatch, LISTED_MAX, packConnections, TOPIC_LONG_LIVED } from './list-messages.ts'

const OBSOLETE_SHARE = 0.25
const RESPONSE_MS = 1_500
/** For how long another peer is preferred after a failed request. */
const AVOIDED_MS = 10_000

type Listed = readonly [key: string, connection: ProbedConnection]

/** What a peer has of this node's connections. */
interface Copy {
  list: number
  keys: Set<string>
  /** The peer's incarnation at its last confirmation. After a restart, the peer may have lost the list. */
  confirmed: number | undefined
  isAvoided: boolean
  failedMs: number
  isSending: boolean
}

export interface ListSenderOptions {
  membership: Pick<Membership, 'ask'>
  connections: Pick<Connections, 'addressOf'>
  longLived: Pick<LongLivedConnections, 'all' | 'version'>
  bootId: string
  nowMs: () => number
}

export class ListSender {
  readonly #options: ListSenderOptions
  readonly #copies = new Map<string, Copy>()
  /** The versions of the connections and the membership at which all peers were up to date. */
  #agreed = ''

  constructor(options: ListSenderOptions) {
    this.#options = options
  }

  /** Sends what the peers lack. Call it every second. */
  reconcile({ members, version }: ClusterState): void {
    const { longLived, nowMs } = this.#options
    const versions = `${longLived.version} ${version}`
    if (versions === this.#agreed) return
    this.#agreed = versions
    const byId = new Map(members.map((member) => [member.record.id, member]))
    for (const [id, copy] of this.#copies) {
      copy.isAvoided = nowMs() - copy.failedMs < AVOIDED_MS
      if (!byId.has(id)) this.#copies.delete(id)
    }
    const wanted = this.#assign(members)
    for (const id of new Set([...wanted.keys(), ...this.#copies.keys()])) {
      const peer = byId.get(id)!
      if (peer.status === 'alive') void this.#update(peer, wanted.get(id) ?? [])
    }
  }

  /** Returns the connections by the id of the peer that should list them. */
  #assign(members: readonly Member[]): Map<string, Listed[]> {
    const { longLived, connections } = this.#options
    const wanted = new Map<string, Listed[]>()
    for (const [vip, listed] of Map.groupBy(longLived.all, ([, connection]) => connection.vip)) {
      const address = connections.addressOf(vip)
      if (address === undefined || address.own !== undefined) continue
      const ids = keepersOf(address, members).map(({ record }) => record.id)
      const id = ids.find((one) => this.#copies.get(one)?.isAvoided !== true) ?? ids[0]
      if (id !== undefined) wanted.set(id, (wanted.get(id) ?? []).concat(listed))
    }
    return wanted
  }

  /** Never rejects. */
  async #update({ record: { id, incarnation } }: Member, wanted: readonly Listed[]): Promise<void> {
    const copy = this.#copies.getOrInsertComputed(id, emptyCopy)
    if (copy.isSending) return void (this.#agreed = '')
    const added = wanted.filter(([key]) => !copy.keys.has(key))
    const size = copy.keys.size + added.length
    const isReplaced = copy.keys.size === 0 || size > LISTED_MAX || size - wanted.length > size * OBSOLETE_SHARE
    if (size === 0 || (!isReplaced && added.length === 0 && copy.confirmed === incarnation)) return
    copy.isSending = true
    try {
      if (isReplaced || !(await this.#append(id, copy, added))) {
        copy.list = Math.floor(Math.random() * 2 ** 32)
        copy.keys.clear()
        if (!(await this.#append(id, copy, wanted))) throw new Error('the peer has refused the list')
      }
      copy.confirmed = incarnation
    } catch {
      copy.failedMs = this.#options.nowMs()
      this.#agreed = ''
    } finally {
      copy.isSending = false
    }
  }

  /** @returns false if the peer does not have the list so far */
  async #append(id: string, { list, keys }: Copy, added: readonly Listed[]): Promise<boolean> {
    const { membership, bootId } = this.#options
    for (let from = 0; from === 0 || from < added.length; from += BATCH_MAX) {
      const batch = added.slice(from, from + BATCH_MAX)
      const packed = packConnections(batch.map(([, connection]) => connection))
      const request = encodeBatch({ bootId, list, offset: keys.size, isLast: from + BATCH_MAX >= added.length, packed })
      const [isAccepted] = await membership.ask(id, TOPIC_LONG_LIVED, request, RESPONSE_MS)
      if (isAccepted !== 1) return false
      for (const [key] of batch) keys.add(key)
    }
    return true
  }
}

function emptyCopy(): Copy {
  return {
    list: 0,
    keys: new Set(),
    confirmed: undefined,
    isAvoided: false,
    failedMs: -Infinity,
    isSending: false,
  }
}

/**
 * Returns the peers that could keep this node's list for an address, best first. For the owner, that is the next
 * candidate. Any other node takes the candidate after itself, which spreads the lists, and avoids the owner, which has
 * the flows already.
 */
function keepersOf(vip: AnnouncedAddress, members: readonly Member[]): Member[] {
  const owner = vip.isAnycast ? undefined : vip.vipOwners[0]
  const accepting = members.filter((member) => isCandidate(member, vip.address))
  const onSegment = isClaimed(vip) ? successors(vip, segmentsFor(vip, owner), members, rendezvous, true) : []
  const order = [...new Set([...onSegment, ...inCandidateOrder(vip.address, accepting, rendezvous)])]
  const next = owner?.self === true ? 0 : order.findIndex(({ self }) => self) + 1
  const isOwner = ({ record }: Member): number => Number(record.id === owner?.record.id)
  return [...order.slice(next), ...order.slice(0, next)]
    .filter(({ self }) => !self)
    .toSorted((a, b) => isOwner(a) - isOwner(b))
}
