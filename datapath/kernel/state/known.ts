/**
 * User space access to the primary eBPF flow map, `known` (`struct known` in layout.h). The map is memory-mapped, so no
 * system calls are needed. Flows whose bucket is full go to the overflow map `flows`, in the same format
 * (kernel-flows.ts).
 */
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../../system/ip/protocols.ts'
import { ID_WORDS } from '../../flows/transfer.ts'
import { swap32 } from '../../../system/ip/bytes.ts'
import {
  ENDED,
  ESTABLISHED,
  FIN,
  HALF_OPEN,
  RST,
  STRAYED,
  UDP_CONFIRMED,
  UDP_CONFIRMED_AFTER_MS,
  UDP_YOUNG,
  type FlowTable,
} from '../../rules/flow-table.ts'
import { ASSUMED_DURATION_MS, firstPacketMs } from '../../rules/udp-session-times.ts'
import type { KernelFlowEvent, KernelHalfOpenFlow } from '../../rules/kernel-flow-table.ts'
import type { Mapping } from '../loader/bpf-maps.ts'
import {
  DESTINATION_SHIFT,
  GENERATION_MASK,
  GENERATION_SHIFT,
  KNOWN,
  KNOWN_STATE,
  KNOWN_STRAYED,
  KNOWN_UDP,
  KNOWN_WATCHED,
  PLACES,
  SHARED,
  SPAN_SHIFT,
  STATE_ENDED,
  STATE_LASTED,
  STATE_OPENED,
  STATE_HALF_OPEN,
  STATE_RESET,
  TAKEN,
  ticksOf,
  timeOf,
  UNIT_SHIFT,
} from './layout.ts'
import { FlowHash } from './half-open.ts'

/** Grace period before a removed flow's slot is reused. A running eBPF program may still point to the slot. */
const KEPT_BACK_MS = 1_000
/** Slots freed in one step between packets. */
const FREED_AT_ONCE = 1_024
const NOWHERE = -1
const BUCKET_BYTES = PLACES * KNOWN.bytes

/** A flow read from an eBPF map. */
export interface FoundFlow extends KernelHalfOpenFlow {
  client: number
  vip: number
  ports: number
  protocol: number
  /** A value of `enum state`. */
  state: number
  hasStrayed: boolean
  next: number
  acknowledged: number
  /** Time of the last packet, in ticks. */
  seen: number
}

export class KnownFlows {
  readonly #memory: Mapping
  readonly #hash: FlowHash
  readonly #shift: number
  /** Size of the map. */
  readonly #bytes: number
  /** Slots awaiting reuse. `#left` holds those released before `#turnedMs`, and `#leaving` those released since. */
  #left: number[] = []
  #leaving: number[] = []
  #turnedMs = -Infinity

  constructor(memory: Mapping, shared: Pick<Mapping, 'view'>) {
    this.#memory = memory
    this.#hash = new FlowHash(shared.view, SHARED.factors)
    this.#shift = shared.view.getUint32(SHARED.placesShift, true) - 32
    this.#bytes = 2 ** (32 - this.#shift) * BUCKET_BYTES
  }

  get view(): DataView {
    return this.#memory.view
  }

  /** Returns the flow's byte offset in `view`, or a negative number if it is not found. */
  find(client: number, vip: number, ports: number, protocol: number): number {
    return this.#find(this.#bucket(client, vip, ports, protocol), client, vip, ports, protocol)
  }

  /** Like `find`, given the upper half of the flow hash. */
  findHashed(high: number, { client, vip, ports, protocol }: KernelFlowEvent): number {
    return this.#find((high >>> this.#shift) * BUCKET_BYTES, client, vip, ports, protocol)
  }

