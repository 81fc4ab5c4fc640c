/**
 * The flows that the programs in the kernel see to, as the flow table has them. Those that the worker opened itself or was handed
 * over go there with the next flush, and those that the table forgets are forgotten there. The kernel tells us of those that it
 * has opened (kernel-channel.ts); then the table follows, and nothing has to go back.
 *
 *   an entry ──flush──▶ its places in the map `known` (known.ts) ──no room──▶ the map `flows` (flow-mirror.ts)
 */
import { Entries, HashMap } from './bpf-maps.ts'
import {
  ESTABLISHED,
  FIN,
  FLOW_TIMEOUT_MS,
  FREE,
  HALF_OPEN,
  OPENED,
  RST,
  STRAYED,
  UDP_CONFIRMED,
  UDP_IDLE,
  UDP_UNCONFIRMED,
  UDP_YOUNG,
  type FlowTable,
} from '../rules/flow-table.ts'
import { put32 } from '../packet/bytes.ts'
import { PROTOCOL_TCP } from '../packet/ip-view.ts'
import type { RewritingCore } from '../rules/core.ts'
import { FlowMirror } from './flow-mirror.ts'
import { type FoundFlow, KnownFlows, readKnown, seenAt, takeId, wholeGeneration, writeKnown } from './known.ts'
import { KEY, KNOWN, KNOWN_WATCHED, LAYOUT, LAYOUTS, SHARED, timeOf } from './layout.ts'
import type { KernelMemory } from './kernel-channel.ts'
import type { HandshakeMemory } from '../rules/handshakes.ts'
import { FlowHash, Openings } from './openings.ts'
import type { KernelFlowTable, KernelOpening } from '../rules/kernel-flow-table.ts'

const WALK_ENTRIES = 4_096
/** Number of flows that are looked at in one go between packets. */
const NOTED_AT_ONCE = 256
/** Number of flows that have to be gone before bits of openings.ts are written anew: so many fill three places in a hundred. */
const TIDY_AFTER = 65_536
/**
 * Largest table for which that is done: with more flows, telling the kernel of them would keep packets waiting for milliseconds,
 * and SYNs rather look.
 */
const TIDY_ENTRIES_MAX = 65_536
/** States of the flow table, by `enum state`. */
const FLOW_STATES = [HALF_OPEN, OPENED, ESTABLISHED, FIN, RST] as const

/** Bits of an entry's state: what the programs know of it is to be written with the next flush; they know it. */
const PENDING = 1
const KNOWN_THERE = 2
/** Largest number of entries that wait for a flush. */
const PENDING_MAX = 256

type Rules = Pick<RewritingCore, 'flows' | 'routing'>

export class KernelFlows implements KernelFlowTable {
  readonly handshakes: HandshakeMemory
  readonly #known: KnownFlows
  /** Flows that find no room in `#known`. */
  readonly #apart: FlowMirror
  readonly #flows: HashMap
  readonly #openings: Openings
  readonly #memory: Pick<KernelMemory, 'predecessor' | 'forgetPredecessor'>
  readonly #nowMs: () => number
  readonly #state: Uint8Array
  readonly #pending = new Int32Array(PENDING_MAX)
  #pendingCount = 0
  /** Whether an entry was removed since the last flush: the programs may still have its half-open flow. */
  #isStale = false
  /** Table of the pending entries. */
  #table: FlowTable | undefined
  /** Memory for one flow at a time; `#view` and `#at` say where a flow was found. */
  readonly #one = new Entries(1, KEY.bytes, KNOWN.bytes)
  #view: DataView
  #at = 0
  #noting: Iterator<number> | undefined
  /** Flows that have left the table since the kernel was told which ones are there. */
  #gone = 0
  /** Flow of which the kernel has just told, and whether it is apart. */
  #told: Tuple = [0, 0, 0, 0]
  #isToldApart = false
  #isTelling = false
  /** Whether the flows of the predecessor are gone through for the last time. */
  #isLast = false

  /** @param capacity of the flow table */
  constructor(memory: KernelMemory, capacity: number, nowMs: () => number) {
    const { maps, known, openings, shared } = memory
    const shape = {
      keyBytes: KEY.bytes,
      valueBytes: KNOWN.bytes,
      writeKey(entries: Entries, index: number, flows: FlowTable, entry: number): void {
        writeKey(entries, index, tupleOf(flows, entry))
      },
      writeValue({ values }: Entries, index: number, flows: FlowTable, entry: number): void {
        values.view.setUint32(index * KNOWN.bytes + KNOWN.client, flows.client[entry]!)
        writeKnown(values.view, index * KNOWN.bytes, flows, entry, nowMs())
      },
    }
    const hash = new FlowHash(shared.view, SHARED.factors)
    this.handshakes = {
      words: memory.handshakes.words,
      hashOf(client, published, ports, protocol) {
        hash.of(client, published, ports, protocol)
        return hash.high
      },
    }
    this.#known = new KnownFlows(known, shared, LAYOUTS[LAYOUT]!)
    this.#apart = new FlowMirror(maps.flows, shape, capacity)
    this.#flows = new HashMap(maps.flows)
    this.#openings = new Openings(openings, shared)
    this.#memory = memory
    this.#nowMs = nowMs
    this.#state = new Uint8Array(capacity)
    this.#view = known.view
  }

