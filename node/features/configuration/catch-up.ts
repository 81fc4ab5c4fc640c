/**
 * Delays the start until the node has its peers' shared document, so that it never serves with replaced services. The
 * node asks several members itself, because the first one that it reaches may be stale or malicious.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { present } from '../../state/claims.ts'
import type { Cluster } from '../members/cluster.ts'
import type { DocumentSync } from './document-sync.ts'

const WAIT_MS_MAX = 5_000
/** A node that has never served keeps no client waiting, and has no stored lists to fall back on. */
const FIRST_WAIT_MS_MAX = 15_000
/** Time to meet a member that is not listed: through a saved address, through mDNS, or when the member redials. */
const CONTACT_MS = 2_600
/** Time for a serving peer's member list to arrive. Members that are not live by then are not waited for. */
const MEMBER_LIST_MS = 500
/** Members to ask, of the live ones and of the others. */
const ASKED_MAX = 4
const POLL_MS = 20

interface CatchUpOptions {
  cluster: Pick<Cluster, 'membership' | 'knownBefore'>
  sync: DocumentSync
  /** Whether a seed has accepted this node's cluster key. */
  hasSeed: boolean
  /** Whether the node has never served in this cluster. */
  isFirstStart: boolean
  /** Whether the node cannot know if it is alone. */
  mayHavePeers: boolean
  now: () => number
  signal: AbortSignal
}

/** @returns false if the time ran out */
export async function catchUp(options: CatchUpOptions): Promise<boolean> {
  const { cluster, sync, hasSeed, isFirstStart, mayHavePeers, now, signal } = options
  const { membership, knownBefore } = cluster
  const startMs = now()
  const asked = new Set<string>()
  const settled = new Set<string>()
  let listedAtMs = Infinity
  while (now() - startMs <= (isFirstStart ? FIRST_WAIT_MS_MAX : WAIT_MS_MAX) - POLL_MS) {
    const peers = membership.members().filter(({ self }) => !self)
    const live = peers.filter(present)
    // A member that had left when this node stopped may be back.
    const others = peers.filter((peer) => !present(peer))
    if (live.some(({ record }) => record.restartLeaseMs === 0))
      listedAtMs = Math.min(listedAtMs, now() + MEMBER_LIST_MS)
    const isListed = now() >= listedAtMs
    const awaited = [live, isListed ? [] : others]
      .flatMap((some) => some.slice(0, ASKED_MAX))
      .map(({ record }) => record.id)
    for (const id of awaited.filter((one) => !asked.has(one))) {
      asked.add(id)
      void Promise.allSettled([sync.askHeader(id)]).then(() => settled.add(id))
    }
    const listed = new Set(peers.map(({ record }) => record.id))
    const mayMissMembers =
      knownBefore.length === 0
        ? hasSeed || mayHavePeers
        : others.length > ASKED_MAX || knownBefore.some((id) => !listed.has(id))
    const isSearching = (hasSeed && live.length === 0) || (mayMissMembers && !isListed && now() - startMs < CONTACT_MS)
    if (!isSearching && awaited.every((id) => settled.has(id)) && !sync.isBehind && !sync.hasOffer) return true
    await sleep(POLL_MS)
    signal.throwIfAborted()
  }
  return false
}