  /**
   * Writes a flow table entry to the map, replacing any existing entry for the flow.
   * @returns false if the bucket is full
   */
  put(flows: FlowTable, entry: number, nowMs: number): boolean {
    const [client, vip, ports] = [flows.client[entry]!, flows.vip[entry]!, flows.ports[entry]!]
    const protocol = flows.protocol[entry]!
    const { words, view } = this.#memory
    const bucket = this.#bucket(client, vip, ports, protocol)
    let at = this.#find(bucket, client, vip, ports, protocol)
    for (let place = bucket; at < 0; place += KNOWN.bytes) {
      if (place === bucket + BUCKET_BYTES) return false
      if (Atomics.compareExchange(words, place / 4, 0, TAKEN | 0) === 0) at = place
    }
    writeKnown(view, at, flows, entry, nowMs)
    Atomics.store(words, at / 4, swap32(client))
    return true
  }

  /** Removes a flow. Returns true if it was in the map. */
  remove(client: number, vip: number, ports: number, protocol: number): boolean {
    return this.#remove(this.#bucket(client, vip, ports, protocol), client, vip, ports, protocol)
  }

  /** Removes the TCP flow at a byte offset. */
  removeAt(at: number): void {
    const { view } = this
    const [client, ports] = [view.getUint32(at + KNOWN.client), view.getUint32(at + KNOWN.clientPort)]
    this.#remove(at - (at % BUCKET_BYTES), client, view.getUint32(at + KNOWN.vip), ports, PROTOCOL_TCP)
  }

