/**
 * What DPR has installed in a simulated kernel, and the order in which a frame passes it (datapath/linux/tc.ts).
 * host-setup.ts and forwarding.ts change the fields.
 *
 *   ingress  floating IP filter ─▶ eBPF datapath or bypass ─▶ steering ─▶ fallback decapsulator ─▶ stack
 *   egress   request meter ─▶ eBPF datapath ─▶ steering of alias addresses ─▶ floating IP filter ─▶ NIC
 */
import type { NodePort } from '../../../datapath/linux/node-ports.ts'
import { parseArp } from '../../../datapath/packet/arp.ts'
import { PROTOCOL_IPIP, PROTOCOL_PROBE } from '../../../system/ip/protocols.ts'
import type { Kernel, KernelFilters, Nic } from '../machine/kernel.ts'
import { framed, IP_AT, isIpv4, L4_AT } from '../network/frames.ts'
import type { SimulatedBypass } from './bypass.ts'
import type { SimulatedDelivery } from './delivery.ts'
import type { SimulatedFloatingFilter } from './floating-filter.ts'
import { hasMacAt, Headers, MARK } from './headers.ts'
import type { SimulatedPrograms } from './programs.ts'
import type { SimulatedThread } from './thread.ts'

/** `TAKEN_SECONDS` in arp-suppression.ts. */
const TAKEN_MS = 12_000

/** The traffic that a host plan covers. */
export interface Traffic {
  vips: ReadonlySet<number>
  nodeIps: ReadonlySet<number>
  /** Only in node-IP mode. */
  nodePorts: readonly NodePort[] | undefined
}

/** A TAP device. Without its thread, it drops all frames. */
export interface Device {
  mac: string
  thread: SimulatedThread | undefined
}

/** The maps of the fallback decapsulator. */
export interface Fallback {
  members: ReadonlySet<number>
  vips: ReadonlySet<number>
}

export class SimulatedFilters implements KernelFilters {
  readonly kernel: Kernel
  loopback: ReadonlySet<number> = new Set()
  /** Indices of the interfaces that have the filters. */
  interfaces: ReadonlySet<number> = new Set()
  device: Device | undefined
  floating: { filter: SimulatedFloatingFilter; device: Device | undefined } | undefined
  programs: SimulatedPrograms | undefined
  bypass: SimulatedBypass | undefined
  delivery: SimulatedDelivery | undefined
  steering: (Traffic & { device: Device | undefined }) | undefined
  fallback: Fallback | undefined
  resetSuppression: (Traffic & { untilMs: number }) | undefined
  anycastRoutes: { addresses: readonly number[]; untilMs: number } = { addresses: [], untilMs: 0 }
  /** The VIPs that are on the NICs, with the ends of their lifetimes. */
  readonly kernelArp = new Map<number, number>()
  /** The VIPs of the ARP suppression rules, with the time at which another host last announced each. */
  arpSuppression = new Map<number, number>()
  /** Kills the guard process. Set for as long as the journal lists a guard. */
  killGuard: (() => void) | undefined
  /** Whether RST suppression applies to the packet that the stack is receiving. */
  #isTracked = false

  constructor(kernel: Kernel) {
    this.kernel = kernel
  }

  get deviceMac(): string | undefined {
    return this.device?.mac
  }

  answered(): number[] {
    const nowMs = this.kernel.now()
    const isTaken = (vip: number): boolean => nowMs - (this.arpSuppression.get(vip) ?? -Infinity) < TAKEN_MS
    return [...this.kernelArp].flatMap(([vip, untilMs]) => (nowMs < untilMs && !isTaken(vip) ? vip : []))
  }

  routes(): readonly number[] {
    return this.kernel.now() < this.anycastRoutes.untilMs ? this.anycastRoutes.addresses : []
  }

  suppressesReset(): boolean {
    return this.#isTracked
  }

  ingress(nic: Nic, frame: Uint8Array): void {
    if ((frame[0]! & 1) === 0 && !hasMacAt(frame, 0, nic.mac)) return
    if (!isIpv4(frame)) return this.#receiveArp(nic, frame)
    const packet = new Headers(frame)
    if (!this.interfaces.has(nic.ifindex)) return this.#toStack(nic, frame, packet)
    if (this.floating?.filter.ingress(frame, packet) === 'dropped') return
    this.delivery?.arrive(packet)
    if (this.programs?.ingress(nic, frame, packet) === true) return
    if (this.bypass?.passes(packet, this.kernel.now()) === true) return this.deliver(frame, packet)
    const { steering, fallback, resetSuppression: suppression } = this
    if (steering !== undefined && covers(steering, packet)) return steering.device?.thread?.steer(frame)
    if (packet.protocol === PROTOCOL_IPIP && fallback?.members.has(packet.source) === true) {
      const { source, destination } = new Headers(frame, L4_AT)
      const isFromClient = !fallback.members.has(source) && !fallback.vips.has(source)
      if (isFromClient && fallback.vips.has(destination)) return this.deliver(framed(frame.subarray(L4_AT)))
    }
    if (this.delivery?.aliases.has(packet.destination) === true && !this.delivery.admit(packet)) return
    this.#isTracked =
      suppression !== undefined && this.kernel.now() < suppression.untilMs && covers(suppression, packet)
    this.#toStack(nic, frame, packet)
    this.#isTracked = false
  }

  egress(nic: Nic, frame: Uint8Array): void {
    const isMarked = (frame[IP_AT + MARK.at]! & MARK.bit) !== 0
    frame[IP_AT + MARK.at]! &= ~MARK.bit
    if (!this.interfaces.has(nic.ifindex)) return nic.transmit(frame)
    const { steering, floating } = this
    const packet = new Headers(frame)
    if (!isMarked) {
      this.delivery?.depart(packet)
      if (this.programs?.egress(frame, packet) === true) return
    }
    const isFromAlias = packet.source >>> 28 === 0xf
    if (isFromAlias && steering !== undefined) steering.device?.thread?.steer(frame)
    else if (floating?.filter.egress(frame, packet, isMarked) === 'steered') floating.device?.thread?.steer(frame)
    else nic.transmit(frame)
  }

  /** Passes a frame that a datapath has accepted through its gate to the stack. */
  deliver(frame: Uint8Array, packet = new Headers(frame)): void {
    if (this.delivery?.admit(packet) !== false) this.#toStack(this.kernel.nics[0]!, frame, packet)
  }

  #toStack(nic: Nic, frame: Uint8Array, { protocol }: Headers): void {
    if (protocol === PROTOCOL_PROBE) this.device?.thread?.receiveProbeReply(frame)
    else this.kernel.receive(nic, frame)
  }

  #receiveArp(nic: Nic, frame: Uint8Array): void {
    const arp = parseArp(frame)
    if (arp === undefined) return
    if (this.interfaces.has(nic.ifindex) && this.programs?.responder.answer(nic, frame, this.kernel.now()) === true)
      return
    if (this.arpSuppression.has(arp.sender) && !this.kernel.nics.some(({ mac }) => hasMacAt(arp.senderMac, 0, mac)))
      this.arpSuppression.set(arp.sender, this.kernel.now())
    this.device?.thread?.receiveArp(nic, frame, arp)
    this.kernel.receive(nic, frame)
  }
}

function covers({ vips, nodeIps, nodePorts }: Traffic, packet: Headers): boolean {
  if (!nodeIps.has(packet.destination)) return vips.has(packet.destination)
  if (packet.protocol === PROTOCOL_IPIP) return true
  return nodePorts !== undefined && (packet.protocol === PROTOCOL_PROBE || packet.isToPort(nodePorts))
}
