/**
 * The datapath's part of flow handoff between nodes. On the main thread, `TunFlowTransfer` partitions the flows by the
 * worker that owns each client, and merges the results. In each worker, `WorkerFlowTransfer` looks up or inserts the
 * flows in the flow table. See rules/handoff-flows.ts for the semantics.
 */
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import {
  ENDED_WORDS,
  type EndedFlows,
  type FlowTransfer,
  type FlowSequences,
  type FlowsListener,
  type FlowsPlace,
  clientOf,
  tupleCount,
  tuplesAt,
  type FlowTuples,
  handoffFlowsAt,
  sliceHandoffFlows,
  transferOfHandoffFlows,
  type HandoffFlows,
  type MemberNumber,
  type StaleFlows,
  type MergeResult,
  FLOW_IS_HERE,
  FLOW_OPENS_HERE,
  FLOW_WAS_HERE,
  portsOf,
  vipOf,
} from '../flows/transfer.ts'
import type { WorkerLink } from './worker-link.ts'
import type { ForwardingCore } from '../rules/core.ts'
import { COUNTER } from '../counters.ts'
import { CREATED_UNIT_MS, ESTABLISHED, FIN, FREE, HALF_OPEN, LOCAL, OPENED } from '../rules/flow-table.ts'
import { endFlows } from '../rules/ended-flows.ts'
import { mergeHandoffFlows } from '../rules/handoff-flows.ts'
import { partitionIndices } from './workers.ts'
import type { QueueChoice } from '../kernel/queue.ts'

/**
 * Maximum flows per message to a worker. Each message is acknowledged before the next is sent, which limits memory use.
 */
const TAKE_SLICE = 8_192
/** Time slice for background work, in ms. Packets are delayed by at most one slice plus one unit of work. */
export const SLICE_MS = 0.5
const TAKE_PIECE = 32
/** Maximum age of a peer's flow lookup request on arrival, in ms. Requests can be queued and retransmitted. */
const LOOKUP_AGE_MS_MAX = 5_000
const FORGET_PIECE = 1_024

export class TunFlowTransfer implements FlowTransfer {
  readonly #worker: (index: number) => WorkerLink
  readonly #choice: () => QueueChoice
  readonly #listeners: FlowsListener[] = []

  /** @param worker returns a worker's link; throws if the datapath is not open */
  constructor(worker: (index: number) => WorkerLink, choice: () => QueueChoice) {
    this.#worker = worker
    this.#choice = choice
  }

  onFlows(listener: FlowsListener): void {
    this.#listeners.push(listener)
  }

