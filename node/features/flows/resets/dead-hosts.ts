/**
 * Decides whether flows to a peer that appears dead are forwarded, held or reset (docs/design/restarts.md). The
 * reachability service says whether the peer's host is up.
 *
 *   alive, suspect ─────────────────────▶ forward
 *   dead ─┬─ host or path answers ──────▶ forward: its kernel or its datapath is still serving
 *         ├─ down for `resetAfterMs` ───▶ reset, unless it has a restart lease or this node's state is stale
 *         ├─ a new id has its host ─────▶ reset (gossip/replaced.ts)
 *         └─ otherwise ─────────────────▶ hold
 */
import { MEMBERS_MAX, type SnapshotMember } from '../../../../datapath/snapshot.ts'
import { confirmedSuccessorsOf } from '../../../../gossip/replaced.ts'
import type { Member } from '../../../../gossip/types.ts'
import { UNDECIDED_MAX_MS } from '../../../base/constants.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { Reachability } from '../../reachability/reachability.ts'

export interface DeadHostsOptions {
  reachability: Pick<Reachability, 'hosts' | 'followHosts'>
  resetAfterMs: number
  /** Called once per node failure when flows to that node are held, and once when they are reset. */
  emit: (event: RecordedEvent) => void
  nowMs: () => number
}

export interface DeadHostsInput {
  /** Whether flow misses are pending that may belong to any dead peer. */
  flowMissesWait: boolean
  /** Whether local or sticky clients may have connections on any peer, for which this node has no flow entry. */
  hasUncountedClients: boolean
  isRestarting: (id: string) => boolean
}

interface Verdict {
  existing: SnapshotMember['existing']
  /** Set if the host is confirmed down: its last sign of life before that. A newer one ends the verdict. */
  downAfterMs: number | undefined
}

export class DeadHosts {
  /** Incremented whenever the result of `existing` changes for any node. */
  version = 0
  readonly #options: DeadHostsOptions
  readonly #events = new DeadFlowEvents()
  /** The dead peers, by id. */
  #verdicts = new Map<string, Verdict>()
  #isListed = (_id: string): boolean => false
  #isDeciding = false
  /** The last time at which no flow miss was unresolved. */
  #noMissesMs = -Infinity
  #hadMisses = false

  constructor(options: DeadHostsOptions) {
    this.#options = options
  }

  /** When `evaluate` must run again, if its input stays the same. */
  get dueMs(): number {
    return this.#isDeciding ? -Infinity : this.#options.reachability.hosts.dueMs
  }

  readonly existing = (id: string): SnapshotMember['existing'] => this.#verdicts.get(id)?.existing ?? 'forward'

  readonly answers = (id: string): boolean | undefined =>
    this.#options.reachability.hosts.answers(id, this.#options.nowMs())

  /** Sets the test whether this node keeps a list of a peer's connections. */
  setListed(isListed: (id: string) => boolean): void {
    this.#isListed = isListed
  }

