/**
 * An entry node's side of the flow sync. For each address, it differs from a live peer (reconciler.ts) until
 *
 *   1  it has pulled the peer's flows since the address's sync began, and since the peer last returned, and
 *   2  it has pulled the peer's UDP sessions after the last change of the address's entry nodes has settled.
 *
 * UDP has no flow lookup, so only a pull corrects a session that this node has placed on the wrong backend node.
 */
import { FLOW_STATES } from '../../../../datapath/flows/flow.ts'
import { sliceHandoffFlows, type StaleFlows } from '../../../../datapath/flows/transfer.ts'
import type { Member } from '../../../../gossip/types.ts'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import { PROTOCOL_TCP } from '../../../../system/ip/protocols.ts'
import { TokenBuckets } from '../../../../system/token-bucket.ts'
import type { PreviousVipOwner } from '../../../state/claims.ts'
import { claimsOf } from '../../../state/floating-ips.ts'
import {
  acceptedFlows,
  CannotAnswer,
  REPORT_MS,
  SUBSCRIPTION_MS,
  SUBSCRIPTION_MS_MAX,
  type PulledFlows,
} from './flow-messages.ts'
import { exceedsLimits, PULL_MS, pullFrom, type PullProgress } from './flow-pull.ts'
import type { OwnFlows } from './own-flows.ts'
import { PulledClaims } from './pulled-claims.ts'
import type { Difference, Peer } from './reconciler.ts'
import { memberOf, nameOf, type SyncContext, validationOf } from './sync-context.ts'

/** Maximum time that flow misses are held during the flow sync of their address. */
export const HOLD_MS = 3_000
/**
 * Delay of the pull from a returning peer. If this node was the one cut off, it learns in this time that it has lost the
 * VIP, and the failback starts a full sync anyway.
 */
const GOSSIP_SETTLE_MS = 500
/**
 * Time after a change of entry nodes at which every flow from before it is a session, or over. Anycast also waits for the
 * new Maglev table, which applies 30 s after a join (member-history.ts).
 */
const SETTLED_MS = { floating: 4_000, anycast: 35_000 }
/** The pauses until then grow by this factor. None lets a wrong guess become permanent (udp-session-times.ts). */
const SESSIONS_BACKOFF = 3
const SESSIONS_PAUSE_MS_MIN = 1_000
/** Maximum number of new flows per second accepted from one peer. */
const LATE_PER_SECOND_MAX = 4_000
const HALF_OPEN = FLOW_STATES.indexOf('half-open')
const PREVIOUS_OWNER_TEXTS = {
  dead: 'dead',
  left: 'left',
  returned: 'failback',
  drained: 'draining',
  excluded: 'lacks service settings',
  unfit: 'cannot serve',
} as const

interface Sync {
  epoch: number
  sinceMs: number
  previous: PreviousVipOwner | undefined
  hasOwnFlows: boolean
  isRepeated?: true
  /** Whether a peer's flows were missing after `HOLD_MS`, which delays a failback. */
  isSlow?: boolean
  /** The figures for the event that ends the sync; undefined afterwards. */
  progress: { flows: number; members: number } | undefined
  claims: PulledClaims | undefined
  /**
   * The removal of the entries from the last time this node owned the address, whose clients may have reused their ports.
   * A peer's entries stay until a pull can replace them.
   */
  stale: { beforeMs: number; peers: Set<string>; removed: Promise<unknown> } | undefined
}

/** The state of one address and peer. */
interface Pair extends Difference {
  address: string
  peer: Peer
  flows: 'wanted' | 'requested' | 'overdue' | 'pulled'
  /** Flow misses wait for the peer until this time. */
  awaitedUntilMs: number
  /** Start of the last successful pull of UDP sessions. */
  sessionsMs: number
  /** The sum of all attempts since the last success, so that a peer gains nothing by failing. */
  progress: PullProgress
}

export class EntryFlows {
  readonly counters = { pulls: 0, pullsAnswered: 0, pullsGivenUp: 0, flowsPulled: 0, flowsRefused: 0, lateHeard: 0 }
  readonly #context: SyncContext
  readonly #own: Pick<OwnFlows, 'load'>
  readonly #changed: () => void
  readonly #syncs = new Map<string, Sync>()
  readonly #pairs = new Map<string, WeakMap<Peer, Pair>>()
  readonly #lateQuota = new TokenBuckets(LATE_PER_SECOND_MAX, LATE_PER_SECOND_MAX)
  #entryNodes = new Map<string, { nodes: string; changedMs: number }>()
  #followed: unknown[] = []