  #remove(bucket: number, client: number, vip: number, ports: number, protocol: number): boolean {
    let isHere = false
    // Two CPUs may have added the flow concurrently, so remove all copies.
    for (let at; (at = this.#find(bucket, client, vip, ports, protocol)) >= 0; isHere = true) {
      Atomics.store(this.#memory.words, at / 4, TAKEN | 0)
      this.#leaving.push(at)
    }
    return isHere
  }

  /** True if the flow at a byte offset is local, and its client has sent a FIN. */
  hasEndedHere(at: number): boolean {
    const what = this.view.getInt32(at + KNOWN.what, true)
    return what >> DESTINATION_SHIFT === -1 && (what & KNOWN_STATE) === STATE_ENDED + 1
  }

  /** Starts or stops punting all packets of the flow at offset `at`. */
  watch(at: number, isWatched: boolean): void {
    const word = (at + KNOWN.what) / 4
    if (isWatched) Atomics.or(this.#memory.words, word, KNOWN_WATCHED)
    else Atomics.and(this.#memory.words, word, ~KNOWN_WATCHED)
  }

  /** Frees a batch of slots whose grace period has ended. */
  free(nowMs: number): void {
    if (nowMs - this.#turnedMs < KEPT_BACK_MS) return
    const { words } = this.#memory
    for (let i = 0; i < FREED_AT_ONCE; i++) {
      const at = this.#left.pop()
      if (at === undefined) {
        ;[this.#left, this.#leaving] = [this.#leaving, this.#left]
        this.#turnedMs = nowMs
        return
      }
      // Skip a slot that is no longer `TAKEN`. At startup it looked like a removed flow, but an eBPF program had only
      // reserved it and has since filled it.
      if (words[at / 4] !== (TAKEN | 0)) continue
      for (let word = 1; word < KNOWN.bytes / 4; word++) words[at / 4 + word] = 0
      Atomics.store(words, at / 4, 0)
    }
  }

  /** Reads the flow at a byte offset. */
  read(at: number, nowMs: number): FoundFlow {
    return readKnown(this.view, at, nowMs)
  }

  /**
   * Calls `each` for the flows in the next `places` slots.
   * @param from 0, or the cursor that the previous call returned
   * @returns the next cursor, or a negative number at the end
   */
  walk(from: number, places: number, nowMs: number, each: (flow: FoundFlow) => void): number {
    const { words } = this.#memory
    const end = Math.min(this.#bytes, from + places * KNOWN.bytes)
    for (let at = from; at < end; at += KNOWN.bytes) {
      const client = words[(at + KNOWN.client) / 4]!
      // The previous daemon may have exited before freeing this slot.
      if (client === (TAKEN | 0)) this.#leaving.push(at)
      else if (client !== 0 && this.#isPublished(at)) each(this.read(at, nowMs))
    }
    return end === this.#bytes ? NOWHERE : end
  }

  /** Unmaps the memory. Any later access crashes the process, so call this last. */
  close(): void {
    this.#memory.close()
  }

  /** Reads the slot's first word with acquire ordering. Otherwise, on arm64, later loads could see unwritten fields. */
  #isPublished(at: number): boolean {
    const client = Atomics.load(this.#memory.words, (at + KNOWN.client) / 4)
    return client !== 0 && client !== (TAKEN | 0)
  }

  #bucket(client: number, vip: number, ports: number, protocol: number): number {
    this.#hash.of(client, vip, ports, protocol)
    return (this.#hash.high >>> this.#shift) * BUCKET_BYTES
  }

  #find(bucket: number, client: number, vip: number, ports: number, protocol: number): number {
    const { view } = this.#memory
    const flag = protocol === PROTOCOL_UDP ? KNOWN_UDP : 0
    for (let place = bucket; place < bucket + BUCKET_BYTES; place += KNOWN.bytes) {
      if (
        view.getUint32(place + KNOWN.client) === client &&
        view.getUint32(place + KNOWN.clientPort) === ports &&
        view.getUint32(place + KNOWN.vip) === vip &&
        (view.getUint32(place + KNOWN.what, true) & KNOWN_UDP) === flag &&
        this.#isPublished(place)
      )
        return place
    }
    return NOWHERE
  }
}

/** Writes all fields except the client address, which the caller writes last to publish the entry. */
export function writeKnown(view: DataView, at: number, flows: FlowTable, entry: number, nowMs: number): void {
  const state = flows.state[entry]!
  const now = ticksOf(nowMs, nowMs)
  const isUdp = flows.protocol[entry] === PROTOCOL_UDP
  const inKernel = stateOf(state)
  const flags = (state === STRAYED ? KNOWN_STRAYED : 0) | (isUdp ? KNOWN_UDP : 0)
  // Make the eBPF programs report the flow's next packet, which an entry from a handoff needs. Subtract 1 because the
  // eBPF clock may lag.
  const due =
    isUdp && inKernel === STATE_OPENED ? dueOf(flows.initialSequence[entry]!, nowMs) : (now >>> UNIT_SHIFT) - 1
  const report = inKernel === STATE_HALF_OPEN ? now >>> SPAN_SHIFT : due
  view.setUint32(at + KNOWN.clientPort, flows.ports[entry]!)
  view.setUint32(at + KNOWN.vip, flows.vip[entry]!)
  if (isUdp) writeUdp(view, at, flows, entry, nowMs)
  else {
    view.setUint32(at + KNOWN.initial, flows.initialSequence[entry]!, true)
    view.setUint32(at + KNOWN.next, flows.nextSequence[entry]!, true)
    view.setUint32(at + KNOWN.acknowledged, flows.lastAck[entry]!, true)
  }
  view.setUint16(at + KNOWN.seen, ticksOf(flows.seenAtMs(entry), nowMs) >>> UNIT_SHIFT, true)
  view.setUint16(at + KNOWN.report, report, true)
  const generation = (flows.generation[entry]! & GENERATION_MASK) << GENERATION_SHIFT
  const what = (flows.destination[entry]! << DESTINATION_SHIFT) | generation | flags | (inKernel + 1)
  view.setUint32(at + KNOWN.what, what, true)
}

/**
 * Returns the time from which a packet confirms a UDP flow. The eBPF programs report the first packet after that time.
 * @param firstMs low 32 bits of the flow's start time
 */
function dueOf(firstMs: number, nowMs: number): number {
  const ageMs = (nowMs - firstMs) >>> 0
  return ticksOf(nowMs - ageMs + UDP_CONFIRMED_AFTER_MS, nowMs) >>> UNIT_SHIFT
}

/**
 * UDP flows store their QUIC connection ID in the TCP sequence number fields, so that it survives a daemon restart. A
 * flow without an ID stores the time of its first packet in `initial`, in ticks, or 0 if that time is unknown.
 */
const ID_PLACES = [KNOWN.initial, KNOWN.next, KNOWN.acknowledged] as const
const id = new Uint32Array(ID_WORDS)

function writeUdp(view: DataView, at: number, flows: FlowTable, entry: number, nowMs: number): void {
  if (!flows.ids.write(entry, id, 0)) id.fill(0)[0] = ticksOf(firstPacketMs(flows, entry, nowMs), nowMs)
  for (const [i, place] of ID_PLACES.entries()) view.setUint32(at + place, id[i]!, true)
}

/** Returns the time of the first packet of a UDP flow read from an eBPF map, or an estimate. */
export function udpStartMs({ initialSequence, acknowledged, state, seen }: FoundFlow, nowMs: number): number {
  if (acknowledged === 0 && initialSequence !== 0) return timeOf(initialSequence, nowMs)
  return state === STATE_LASTED ? timeOf(seen, nowMs) - ASSUMED_DURATION_MS : nowMs
}

/** Restores a UDP entry's start time and QUIC connection ID from a flow read from an eBPF map. */
export function restoreUdp(flows: FlowTable, entry: number, found: FoundFlow, nowMs: number): void {
  const { initialSequence, next, acknowledged } = found
  flows.initialSequence[entry] = udpStartMs(found, nowMs)
  id.set([initialSequence, next, acknowledged])
  flows.ids.take(entry, id, 0)
}

export function readKnown(view: DataView, place: number, nowMs: number): FoundFlow {
  const what = view.getUint32(place + KNOWN.what, true)
  return {
    client: view.getUint32(place + KNOWN.client),
    vip: view.getUint32(place + KNOWN.vip),
    ports: view.getUint32(place + KNOWN.clientPort),
    protocol: (what & KNOWN_UDP) === 0 ? PROTOCOL_TCP : PROTOCOL_UDP,
    state: (what & KNOWN_STATE) - 1,
    hasStrayed: (what & KNOWN_STRAYED) !== 0,
    // Sign-extend the field, so that all ones becomes `HERE` (0xffff).
    destination: ((what | 0) >> DESTINATION_SHIFT) & 0xffff,
    generation: (what >>> GENERATION_SHIFT) & GENERATION_MASK,
    initialSequence: view.getUint32(place + KNOWN.initial, true),
    next: view.getUint32(place + KNOWN.next, true),
    acknowledged: view.getUint32(place + KNOWN.acknowledged, true),
    seen: seenAt(view, place, nowMs),
  }
}

/** Returns the time of a flow's last packet in ticks, rounded up to the end of its time unit. */
export function seenAt(view: DataView, place: number, nowMs: number): number {
  const now = ticksOf(nowMs, nowMs) >>> UNIT_SHIFT
  const age = ((now - view.getUint16(place + KNOWN.seen, true)) << 16) >> 16
  return (((now - age + 1) << UNIT_SHIFT) - 1) >>> 0
}

/** Reconstructs a generation from the low bits stored in the eBPF map. `now` is the node's current generation. */
export function wholeGeneration(kept: number, now: number): number {
  const whole = now - ((now - kept) & GENERATION_MASK)
  // The result is negative if the node is not in the snapshot yet.
  return whole < 0 ? kept : whole
}

function stateOf(state: number): number {
  if (state >= UDP_YOUNG) return state >= UDP_CONFIRMED ? STATE_LASTED : STATE_OPENED
  if (state === RST) return STATE_RESET
  if (state === FIN || state === ENDED) return STATE_ENDED
  if (state <= HALF_OPEN) return STATE_HALF_OPEN
  return state === ESTABLISHED || state === STRAYED ? STATE_LASTED : STATE_OPENED
}
