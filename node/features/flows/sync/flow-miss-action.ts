/**
 * Decides for each service address how the datapath handles flow misses (mid-stream packets without a flow entry). The
 * decision is part of the snapshot, and rules/flow-misses.ts applies it.
 *
 *   flow sync is in progress ─────────────────────────────▶ hold
 *   previous owner's daemon is dead, but its host is up ──▶ previous: its kernel may have the socket
 *   a peer that may have the flow cannot respond yet ─────▶ wait: look the flow up, and hold until it is resolved
 *   all peers can respond ────────────────────────────────▶ ask: look the flow up, for at most 30 s (flow-lookup.ts)
 *   there are no peers ───────────────────────────────────▶ local
 */
import type { SnapshotAddress } from '../../../../datapath/snapshot.ts'
import type { HandoffView, OnLinkHost } from './handoff-view.ts'
import type { PullTracker } from './pull-tracker.ts'
import { HOST_ARP_TIMEOUT_MS, type Prober } from '../../health/evidence/prober.ts'

export interface FlowMissFacts {
  nowMs: number
  view: Pick<HandoffView, 'isAnycast' | 'isOwn' | 'indexOf'>
  pulls: PullTracker
  previous: PreviousVipOwners
  /** Whether any peer is alive. `isAlone` is true if there are no peers or all have left. */
  isAnyLiving: boolean
  isAlone: boolean
  /** Whether this node has seeds, but has met no peer. */
  isJoining: boolean
  /** Whether the socket may be on a peer that is dead but not confirmed down. */
  isAnyUndecided: boolean
  /** Whether the socket may be on a live peer that is slow to answer lookups. */
  isAnyLate: boolean
}

export function flowMissAction(address: string, facts: FlowMissFacts): SnapshotAddress['flowMisses'] {
  const { nowMs, view, pulls, isAnyLiving, isAlone } = facts
  const isAnybodyOut = facts.isAnyUndecided || facts.isAnyLate
  if (view.isAnycast(address)) {
    // With anycast, flow misses come in bursts, so a lookup may time out although a peer has the flow. Reset a flow
    // only after all peers have responded that they do not have it.
    if (pulls.isStarting(nowMs)) return { do: 'hold', elsewhere: true }
    if (!isAlone) return { do: 'wait' }
    // Routers may reach a new node before its seeds do.
    return facts.isJoining ? { do: 'ask' } : { do: 'local' }
  }
  if (view.isOwn(address)) {
    // After startup, wait until the peers have reported which of this node's clients they serve.
    if (pulls.isStarting(nowMs)) return { do: 'hold' }
    if (isAlone) return { do: 'local' }
    return isAnybodyOut ? { do: 'wait' } : { do: 'ask' }
  }
  // Do not reset flows on an address that a peer owns, because the connection may still work. The sender may soon
  // switch to the owner, or may be a router that spreads the address over several nodes by ECMP.
  if (!pulls.has(address)) return isAnyLiving ? { do: 'wait' } : { do: 'hold', elsewhere: true }
  if (pulls.isHolding(address, nowMs)) return { do: 'hold' }
  const previous = pulls.previousOf(address)
  const state = previous === undefined ? undefined : facts.previous.stateOf(previous.id)
  // Hold the packets until the probe of the previous owner's host has a result, which takes a few milliseconds.
  if (state === 'unknown' && pulls.isFresh(address, nowMs)) return { do: 'hold' }
  // A daemon that is back resets the connections that it does not know. If they may be another peer's, ask instead.
  const isOtherUnknown = facts.isAnyUndecided || pulls.isAnyUnseen(nowMs) || pulls.isAwaited(address, previous?.id)
  const isAmbiguous = pulls.isAlive(previous?.id) && isOtherUnknown
  if (state === 'answers' && !isAmbiguous) {
    const index = view.indexOf(previous!.id)
    if (index !== undefined) return { do: 'previous', member: index.index }
  }
  // Keep holding the packets even if no live peer claims the flow: a dead peer may have the socket, or a peer that has
  // returned may not have synced its flows yet.
  if (isAnybodyOut || pulls.isAnyUnseen(nowMs) || pulls.isAwaited(address)) return { do: 'wait' }
  return isAlone ? { do: 'local' } : { do: 'ask' }
}

export function isSameAction(a: SnapshotAddress['flowMisses'], b: SnapshotAddress['flowMisses'] | undefined): boolean {
  if (a.do === 'previous') return b?.do === 'previous' && a.member === b.member
  return a.do === 'hold' ? b?.do === 'hold' && a.elsewhere === b.elsewhere : a.do === b?.do
}

const EVERY_MS = 500
/**
 * Number of consecutive probe timeouts after which a host is considered unresponsive. One timeout is not enough,
 * because a single reply may get lost.
 */
const TIMEOUTS_MAX = 2

type HostState = 'unknown' | 'answers' | 'silent'

interface Watched {
  state: HostState
  silences: number
  askedMs: number
  isOpen: boolean
}

/**
 * Probes whether the hosts of previous VIP owners are up. If only the daemon has died, the kernel still serves its
 * sockets, and flow misses may belong to them. A host is probed by ARP every half second while its node is dead and
 * this node owns its VIP.
 */
export class PreviousVipOwners {
  readonly #prober: Pick<Prober, 'neighbour'>
  readonly #byMember = new Map<string, Watched>()

  constructor(prober: Pick<Prober, 'neighbour'>) {
    this.#prober = prober
  }

  /**
   * Sends the probes that are due. Call it every control loop round.
   * @param wanted the ARP request for each node to probe, by node id
   * @param changed called when a host's state changes
   */
  watch(wanted: ReadonlyMap<string, OnLinkHost>, changed: () => void, nowMs: number): void {
    for (const id of this.#byMember.keys()) if (!wanted.has(id)) this.#byMember.delete(id)
    for (const [id, query] of wanted) {
      const watched = this.#byMember.get(id) ?? { state: 'unknown', silences: 0, askedMs: -Infinity, isOpen: false }
      this.#byMember.set(id, watched)
      if (watched.isOpen || nowMs - watched.askedMs < EVERY_MS) continue
      watched.isOpen = true
      watched.askedMs = nowMs
      void this.#ask(watched, query, changed)
    }
  }

  /** Returns the probe state of a peer's host; undefined if the host is not being probed. */
  stateOf(id: string): HostState | undefined {
    return this.#byMember.get(id)?.state
  }

  async #ask(watched: Watched, { link, target }: OnLinkHost, changed: () => void): Promise<void> {
    const before = watched.state
    const { is } = await this.#prober.neighbour('previous-owner', link, target, HOST_ARP_TIMEOUT_MS, 'is-up')
    watched.isOpen = false
    if (is === 'failed') return
    watched.silences = is === 'answers' ? 0 : watched.silences + 1
    if (is === 'answers' || watched.silences >= TIMEOUTS_MAX) watched.state = is
    if (watched.state !== before) changed()
  }
}
