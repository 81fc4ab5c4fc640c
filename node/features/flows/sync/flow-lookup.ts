/**
 * Flow lookup: finds the backend node of a connection that has no flow entry. The datapath holds the packets and
 * reports the flows (rules/flow-misses.ts). This module asks all live peers in batches, and the peer with the socket
 * claims the flow. Results go into the flow table (rules/handoff-flows.ts), which releases the held packets.
 * Lookups from peers are answered
 * from the flow table, which mirrors the kernel's sockets.
 *
 *   request   | 1 version | 1 flags | 2 zero | 12 per flow: client, service address, ports |
 *   response  | 4 version | 1 per flow: status | if flag 1 is set, 4 per flow: sequence number |
 *
 * Status 1 means established. Status 2 means closing, closed or unconfirmed. It is used only if no peer reports status
 * 1, because the client may have reused its port for a new connection on another node. Status 3 means half-open on an
 * anycast address, and takes precedence over status 2. Flag 1 requests each client's next TCP sequence number (0 if
 * unknown), which flow-disputes.ts uses to verify status 1 and 2.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { FLOW_STATES } from '../../../../datapath/flows/flow.ts'
import { LOOKUP_TIMEOUT_MS, lookupsPerSecond } from '../../../../datapath/flows/limits.ts'
import {
  clientOf,
  createHandoffFlows,
  FLOW_IS_HERE,
  FLOW_OPENS_HERE,
  FLOW_WAS_HERE,
  portsOf,
  vipOf,
  TUPLE_WORDS,
  tupleCount,
  tuplesAt,
  type FlowSequences,
  type FlowTransfer,
  type FlowTuples,
  type HandoffFlows,
  type MemberNumber,
} from '../../../../datapath/flows/transfer.ts'
import type { Topic } from '../../../../gossip/topic.ts'
import { PROTOCOL_TCP } from '../../../../system/ip/protocols.ts'
import { TokenBuckets } from '../../../../system/token-bucket.ts'
import { UNDECIDED_MAX_MS } from '../../../base/constants.ts'
import {
  type Dispute,
  FlowClaims,
  FlowDisputes,
  isSureMatch,
  isWrong,
  likeliestPeer,
  type WeakClaim,
} from './flow-disputes.ts'
import { CannotAnswer, type Asking } from './flow-messages.ts'
import { ResponseBarrier } from './response-barrier.ts'

const VERSION = 1
const HEADER_BYTES = 4
/** Maximum number of flows per lookup request. */
export const LOOKUP_FLOWS_MAX = 1_024
/**
 * Maximum number of lookups started per `SLOT_MS`. Further flows are queued and batched, but a full batch is sent
 * immediately. A lookup costs a millisecond on each side, even for a single flow.
 */
const SLOTS = 3
const SLOT_MS = 250
const WAITING_SECONDS = 2
const ANSWER_MS = 1_500
const FLAG_SEQUENCES = 1
/**
 * Number of attempts, `RETRY_MS` apart, if a peer rejects the lookup. The total stays below the datapath's 3 s hold
 * time.
 */
const ATTEMPTS = 8
const RETRY_MS = 300
/** A client that still waits retransmits within this time: Linux's maximum retransmission timeout is 120 s. */
const RETRANSMITTED_MS = 150_000
const ESTABLISHED = FLOW_STATES.indexOf('established')
const HALF_OPEN = FLOW_STATES.indexOf('half-open')

export interface FlowLookupCounters {
  /**
   * Flow counts: looked up, claimed by a peer, denied by all peers, and unresolved because a peer could not respond.
   */
  asked: number
  found: number
  denied: number
  unanswered: number
  /** Number of flows not looked up because the queue was full. */
  dropped: number
  /** Number of flows that peers looked up on this node. */
  heard: number
}

