/**
 * Flows that move between hosts: node/handoff/ pulls, asks and answers, and the engine says what it lacks and takes what is
 * found. This file has the engine's seam for that, the forms in which flows travel, and what the flow table makes of them:
 *
 *   the destination says "it ends here"    a socket in its kernel: the truth
 *   a rewriter says "it ends there"        its flow table: right, unless the flow has ended or moved since
 *   this host's own kernel                 as the destination, about itself
 *
 * An entry that a SYN has made here since the pull began is younger than any of these words and stays. When two members say
 * of one connection that it ends on them, neither gets it: the entry goes, and with the next packet all are asked
 * (node/handoff/orphan-search.ts).
 */
import * as flow from './flow-table.ts'
import { mayBeClientOf, PROTOCOL_TCP, PROTOCOL_UDP } from '../packet/ip-view.ts'
import { NO_TABLE, type Routing } from './routing.ts'
import { FLOW_STATES, type FlowState, STATE_CODES } from './flow-states.ts'
import type { FlowEntry } from '../engine.ts'
import type { EndedFlows } from './ended-flows.ts'
import { ID_WORDS } from './quic-ids.ts'

/** Answer that the flow is established and ends here. */
export const FLOW_IS_HERE = 1
/** Answer that the flow ended here, is closing, or was never proven: this host may be meant, if nobody else has the flow. */
export const FLOW_WAS_HERE = 2
/** Answer for an anycast address: the flow is being opened here, and so younger than any that was elsewhere. */
export const FLOW_OPENS_HERE = 3

/** Most flows that wait in `NewFlowQueue`. */
const NEW_FLOWS_MAX = 1_024

export interface FlowTransfer {
  /** Puts flows of others into the table, in slices; packets that were kept for them are decided again. */
  take(flows: HandedFlows): Promise<Taken>
  /** Forgets redirected flows. @returns how many were forgotten */
  forget(stale: StaleFlows): Promise<number>
  /**
   * Says of each flow whether it ends here: FLOW_IS_HERE, FLOW_WAS_HERE, FLOW_OPENS_HERE, or 0: nothing is known of it here.
   * @param asker member that asks for the flows, and so does not have them; entries of anycast addresses that say it has are
   *   forgotten
   */
  endHere(flows: FlowTuples, asker?: MemberNumber): Promise<Uint8Array<ArrayBuffer>>
  /**
   * Returns the sequences that the clients of these flows send next, as far as this host has seen: only a host that gets a
   * connection's packets can know.
   * @param where flows that end here; or those that do not, orphans among them
   * @returns a sequence for each; 0: not known, or not such a flow
   */
  nextSequences(flows: FlowTuples, where: FlowsPlace): Promise<FlowSequences>
  /** Notes that no member has these orphans: their packets go local. */
  deny(flows: FlowTuples): void
  /** Watches for new flows of these published addresses that end here, and tells of them from the time of the answer on. */
  watch(addresses: readonly number[]): Promise<void>
  /**
   * Notes that flows that were sent to this member are over there.
   * @param sinceMs when the member was asked, CLOCK_BOOTTIME ms; Infinity: it said so by itself
   * @returns the number of flows of which that was news
   */
  end(flows: EndedFlows, member: MemberNumber, sinceMs: number): Promise<number>
  /**
   * Calls back with orphans that the members are to be asked about (answered by `take` or `deny`), with flows that are
   * watched for as they begin, and with those that have ended here unseen by the hosts that pass them on (`EndedFlows`); and
   * with the time, CLOCK_BOOTTIME ms: entries that are made here later know better than any answer.
   */
  onFlows(listener: FlowsListener): void
}

export type FlowsPlace = 'here' | 'elsewhere'
/** Sequences of clients, one for each of some flows. */
export type FlowSequences = Uint32Array<ArrayBuffer>
export type FlowsKind = 'orphans' | 'new' | 'ended'
export type FlowsListener = (kind: FlowsKind, flows: FlowTuples, nowMs: number) => void

/**
 * Many TCP flows as one flat array, three words each: client, published address, ports (client's in the upper half, as in
 * the flow table). It moves between threads as it is.
 */
export type FlowTuples = Uint32Array<ArrayBuffer>
export const TUPLE_WORDS = 3

export function tupleCount(flows: FlowTuples): number {
  return Math.floor(flows.length / TUPLE_WORDS)
}

/** Returns the flows at these places. @param words of each flow */
export function tuplesAt(flows: FlowTuples, places: readonly number[], words = TUPLE_WORDS): FlowTuples {
  const picked = new Uint32Array(places.length * words)
  for (const [to, from] of places.entries()) {
    picked.set(flows.subarray(from * words, (from + 1) * words), to * words)
  }
  return picked
}

