/** Writes the gates of service slots (`struct gate` in delivery-layout.h), which the eBPF programs enforce. */
import type { MapMemory } from '../kernel/loader/bpf-maps.ts'
import { secondsOf } from './clock.ts'
import { DELIVERY, GATE, GATE_FAILS_CLOSED, GATE_LOCAL_CLIENTS, GATE_REDUCED } from './layout.generated.ts'

const NEVER = 0xffff_ffff

export interface GateSettings {
  /** Whether new flows need an open gate. */
  failsClosed: boolean
  /** The end of the first lease (CLOCK_BOOTTIME), for a gate that needed none so far. A closed gate stays closed. */
  openUntilMs?: number | undefined
  /** Whether a slot that had no gate gets that lease too. */
  opensNewGate?: boolean
  /** The server's port at the node IP. */
  targetPort: number | undefined
}

export class Gate {
  readonly #view: DataView
  readonly #at: number

  constructor({ view }: MapMemory, slot: number) {
    this.#view = view
    this.#at = DELIVERY.gates + slot * GATE.bytes
  }

  /** Applies a service's settings, or removes the gate. The verdict of a slot that stays fail-closed is kept. */
  configure(settings: GateSettings | undefined): void {
    const view = this.#view
    const { failsClosed = false, openUntilMs, opensNewGate = false, targetPort = 0 } = settings ?? {}
    const before = view.getUint16(this.#at + GATE.flags, true)
    const wasOpen = before === 0 ? opensNewGate : (before & GATE_FAILS_CLOSED) === 0
    if (wasOpen && openUntilMs !== undefined) for (const isIpv6 of [false, true]) this.open(isIpv6, openUntilMs)
    const isReduced =
      (before !== 0 && settings === undefined) || (view.getUint16(this.#at + GATE.target) !== 0 && targetPort === 0)
    const flags =
      (failsClosed ? GATE_FAILS_CLOSED : 0) |
      (settings ? GATE_LOCAL_CLIENTS : 0) |
      (isReduced ? GATE_REDUCED : before & GATE_REDUCED)
    if (settings !== undefined) view.setUint16(DELIVERY.hasGates, 1, true)
    if (targetPort !== 0) {
      const bit = ((targetPort & 0xff) << 8) | (targetPort >>> 8)
      const at = DELIVERY.targets + (bit >>> 3)
      view.setUint8(at, view.getUint8(at) | (1 << (bit & 7)))
    }
    view.setUint16(this.#at + GATE.flags, flags, true)
    view.setUint16(this.#at + GATE.target, targetPort)
    if (!failsClosed) for (const isIpv6 of [false, true]) this.shut(isIpv6)
  }

  get targetPort(): number | undefined {
    return this.#view.getUint16(this.#at + GATE.target) || undefined
  }

  /** Prepares the slot for another service. */
  clear(): void {
    new Uint8Array(this.#view.buffer, this.#view.byteOffset + this.#at, GATE.bytes).fill(0)
  }

  /** Lets new flows pass until a time (CLOCK_BOOTTIME), rounded up to the programs' time unit. */
  open(isIpv6: boolean, untilMs: number): void {
    this.#view.setUint32(this.#until(isIpv6), Math.min(secondsOf(untilMs) + 1, NEVER), true)
  }

  shut(isIpv6: boolean): void {
    this.#view.setUint32(this.#until(isIpv6), 0, true)
  }

  isOpen(isIpv6: boolean, nowMs: number): boolean {
    return secondsOf(nowMs) < this.#view.getUint32(this.#until(isIpv6), true)
  }

  #until(isIpv6: boolean): number {
    return this.#at + GATE.until + 4 * Number(isIpv6)
  }
}

/** Returns the ports that are or were target ports. Open connections may still use them. */
export function targetPortsOf({ view, bytes }: MapMemory): number[] {
  if (view.byteLength < DELIVERY.bytes || view.getUint16(DELIVERY.hasGates, true) === 0) return []
  const ports: number[] = []
  for (let byte = 0; byte < 65_536 / 8; byte++) {
    for (let bits = bytes[DELIVERY.targets + byte]!; bits !== 0; bits &= bits - 1) {
      const bit = 8 * byte + 31 - Math.clz32(bits & -bits)
      ports.push(((bit & 0xff) << 8) | (bit >>> 8))
    }
  }
  return ports
}