export interface FlowLookupOptions {
  asking: Asking
  handoff: FlowTransfer
  /** Returns the ids of the live peers. */
  livePeers: () => string[]
  /** Whether this node has loaded its local flows for an address. */
  isKnown: (vip: number) => boolean
  /**
   * Whether a node that cannot be asked may have flows. If so, negative responses from all live peers are not
   * conclusive.
   */
  isAnyAbsent: () => boolean
  indexOf: (id: string) => { index: number; generation: number } | undefined
  /** Whether a peer is an entry node for this address. Sequence numbers are disclosed only to entry nodes. */
  isAnnouncing: (id: string, vip: number) => boolean
  /** Called when two peers claim the same flow. */
  reportDispute: (dispute: Dispute) => void
  now: () => number
  random: () => number
  /** Called on datapath errors. */
  reportError: (error: unknown) => void
}

export interface AskedFlows {
  flows: FlowTuples
  /** Whether the response should include each client's next TCP sequence number. */
  areSequencesWanted: boolean
}

/** A lookup response, with one status per requested flow. */
interface FlowsAnswer {
  words: Uint8Array
  /** Next TCP sequence number of each flow's client; 0 if unknown or not disclosed. */
  sequences: FlowSequences
}

interface Asked {
  flows: FlowTuples
  /** Datapath time of the flow miss. Flow entries created after this time take precedence over the lookup result. */
  sinceMs: number
}

export class FlowLookup {
  readonly counters: FlowLookupCounters = {
    asked: 0,
    found: 0,
    denied: 0,
    unanswered: 0,
    dropped: 0,
    heard: 0,
  }
  /** Time of the last lookup that left flows unresolved. */
  openMs = -Infinity
  /** Start of the current period in which lookups leave flows unresolved because live peers do not respond. */
  #lateSinceMs = Infinity
  /** Time at which a peer last failed to respond. */
  #lateMs = -Infinity
  readonly #options: FlowLookupOptions
  /** Remaining per-second lookup quota of each peer, in flows. */
  readonly #quota = new TokenBuckets(0, 0)
  readonly #waiting: Asked[] = []
  #waitingFlows = 0
  /** Lookup slots in use. Each is a function that frees its slot early if a full batch is queued. */
  readonly #slots = new Set<() => void>()
  readonly #disputes: FlowDisputes

  constructor(options: FlowLookupOptions) {
    const { now, random, reportDispute } = options
    this.#options = options
    this.#disputes = new FlowDisputes({ report: reportDispute, now, random })
  }

  /** Number of flows claimed by several peers, and number of those for which no claim could be proven. */
  get disputes(): Readonly<Pick<FlowDisputes, 'disputed' | 'unproven'>> {
    return this.#disputes
  }

  /**
   * Whether a slow live peer may still claim flows. In a large cluster, a lookup must first connect to most peers,
   * which can exceed the response timeout. The lookup is repeated while packets keep arriving, for at most
   * `UNDECIDED_MAX_MS`.
   */
  get isAnyLate(): boolean {
    const forMs = this.#options.now() - this.#lateSinceMs
    return forMs >= 0 && forMs < UNDECIDED_MAX_MS
  }

  /**
   * Queues a lookup on all peers and passes the results to the datapath. Never rejects.
   * @param sinceMs time at which the datapath reported the flows
   */
  async search(all: FlowTuples, sinceMs: number): Promise<void> {
    for (let from = 0; from < all.length; from += LOOKUP_FLOWS_MAX * TUPLE_WORDS) {
      const flows = all.slice(from, from + LOOKUP_FLOWS_MAX * TUPLE_WORDS)
      const count = tupleCount(flows)
      if (this.#waitingFlows + count > WAITING_SECONDS * this.#perSecond()) {
        this.counters.dropped += count
        continue
      }
      this.#waiting.push({ flows, sinceMs })
      this.#waitingFlows += count
    }
    await this.#work()
  }