  /** Forwards a worker's flow event to the listeners. */
  emit(...event: Parameters<FlowsListener>): void {
    for (const listener of this.#listeners) listener(...event)
  }

  async take(flows: HandoffFlows): Promise<MergeResult> {
    const choice = this.#choice()
    const parts =
      choice.workers === 1
        ? [flows]
        : partitionIndices(flows.client.length, (i) => flows.client[i]!, choice).map((places) =>
            handoffFlowsAt(flows, places),
          )
    const results = await Promise.all(parts.map((part, i) => this.#takeInSlices(this.#worker(i), part)))
    return results.reduce(sumOf)
  }

  async forget(stale: StaleFlows): Promise<number> {
    const workers = Array.from({ length: this.#choice().workers }, (_, i) => this.#worker(i))
    const counts = await Promise.all(
      workers.map((worker) => worker.ask((request) => ({ type: 'forget', request, stale })) as Promise<number>),
    )
    return counts.reduce((sum, count) => sum + count, 0)
  }

  async endHere(flows: FlowTuples, asker?: MemberNumber): Promise<Uint8Array<ArrayBuffer>> {
    const answers = new Uint8Array(tupleCount(flows))
    const parts = partitionIndices(answers.length, (i) => clientOf(flows, i), this.#choice())
    await Promise.all(
      parts.map(async (places, i) => {
        if (places.length === 0) return
        const part = tuplesAt(flows, places)
        const reply = (await this.#worker(i).ask((request) => ({
          type: 'end-here',
          request,
          flows: part,
          asker,
        }))) as Uint8Array
        for (const [at, place] of places.entries()) answers[place] = reply[at]!
      }),
    )
    return answers
  }

  async nextSequences(flows: FlowTuples, where: FlowsPlace): Promise<FlowSequences> {
    const sequences = new Uint32Array(tupleCount(flows))
    const parts = partitionIndices(sequences.length, (i) => clientOf(flows, i), this.#choice())
    await Promise.all(
      parts.map(async (places, i) => {
        if (places.length === 0) return
        const part = tuplesAt(flows, places)
        const build = (request: number) => ({ type: 'next-sequences' as const, request, flows: part, where })
        const known = (await this.#worker(i).ask(build)) as FlowSequences
        for (const [at, place] of places.entries()) sequences[place] = known[at]!
      }),
    )
    return sequences
  }

  deny(flows: FlowTuples): void {
    const parts = partitionIndices(tupleCount(flows), (i) => clientOf(flows, i), this.#choice())
    for (const [i, places] of parts.entries()) {
      if (places.length > 0) this.#worker(i).send({ type: 'deny', flows: tuplesAt(flows, places) })
    }
  }

  async watch(addresses: readonly number[]): Promise<void> {
    const workers = Array.from({ length: this.#choice().workers }, (_, i) => this.#worker(i))
    await Promise.all(workers.map((worker) => worker.ask((request) => ({ type: 'watch', request, addresses }))))
  }

  async end(flows: EndedFlows, member: MemberNumber, sinceMs: number): Promise<number> {
    const count = flows.length / ENDED_WORDS
    const parts = partitionIndices(count, (i) => flows[i * ENDED_WORDS]!, this.#choice())
    const counts = await Promise.all(
      parts.map(async (places, i) => {
        if (places.length === 0) return 0
        const part = tuplesAt(flows, places, ENDED_WORDS)
        const build = (request: number) => ({ type: 'end' as const, request, flows: part, member, sinceMs })
        return (await this.#worker(i).ask(build, [part.buffer])) as number
      }),
    )
    return counts.reduce((sum, one) => sum + one, 0)
  }

  async #takeInSlices(worker: WorkerLink, flows: HandoffFlows): Promise<MergeResult> {
    let sum: MergeResult = { taken: 0, refused: 0 }
    for (let from = 0; from < flows.client.length; from += TAKE_SLICE) {
      const slice = sliceHandoffFlows(flows, from, Math.min(flows.client.length, from + TAKE_SLICE))
      const build = (request: number) => ({ type: 'take' as const, request, flows: slice })
      sum = sumOf(sum, (await worker.ask(build, transferOfHandoffFlows(slice))) as MergeResult)
    }
    return sum
  }
}

function sumOf(a: MergeResult, b: MergeResult): MergeResult {
  return { taken: a.taken + b.taken, refused: a.refused + b.refused }
}

interface Task {
  /** Performs one unit of work. @returns whether the task is finished */
  piece(nowMs: number): boolean
}

/** A request to remove the flows of one VIP that were created before `sinceMs`. */
interface Removal {
  /** The generation of each listed backend node, by index. */
  generations: ReadonlyMap<number, number>
  sinceMs: number
  isLate: boolean
  isUnconfirmed: boolean
  protocol: number
  count: number
  done: (count: number) => void
}

/** By VIP. */
type Removals = Map<number, Removal[]>

/**
 * The worker's side of flow handoff: looks up and inserts flows in its flow table. No I/O. Large jobs run in order, in
 * time slices between packet batches, and respond when they finish. Slices are limited by time and not by count,
 * because the first entries of a large table cost much more (page faults on untouched memory).
 */
export class WorkerFlowTransfer {
  readonly #core: ForwardingCore
  readonly #values: Float64Array
  readonly #clock: () => number
  readonly #tasks: Task[] = []
  /** The requests for the scan that has not begun yet. */
  #nextRemovals: Removals | undefined
  readonly #hashOf = (client: number, vip: number, ports: number): number =>
    this.#core.flows.hashOf(client, vip, ports, PROTOCOL_TCP)

  /** @param clock returns the time in ms, for measuring slices */
  constructor(core: ForwardingCore, values: Float64Array, clock: () => number) {
    this.#core = core
    this.#values = values
    this.#clock = clock
  }

  /** Whether `step` has anything to do. */
  get pending(): boolean {
    return this.#tasks.length > 0
  }

  /** Runs one time slice of pending work. */
  step(nowMs: number): void {
    const untilMs = this.#clock() + SLICE_MS
    while (this.#tasks.length > 0) {
      if (this.#tasks[0]!.piece(nowMs)) this.#tasks.shift()
      if (this.#clock() >= untilMs) return
    }
  }

  take(handed: HandoffFlows, done: (sum: MergeResult) => void): void {
    const count = handed.client.length
    const sum: MergeResult = { taken: 0, refused: 0 }
    let from = 0
    this.#tasks.push({
      piece: (nowMs) => {
        const to = Math.min(count, from + TAKE_PIECE)
        this.#takePart(handed, from, to, sum, nowMs)
        from = to
        if (from < count) return false
        done(sum)
        return true
      },
    })
  }

  #takePart(handed: HandoffFlows, from: number, to: number, sum: MergeResult, nowMs: number): void {
    const { flows, routing, flowMisses, seenAtMs } = this.#core
    const taken = this.#core.duringHandoff(() => mergeHandoffFlows(flows, routing, handed, nowMs, from, to, seenAtMs))
    for (let i = from; i < to; i++) {
      const [client, vip, ports] = [handed.client[i]!, handed.vip[i]!, handed.ports[i]!]
      flowMisses.answered(this.#hashOf(client, vip, ports), client, vip, ports, nowMs)
    }
    this.#values[COUNTER.flowsTaken]! += taken.taken
    this.#values[COUNTER.flowsRefused]! += taken.refused
    sum.taken += taken.taken
    sum.refused += taken.refused
  }

  /**
   * Removes stale redirected flows. Waiting requests share one scan of the table, because hundreds of VIPs can move at
   * once.
   * @param done called with the number of removed entries
   */
  forget(stale: StaleFlows, done: (forgotten: number) => void): void {
    const generations = new Map(stale.destinations.map(({ index, generation }) => [index, generation]))
    const removals = (this.#nextRemovals ??= this.#queueScan())
    const removal = {
      generations,
      sinceMs: stale.sinceMs ?? this.#clock(),
      isLate: stale.sinceMs !== undefined,
      isUnconfirmed: stale.isUnconfirmed === true,
      protocol: stale.isUdp ? PROTOCOL_UDP : PROTOCOL_TCP,
      count: 0,
      done,
    }
    removals.getOrInsert(stale.vip, []).push(removal)
  }

  #queueScan(): Removals {
    const { flows } = this.#core
    const removals: Removals = new Map()
    let from = 0
    this.#tasks.push({
      piece: () => {
        if (from === 0) this.#nextRemovals = undefined
        const to = Math.min(flows.capacity, from + FORGET_PIECE)
        for (let entry = from; entry < to; entry++) {
          if (flows.state[entry] !== FREE && flows.destination[entry] !== LOCAL) this.#removeIfStale(entry, removals)
        }
        from = to
        if (from < flows.capacity && flows.entries > 0) return false
        for (const { count, done } of [...removals.values()].flat()) done(count)
        return true
      },
    })
    return removals
  }

  #removeIfStale(entry: number, removals: Removals): void {
    const { flows } = this.#core
    const removal = removals.get(flows.vip[entry]!)?.find((one) => this.#isStale(entry, one))
    if (removal === undefined) return
    this.#core.duringHandoff(() => flows.remove(entry))
    removal.count++
  }

  #isStale(entry: number, { generations, sinceMs, isLate, isUnconfirmed, protocol }: Removal): boolean {
    const { flows, routing } = this.#core
    if (flows.protocol[entry] !== protocol || flows.createdAtMs(entry) >= sinceMs) return false
    if (isUnconfirmed) {
      const hasPackets = flows.initialSequence[entry] !== 0 || flows.nextSequence[entry] !== 0
      const isConfirmed = flows.seenAtMs(entry) + CREATED_UNIT_MS > sinceMs
      if (hasPackets || isConfirmed || flows.state[entry] !== ESTABLISHED) return false
    }
    const [destination, generation] = [flows.destination[entry]!, flows.generation[entry]!]
    // Besides flows to the listed nodes, remove flows to dead hosts. The client may have reused the port for a new
    // connection while another node owned the VIP.
    return generations.get(destination) === generation || (!isLate && routing.isGone(destination, generation))
  }

  /** Refreshes the last-packet time of each flow. */
  noteSeen(done: () => void): void {
    let isFirst = true
    this.#tasks.push({
      piece: (nowMs) => {
        if (this.#core.noteSeen(isFirst, nowMs)) {
          isFirst = false
          return false
        }
        done()
        return true
      },
    })
  }

  endHere(asked: FlowTuples, asker?: MemberNumber): Uint8Array<ArrayBuffer> {
    const { flows, routing } = this.#core
    const nowMs = this.#clock()
    const answers = new Uint8Array(tupleCount(asked))
    for (let i = 0; i < answers.length; i++) {
      const [client, vip, ports] = [clientOf(asked, i), vipOf(asked, i), portsOf(asked, i)]
      const entry = this.#core.find(client, vip, ports, nowMs)
      if (entry < 0) continue
      if (flows.destination[entry] !== LOCAL) {
        const isAskers = flows.destination[entry] === asker?.index && flows.generation[entry] === asker?.generation
        // Anycast: if a peer looks up a flow that this node redirected to that same peer, the client has reused the
        // port for a new connection through another entry node, so the entry is removed. A recently created entry is
        // kept, because the lookup request may be older than the entry.
        const isFresh = flows.initialSequence[entry] !== 0 && nowMs - flows.createdAtMs(entry) < LOOKUP_AGE_MS_MAX
        if (!routing.isAnycast(vip)) continue
        if (!isAskers) this.#stray(entry, nowMs)
        else if (!isFresh) flows.remove(entry)
        continue
      }
      const state = flows.state[entry]!
      if (state === ESTABLISHED || state === OPENED) answers[i] = FLOW_IS_HERE
      else answers[i] = state <= HALF_OPEN && routing.isAnycast(vip) ? FLOW_OPENS_HERE : FLOW_WAS_HERE
    }
    return answers
  }

  nextSequences(asked: FlowTuples, where: FlowsPlace): FlowSequences {
    const { flows, flowMisses, routing } = this.#core
    const nowMs = this.#clock()
    return Uint32Array.from({ length: tupleCount(asked) }, (_, i) => {
      const [client, vip, ports] = [clientOf(asked, i), vipOf(asked, i), portsOf(asked, i)]
      const entry = this.#core.find(client, vip, ports, nowMs)
      const isHere = entry >= 0 && flows.destination[entry] === LOCAL
      if (where === 'here') return isHere ? this.#core.nextSequenceOf(entry) : 0
      const held = flowMisses.asked.sequenceOf(this.#hashOf(client, vip, ports), client, vip, ports)
      // A stale or closed entry may have the sequence number of an earlier connection.
      if (entry < 0 || flowMisses.isStale(entry) || (held !== 0 && flows.state[entry]! >= FIN)) return held
      if (isHere) return 0
      // So may an open entry that is unused since a failover, because its flow can have closed through another node.
      if (held !== 0 && flows.seenAtMs(entry) < routing.oursSince(vip)) return held
      return this.#core.nextSequenceOf(entry) || held
    })
  }

  /**
   * Ends flows that were redirected to a peer. @param done called with the number of flows that had not already ended
   */
  end(ended: EndedFlows, member: MemberNumber, sinceMs: number, done: (count: number) => void): void {
    const all = ended.length / ENDED_WORDS
    let from = 0
    let count = 0
    this.#tasks.push({
      piece: (nowMs) => {
        const to = Math.min(all, from + TAKE_PIECE)
        count += endFlows(this.#core.flows, ended, member, sinceMs, nowMs, from, to)
        from = to
        if (from < all) return false
        done(count)
        return true
      },
    })
  }

  /** Marks a flow as moved to another entry node. The mark is cleared if another packet of the flow arrives here. */
  #stray(entry: number, nowMs: number): void {
    const { flows } = this.#core
    const state = flows.state[entry]
    if (state === OPENED || state === ESTABLISHED) this.#core.duringHandoff(() => flows.stray(entry, nowMs))
  }

  deny(flows: FlowTuples, nowMs: number): void {
    this.#core.flowMisses.asked.deny(flows, this.#hashOf, nowMs)
  }

  watch(addresses: readonly number[]): void {
    this.#core.newFlows.watch(addresses)
  }

  /**
   * Reports four kinds of events to `notify`: flow misses that need a lookup on the peers, new flows on the VIPs
   * passed to `watch`, local flows that have ended, and new local UDP sessions.
   */
  drainEvents(notify: FlowsListener, nowMs: number): void {
    const flowMisses = this.#core.flowMisses.asked.drain()
    if (flowMisses !== undefined) notify('misses', flowMisses, nowMs)
    const back = this.#core.back.drain()
    if (back !== undefined) notify('misses', back, nowMs)
    const begun = this.#core.newFlows.drain()
    if (begun !== undefined) notify('new', begun, nowMs)
    const ended = this.#core.ended.drain()
    if (ended !== undefined) notify('ended', ended, nowMs)
    const sessions = this.#core.sessions.drain()
    if (sessions !== undefined) notify('sessions', sessions, nowMs)
  }
}
