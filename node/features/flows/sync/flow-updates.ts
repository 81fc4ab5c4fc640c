/**
 * Keeps the entries of redirected TCP flows in step with the sockets on their backend nodes, after the pull. Each row is a
 * difference for reconciler.ts:
 *
 *   flow                                          why the entry node cannot know          repair
 *   began just after a pull                       the old VIP owner redirected its SYN    the backend node reports it
 *   was reset by its server                       direct server return                    the backend node reports it
 *   has been idle for a minute                    that report may be lost in a restart    the entry node asks
 *   was redirected before a reboot was noticed    it may have begun after the reboot      the entry node asks
 */
import { FLOW_STATES } from '../../../../datapath/flows/flow.ts'
import { lookupsPerSecond } from '../../../../datapath/flows/limits.ts'
import { pagesOf, type FlowPage } from '../../../../datapath/flows/pages.ts'
import {
  ENDED_WORDS,
  FLOW_IS_HERE,
  FLOW_OPENS_HERE,
  TUPLE_WORDS,
  rowsOf,
  type EndedFlows,
  type FlowTuples,
} from '../../../../datapath/flows/transfer.ts'
import { PROTOCOL_TCP } from '../../../../system/ip/protocols.ts'
import { TokenBuckets } from '../../../../system/token-bucket.ts'
import { decodeFlowsAnswer, encodeFlows, foundFlows, LOOKUP_FLOWS_MAX, TOPIC_WHO } from './flow-lookup.ts'
import {
  CannotAnswer,
  encodeEnded,
  encodeReports,
  flowOfRow,
  MESSAGE_FLOWS_MAX,
  REPORT_MS,
  SUBSCRIPTION_MS,
  SUBSCRIPTION_MS_MAX,
  TOPIC_LATE,
  TOPIC_OVER,
} from './flow-messages.ts'
import { ALL_ADDRESSES, Backlogs, type Peer } from './reconciler.ts'
import type { SyncContext } from './sync-context.ts'

const SUBSCRIPTIONS_MAX = 256
/** How long a subscription outlasts a late VIP move. */
const AFTER_MOVE_MS = 3_000
/** A flow lookup finds the new flows beyond this rate. */
const NEW_PER_SECOND_MAX = 2_000
/** Equal to the datapath's largest batch. */
const ENDED_WAITING_MAX = 65_536
/** Limits the ended flows that are sent to one peer to half of `ENDED_PER_SECOND_MAX`. */
const ENDED_PAUSE_MS = 100
const ENDED_PER_SECOND_MAX = 40_000
const IDLE_MS = 60_000
/** Share of this node's lookup quota for idle flows. The rest is reserved for flow misses. */
const IDLE_SHARE = 0.1
const ANSWER_MS = 1_500
/** The longest delay of the RSTs for a rebooted peer that does not respond. */
const REBOOT_CHECK_MS = 3_000
const HALF_OPEN = FLOW_STATES.indexOf('half-open')
const ESTABLISHED = FLOW_STATES.indexOf('established')

export class FlowUpdates {
  readonly counters = {
    lateTold: 0,
    lateMissed: 0,
    endsTold: 0,
    endsMissed: 0,
    endsHeard: 0,
    silentAsked: 0,
    silentEnded: 0,
  }
  readonly #context: SyncContext
  readonly #new: Backlogs<number[]>
  readonly #ended: Backlogs<number[]>
  readonly #idle: Backlogs<FlowTuples>
  readonly #endedQuota = new TokenBuckets(ENDED_PER_SECOND_MAX, ENDED_PER_SECOND_MAX)
  readonly #subscriptions = new Map<string, { id: string; address: number; untilMs: number; limitMs: number }>()
  /** When the check of a rebooted peer's flows has ended or is abandoned. */
  readonly #checkedMs = new WeakMap<Peer, number>()
  /** Addresses for which the datapath reports new flows; undefined during an update or after a failed one. */
  #watched: string | undefined = ''
  #watching: Promise<void> = Promise.resolve()
  #scannedMs: number

