/**
 * Keeps the eBPF flow maps in sync with the flow table. Flows that the worker opened or imported are written at the
 * next flush, and flows removed from the table are deleted. Flows that the eBPF programs opened arrive as events
 * (kernel-events.ts) and need no write-back.
 *
 *   entry ──flush──▶ its bucket in the `known` map (known.ts) ──bucket full──▶ overflow map `flows` (flow-mirror.ts)
 */
import { PROTOCOL_TCP } from '../../../system/ip/protocols.ts'
import { Entries, HashMap } from '../loader/bpf-maps.ts'
import {
  ENDED,
  ESTABLISHED,
  FIN,
  FLOW_TIMEOUT_MS,
  FREE,
  HALF_OPEN,
  LOCAL,
  OPENED,
  RST,
  STRAYED,
  UDP_CONFIRMED,
  UDP_IDLE,
  UDP_UNCONFIRMED,
  UDP_YOUNG,
  type FlowTable,
} from '../../rules/flow-table.ts'
import { put32 } from '../../../system/ip/bytes.ts'
import type { ForwardingCore } from '../../rules/core.ts'
import { hasLasted } from '../../rules/udp-session-times.ts'
import { FlowMirror } from './flow-mirror.ts'
import {
  type FoundFlow,
  KnownFlows,
  readKnown,
  restoreUdp,
  seenAt,
  udpStartMs,
  wholeGeneration,
  writeKnown,
} from './known.ts'
import { GENERATION_MASK, KEY, KNOWN, KNOWN_WATCHED, SHARED, timeOf } from './layout.ts'
import type { KernelMemory } from './kernel-memory.ts'
import type { HandshakeMemory } from '../../rules/handshakes.ts'
import { FlowHash, HalfOpenFlows } from './half-open.ts'
import { ShortFlows } from './short-flows.ts'
import { countUnread, hasUnreadSyn } from './unread-events.ts'
import { TCP_FIN } from '../../packet/ip-view.ts'
import type { KernelFlowEvent, KernelFlowTable, KernelHalfOpenFlow } from '../../rules/kernel-flow-table.ts'

const WALK_ENTRIES = 4_096
/**
 * Number of flows whose last-seen time is copied from the eBPF maps in one step. Packets are processed between steps.
 */
const NOTED_AT_ONCE = 256
/**
 * The presence bits (half-open.ts) are rebuilt after this many flows have been removed. That many removed flows leave
 * about 3 % of the bits set.
 */
const TIDY_AFTER = 65_536
/**
 * The presence bits are not rebuilt if the table has more flows than this, because a rebuild would block packet
 * processing for milliseconds. A stale bit only costs a SYN one extra lookup.
 */
const TIDY_ENTRIES_MAX = 65_536
/** Short flows that are expired or moved to the flow table in one step. */
const SHORT_AT_ONCE = 1_024
/** Maps `enum state` to flow table states. */
const FLOW_STATES = [HALF_OPEN, OPENED, ESTABLISHED, FIN, RST] as const

/** Per-entry sync flags: queued for the next flush (`PENDING`), and present in the eBPF maps (`KNOWN_THERE`). */
const PENDING = 1
const KNOWN_THERE = 2
/** Maximum entries queued for a flush. */
const PENDING_MAX = 256

type Rules = Pick<ForwardingCore, 'flows' | 'routing'>

export class KernelFlows implements KernelFlowTable {
  readonly handshakes: HandshakeMemory
  readonly #known: KnownFlows
  /** Overflow map for flows whose bucket in `#known` is full. */
  readonly #overflow: FlowMirror
  readonly #flows: HashMap
  readonly #short: ShortFlows
  /** Set once there are short flows. */
  #rules: Rules | undefined
  readonly #halfOpenFlows: HalfOpenFlows
  readonly #memory: Pick<KernelMemory, 'shared' | 'predecessor' | 'forgetPredecessor'>
  readonly #nowMs: () => number
  readonly #state: Uint8Array
  readonly #pending = new Int32Array(PENDING_MAX)
  #pendingCount = 0
  /**
   * True if an entry was removed since the last flush. The eBPF programs may still have a half-open entry for that
   * flow.
   */
  #isStale = false
  /** The flow table that the pending entries belong to. */
  #table: FlowTable | undefined
  /** Buffer for single-flow lookups. `#view` and `#at` point to the last lookup's result. */
  readonly #one = new Entries(1, KEY.bytes, KNOWN.bytes)
  #view: DataView
  #at = 0
  #noting: Iterator<number> | undefined
  /** Number of flows removed since the presence bits were last rebuilt. */
  #gone = 0
  /** Key of the eBPF event being applied, and whether its flow is in the overflow map. */
  #eventKey: Tuple = [0, 0, 0, 0]
  #isEventInOverflow = false
  #isApplyingEvent = false
  /** True during the final pass over the previous daemon's flows. */
  #isLast = false