  /** Whether a dead peer may still have flows that no other node knows about. Its kernel keeps them without a daemon. */
  isAnyUndecided(): boolean {
    const { reachability, nowMs } = this.#options
    return this.#verdicts
      .keys()
      .some((id) => !this.#isDown(id) && reachability.hosts.mayBeUp(id, this.#noMissesMs, nowMs()))
  }

  /** @returns whether the result of `existing` has changed for any node */
  evaluate(state: ClusterState, input: DeadHostsInput): boolean {
    const { known, engine: datapath, nowMs } = state
    const { reachability, emit } = this.#options
    const { version } = this
    // The previous evaluation may be a second old, but the first flow miss triggers one.
    if (!input.flowMissesWait || !this.#hadMisses) this.#noMissesMs = nowMs
    this.#hadMisses = input.flowMissesWait
    const members = known.map(({ member }) => member)
    const flowsAt = (id: string): number =>
      datapath.flowsByMember[known.find((one) => one.id === id)?.index ?? MEMBERS_MAX] ?? 0
    reachability.followHosts(
      state,
      (member) => input.flowMissesWait || flowsAt(member.record.id) > 0 || this.#hasClients(member, state, input),
    )
    const replaced = confirmedSuccessorsOf(members)
    const dead = members.flatMap(({ self, status, record }) => (!self && status === 'dead' ? record.id : []))
    const verdicts = new Map(dead.map((id) => [id, this.#decide(id, replaced.has(id), state, input)]))
    const isChanged = (id: string): boolean => this.existing(id) !== (verdicts.get(id)?.existing ?? 'forward')
    if (dead.some(isChanged) || this.#verdicts.keys().some(isChanged)) this.version++
    this.#verdicts = verdicts
    this.#isDeciding = dead.some((id) => !this.#isDown(id) && reachability.hosts.isSilent(id, nowMs))
    for (const event of this.#events.update(members, { existing: this.existing, flowsAt }, version !== this.version))
      emit(event)
    return version !== this.version
  }

  #isDown(id: string): boolean {
    const downAfterMs = this.#verdicts.get(id)?.downAfterMs
    return downAfterMs !== undefined && downAfterMs === this.#options.reachability.hosts.signsOf(id).upMs
  }

  /** Whether this node may have to reset or close connections of a peer to which it redirects no flows. */
  #hasClients(
    { record: { id, own = [] } }: Member,
    { addresses, nowMs }: ClusterState,
    input: DeadHostsInput,
  ): boolean {
    const interest = entryNodeInterest(id, addresses)
    if (!this.#isDown(id))
      return interest !== undefined || own.length > 0 || input.hasUncountedClients || this.#isListed(id)
    // Routers may send new clients to a host that returns without its daemon.
    return interest === 'return' && nowMs - this.#options.reachability.hosts.signsOf(id).deadMs < UNDECIDED_MAX_MS
  }

  #decide(
    id: string,
    isReplaced: boolean,
    { addresses, isStale, nowMs }: ClusterState,
    input: DeadHostsInput,
  ): Verdict {
    const { reachability, resetAfterMs } = this.#options
    const { hosts } = reachability
    const mayReset = !isStale && (isReplaced || !input.isRestarting(id))
    const isDown =
      this.#isDown(id) ||
      ((isReplaced || hosts.isDown(id, resetAfterMs, floatingIpFailoverMs(id, addresses), nowMs)) && mayReset)
    const existing = isDown && mayReset ? 'reset' : hosts.isReached(id, nowMs) ? 'forward' : 'hold'
    return { existing, downAfterMs: isDown ? hosts.signsOf(id).upMs : undefined }
  }
}

/** An entry node resets the unknown flows of another entry node only when that host is confirmed down. */
function entryNodeInterest(id: string, addresses: ClusterState['addresses']): 'verdict' | 'return' | undefined {
  const own = addresses.filter(({ vipOwners }) => vipOwners.some(({ self }) => self))
  if (own.some(({ isAnycast, preferredOwners }) => isAnycast && preferredOwners.some(({ record }) => record.id === id)))
    return 'return'
  return own.some(({ gone }) => gone?.record.id === id) ? 'verdict' : undefined
}

/** Returns when this node claimed a peer's floating IP that it now receives. The provider's API was then a witness. */
function floatingIpFailoverMs(id: string, addresses: ClusterState['addresses']): number {
  const taken = addresses.filter(
    ({ receiver, vipOwners, gone }) => receiver?.self && vipOwners[0]?.self && gone?.record.id === id,
  )
  return Math.max(...taken.map(({ sinceMs }) => sinceMs))
}

type DeadFlowEventType = 'flows-held' | 'flows-reset'

interface Known {
  bootId: string
  /** Event types already recorded for the current failure. */
  told: Set<DeadFlowEventType>
}

export interface PeerFlows {
  existing: (id: string) => SnapshotMember['existing']
  /** Number of flows that this node redirects to a peer. */
  flowsAt: (id: string) => number
}

/**
 * Produces the `flows-held` and `flows-reset` events for the event log: at most one of each per node failure, with the
 * reason.
 */
export class DeadFlowEvents {
  readonly #byId = new Map<string, Known>()

  /**
   * Returns the new events for the current membership.
   * @param isChanged whether the result of `existing` may have changed for any node since the last call
   */
  update(members: readonly Member[], there: PeerFlows, isChanged: boolean): RecordedEvent[] {
    const events: RecordedEvent[] = []
    for (const { record, self, status } of members) {
      if (self) continue
      const { id, name, bootId } = record
      const known = this.#byId.get(id)
      if (known === undefined || known.bootId !== bootId) {
        const flows = known === undefined ? 0 : there.flowsAt(id)
        // If the flows were already reported as reset, do not report them again.
        if (flows > 0 && !known!.told.has('flows-reset')) {
          events.push({ type: 'flows-reset', member: name, why: `the host has rebooted: ${reset(flows)}` })
        }
        this.#byId.set(id, { bootId, told: new Set() })
      } else if (status === 'alive') known.told.clear()
      else if (isChanged && status === 'dead') events.push(...this.#eventsOf(id, name, known, there))
    }
    if (this.#byId.size >= members.length) this.#keepOnly(members)
    return events
  }

  #eventsOf(id: string, member: string, { told }: Known, { existing, flowsAt }: PeerFlows): RecordedEvent[] {
    const now = existing(id)
    if (now === 'forward') return []
    const type: DeadFlowEventType = now === 'hold' ? 'flows-held' : 'flows-reset'
    if (told.has(type)) return []
    const flows = flowsAt(id)
    if (flows === 0) return []
    told.add(type)
    const why =
      type === 'flows-reset'
        ? `its host answers no probe: ${reset(flows)}`
        : `no gossip, and no answer from its host so far: ${flows} flows to it are held`
    return [{ type, member, why }]
  }

  #keepOnly(members: readonly Member[]): void {
    const ids = new Set(members.map(({ record }) => record.id))
    for (const id of this.#byId.keys()) if (!ids.has(id)) this.#byId.delete(id)
  }
}

function reset(flows: number): string {
  return `${flows} ${flows === 1 ? 'flow' : 'flows'} to it ${flows === 1 ? 'is' : 'are'} reset`
}
