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
import { STARTUP_HOLD_MS } from '../../../base/constants.ts'
import type { HostState } from '../../reachability/links.ts'
import type { Reachability } from '../../reachability/reachability.ts'
import { type EntryFlows, HOLD_MS } from './entry-flows.ts'
import type { FlowLookup } from './flow-lookup.ts'
import { memberOf, type SyncContext } from './sync-context.ts'

/** After startup, a previously known peer that has not been seen counts as a dead peer with flows for this long. */
const UNSEEN_MS = 30_000
/**
 * How long an unresolved flow miss keeps this node probing the hosts of dead peers. A client whose retransmissions are
 * further apart than this is about to give up.
 */
const WAITING_MS = 10_000

export interface FlowMissInputs {
  reachability: Pick<Reachability, 'hostOnLink'>
  /** Ids of the peers known before this daemon started. */
  known: Iterable<string>
  isUnjoined?: () => boolean
  /** Whether a dead peer may still have flows because its host is not confirmed down. */
  isAnyUndecided: () => boolean
}

export class FlowMissActions {
  readonly #context: SyncContext & FlowMissInputs
  readonly #entry: EntryFlows
  readonly #lookup: FlowLookup
  readonly #startedMs: number
  /** Previously known peers that have not reported their flows since startup. */
  readonly #unseen: Set<string>
  /** The hosts of dead previous VIP owners, by node id. If only the daemon has died, the kernel still serves its sockets. */
  #previous = new Map<string, { sinceMs: number; state: HostState }>()
  #actions = ''
  #version = 0
  #isOutdated = false

  constructor(context: SyncContext & FlowMissInputs, entry: EntryFlows, lookup: FlowLookup) {
    this.#context = context
    this.#entry = entry
    this.#lookup = lookup
    this.#startedMs = context.now()
    this.#unseen = new Set(context.known)
    this.#unseen.delete(context.membership.id)
  }

  /** Incremented whenever the result of `of` may have changed. */
  get version(): number {
    if (this.#isOutdated) this.update()
    return this.#version
  }

  /** Whether a node that cannot be asked may have flows. */
  get isAnyAbsent(): boolean {
    return this.#context.isAnyUndecided() || this.#isAnyUnseen(UNSEEN_MS) || this.#isJoining
  }

  /** Whether recent flow misses may belong to a dead peer. */
  get isWaiting(): boolean {
    return this.#context.now() - this.#lookup.openMs < WAITING_MS
  }

  of(address: string): SnapshotAddress['flowMisses'] {
    if (this.#isOutdated) this.update()
    const { reconciler, view, isAnyUndecided, now } = this.#context
    const isStarting = this.#isAnyUnseen(STARTUP_HOLD_MS)
    if (view().isAnycast(address)) {
      // With anycast, flow misses come in bursts, so a lookup may time out although a peer has the flow. Reset a flow
      // only after all peers have responded that they do not have it.
      if (isStarting) return { do: 'hold', elsewhere: true }
      if (!this.#isAlone) return { do: 'wait' }
      // Routers may reach a new node before its seeds do.
      return this.#isJoining ? { do: 'ask' } : { do: 'local' }
    }
    if (view().isOwn(address)) {
      // After startup, wait until the peers have reported which of this node's clients they serve.
      if (isStarting) return { do: 'hold' }
      if (this.#isAlone) return { do: 'local' }
      return this.#isAnybodyOut ? { do: 'wait' } : { do: 'ask' }
    }
    const sync = this.#entry.syncs.get(address)
    // Do not reset flows on an address that a peer owns, because the connection may still work. The sender may soon
    // switch to the owner, or may be a router that spreads the address over several nodes by ECMP.
    if (sync === undefined) return reconciler.peers.length > 0 ? { do: 'wait' } : { do: 'hold', elsewhere: true }
    if (!this.#entry.isPulled(address) || isStarting) return { do: 'hold' }
    const awaited = this.#entry.awaited(address)
    const isAnyUnseen = this.#isAnyUnseen(UNSEEN_MS)
    if (sync.previous !== undefined) {
      const { id } = sync.previous
      const state = this.#previous.get(id)?.state
      // Hold the packets until the probe of the previous owner's host has a result, which takes a few milliseconds.
      if (state === 'unknown' && now() - sync.sinceMs < HOLD_MS) return { do: 'hold' }
      // A daemon that is back resets the connections that it does not know. If they may be another peer's, ask instead.
      const isOtherUnknown = isAnyUndecided() || isAnyUnseen || awaited.some((other) => other !== id)
      const isAmbiguous = reconciler.peerOf(id) !== undefined && isOtherUnknown
      const member = view().indexOf(id)?.index
      if (state === 'answers' && !isAmbiguous && member !== undefined) return { do: 'previous', member }
    }
    // Keep holding the packets even if no live peer claims the flow: a dead peer may have the socket, or a peer that has
    // returned may not have synced its flows yet.
    if (this.#isAnybodyOut || isAnyUnseen || awaited.length > 0) return { do: 'wait' }
    return this.#isAlone ? { do: 'local' } : { do: 'ask' }
  }

  /** Call it whenever a flow sync has changed. An update covers all addresses, so hundreds of changes share one. */
  outdate(): void {
    this.#isOutdated = true
  }

  /** Call it every control loop round. */
  update(): void {
    const { reconciler } = this.#context
    this.#isOutdated = false
    if (this.#isAnyUnseen(UNSEEN_MS)) {
      const awaited = new Set(this.#entry.syncs.keys().flatMap((address) => this.#entry.awaited(address)))
      for (const { id } of reconciler.peers) if (!awaited.has(id)) this.#unseen.delete(id)
    }
    this.#followPrevious()
    // The addresses without a flow sync depend on these values.
    const conditions = [
      this.#isAnyUnseen(STARTUP_HOLD_MS),
      reconciler.peers.length > 0,
      this.#isAlone,
      this.#isJoining,
      this.#isAnybodyOut,
    ]
    const actions = JSON.stringify([conditions, ...this.#entry.syncs.keys().map((one) => [one, this.of(one)])])
    if (actions !== this.#actions) this.#version++
    this.#actions = actions
  }

  /** A dead previous owner is probed until its next daemon's flows are synced. Its kernel would reset any other flow. */
  #followPrevious(): void {
    const { reconciler, reachability, now } = this.#context
    const before = this.#previous
    this.#previous = new Map()
    for (const [address, { previous }] of this.#entry.syncs) {
      if (previous === undefined || this.#previous.has(previous.id)) continue
      const { id } = previous
      if (!before.has(id) && memberOf(this.#context, id)?.status !== 'dead') continue
      if (reconciler.peerOf(id) !== undefined && !this.#entry.awaited(address).includes(id)) continue
      const sinceMs = before.get(id)?.sinceMs ?? now()
      const state = reachability.hostOnLink(id, sinceMs, () => this.update())
      if (state !== undefined) this.#previous.set(id, { sinceMs, state })
    }
  }

  #isAnyUnseen(withinMs: number): boolean {
    return this.#unseen.size > 0 && this.#context.now() - this.#startedMs < withinMs
  }

  /** Whether the socket may be on a dead peer, or on a live peer that is slow to answer lookups. */
  get #isAnybodyOut(): boolean {
    return this.#context.isAnyUndecided() || this.#lookup.isAnyLate
  }

  get #isJoining(): boolean {
    return this.#context.isUnjoined?.() === true
  }

  get #isAlone(): boolean {
    return this.#context.membership.members().every(({ self, status }) => self || status === 'left')
  }
}