  /** @param capacity flow table capacity */
  constructor(memory: KernelMemory, capacity: number, nowMs: () => number) {
    const { maps, known, halfOpenFlows, shared } = memory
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
      records: halfOpenFlows.words,
      rows: memory.handshakes.words,
      bucketOf: (high) => this.#halfOpenFlows.recordsAt(high),
      hashOf(client, vip, ports, protocol) {
        hash.of(client, vip, ports, protocol)
        return hash.high
      },
    }
    this.#known = new KnownFlows(known, shared)
    this.#overflow = new FlowMirror(maps.flows, shape, capacity)
    this.#short = new ShortFlows(known.view)
    this.#flows = new HashMap(maps.flows)
    this.#halfOpenFlows = new HalfOpenFlows(halfOpenFlows, shared)
    this.#memory = memory
    this.#nowMs = nowMs
    this.#state = new Uint8Array(capacity)
    this.#view = known.view
  }

  get refused(): number {
    return this.#overflow.refused
  }

  has(entry: number): boolean {
    return this.#state[entry] !== 0 || this.#overflow.has(entry)
  }

  /** True if the flow is already in the eBPF maps and not merely queued. */
  #isThere(entry: number): boolean {
    return (this.#state[entry]! & KNOWN_THERE) !== 0 || this.#overflow.has(entry)
  }

  isReplaced(flows: FlowTable, entry: number): boolean {
    const { shared } = this.#memory
    if (flows.protocol[entry] !== PROTOCOL_TCP || !this.#isThere(entry) || countUnread(shared) === 0) return false
    if (!this.#find(...tupleOf(flows, entry))) return false
    const there = readKnown(this.#view, this.#at, flows.seenAtMs(entry))
    const isSame =
      there.initialSequence === flows.initialSequence[entry] &&
      there.destination === flows.destination[entry] &&
      there.generation === (flows.generation[entry]! & GENERATION_MASK)
    // Only the event shows which of two different entries is the newer one.
    return !isSame && hasUnreadSyn(shared, there.client, there.vip, there.ports)
  }

  correct(): void {
    if (this.#isStale) this.flush()
    else this.#overflow.correct()
  }

  flush(): void {
    const flows = this.#table!
    for (let i = 0; i < this.#pendingCount; i++) {
      const entry = this.#pending[i]!
      // The entry may have been removed, or reused for a flow that the eBPF programs reported.
      if ((this.#state[entry]! & PENDING) === 0) continue
      if (this.isReplaced(flows, entry)) {
        this.#state[entry]! &= ~PENDING
        continue
      }
      // Serialize the entry only now, because it may have changed since it was queued.
      this.#halfOpenFlows.notePresent(...tupleOf(flows, entry))
      const isInserted = this.#known.put(flows, entry, this.#nowMs())
      this.#state[entry] = isInserted ? KNOWN_THERE : 0
      if (!isInserted) this.#overflow.admit(flows, entry)
    }
    this.#pendingCount = 0
    this.#isStale = false
    this.#overflow.flush()
  }

  /** Queues the entry. The next flush writes its state at that time to the eBPF maps. */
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
    if (isThere && !this.#known.remove(...tupleOf(flows, entry))) this.#overflow.know(entry, true)
    this.#overflow.revoke(flows, entry)
  }

  /**
   * Starts applying an eBPF event. Until `endEvent`, table changes to this flow are not written back to the eBPF maps.
   * @param isApart true if the flow is in the overflow map `flows`
   */
  beginEvent(client: number, vip: number, ports: number, protocol: number, isApart: boolean): void {
    this.#eventKey[0] = client
    this.#eventKey[1] = vip
    this.#eventKey[2] = ports
    this.#eventKey[3] = protocol
    this.#isEventInOverflow = isApart
    this.#isApplyingEvent = true
  }

  endEvent(): void {
    this.#isApplyingEvent = false
  }

  get shortFlows(): number {
    return this.#short.count
  }

  /** Returns true if an event belongs to a short flow (short-flows.ts), and must not reach the flow table. */
  absorb(event: KernelFlowEvent, hashHint: number, core: ForwardingCore, nowMs: number): boolean {
    const { kind, client, vip, ports, protocol, initialSequence } = event
    if (event.destination !== LOCAL || protocol !== PROTOCOL_TCP || core.newFlows.isWatching) return false
    const known = this.#known
    const at = known.findHashed(hashHint, event)
    if (at < 0 || !known.hasEndedHere(at) || known.view.getUint32(at + KNOWN.initial, true) !== initialSequence)
      return false
    const isShort = this.#short.has(at)
    if (kind !== 'opened') return isShort && (kind === 'syn' || (event.flags & TCP_FIN) !== 0)
    const { flows } = core
    const hash = flows.hashOf(client, vip, ports, protocol)
    if (!isShort && (flows.entries === flows.capacity || flows.find(hash, client, vip, ports, protocol) >= 0))
      return false
    core.flowMisses.asked.answered(hash, client, vip, ports)
    this.#halfOpenFlows.noteHashPresent(hashHint)
    this.#rules = core
    this.#short.add(at, initialSequence, core.addresses, nowMs)
    if (flows.entries + this.#short.queued > flows.capacity) this.#expireShort(flows, nowMs)
    return true
  }

  restoreShort(client: number, vip: number, ports: number, protocol: number): number {
    const at = this.#short.count === 0 ? -1 : this.#known.find(client, vip, ports, protocol)
    return at >= 0 && this.#short.has(at) ? this.#restore(at) : -1
  }

  restoreSomeShort(): boolean {
    for (let i = 0; i < SHORT_AT_ONCE && this.#short.queued > 0; i++) {
      const at = this.#short.shift()
      if (at >= 0) this.#restore(at)
    }
    return this.#short.queued > 0
  }

  /** Gives a short flow an entry. Events that have changed the flow since are applied afterwards. */
  #restore(at: number): number {
    const nowMs = this.#nowMs()
    const found = this.#known.read(at, nowMs)
    const { client, vip, ports, protocol } = found
    const state = stateOf(found, nowMs)
    // An event looks up only its own flow.
    const isInEvent = this.#isApplyingEvent
    this.#short.delete(at)
    if (!isInEvent) this.beginEvent(client, vip, ports, protocol, false)
    const entry = insert(this.#rules!, found, timeOf(found.seen, nowMs), state === FIN ? ENDED : state)
    this.#isApplyingEvent = isInEvent
    if (entry < 0) this.forget(client, vip, ports, protocol)
    return entry
  }

  /** Short flows have the timeout of closed entries, and share the flow table's capacity. */
  #expireShort(flows: FlowTable, nowMs: number): void {
    const short = this.#short
    for (let i = 0; i < SHORT_AT_ONCE; i++) {
      const isDue = short.oldestMs + FLOW_TIMEOUT_MS[ENDED]! <= nowMs
      if (!isDue && flows.entries + short.queued <= flows.capacity) return
      const at = short.shift()
      if (at < 0) continue
      if (!this.#known.hasEndedHere(at)) {
        this.#restore(at)
        continue
      }
      short.delete(at)
      this.#known.removeAt(at)
      this.#gone++
      if (!isDue) flows.endedEvicted++
    }
  }

  moved(flows: FlowTable, entry: number, from: number, to: number): void {
    if (to === FREE) this.#gone++
    const isFromEvent =
      this.#isApplyingEvent &&
      flows.client[entry] === this.#eventKey[0] &&
      flows.ports[entry] === this.#eventKey[2] &&
      flows.vip[entry] === this.#eventKey[1] &&
      flows.protocol[entry] === this.#eventKey[3]
    // Write the flow back if it leaves the `STRAYED` state, because the eBPF map entry has a flag for that state that
    // must be cleared.
    if (isFromEvent && from !== STRAYED) this.#follow(entry, from, to)
    else if (to === FREE) {
      if (this.has(entry)) this.#revoke(flows, entry)
    } else if (flows.protocol[entry] !== PROTOCOL_TCP) {
      // A UDP state change is not written to the eBPF maps, because it only selects a timeout. A flow that a packet
      // created starts as `UDP_YOUNG`, and is written only after its QUIC connection ID, if any, is known. A flow
      // created in any other state came from a handoff and is written at once.
      const isHanded = from === FREE && to !== UDP_YOUNG
      if (!this.has(entry) && (isHanded || flows.ids.isSettled(entry))) this.#admit(flows, entry)
    } else {
      if (this.#isThere(entry)) this.#catchUp(flows, entry)
      this.#admit(flows, entry)
    }
  }

  /** Updates the sync flags when an eBPF event creates, changes or replaces the flow's entry. */
  #follow(entry: number, from: number, to: number): void {
    if (to === FREE) {
      // Two CPUs may have added the flow concurrently, one of them to the overflow map.
      this.#isEventInOverflow ||= this.#overflow.has(entry)
      this.#overflow.know(entry, false)
      this.#state[entry] = 0
      return
    }
    this.#state[entry]! |= KNOWN_THERE
    if (from !== FREE) return
    this.#overflow.know(entry, this.#isEventInOverflow)
    // The eBPF program has set the presence bit, but a rebuild may have cleared it since.
    this.#halfOpenFlows.notePresent(...this.#eventKey)
  }

  /** Frees the slots and presence bits of removed flows, so that SYNs can skip the lookup. Call periodically. */
  tidy(flows: FlowTable): void {
    const nowMs = this.#nowMs()
    this.#known.free(nowMs)
    this.#expireShort(flows, nowMs)
    if (this.#gone < TIDY_AFTER || flows.entries + this.#short.queued > TIDY_ENTRIES_MAX) return
    this.#gone = 0
    this.#halfOpenFlows.beginRebuild()
    for (const entry of flows.used()) {
      if (this.has(entry)) this.#halfOpenFlows.keepPresent(...tupleOf(flows, entry))
    }
    this.#short.forEach((at) => this.#halfOpenFlows.keepPresent(...tcpTupleAt(this.#known.view, at)))
    this.#halfOpenFlows.endRebuild()
  }

  findHalfOpen(client: number, vip: number, ports: number, protocol: number): KernelHalfOpenFlow | undefined {
    const nowMs = this.#nowMs()
    return (
      this.#halfOpenFlows.find(client, vip, ports, protocol, nowMs) ??
      this.#memory.predecessor?.find(client, vip, ports, protocol, nowMs)
    )
  }

  /** Migrates all of the previous daemon's flows into the flow table, and from there into the new eBPF maps. */
  inherit(rules: Rules, nowMs: number): void {
    while (this.#inheritSome(rules, nowMs));
  }

  /**
   * Rescans one batch of the previous daemon's flows after its programs have been detached. This finds flows that
   * opened or closed since the first scan.
   */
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
   * Rebuilds the flow table from inherited eBPF maps. Flows that do not fit into the table are deleted from the maps.
   */
  recover(rules: Rules, nowMs: number): void {
    this.#known.walk(0, Infinity, nowMs, (flow) => this.#recoverOne(rules, flow, false, nowMs))
    const found = new Entries(WALK_ENTRIES, KEY.bytes, KNOWN.bytes)
    for (let isFirst = true, more = true; more; isFirst = false) {
      more = this.#flows.walk(found, isFirst)
      for (let i = 0; i < found.count; i++)
        this.#recoverOne(rules, readKnown(found.values.view, i * KNOWN.bytes, nowMs), true, nowMs)
    }
  }

  #recoverOne(rules: Rules, found: FoundFlow, isApart: boolean, nowMs: number): void {
    const { client, vip, ports, protocol } = found
    const entry = entryOf(rules.flows, found)
    if (entry >= 0 && protocol === PROTOCOL_TCP) {
      if (isApart) this.#overflow.know(entry, true)
      return
    }
    this.beginEvent(client, vip, ports, protocol, isApart)
    // An event that waited for this daemon makes a UDP session look new. The map knows its true age.
    if (entry >= 0) rules.flows.remove(entry)
    const isInserted = insert(rules, found, nowMs) >= 0
    this.endEvent()
    if (!isInserted) this.forget(client, vip, ports, protocol)
  }

  acknowledged(client: number, vip: number, ports: number): number {
    return this.#find(client, vip, ports, PROTOCOL_TCP) ? this.#view.getUint32(this.#at + KNOWN.acknowledged, true) : 0
  }

  next(client: number, vip: number, ports: number): number {
    return this.#find(client, vip, ports, PROTOCOL_TCP) ? this.#view.getUint32(this.#at + KNOWN.next, true) : 0
  }

  seenAtMs(flows: FlowTable, entry: number): number {
    const seenMs = flows.seenAtMs(entry)
    if (!this.#isThere(entry) || !this.#find(...tupleOf(flows, entry))) return seenMs
    // Packets of a traced flow are punted, so the flow table may have the newer time.
    const nowMs = this.#nowMs()
    return Math.max(seenMs, timeOf(seenAt(this.#view, this.#at, nowMs), nowMs))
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

  /** Looks up a flow in the eBPF maps and points `#view` and `#at` to it. */
  #find(client: number, vip: number, ports: number, protocol: number): boolean {
    this.#at = this.#known.find(client, vip, ports, protocol)
    this.#view = this.#known.view
    if (this.#at >= 0) return true
    this.#at = 0
    this.#view = this.#one.values.view
    writeKey(this.#one, 0, [client, vip, ports, protocol])
    return this.#flows.find(this.#one, 0)
  }

  /**
   * Copies a newer ACK number from the eBPF map before the map entry is overwritten. A RST needs the latest ACK number.
   */
  #catchUp(flows: FlowTable, entry: number): void {
    const there = this.acknowledged(flows.client[entry]!, flows.vip[entry]!, flows.ports[entry]!)
    const here = flows.lastAck[entry]!
    const isSame = there !== 0 && this.#view.getUint32(this.#at + KNOWN.initial, true) === flows.initialSequence[entry]
    // Do not overwrite a 0 in the flow table. It was set deliberately, so that no RST is sent with the old ACK number.
    if (isSame && here !== 0 && ((there - here) | 0) > 0) flows.lastAck[entry] = there
  }

  /** Starts or stops punting all packets of a flow. Does nothing if the flow is not in the eBPF maps. */
  watch(client: number, vip: number, ports: number, protocol: number, isWatched: boolean): void {
    if (!this.#find(client, vip, ports, protocol)) return
    if (this.#view === this.#known.view) {
      this.#known.watch(this.#at, isWatched)
      return
    }
    const what = this.#view.getUint32(KNOWN.what, true)
    this.#view.setUint32(KNOWN.what, isWatched ? what | KNOWN_WATCHED : what & ~KNOWN_WATCHED, true)
    this.#flows.addOne(this.#one, 0)
  }

  forget(client: number, vip: number, ports: number, protocol: number): void {
    this.#known.remove(client, vip, ports, protocol)
    writeKey(this.#one, 0, [client, vip, ports, protocol])
    this.#flows.removeOne(this.#one, 0)
  }
}

function entryOf(flows: FlowTable, { client, vip, ports, protocol }: FoundFlow): number {
  return flows.find(flows.hashOf(client, vip, ports, protocol), client, vip, ports, protocol)
}

/** Inserts a flow from an eBPF map into the flow table. Returns its entry, or −1 if the table is full. */
function insert(
  { flows, routing }: Rules,
  found: FoundFlow,
  nowMs: number,
  state = flows.importedState(stateOf(found, nowMs)),
): number {
  const { client, vip, ports, protocol, destination } = found
  const hash = flows.hashOf(client, vip, ports, protocol)
  const generation = wholeGeneration(found.generation, routing.generation[destination] ?? 0)
  const seenMs = timeOf(found.seen, nowMs)
  const entry = flows.insert(hash, client, vip, ports, protocol, state, destination, generation, nowMs)
  if (entry < 0) return entry
  if (protocol === PROTOCOL_TCP) {
    flows.initialSequence[entry] = found.initialSequence
    flows.nextSequence[entry] = found.next
    flows.lastAck[entry] = found.acknowledged
  } else restoreUdp(flows, entry, found, nowMs)
  flows.setSeen(entry, seenMs)
  return entry
}

/** Returns the flow table state for a flow from an eBPF map. */
function stateOf(found: FoundFlow, nowMs: number): number {
  const { protocol, state, hasStrayed, seen } = found
  const shown = FLOW_STATES[state]!
  if (protocol === PROTOCOL_TCP) return hasStrayed && shown === ESTABLISHED ? STRAYED : shown
  const seenMs = timeOf(seen, nowMs)
  if (shown !== ESTABLISHED && !hasLasted({ firstMs: udpStartMs(found, nowMs), lastMs: seenMs })) return UDP_UNCONFIRMED
  return nowMs - seenMs < FLOW_TIMEOUT_MS[UDP_CONFIRMED]! ? UDP_CONFIRMED : UDP_IDLE
}

/** A flow key. `ports` is packed as in the flow table. */
type Tuple = [client: number, vip: number, ports: number, protocol: number]

function tupleOf(flows: FlowTable, entry: number): Tuple {
  return [flows.client[entry]!, flows.vip[entry]!, flows.ports[entry]!, flows.protocol[entry]!]
}

function tcpTupleAt(view: DataView, at: number): Tuple {
  return [
    view.getUint32(at + KNOWN.client),
    view.getUint32(at + KNOWN.vip),
    view.getUint32(at + KNOWN.clientPort),
    PROTOCOL_TCP,
  ]
}

function writeKey({ keys }: Entries, index: number, [client, vip, ports, protocol]: Tuple): void {
  const at = index * KEY.bytes
  put32(keys.bytes, at + KEY.client, client)
  put32(keys.bytes, at + KEY.vip, vip)
  put32(keys.bytes, at + KEY.clientPort, ports)
  keys.view.setUint32(at + KEY.protocol, protocol, true)
}