export function clientOf(flows: FlowTuples, index: number): number {
  return flows[index * TUPLE_WORDS]!
}

export function publishedOf(flows: FlowTuples, index: number): number {
  return flows[index * TUPLE_WORDS + 1]!
}

export function portsOf(flows: FlowTuples, index: number): number {
  return flows[index * TUPLE_WORDS + 2]!
}

/** Flows that other members hand over. Columns, which move between threads as they are. */
export interface HandedFlows {
  /** Source of the news: the flows' destination, the rewriter that sent them there, or the outcome of asking all members. */
  word: 'destination' | 'rewriter' | 'all'
  /** When the pull began, CLOCK_BOOTTIME ms: entries made later know better. */
  sinceMs: number
  /** Protocols. All columns have one place for each flow. */
  protocol: Uint8Array<ArrayBuffer>
  client: Uint32Array<ArrayBuffer>
  published: Uint32Array<ArrayBuffer>
  /** Client port in the upper half, published port in the lower. */
  ports: Uint32Array<ArrayBuffer>
  /** States, as places in FLOW_STATES. */
  state: Uint8Array<ArrayBuffer>
  /** Member index, and the generation for which it is meant. Self's index: the flow ends here. */
  destination: Uint16Array<ArrayBuffer>
  generation: Uint32Array<ArrayBuffer>
  /** Connection ids of QUIC, as in `FlowPage`. */
  ids?: Uint32Array<ArrayBuffer>
}

export interface Taken {
  /** Flows that are in the table as they were handed over. */
  taken: number
  /** Flows that the table knows better, or cannot have: no room, no such member, no service. */
  refused: number
}

/** A member as flow entries know it. */
export interface MemberNumber {
  index: number
  generation: number
}

/** Redirected TCP flows of an address from when it was announced here before; their destinations will be asked. */
export interface StaleFlows {
  published: number
  /** Members that are asked. */
  destinations: readonly MemberNumber[]
}

export function handedFlows(count: number, word: HandedFlows['word'], sinceMs: number): HandedFlows {
  return {
    word,
    sinceMs,
    protocol: new Uint8Array(count),
    client: new Uint32Array(count),
    published: new Uint32Array(count),
    ports: new Uint32Array(count),
    state: new Uint8Array(count),
    destination: new Uint16Array(count),
    generation: new Uint32Array(count),
  }
}

/** Returns a part of all columns, copied. */
export function sliceHanded(flows: HandedFlows, from: number, to: number): HandedFlows {
  const ids = flows.ids?.slice(from * ID_WORDS, to * ID_WORDS)
  return { ...pickHanded(flows, (column) => column.slice(from, to)), ...(ids && { ids }) }
}

/** Returns the flows at these places, from all columns. */
export function handedAt(flows: HandedFlows, places: readonly number[]): HandedFlows {
  const picked = pickHanded(flows, (column) => {
    const picked = column.slice(0, places.length)
    for (const [to, from] of places.entries()) picked[to] = column[from]!
    return picked
  })
  return flows.ids === undefined ? picked : { ...picked, ids: tuplesAt(flows.ids, places, ID_WORDS) }
}

type Column = Uint8Array<ArrayBuffer> | Uint16Array<ArrayBuffer> | Uint32Array<ArrayBuffer>

function pickHanded(flows: HandedFlows, pick: (column: Column) => Column): HandedFlows {
  const { word, sinceMs } = flows
  return {
    word,
    sinceMs,
    protocol: pick(flows.protocol) as Uint8Array<ArrayBuffer>,
    client: pick(flows.client) as Uint32Array<ArrayBuffer>,
    published: pick(flows.published) as Uint32Array<ArrayBuffer>,
    ports: pick(flows.ports) as Uint32Array<ArrayBuffer>,
    state: pick(flows.state) as Uint8Array<ArrayBuffer>,
    destination: pick(flows.destination) as Uint16Array<ArrayBuffer>,
    generation: pick(flows.generation) as Uint32Array<ArrayBuffer>,
  }
}

export function transferOfHanded(flows: HandedFlows): ArrayBuffer[] {
  return Object.values(flows).flatMap((column: unknown) =>
    ArrayBuffer.isView(column) ? [column.buffer as ArrayBuffer] : [],
  )
}

/** The table's states by places in FLOW_STATES. */
const CODES: readonly number[] = FLOW_STATES.map((state: FlowState) => STATE_CODES[state])