  /**
   * Starts lookups while slots are free. A slot is freed long before the response timeout, so one unresponsive peer
   * cannot block other lookups.
   */
  async #work(): Promise<void> {
    const begun: Promise<void>[] = []
    for (const freeIfFull of this.#slots) freeIfFull()
    while (this.#waiting.length > 0 && this.#slots.size < SLOTS) begun.push(this.#use(this.#nextRequest()))
    await Promise.all(begun)
  }

  async #use(asked: Asked): Promise<void> {
    let isAnswered = false
    const freeIfFull = (): void => {
      if (isAnswered && this.#waitingFlows >= LOOKUP_FLOWS_MAX) this.#slots.delete(freeIfFull)
    }
    this.#slots.add(freeIfFull)
    setTimeout(() => {
      this.#slots.delete(freeIfFull)
      void this.#work()
    }, SLOT_MS).unref()
    try {
      await this.#askAll(asked)
    } catch (error) {
      this.#options.reportError(error)
    } finally {
      isAnswered = true
      void this.#work()
    }
  }

  /** Dequeues as many flows as fit in one request. */
  #nextRequest(): Asked {
    const parts: FlowTuples[] = []
    let count = 0
    let oldestMs = Infinity
    while (this.#waiting.length > 0 && count + tupleCount(this.#waiting[0]!.flows) <= LOOKUP_FLOWS_MAX) {
      const { flows: part, sinceMs } = this.#waiting.shift()!
      count += tupleCount(part)
      oldestMs = Math.min(oldestMs, sinceMs)
      parts.push(part)
    }
    this.#waitingFlows -= count
    const flows = new Uint32Array(count * TUPLE_WORDS)
    let at = 0
    for (const part of parts) {
      flows.set(part, at)
      at += part.length
    }
    return { flows, sinceMs: oldestMs }
  }