  get refused(): number {
    return this.#apart.refused
  }

  has(entry: number): boolean {
    return this.#state[entry] !== 0 || this.#apart.has(entry)
  }

  /** Whether the programs have the flow already, not only after the next flush. */
  #isThere(entry: number): boolean {
    return (this.#state[entry]! & KNOWN_THERE) !== 0 || this.#apart.has(entry)
  }

  correct(): void {
    if (this.#isStale) this.flush()
    else this.#apart.correct()
  }

  flush(): void {
    const flows = this.#table!
    for (let i = 0; i < this.#pendingCount; i++) {
      const entry = this.#pending[i]!
      // The entry may be gone, and another one in its place that the kernel has told of.
      if ((this.#state[entry]! & PENDING) === 0) continue
      // An entry is written only here, for it may have changed since it was admitted.
      this.#openings.notePresent(...tupleOf(flows, entry))
      const hasRoom = this.#known.put(flows, entry, this.#nowMs())
      this.#state[entry] = hasRoom ? KNOWN_THERE : 0
      if (!hasRoom) this.#apart.admit(flows, entry)
    }
    this.#pendingCount = 0
    this.#isStale = false
    this.#apart.flush()
  }

  /** Has the programs see to the flow from the next flush on, as the table has it then. */
  #admit(flows: FlowTable, entry: number): void {
    if ((this.#state[entry]! & PENDING) !== 0) return
    if (this.#pendingCount === PENDING_MAX) this.flush()
    this.#table = flows
    this.#pending[this.#pendingCount++] = entry
    this.#state[entry]! |= PENDING
  }

  #revoke(flows: FlowTable, entry: number): void {
    const isThere = (this.#state[entry]! & KNOWN_THERE) !== 0
    this.#state[entry] = 0
    this.#isStale = true
    if (isThere && !this.#known.remove(...tupleOf(flows, entry))) this.#apart.know(entry, true)
    this.#apart.revoke(flows, entry)
  }

  /**
   * Notes the flow of which the kernel tells. Until `toldAll`, what happens to it in the table is the kernel's own word, and
   * needs no way back.
   * @param isApart whether the flow has found no room but in the map `flows`
   */
  telling(client: number, published: number, ports: number, protocol: number, isApart: boolean): void {
    this.#told[0] = client
    this.#told[1] = published
    this.#told[2] = ports
    this.#told[3] = protocol
    this.#isToldApart = isApart
    this.#isTelling = true
  }

  toldAll(): void {
    this.#isTelling = false
  }

  moved(flows: FlowTable, entry: number, from: number, to: number): void {
    if (to === FREE) this.#gone++
    const isTold =
      this.#isTelling &&
      flows.client[entry] === this.#told[0] &&
      flows.ports[entry] === this.#told[2] &&
      flows.published[entry] === this.#told[1] &&
      flows.protocol[entry] === this.#told[3]
    // A flow that had strayed is marked so in the kernel, and has to be written there.
    if (isTold && from !== STRAYED) this.#follow(entry, from, to)
    else if (to === FREE) {
      if (this.has(entry)) this.#revoke(flows, entry)
    } else if (flows.protocol[entry] !== PROTOCOL_TCP) {
      // States of a UDP flow say how long it lasts, which is nothing to the programs. A flow that a packet has made is still
      // young, and its connection's id perhaps not known yet; any other was handed over.
      const isHanded = from === FREE && to !== UDP_YOUNG
      if (!this.has(entry) && (isHanded || flows.ids.isSettled(entry))) this.#admit(flows, entry)
    } else {
      if (this.#isThere(entry)) this.#catchUp(flows, entry)
      this.#admit(flows, entry)
    }
  }

  /**
   * Notes that the kernel has the flow of this entry by itself, or that the entry makes room for another one of the same flow.
   */
  #follow(entry: number, from: number, to: number): void {
    if (to === FREE) {
      // Two processors may have opened the flow at once, and only one have found room.
      this.#isToldApart ||= this.#apart.has(entry)
      this.#apart.know(entry, false)
      this.#state[entry] = 0
      return
    }
    this.#state[entry]! |= KNOWN_THERE
    if (from !== FREE) return
    this.#apart.know(entry, this.#isToldApart)
    // The kernel has noted the flow, but perhaps just before it was told anew which ones are there.
    this.#openings.notePresent(...this.#told)
  }

  /** Frees places of flows that are gone, so that SYNs of new flows need not look for those. Call it now and then. */
  tidy(flows: FlowTable): void {
    this.#known.free(this.#nowMs())
    if (this.#gone < TIDY_AFTER || flows.entries > TIDY_ENTRIES_MAX) return
    this.#gone = 0
    this.#openings.beginTidying()
    for (const entry of flows.used()) {
      if (this.has(entry)) this.#openings.keepPresent(...tupleOf(flows, entry))
    }
    this.#openings.endTidying()
  }

  opening(client: number, published: number, ports: number, protocol: number): KernelOpening | undefined {
    const nowMs = this.#nowMs()
    return (
      this.#openings.find(client, published, ports, protocol, nowMs) ??
      this.#memory.predecessor?.find(client, published, ports, protocol, nowMs)
    )
  }

  /** Gives the table, and with that the programs, every flow of the programs before ours. */
  inherit(rules: Rules, nowMs: number): void {
    while (this.#inheritSome(rules, nowMs));
  }

  /** Takes some flows of the predecessor once more, when its programs are gone: some have begun or ended since. */
  followPredecessor(rules: Rules, nowMs: number): void {
    const { predecessor } = this.#memory
    if (predecessor === undefined) return
    this.#isLast ||= predecessor.isReplaced(nowMs)
    if (this.#isLast && !this.#inheritSome(rules, nowMs)) this.#memory.forgetPredecessor()
  }

  #inheritSome(rules: Rules, nowMs: number): boolean {
    const { predecessor } = this.#memory
    return predecessor?.walk(nowMs, (flow) => this.#inheritOne(rules, flow, nowMs)) ?? false
  }

  #inheritOne(rules: Rules, found: FoundFlow, nowMs: number): void {
    const { flows } = rules
    const entry = entryOf(flows, found)
    if (entry < 0) {
      insert(rules, found, nowMs)
      return
    }
    if (found.protocol !== PROTOCOL_TCP) return
    const state = FLOW_STATES[found.state]!
    const isSame =
      flows.initialSequence[entry] === found.initialSequence && flows.destination[entry] === found.destination
    const hasEnded =
      (state === FIN || state === RST) && (flows.state[entry] === OPENED || flows.state[entry] === ESTABLISHED)
    if (isSame && hasEnded) flows.setState(entry, state, nowMs)
  }

  /**
   * Gives the table every flow that the kernel has had since before this daemon; those without room are forgotten in the kernel.
   */
  recover(rules: Rules, nowMs: number): void {
    this.#known.walk(0, Infinity, nowMs, (flow) => this.#recoverOne(rules, flow, false, nowMs))
    const found = new Entries(WALK_ENTRIES, KEY.bytes, KNOWN.bytes)
    for (let isFirst = true, more = true; more; isFirst = false) {
      more = this.#flows.walk(found, isFirst)
      for (let i = 0; i < found.count; i++)
        this.#recoverOne(rules, readKnown(KNOWN, found.values.view, i * KNOWN.bytes, nowMs), true, nowMs)
    }
  }

  #recoverOne(rules: Rules, found: FoundFlow, isApart: boolean, nowMs: number): void {
    const { client, published, ports, protocol } = found
    const entry = entryOf(rules.flows, found)
    if (entry >= 0) {
      if (isApart) this.#apart.know(entry, true)
      return
    }
    this.telling(client, published, ports, protocol, isApart)
    const hasRoom = insert(rules, found, nowMs)
    this.toldAll()
    if (!hasRoom) this.forget(client, published, ports, protocol)
  }

  acknowledged(client: number, published: number, ports: number): number {
    return this.#find(client, published, ports, PROTOCOL_TCP)
      ? this.#view.getUint32(this.#at + KNOWN.acknowledged, true)
      : 0
  }

  next(client: number, published: number, ports: number): number {
    return this.#find(client, published, ports, PROTOCOL_TCP) ? this.#view.getUint32(this.#at + KNOWN.next, true) : 0
  }

  seenAtMs(flows: FlowTable, entry: number): number {
    const seenMs = flows.seenAtMs(entry)
    if (!this.#isThere(entry) || !this.#find(...tupleOf(flows, entry))) return seenMs
    // Packets of a flow that is watched come to the worker, so the table may know a later time.
    const nowMs = this.#nowMs()
    return Math.max(seenMs, timeOf(seenAt(KNOWN, this.#view, this.#at, nowMs), nowMs))
  }

  noteSeen(flows: FlowTable, isFirst: boolean): boolean {
    if (isFirst || this.#noting === undefined) this.#noting = flows.used()
    for (let i = 0; i < NOTED_AT_ONCE; i++) {
      const { value: entry, done } = this.#noting.next()
      if (done === true) return false
      flows.setSeen(entry, this.seenAtMs(flows, entry))
    }
    return true
  }

  /** Sets `#view` and `#at` to where the programs have the flow. */
  #find(client: number, published: number, ports: number, protocol: number): boolean {
    this.#at = this.#known.find(client, published, ports, protocol)
    this.#view = this.#known.view
    if (this.#at >= 0) return true
    this.#at = 0
    this.#view = this.#one.values.view
    writeKey(this.#one, 0, [client, published, ports, protocol])
    return this.#flows.find(this.#one, 0)
  }

  /**
   * Brings an entry up to date that is to take the place of one in the kernel, and must not know less: a reset needs what was
   * acknowledged last.
   */
  #catchUp(flows: FlowTable, entry: number): void {
    const there = this.acknowledged(flows.client[entry]!, flows.published[entry]!, flows.ports[entry]!)
    const here = flows.lastAck[entry]!
    const isSame = there !== 0 && this.#view.getUint32(this.#at + KNOWN.initial, true) === flows.initialSequence[entry]
    // 0 was set on purpose: nobody is to be told of the end, or not with what was known.
    if (isSame && here !== 0 && ((there - here) | 0) > 0) flows.lastAck[entry] = there
  }

  /** Shows the worker every packet of a flow, or no longer. Nothing happens to a flow that the kernel does not have. */
  watch(client: number, published: number, ports: number, protocol: number, isWatched: boolean): void {
    if (!this.#find(client, published, ports, protocol)) return
    if (this.#view === this.#known.view) {
      this.#known.watch(this.#at, isWatched)
      return
    }
    const what = this.#view.getUint32(KNOWN.what, true)
    this.#view.setUint32(KNOWN.what, isWatched ? what | KNOWN_WATCHED : what & ~KNOWN_WATCHED, true)
    this.#flows.addOne(this.#one, 0)
  }

  forget(client: number, published: number, ports: number, protocol: number): void {
    this.#known.remove(client, published, ports, protocol)
    writeKey(this.#one, 0, [client, published, ports, protocol])
    this.#flows.removeOne(this.#one, 0)
  }
}

function entryOf(flows: FlowTable, { client, published, ports, protocol }: FoundFlow): number {
  return flows.find(flows.hashOf(client, published, ports, protocol), client, published, ports, protocol)
}

/** Enters a flow into the table. @returns whether there is room for it */
function insert({ flows, routing }: Rules, found: FoundFlow, nowMs: number): boolean {
  const { client, published, ports, protocol, destination } = found
  const hash = flows.hashOf(client, published, ports, protocol)
  const generation = wholeGeneration(found.generation, routing.generation[destination] ?? 0)
  const seenMs = timeOf(found.seen, nowMs)
  const state = stateOf(found, nowMs - seenMs)
  const entry = flows.insert(hash, client, published, ports, protocol, state, destination, generation, nowMs)
  if (entry < 0) return false
  if (protocol === PROTOCOL_TCP) {
    flows.initialSequence[entry] = found.initialSequence
    flows.nextSequence[entry] = found.next
    flows.lastAck[entry] = found.acknowledged
  } else {
    flows.initialSequence[entry] = nowMs
    takeId(flows, entry, found)
  }
  flows.setSeen(entry, seenMs)
  return true
}

/** State in the flow table of a flow that was found. @param silentMs time since its last packet */
function stateOf({ protocol, state, hasStrayed }: FoundFlow, silentMs: number): number {
  const shown = FLOW_STATES[state]!
  if (protocol === PROTOCOL_TCP) return hasStrayed && shown === ESTABLISHED ? STRAYED : shown
  if (shown !== ESTABLISHED) return UDP_UNCONFIRMED
  return silentMs < FLOW_TIMEOUT_MS[UDP_CONFIRMED]! ? UDP_CONFIRMED : UDP_IDLE
}

/** Key by which a flow is found: client, published address, ports as in the flow table, and protocol. */
type Tuple = [client: number, published: number, ports: number, protocol: number]

function tupleOf(flows: FlowTable, entry: number): Tuple {
  return [flows.client[entry]!, flows.published[entry]!, flows.ports[entry]!, flows.protocol[entry]!]
}

function writeKey({ keys }: Entries, index: number, [client, published, ports, protocol]: Tuple): void {
  const at = index * KEY.bytes
  put32(keys.bytes, at + KEY.client, client)
  put32(keys.bytes, at + KEY.published, published)
  put32(keys.bytes, at + KEY.clientPort, ports)
  keys.view.setUint32(at + KEY.protocol, protocol, true)
}