  /** @param changed called when a pull has ended */
  constructor(context: SyncContext, own: Pick<OwnFlows, 'load'>, changed: () => void) {
    this.#context = context
    this.#own = own
    this.#changed = changed
  }

  /** The addresses with a flow sync. */
  get syncs(): ReadonlyMap<string, Pick<Sync, 'sinceMs' | 'previous'>> {
    return this.#syncs
  }

  /** @param isResumed whether the existing entries are still valid */
  begin(address: string, epoch: number, previous: PreviousVipOwner | undefined, isResumed: boolean): void {
    const { reconciler, record, now } = this.#context
    const sync = this.#syncs.get(address)
    if (sync !== undefined) {
      sync.epoch = Math.max(sync.epoch, epoch)
      if (previous === undefined || previous.id === sync.previous?.id) return
      // Another node has owned the VIP since the sync began, so its redirected flows are needed too.
      sync.previous = previous
      const peer = reconciler.peerOf(previous.id)
      if (peer !== undefined) this.#pairs.get(address)?.delete(peer)
      this.#compare(address)
      return
    }
    const ids = reconciler.peers.map(({ id }) => id)
    const stale = isResumed ? undefined : { beforeMs: now(), peers: new Set(ids), removed: this.#forget(address, ids) }
    const after = previous && `; previous owner: ${previous.name} (${PREVIOUS_OWNER_TEXTS[previous.why]})`
    record({ type: 'handoff-begun', address, epoch, why: `flow sync started${after ?? ''}` })
    this.#start(address, { epoch, previous, stale, progress: { flows: 0, members: 0 } })
  }

  repeat(address: string): void {
    const sync = this.#syncs.get(address)
    if (sync !== undefined) this.#start(address, { ...sync, progress: undefined, isRepeated: true })
  }

  end(address: string): void {
    if (!this.#syncs.delete(address)) return
    this.#pairs.delete(address)
    this.#followed = []
  }

  /** Once true, it stays true even if a peer returns. */
  isPulled(address: string): boolean {
    const sync = this.#syncs.get(address)
    if (sync?.progress === undefined) return sync !== undefined
    const ms = this.#context.now() - sync.sinceMs
    const left = this.awaited(address)
    if (ms < HOLD_MS && (left.length > 0 || !sync.hasOwnFlows)) return false
    const names = left.map((id) => nameOf(this.#context, id)).join(', ')
    const synced = `synced ${sync.progress.flows} flows from ${sync.progress.members} nodes in ${Math.round(ms)} ms`
    sync.progress = undefined
    sync.isSlow = left.length > 0
    const why = left.length === 0 ? synced : `${synced}; timed out waiting for ${names}`
    this.#context.record({ type: 'handoff-ended', address, why })
    return true
  }

  /** Returns the live peers whose flows are missing, unless they are overdue. */
  awaited(address: string): string[] {
    const nowMs = this.#context.now()
    const pairs = this.#pairs.get(address)
    const { peers } = this.#context.reconciler
    return peers.filter((peer) => nowMs < (pairs?.get(peer)?.awaitedUntilMs ?? Infinity)).map(({ id }) => id)
  }

  /** Follows the peers and the entry nodes. */
  tick(): void {
    const { reconciler, view, speaksUdp, now } = this.#context
    for (const [address, sync] of this.#syncs) {
      if (!this.isPulled(address) || sync.claims === undefined) continue
      const pairs = reconciler.peers.map((peer) => this.#pairs.get(address)?.get(peer))
      if (!pairs.some((pair) => pair?.flows === 'overdue' || this.#isSubscribed(pair))) sync.claims = undefined
    }
    const entryNodes = speaksUdp() ? view().entryNodes : undefined
    if (this.#followed[0] === reconciler.peers && this.#followed[1] === entryNodes) return
    this.#followed = [reconciler.peers, entryNodes]
    const before = this.#entryNodes
    this.#entryNodes = new Map()
    for (const [address, nodes] of entryNodes ?? []) {
      const known = before.get(address)
      this.#entryNodes.set(address, known?.nodes === nodes ? known : { nodes, changedMs: now() })
    }
    const addresses = new Set([...this.#syncs.keys(), ...this.#entryNodes.keys()])
    for (const address of this.#pairs.keys()) if (!addresses.has(address)) this.#pairs.delete(address)
    for (const address of addresses) this.#compare(address)
  }

  /** Imports the flows that began on a peer after its pull. @throws CannotAnswer */
  async receiveLate(from: string, page: PulledFlows): Promise<void> {
    const { reconciler, datapath, now } = this.#context
    const address = this.#syncs.keys().find((candidate) => ipNumber(candidate) === page.address)
    const peer = reconciler.peerOf(from)
    if (page.word !== 'ends' || address === undefined || peer === undefined)
      throw new CannotAnswer('unsolicited flow notification')
    if (!this.#isSubscribed(this.#pairs.get(address)?.get(peer)))
      throw new CannotAnswer('the flow sync has already ended')
    if (!this.#lateQuota.take(from, now(), page.flows.length)) throw new CannotAnswer('flow rate limit exceeded')
    // The pull has covered the established flows.
    const begun = { ...page, flows: page.flows.filter(({ state }) => state === HALF_OPEN) }
    const { flows } = acceptedFlows(begun, validationOf(this.#context, page.address, from))
    this.counters.lateHeard += flows.client.length
    this.counters.flowsRefused += page.flows.length - flows.client.length
    await datapath.transfer.take((await this.#syncs.get(address)!.claims?.admit(flows)) ?? flows)
  }

  #isSubscribed(pair: Pair | undefined): boolean {
    if (pair === undefined || pair.flows === 'wanted') return false
    const forMs =
      pair.flows === 'pulled' && this.#syncs.get(pair.address)?.isSlow ? SUBSCRIPTION_MS_MAX : SUBSCRIPTION_MS
    return this.#context.now() <= pair.awaitedUntilMs + forMs + REPORT_MS
  }

  #start(address: string, kept: Pick<Sync, 'epoch' | 'previous' | 'stale' | 'progress' | 'isRepeated'>): void {
    const sync = { ...kept, sinceMs: this.#context.now(), hasOwnFlows: false, claims: undefined }
    this.#syncs.set(address, sync)
    this.#pairs.delete(address)
    void this.#loadOwn(address, sync)
    this.#compare(address)
  }

  #compare(address: string): void {
    const pairs = this.#pairs.getOrInsertComputed(address, () => new WeakMap())
    for (const peer of this.#context.reconciler.peers) {
      const pair: Pair = pairs.getOrInsertComputed(peer, () => ({
        address,
        peer,
        flows: this.#syncs.has(address) ? 'wanted' : 'pulled',
        awaitedUntilMs: Infinity,
        sessionsMs: -Infinity,
        progress: { pages: 0, taken: 0, refused: 0 },
        dueMs: () => this.#dueMs(pair),
        repair: () => this.#repair(pair),
      }))
      this.#context.reconciler.add(peer, pair)
    }
  }

  #isCurrent(pair: Pair): boolean {
    return this.#pairs.get(pair.address)?.get(pair.peer) === pair && this.#context.reconciler.isLive(pair.peer)
  }

  #dueMs(pair: Pair): number {
    const { address, peer, sessionsMs } = pair
    if (!this.#isCurrent(pair) || exceedsLimits(pair.progress)) return Infinity
    if (pair.flows !== 'pulled')
      return peer.backMs > this.#syncs.get(address)!.sinceMs ? peer.backMs + GOSSIP_SETTLE_MS : -Infinity
    const changedMs = this.#entryNodes.get(address)?.changedMs ?? -Infinity
    const isAnycast = this.#context.view().isAnycast(address)
    const settledMs = changedMs + SETTLED_MS[isAnycast ? 'anycast' : 'floating']
    if (sessionsMs >= settledMs) return Infinity
    // The flow sync of a floating VIP includes the sessions.
    const lastMs = isAnycast ? sessionsMs : Math.max(sessionsMs, changedMs)
    return Math.min(settledMs, lastMs + Math.max(SESSIONS_PAUSE_MS_MIN, SESSIONS_BACKOFF * (lastMs - changedMs)))
  }

  async #repair(pair: Pair): Promise<void> {
    const { progress } = pair
    const { taken, refused } = progress
    const hasFlows = pair.flows === 'pulled'
    try {
      await (hasFlows ? this.#pullSessions(pair) : this.#pullFlows(pair, this.#syncs.get(pair.address)!))
      pair.progress = { pages: 0, taken: 0, refused: 0 }
    } finally {
      this.counters.flowsPulled += progress.taken - taken
      if (!hasFlows) {
        this.counters.flowsRefused += progress.refused - refused
        this.#endPull(pair.address)
      }
    }
  }

  async #pullFlows(pair: Pair, sync: Sync): Promise<void> {
    const { address, peer, progress } = pair
    const { log, speaksUdp, now } = this.#context
    const { sinceMs, stale } = sync
    const begunMs = now()
    if (pair.flows === 'wanted') {
      pair.flows = 'requested'
      pair.awaitedUntilMs = begunMs + PULL_MS
      this.counters.pulls++
    }
    if (stale?.peers.has(peer.id) === false) {
      stale.peers.add(peer.id)
      stale.removed = Promise.all([stale.removed, this.#forget(address, [peer.id], { sinceMs: stale.beforeMs })])
    }
    const rewritten = sync.previous?.id === peer.id || this.#hasLatestClaim(peer.id, address)
    const claims = (sync.claims ??= new PulledClaims())
    const responded = claims.expect()
    const facts = { event: 'pulled', address, member: peer.id }
    try {
      await pullFrom(this.#context, progress, {
        belief: { ...validationOf(this.#context, ipNumber(address), peer.id), sinceMs, mayHaveRewritten: rewritten },
        request: { epoch: sync.epoch >>> 0, rewritten, udpSessions: speaksUdp() ? 'too' : 'none' },
        admit: async (flows) => {
          const admission = claims.admit(begunMs - sinceMs < HOLD_MS ? flows : claims.withoutOutdated(flows))
          responded()
          // The removal would otherwise remove the new entries too.
          await stale?.removed
          return await admission
        },
        isWanted: () => this.#isCurrent(pair),
      })
    } catch (error) {
      if (pair.flows === 'requested' && (now() >= pair.awaitedUntilMs || exceedsLimits(progress))) {
        pair.flows = 'overdue'
        pair.awaitedUntilMs = Math.min(pair.awaitedUntilMs, now())
        this.counters.pullsGivenUp++
        log.warn({ ...facts, reason: (error as Error).message }, 'flow sync from peer failed')
      }
      throw error
    }
    // Connections that have ended since the last pull may have left their ports to new ones on the old receiver.
    if (sync.isRepeated && this.#isCurrent(pair))
      void this.#forget(address, [peer.id], { sinceMs, isUnconfirmed: true })
    pair.flows = 'pulled'
    pair.awaitedUntilMs = now()
    this.counters.pullsAnswered++
    count(sync, progress.taken)
    const ms = Math.round(now() - begunMs)
    log.info({ ...facts, flows: progress.taken, refused: progress.refused, ms }, 'flows synced from peer')
  }

  async #pullSessions(pair: Pair): Promise<void> {
    const belief = validationOf(this.#context, ipNumber(pair.address), pair.peer.id)
    await pullFrom(this.#context, pair.progress, {
      belief,
      request: { epoch: 0, rewritten: false, udpSessions: 'only' },
      // Version 0.1 responds with its TCP connections.
      admit: async (flows) => (flows.protocol.includes(PROTOCOL_TCP) ? sliceHandoffFlows(flows, 0, 0) : flows),
      isWanted: () => this.#isCurrent(pair),
    })
    pair.sessionsMs = belief.sinceMs
  }

  async #loadOwn(address: string, sync: Sync): Promise<void> {
    this.counters.pulls++
    const claims = (sync.claims ??= new PulledClaims())
    const listed = claims.expect()
    const taken = await this.#own.load(ipNumber(address), sync.sinceMs, async (flows) => {
      claims.noteHandshakes(flows)
      listed()
      await sync.stale?.removed
    })
    count(sync, taken)
    sync.hasOwnFlows = true
    this.#endPull(address)
  }

  #endPull(address: string): void {
    // The last pull ends the sync, whose event states its duration.
    this.isPulled(address)
    this.#changed()
  }

  async #forget(address: string, ids: readonly string[], limit: Partial<StaleFlows> = {}): Promise<void> {
    const { datapath, view, reportError } = this.#context
    const stale = {
      vip: ipNumber(address),
      destinations: ids.flatMap((id) => view().indexOf(id) ?? []),
      ...limit,
    }
    await datapath.transfer.forget(stale).catch((error: unknown) => reportError(error, 'stale flows'))
  }

  /** The highest epoch identifies the current or previous owner. Any node can make a claim with a lower one. */
  #hasLatestClaim(id: string, address: string): boolean {
    const epochOf = (member: Member | undefined): number =>
      member?.self === false ? (claimsOf(member.record).find((claim) => claim.address === address)?.epoch ?? 0) : 0
    const epoch = epochOf(memberOf(this.#context, id))
    return epoch > 0 && this.#context.membership.members().every((member) => epochOf(member) <= epoch)
  }
}

function count({ progress }: Sync, flows: number): void {
  if (progress === undefined) return
  progress.flows += flows
  progress.members++
}