  constructor(context: SyncContext) {
    const { reconciler, now } = context
    this.#context = context
    this.#scannedMs = now()
    this.#new = new Backlogs(reconciler, {
      waitingMax: NEW_PER_SECOND_MAX,
      batchMax: NEW_PER_SECOND_MAX,
      send: (...batch) => this.#sendNew(...batch),
    })
    this.#ended = new Backlogs(reconciler, {
      waitingMax: ENDED_WAITING_MAX,
      batchMax: MESSAGE_FLOWS_MAX,
      send: (peer, rows) => this.#sendEnded(peer, rows),
    })
    // The backlog holds one scan of the flow table at most.
    this.#idle = new Backlogs(reconciler, {
      waitingMax: Infinity,
      batchMax: 1,
      send: (peer, [flows]) => this.#checkIdle(peer, flows!),
    })
  }

  tick(): void {
    const { reconciler, datapath, reportError, now } = this.#context
    const nowMs = now()
    for (const [key, one] of this.#subscriptions) {
      // Until the subscriber has the address, only a report shows it that a client has reused a pulled flow's port.
      if (this.#context.view().othersAnnouncing(one.address).includes(one.id)) one.limitMs = one.untilMs
      one.untilMs = Math.min(one.limitMs, Math.max(one.untilMs, nowMs + AFTER_MOVE_MS))
      if (one.untilMs <= nowMs) this.#subscriptions.delete(key)
    }
    if (this.#watched !== '') this.#watch().catch((error: unknown) => reportError(error, 'late flows'))
    for (const peer of reconciler.peers) {
      if (this.#checkedMs.has(peer) || !this.isRebootUnchecked(peer.id)) continue
      this.#checkedMs.set(peer, nowMs + REBOOT_CHECK_MS)
      const dueMs = (): number => (this.isRebootUnchecked(peer.id) ? -Infinity : Infinity)
      reconciler.add(peer, { dueMs, repair: () => this.#checkReboot(peer) })
    }
    if (nowMs - this.#scannedMs < IDLE_MS) return
    this.#scannedMs = nowMs
    if (datapath.state().flowsByMember.every((count) => count === 0)) return
    this.#scanIdle().catch((error: unknown) => reportError(error, 'idle flows'))
  }

  /** Subscribes a peer to the new flows of an address. Resolves once the datapath reports them. */
  async subscribe(id: string, address: number): Promise<void> {
    const key = `${address} ${id}`
    const nowMs = this.#context.now()
    if (this.#subscriptions.has(key) || this.#subscriptions.size < SUBSCRIPTIONS_MAX)
      this.#subscriptions.set(key, {
        id,
        address,
        untilMs: nowMs + SUBSCRIPTION_MS,
        limitMs: nowMs + SUBSCRIPTION_MS_MAX,
      })
    await this.#watch()
  }

  reportNew(flows: FlowTuples): void {
    const byAddress = Map.groupBy(rowsOf(flows, TUPLE_WORDS), ([, address]) => address)
    for (const { id, address, untilMs } of this.#subscriptions.values()) {
      const rows = untilMs > this.#context.now() ? byAddress.get(address) : undefined
      if (rows !== undefined) this.counters.lateMissed += this.#new.add(id, address, rows)
    }
  }

  reportEnded(flows: EndedFlows): void {
    for (const [address, rows] of Map.groupBy(rowsOf(flows, ENDED_WORDS), (row) => row[1]!)) {
      for (const id of this.#context.view().othersAnnouncing(address))
        this.counters.endsMissed += this.#ended.add(id, ALL_ADDRESSES, rows)
    }
  }

  /** Closes flows that this node has redirected to the sender. @throws CannotAnswer */
  async receiveEnded(from: string, flows: EndedFlows): Promise<void> {
    const { datapath, view, now } = this.#context
    const member = view().indexOf(from)
    if (member === undefined) throw new CannotAnswer('no flows were redirected to the sender')
    if (!this.#endedQuota.take(from, now(), flows.length / ENDED_WORDS))
      throw new CannotAnswer('flow rate limit exceeded')
    const ended = await datapath.transfer.end(flows, member, Infinity)
    this.counters.endsHeard += ended
  }

  /**
   * Whether the flows of a peer's previous boot must not be reset yet. Some may have begun after the reboot, because
   * flows are also placed while this daemon is down or stalled, and while the peer's gossip is blocked.
   */
  isRebootUnchecked(id: string): boolean {
    const { reconciler, view, now } = this.#context
    const peer = reconciler.peerOf(id)
    return peer !== undefined && view().hasRebooted(id) && now() < (this.#checkedMs.get(peer) ?? Infinity)
  }

  /** A failed report is not repeated, because the client's next packet starts a flow lookup sooner. */
  async #sendNew({ id }: Peer, rows: number[][], address: number): Promise<number> {
    const { asking, now } = this.#context
    const nextMs = now() + (1_000 * (rows.length - 1)) / NEW_PER_SECOND_MAX
    const flows = rows.map((row) => flowOfRow(row, HALF_OPEN))
    try {
      for (const page of encodeReports(address, flows)) await asking.ask(id, TOPIC_LATE, page, REPORT_MS)
      this.counters.lateTold += rows.length
    } catch {
      this.counters.lateMissed += rows.length
    }
    return nextMs
  }

  async #sendEnded({ id }: Peer, rows: number[][]): Promise<number> {
    const { asking, now } = this.#context
    await asking.ask(id, TOPIC_OVER, encodeEnded(Uint32Array.from(rows.flat())), REPORT_MS)
    this.counters.endsTold += rows.length
    return now() + ENDED_PAUSE_MS
  }

  /** One scan serves all peers. */
  async #scanIdle(): Promise<void> {
    const { reconciler, datapath, view, now } = this.#context
    const ready = new Set(
      reconciler.peers.filter((peer) => this.#idle.isEmpty(peer, ALL_ADDRESSES)).map(({ id }) => id),
    )
    const beforeMs = now() - IDLE_MS
    for await (const page of pagesOf(datapath, { protocol: PROTOCOL_TCP, active: true }, () => LOOKUP_FLOWS_MAX)) {
      const idle = page.client.keys().filter((i) => page.seenMs[i]! < beforeMs)
      for (const [id, places] of Map.groupBy(idle, (i) => view().idOf(page.destination[i]!, page.generation[i]!))) {
        if (id !== undefined && ready.has(id)) this.#idle.add(id, ALL_ADDRESSES, [tuplesOf(page, places)])
      }
    }
  }

  async #checkIdle({ id }: Peer, flows: FlowTuples): Promise<number> {
    const { reconciler, datapath, view, now } = this.#context
    const [sinceMs, member] = [now(), view().indexOf(id)!]
    // A peer may reject a batch for good, because it lacks an address. The next scan finds the flows again.
    const { closed = [] } = await this.#ask(id, flows).catch(() => ({ closed: [] }))
    const ended = await datapath.transfer.end(Uint32Array.from(closed.flatMap((row) => [...row, 0])), member, sinceMs)
    const [asked, peers] = [flows.length / TUPLE_WORDS, reconciler.peers.length]
    this.counters.silentAsked += asked
    this.counters.silentEnded += ended
    return now() + (1_000 * asked * peers) / (IDLE_SHARE * lookupsPerSecond(peers + 1))
  }

  async #checkReboot(peer: Peer): Promise<void> {
    const { datapath, view, now } = this.#context
    const member = view().indexOf(peer.id)!
    const filter = { destination: { ...member, generation: member.generation - 1 }, states: ['established'] } as const
    for await (const page of pagesOf(datapath, filter, () => LOOKUP_FLOWS_MAX)) {
      if (page.client.length === 0) continue
      const sinceMs = now()
      const { open = [] } = await this.#ask(peer.id, tuplesOf(page, [...page.client.keys()]))
      await datapath.transfer.take(foundFlows(Uint32Array.from(open.flat()), member, sinceMs, ESTABLISHED))
    }
    this.#checkedMs.set(peer, -Infinity)
  }

  /** Uses the request of a flow lookup, which all versions support. */
  async #ask(id: string, flows: FlowTuples): Promise<{ open?: number[][]; closed?: number[][] }> {
    const rows = rowsOf(flows, TUPLE_WORDS)
    const response = await this.#context.asking.ask(id, TOPIC_WHO, encodeFlows(flows), ANSWER_MS)
    const words = decodeFlowsAnswer(response, rows.length)?.words
    if (words === undefined) throw new Error('the peer sent an invalid response')
    return Object.groupBy(rows, (_, i) =>
      words[i] === FLOW_IS_HERE || words[i] === FLOW_OPENS_HERE ? 'open' : 'closed',
    )
  }

  /** Updates the datapath's watched addresses. Each update waits for the previous one, and repeats it if it failed. */
  #watch(): Promise<void> {
    const update = async (): Promise<void> => {
      const addresses = [...new Set(this.#subscriptions.values().map(({ address }) => address))]
      if (addresses.join() === this.#watched) return
      this.#watched = undefined
      await this.#context.datapath.transfer.watch(addresses)
      this.#watched = addresses.join()
    }
    return (this.#watching = this.#watching.then(update, update))
  }
}

function tuplesOf({ client, vip, ports }: FlowPage, places: readonly number[]): FlowTuples {
  return Uint32Array.from(places.flatMap((i) => [client[i]!, vip[i]!, ports[i]!]))
}
