/**
 * A model of the delivery stage (delivery.h, departure.h) without address translation: gates, UDP answers and the hooks
 * of the request meter. Like the eBPF maps, it outlives the daemon.
 */
import { secondsOf } from '../../../datapath/delivery/clock.ts'
import {
  DELIVERY,
  GATE,
  GATE_FAILS_CLOSED,
  GATE_HANDOVER_SECONDS,
} from '../../../datapath/delivery/layout.generated.ts'
import { CELLS, ServiceSlots } from '../../../datapath/delivery/service-slots.ts'
import type { MapMemory } from '../../../datapath/kernel/loader/bpf-maps.ts'
import { CELL } from '../../../datapath/kernel/state/layout.ts'
import { isAddressProbe } from '../../../datapath/packet/address-probe.ts'
import type { Headers } from './headers.ts'
import type { MeterFeed } from './meter-feed.ts'

export class SimulatedDelivery {
  /** The meter of the daemon that attached its programs last. */
  meter: MeterFeed | undefined
  /** Maps the node IPs to which clients connect to their alias addresses. */
  aliases: ReadonlyMap<number, number> = new Map()
  readonly #now: () => number
  readonly #state = plainMemory(DELIVERY.bytes)
  readonly #cells = plainMemory(CELLS * CELL.bytes)
  /** Time of the last UDP answer, by client and service port. Client 0 is any client. */
  readonly #answeredMs = new Map<number, number>()
  #slots: ServiceSlots | undefined

  constructor(now: () => number) {
    this.#now = now
  }

  /** Returns a new daemon's view of the slots. */
  openSlots(): ServiceSlots {
    return (this.#slots = new ServiceSlots(this.#state, this.#cells))
  }

  /** Whether a client's packet would open a flow of a service that needs a passing health check. */
  needsOpenGate(packet: Headers): boolean {
    if (!packet.mayOpenFlow) return false
    const flags = this.#state.view.getUint16(DELIVERY.gates + this.#slotOf(packet) * GATE.bytes + GATE.flags, true)
    return (flags & GATE_FAILS_CLOSED) !== 0
  }

  /** Whether the lease of a packet's gate has just ended. */
  isHandingOver(packet: Headers): boolean {
    const until = this.#state.view.getUint32(DELIVERY.gates + this.#slotOf(packet) * GATE.bytes + GATE.until, true)
    return until !== 0 && secondsOf(this.#now()) - until < GATE_HANDOVER_SECONDS
  }

  /** Meters a packet for the local stack. @returns false if its gate refuses it */
  admit(packet: Headers): boolean {
    const slot = this.#slotOf(packet)
    if (this.needsOpenGate(packet) && !this.#slots!.gateOf(slot).isOpen(false, this.#now())) return false
    if (!isAddressProbe(packet)) this.meter?.request(packet, slot)
    return true
  }

  /** Observes a client's packet before the datapath handles it. */
  arrive(packet: Headers): void {
    this.meter?.redirected(packet, this.#slotOf(packet))
  }

  /** Observes a packet of the local stack. */
  depart(packet: Headers): void {
    const slot = this.#slotOf(packet, packet.source, packet.sourcePort)
    this.meter?.response(packet, slot)
    if (slot > 0 && packet.isUdp)
      for (const client of [0, packet.destination])
        this.#answeredMs.set(client * 2 ** 16 + packet.sourcePort, this.#now())
  }

  wasAnswered(client: number | undefined, servicePort: number, sinceMs: number): boolean {
    const answeredMs = this.#answeredMs.get((client ?? 0) * 2 ** 16 + servicePort)
    return answeredMs !== undefined && secondsOf(answeredMs) >= secondsOf(sinceMs)
  }

  #slotOf(packet: Headers, address = packet.destination, port = packet.destinationPort): number {
    if (!packet.hasPorts) return 0
    return this.#slots!.slotOf({ protocol: packet.isUdp ? 'udp' : 'tcp', port }, this.aliases.get(address) ?? address)
  }
}

function plainMemory(size: number): MapMemory {
  const buffer = new ArrayBuffer(size)
  return { bytes: new Uint8Array(buffer), view: new DataView(buffer), words: new Int32Array(buffer) }
}