/** Puts flows, those of the places `from` up to `to`, into the table where they say something new. Call it between packets. */
export function takeHanded(
  table: flow.FlowTable,
  routing: Routing,
  flows: HandedFlows,
  nowMs: number,
  from = 0,
  to = flows.client.length,
): Taken {
  let taken = 0
  for (let i = from; i < to; i++) if (takeOne(table, routing, flows, i, nowMs)) taken++
  return { taken, refused: to - from - taken }
}

function takeOne(table: flow.FlowTable, routing: Routing, flows: HandedFlows, i: number, nowMs: number): boolean {
  const client = flows.client[i]!
  const published = flows.published[i]!
  const ports = flows.ports[i]!
  const protocol = flows.protocol[i]!
  const state = CODES[flows.state[i]!]
  // All fields may have come over a network.
  if (state === undefined || state >= flow.UDP_YOUNG !== (protocol === PROTOCOL_UDP)) return false
  if (protocol !== PROTOCOL_TCP && protocol !== PROTOCOL_UDP) return false
  if (!mayBeClientOf(client, published) || routing.orphansOf(published) === undefined) return false
  const tableIndex = routing.tableOf(protocol, ports & 0xffff, published)
  if (tableIndex === NO_TABLE) return false
  const destination = flows.destination[i] === routing.self ? flow.LOCAL : flows.destination[i]!
  const generation = destination === flow.LOCAL ? 0 : flows.generation[i]!
  if (destination !== flow.LOCAL) {
    if (routing.present[destination] !== 1 || routing.generation[destination] !== generation) return false
    // Where slots decide, an entry would only be in their way.
    if (routing.isStateless(routing.tables[tableIndex]!, published)) return false
  }
  const hash = table.hashOf(client, published, ports, protocol)
  const known = table.find(hash, client, published, ports, protocol)
  if (known >= 0) {
    if (table.destination[known] === destination && table.generation[known] === generation) {
      confirm(table, known, state, nowMs)
      if (flows.ids !== undefined) table.ids.take(known, flows.ids, i * ID_WORDS)
      return true
    }
    if (
      protocol === PROTOCOL_UDP
        ? isRightConversation(table, routing, known, flows, i)
        : isBetter(table, routing, known, flows, state)
    )
      return false
    const isClaimed = flows.word === 'destination' && destination !== flow.LOCAL && state === flow.ESTABLISHED
    const isDisputed = isClaimed && isOpenElsewhere(table, routing, known)
    table.remove(known)
    if (isDisputed) return false
  }
  const entry = table.insert(hash, client, published, ports, protocol, state, destination, generation, nowMs)
  if (entry < 0) return false
  if (protocol === PROTOCOL_UDP) table.initialSequence[entry] = nowMs
  if (flows.ids !== undefined) table.ids.take(entry, flows.ids, i * ID_WORDS)
  return true
}

/**
 * Whether the table's entry of UDP is to be believed. It was made by a packet that says nothing of what was before: a
 * conversation that somebody else has goes on there, unless it has lasted here, or its client has shaken hands here.
 */
function isRightConversation(
  table: flow.FlowTable,
  routing: Routing,
  entry: number,
  { state, ids }: HandedFlows,
  i: number,
): boolean {
  if (isGone(table, routing, entry)) return false
  if (table.ids.isOpen(entry) || CODES[state[i]!] !== flow.UDP_CONFIRMED) return true
  const isOpenThere = ids !== undefined && ids[i * ID_WORDS + 2] !== 0
  return !isOpenThere && !flow.isUnproven(table.state[entry]!)
}

/** Confirms an entry: the destination's socket is the third packet that an opened flow waits for. */
function confirm(table: flow.FlowTable, entry: number, state: number, nowMs: number): void {
  const known = table.state[entry]!
  if (state === flow.ESTABLISHED && (known <= flow.OPENED || known === flow.FIN || known === flow.ENDED)) {
    table.setState(entry, state, nowMs)
  } else if (known === flow.OPENED || known === flow.ESTABLISHED || known >= flow.UDP_YOUNG) {
    // Only packets say that flows in other states are younger than a takeover (orphans.ts, isStale).
    table.touch(entry, nowMs)
  }
}

