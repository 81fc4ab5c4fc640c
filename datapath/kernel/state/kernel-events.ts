/** Reads the eBPF programs' flow events from the ring buffer in shared memory, and applies them to the flow table. */
import { PROTOCOL_UDP } from '../../../system/ip/protocols.ts'
import type { ForwardingCore } from '../../rules/core.ts'
import { wholeGeneration } from './known.ts'
import { CLOCK_LAG } from './half-open.ts'
import type { KernelFlows } from './kernel-flows.ts'
import { EVENT, EVENTS, KEY, EVENT_TYPES, SHARED, ticksToMs, timeOf } from './layout.ts'
import type { Mapping } from '../loader/bpf-maps.ts'
import type { KernelFlowEvent } from '../../rules/kernel-flow-table.ts'

export class KernelEvents {
  readonly #shared: Mapping
  readonly #core: ForwardingCore
  readonly #flows: KernelFlows
  readonly #event: KernelFlowEvent = {
    kind: 'packet',
    client: 0,
    vip: 0,
    ports: 0,
    protocol: 0,
    ageMs: 0,
    delayMs: 0,
    flags: 0,
    sequence: 0,
    acknowledgement: 0,
    payloadBytes: 0,
    initialSequence: 0,
    destination: 0,
    generation: 0,
  }

  constructor(shared: Mapping, core: ForwardingCore, flows: KernelFlows) {
    this.#shared = shared
    this.#core = core
    this.#flows = flows
  }

  /** Applies the pending events in order. Overwrites the core's `packet`. */
  drain(nowMs: number): void {
    const { words, view } = this.#shared
    let read = words[SHARED.read / 4]!
    if (read === words[SHARED.written / 4]!) return
    for (;;) {
      const at = SHARED.events + (read & (EVENTS - 1)) * EVENT.bytes
      const next = (read + 1) | 0
      // Another CPU may still be writing this event. Later events must wait for it.
      if (Atomics.load(words, (at + EVENT.stamp) / 4) !== next) break
      this.#follow(view, at, nowMs)
      read = next
    }
    Atomics.store(words, SHARED.read / 4, read)
  }

  #follow(view: DataView, at: number, nowMs: number): void {
    const event = this.#event
    const core = this.#core
    const flows = this.#flows
    const kind = EVENT_TYPES[view.getUint8(at + EVENT.kind)]!
    if (kind === 'client') {
      core.addresses.remember(view.getUint32(at + EVENT.key + KEY.client), this.#shared.bytes, at + EVENT.sequence)
      return
    }
    event.kind = kind
    event.client = view.getUint32(at + EVENT.key + KEY.client)
    event.vip = view.getUint32(at + EVENT.key + KEY.vip)
    event.ports = view.getUint32(at + EVENT.key + KEY.clientPort)
    event.protocol = view.getUint32(at + EVENT.key + KEY.protocol, true)
    event.flags = view.getUint8(at + EVENT.tcpFlags)
    event.sequence = view.getUint32(at + EVENT.sequence, true)
    event.acknowledgement = view.getUint32(at + EVENT.acknowledged, true)
    event.payloadBytes = view.getUint16(at + EVENT.payload, true)
    event.initialSequence = view.getUint32(at + EVENT.initial, true)
    // For a new UDP flow, these two fields hold its age and the time of its first packet. The age is negative if
    // the second packet's CPU read an earlier time than the first packet's.
    const isNewUdp = event.protocol === PROTOCOL_UDP && kind === 'opened'
    event.ageMs = isNewUdp ? ticksToMs(Math.max(0, (event.sequence | 0) + CLOCK_LAG)) : 0
    event.delayMs = isNewUdp ? nowMs - timeOf(event.initialSequence + event.sequence + CLOCK_LAG, nowMs) : 0
    event.destination = view.getUint16(at + EVENT.destination, true)
    const generation = core.routing.generation[event.destination] ?? 0
    event.generation = wholeGeneration(view.getUint32(at + EVENT.generation, true), generation)
    const isApart = view.getUint16(at + EVENT.isApart, true) === 1
    if (!isApart && flows.absorb(event, view.getInt32(at + EVENT.hash, true), core, nowMs)) return
    flows.beginEvent(event.client, event.vip, event.ports, event.protocol, isApart)
    core.follow(event, nowMs)
    flows.endEvent()
  }
}