  /**
   * Answers a peer's flow lookup.
   * @throws CannotAnswer
   */
  async answer(from: string, { flows, areSequencesWanted }: AskedFlows): Promise<Uint8Array> {
    const { handoff, indexOf, isAnnouncing, isKnown } = this.#options
    for (let i = 0; i < tupleCount(flows); i++) {
      if (!isKnown(vipOf(flows, i))) throw new CannotAnswer('this node has not loaded the flows for that address yet')
    }
    const allowed = 2 * this.#perSecond()
    this.#quota.setRate(allowed, allowed)
    if (!this.#quota.take(from, this.#options.now(), tupleCount(flows)))
      throw new CannotAnswer('lookup rate limit exceeded')
    this.counters.heard += tupleCount(flows)
    const [words, sequences] = await Promise.all([
      handoff.endHere(flows, indexOf(from)),
      areSequencesWanted ? handoff.nextSequences(flows, 'here') : undefined,
    ])
    for (const i of sequences?.keys() ?? []) if (!isAnnouncing(from, vipOf(flows, i))) sequences![i] = 0
    return encodeAnswer(words, sequences)
  }

  async #askAll({ flows, sinceMs }: Asked): Promise<void> {
    const { handoff, isAnyAbsent, livePeers, now } = this.#options
    const count = tupleCount(flows)
    this.counters.asked += count
    const request = encodeFlows(flows, FLAG_SEQUENCES)
    const asked = livePeers()
    const wasAnyAbsent = isAnyAbsent()
    // The responses are conclusive only if every peer was asked. A peer that died or returned during the lookup may
    // still have the flows.
    const isEverybodyAsked = (): boolean =>
      !wasAnyAbsent && !isAnyAbsent() && livePeers().every((id) => asked.includes(id))
    const seen = handoff.nextSequences(flows, 'elsewhere')
    const claims = new FlowClaims(this.#disputes, flows)
    const give = async (isOver: boolean): Promise<void> => {
      const given = [...claims.decide(await seen, isOver)]
      await Promise.all(given.map(([id, theirs]) => this.#take(id, tuplesAt(flows, theirs), sinceMs, ESTABLISHED)))
    }
    const others = new ResponseBarrier()
    /** By flow index: the peer with status 3, and the peers with status 2. */
    const halfOpen = new Map<number, string>()
    const weakClaims = new Map<number, WeakClaim[]>()
    /** Claims with status 1 and a wrong sequence number, which wait for all responses. */
    const unverified: [place: number, id: string, next: number][] = []
    const matched = new Set<number>()
    let timeouts = 0
    await Promise.all([
      seen,
      ...asked.map(async (id) => {
        const markResponded = others.expect()
        const response = await this.#askOne(id, request, count)
        const held = await seen
        markResponded()
        if (response === 'silent') timeouts++
        else {
          for (const [place, word] of response.words.entries()) {
            const next = response.sequences[place]!
            if (word === FLOW_OPENS_HERE) halfOpen.set(place, id)
            if (word === FLOW_WAS_HERE) weakClaims.getOrInsert(place, []).push({ id, next })
            if (word === FLOW_IS_HERE && isWrong(next, held[place]!)) unverified.push([place, id, next])
            else if (word === FLOW_IS_HERE) claims.add(place, id, next)
            else if (word !== 0 && isSureMatch(next, held[place]!)) matched.add(place)
          }
          if (claims.areOpen) await give(false)
          if (!claims.areOpen) return
          await others.wait()
          await give(true)
        }
      }),
    ])
    const sequences = await seen
    if (unverified.length > 0) {
      // Such a socket is left from an earlier connection if any node has seen the client's handshake.
      const own = await handoff.nextSequences(flows, 'here')
      for (const [place, id, next] of unverified) {
        const isRefuted = matched.has(place) || isSureMatch(own[place]!, sequences[place]!)
        if (!isRefuted || claims.has(place)) claims.add(place, id, next)
      }
      await give(true)
    }
    claims.close(sequences)
    let nobodys = Array.from({ length: count }, (_, place) => place).filter((place) => !claims.has(place))
    // A peer that did not respond may have the real connection: a newer one on the same port, or the one that a
    // retransmitted SYN has opened.
    if (timeouts === 0 && isEverybodyAsked()) {
      const byPeer = Map.groupBy(
        nobodys,
        (place) => halfOpen.get(place) ?? likeliestPeer(weakClaims.get(place) ?? [], sequences[place]!),
      )
      for (const [id, theirs] of byPeer) {
        if (id !== undefined) await this.#take(id, tuplesAt(flows, theirs), sinceMs, HALF_OPEN)
      }
      nobodys = byPeer.get(undefined) ?? []
    }
    this.counters.found += count - nobodys.length
    // Flows that an earlier lookup left unresolved would time out if the wait ended before their retry.
    if (timeouts === 0 && now() - this.#lateMs > LOOKUP_TIMEOUT_MS) {
      this.#lateSinceMs = Infinity
      this.#lateMs = -Infinity
    } else if (timeouts > 0 && nobodys.length > 0) {
      // Restart the `UNDECIDED_MAX_MS` period after a long interval without timeouts.
      if (now() - this.#lateMs >= RETRANSMITTED_MS) this.#lateSinceMs = now()
      this.#lateMs = now()
    }
    if (timeouts > 0 || !isEverybodyAsked()) {
      // Leave the flows unresolved. The datapath's hold timeout applies, if the snapshot sets one.
      if (nobodys.length > 0) this.openMs = now()
      this.counters.unanswered += nobodys.length
      return
    }
    this.counters.denied += nobodys.length
    if (nobodys.length > 0) handoff.deny(tuplesAt(flows, nobodys))
  }

  /**
   * Sends a lookup to one peer.
   * @returns the status of each flow; `silent` without a valid response
   */
  async #askOne(id: string, request: Uint8Array, count: number): Promise<FlowsAnswer | 'silent'> {
    for (let attempt = 1; ; attempt++) {
      try {
        const answer = await this.#options.asking.ask(id, TOPIC_WHO, request, ANSWER_MS)
        return decodeFlowsAnswer(answer, count) ?? 'silent'
      } catch (error) {
        const { code } = error as { code?: unknown }
        // A peer that has just started rejects lookups until it has loaded its flows, so retry.
        const isStarting = code === 'E_ASK_FAILED' || code === 'E_ASK_NO_HANDLER'
        if (!isStarting || attempt === ATTEMPTS) return 'silent'
        await sleep(RETRY_MS)
      }
    }
  }

  /**
   * Adds flow entries that point to a peer.
   * @param state half-open if the peer is only a guess, so that the entry expires soon unless packets confirm it
   */
  async #take(id: string, flows: FlowTuples, sinceMs: number, state: number): Promise<void> {
    const index = this.#options.indexOf(id)
    if (index === undefined) return
    await this.#options.handoff.take(foundFlows(flows, index, sinceMs, state))
  }

  /** Per-node lookup limit, in flows per second. */
  #perSecond(): number {
    return lookupsPerSecond(this.#options.livePeers().length + 1)
  }
}

/** Converts the flows that a lookup has found on a peer to the datapath's import format. */
export function foundFlows(flows: FlowTuples, index: MemberNumber, sinceMs: number, state: number): HandoffFlows {
  const count = tupleCount(flows)
  const handed: HandoffFlows = createHandoffFlows(count, 'all', sinceMs)
  for (let i = 0; i < count; i++) {
    handed.protocol[i] = PROTOCOL_TCP
    handed.client[i] = clientOf(flows, i)
    handed.vip[i] = vipOf(flows, i)
    handed.ports[i] = portsOf(flows, i)
    handed.state[i] = state
    handed.destination[i] = index.index
    handed.generation[i] = index.generation
  }
  return handed
}

export function encodeFlows(flows: FlowTuples, flags = 0): Uint8Array {
  const view = new DataView(new ArrayBuffer(HEADER_BYTES + flows.length * 4))
  view.setUint8(0, VERSION)
  view.setUint8(1, flags)
  for (let i = 0; i < flows.length; i++) view.setUint32(HEADER_BYTES + i * 4, flows[i]!)
  return new Uint8Array(view.buffer)
}

function encodeAnswer(words: Uint8Array, sequences: FlowSequences | undefined): Uint8Array {
  const view = new DataView(new ArrayBuffer(HEADER_BYTES + words.length + (sequences?.byteLength ?? 0)))
  view.setUint8(0, VERSION)
  const bytes = new Uint8Array(view.buffer)
  bytes.set(words, HEADER_BYTES)
  for (const [i, next] of sequences?.entries() ?? []) view.setUint32(HEADER_BYTES + words.length + i * 4, next)
  return bytes
}

/**
 * Decodes a lookup response.
 * @param count number of flows in the request
 */
export function decodeFlowsAnswer(bytes: Uint8Array, count: number): FlowsAnswer | undefined {
  const sequencesAt = HEADER_BYTES + count
  const hasSequences = bytes.length === sequencesAt + count * 4
  if (bytes[0] !== VERSION || (!hasSequences && bytes.length !== sequencesAt)) return undefined
  const sequences = new Uint32Array(count)
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  if (hasSequences) for (let i = 0; i < count; i++) sequences[i] = view.getUint32(sequencesAt + i * 4)
  return { words: bytes.subarray(HEADER_BYTES, sequencesAt), sequences }
}

export function decodeFlows(bytes: Uint8Array): AskedFlows | undefined {
  const words = (bytes.length - HEADER_BYTES) / 4
  if (bytes[0] !== VERSION || !Number.isInteger(words / TUPLE_WORDS) || words <= 0) return undefined
  if (words > LOOKUP_FLOWS_MAX * TUPLE_WORDS) return undefined
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  const flows = new Uint32Array(words)
  for (let i = 0; i < words; i++) flows[i] = view.getUint32(HEADER_BYTES + i * 4)
  return { flows, areSequencesWanted: (bytes[1]! & FLAG_SEQUENCES) !== 0 }
}

/** Request type for flow lookups. */
export const TOPIC_WHO: Topic<AskedFlows> = {
  name: 'who',
  requestBytes: HEADER_BYTES + LOOKUP_FLOWS_MAX * TUPLE_WORDS * 4,
  responseBytes: HEADER_BYTES + LOOKUP_FLOWS_MAX * (1 + 4),
  read: decodeFlows,
}