/** Whether the table's entry is to be believed rather than what was handed over. */
function isBetter(
  table: flow.FlowTable,
  routing: Routing,
  entry: number,
  { word, sinceMs }: HandedFlows,
  handed: number,
): boolean {
  const state = table.state[entry]!
  // A flow that is over makes room for one that lives, and for no leftover of something else.
  if (state === flow.FIN || state === flow.ENDED || state === flow.RST) return handed !== flow.ESTABLISHED
  const destination = table.destination[entry]!
  if (isGone(table, routing, entry)) return false
  if (word === 'rewriter') return true
  const isOpenedHere = table.initialSequence[entry] !== 0
  // A half-open socket may be left over from a SYN that its client repeated, and that went elsewhere then; one that is
  // closing, from an earlier connection from the same port.
  const isOpen = state === flow.OPENED || state === flow.ESTABLISHED
  const isOurs = isOpenedHere && table.seenAtMs(entry) >= routing.oursSince(table.published[entry]!)
  if (handed !== flow.ESTABLISHED && (isOpen || isOurs)) return true
  // A socket of this host's own kernel, or a handshake that ended here.
  if (destination === flow.LOCAL && !flow.isUnproven(state)) return true
  return isOpenedHere && table.createdAtMs(entry) + flow.CREATED_UNIT_MS > sinceMs
}

/** Whether the host to which an entry sends its flow is gone. */
function isGone(table: flow.FlowTable, routing: Routing, entry: number): boolean {
  const destination = table.destination[entry]!
  if (destination === flow.LOCAL) return false
  return routing.present[destination] !== 1 || routing.generation[destination] !== table.generation[entry]
}

/** Whether an entry says that the connection is open on another host, which lives. */
function isOpenElsewhere(table: flow.FlowTable, routing: Routing, entry: number): boolean {
  const state = table.state[entry]!
  if (state !== flow.OPENED && state !== flow.ESTABLISHED) return false
  return table.destination[entry] !== flow.LOCAL && !isGone(table, routing, entry)
}

/**
 * Adds or replaces entries; those for members that the snapshot does not hold, and in a state that their protocol does not
 * have, are refused. Returns how many went in.
 */
export function importFlows(table: flow.FlowTable, routing: Routing, flows: FlowEntry[], nowMs: number): number {
  let taken = 0
  for (const item of flows) {
    // Flows that are handed over may have come over a network, and types are not checked there.
    if (!Object.hasOwn(STATE_CODES, item.state)) continue
    const state = STATE_CODES[item.state]
    if (state >= flow.UDP_YOUNG !== (item.protocol === 17)) continue
    const local = item.destination === routing.self
    if (!local && routing.present[item.destination] !== 1) continue
    const ports = ((item.clientPort << 16) | item.publishedPort) >>> 0
    const { clientAddress, publishedAddress, protocol } = item
    const hash = table.hashOf(clientAddress, publishedAddress, ports, protocol)
    const known = table.find(hash, clientAddress, publishedAddress, ports, protocol)
    if (known >= 0) table.remove(known)
    const destination = local ? flow.LOCAL : item.destination
    const generation = local ? 0 : routing.generation[item.destination]!
    const entry = table.insert(
      hash,
      clientAddress,
      publishedAddress,
      ports,
      protocol,
      state,
      destination,
      generation,
      nowMs,
    )
    if (entry < 0) continue
    if (protocol === 17) table.initialSequence[entry] = nowMs
    taken++
  }
  return taken
}

/**
 * New flows that end here, of addresses that another member has just begun to announce: that member is told of them as they
 * appear, since a flow's next packet may reach it at any moment. Bounded; flows that find no room are found by asking
 * (orphans.ts).
 */
export class NewFlowQueue {
  /** Flows for which there was no room. */
  missed = 0
  readonly #flows = new Uint32Array(NEW_FLOWS_MAX * TUPLE_WORDS)
  #count = 0
  #addresses: ReadonlySet<number> = new Set()

  /** Sets the published addresses whose new flows are noted from now on; none: nothing is noted. */
  watch(addresses: readonly number[]): void {
    this.#addresses = new Set(addresses)
    if (addresses.length === 0) this.#count = 0
  }

  get isWatching(): boolean {
    return this.#addresses.size > 0
  }

  /** Notes a flow that has begun here, if its address is watched. */
  add(client: number, published: number, ports: number): void {
    if (!this.#addresses.has(published)) return
    if (this.#count === NEW_FLOWS_MAX) {
      this.missed++
      return
    }
    const at = this.#count++ * TUPLE_WORDS
    this.#flows[at] = client
    this.#flows[at + 1] = published
    this.#flows[at + 2] = ports
  }

  drain(): FlowTuples | undefined {
    if (this.#count === 0) return undefined
    const flows = this.#flows.slice(0, this.#count * TUPLE_WORDS)
    this.#count = 0
    return flows
  }
}
