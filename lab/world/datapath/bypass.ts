/** A model of the TUN datapath's bypass for local TCP flows (bypass.bpf.c). */
import { TCP_FIN, TCP_RST, TCP_SYN } from '../../../datapath/packet/ip-view.ts'
import type { FlowTable } from '../../../datapath/rules/flow-table.ts'
import type { LocalBypass } from '../../../datapath/rules/kernel-flow-table.ts'
import type { Headers } from './headers.ts'

const PUNT_EVERY_MS = 550_000

export class SimulatedBypass implements LocalBypass {
  readonly #entries = new Map<number, { sequence: number; puntMs: number; hasEnded: boolean }>()
  #flows: FlowTable | undefined
  #passed = 0

  has(entry: number): boolean {
    return this.#entries.has(entry)
  }

  admit(flows: FlowTable, entry: number): void {
    this.#flows = flows
    this.#entries.set(entry, { sequence: 0, puntMs: 0, hasEnded: false })
  }

  revoke(_flows: FlowTable, entry: number): void {
    this.#entries.delete(entry)
  }

  sequenceOf(_flows: FlowTable, entry: number): number {
    return this.#entries.get(entry)?.sequence ?? 0
  }

  /** Returns the number of packets that have bypassed the worker since the last call. */
  passed(): number {
    const passed = this.#passed
    this.#passed = 0
    return passed
  }

  /** Whether a packet goes directly to the network stack. */
  passes({ source, destination, ports, protocol, flags, sequence }: Headers, nowMs: number): boolean {
    const flows = this.#flows
    if (flows === undefined || (flags & TCP_SYN) !== 0) return false
    const hash = flows.hashOf(source, destination, ports, protocol)
    const flow = this.#entries.get(flows.find(hash, source, destination, ports, protocol))
    if (flow === undefined || flow.hasEnded) return false
    if ((flags & (TCP_FIN | TCP_RST)) !== 0) {
      flow.hasEnded = flow.puntMs > 0
      return false
    }
    flow.sequence = sequence
    const isPunted = flow.puntMs <= nowMs
    if (isPunted) flow.puntMs = nowMs + PUNT_EVERY_MS
    else this.#passed++
    return !isPunted
  }
}
