/** Adds the eBPF programs' per-CPU counters to the datapath's counters. */
import { COUNTER, type CounterName, DROP, type DropReason } from '../../counters.ts'
import { KERNEL_COUNTERS, type KernelCounter, PER_CPU } from './layout.ts'
import type { KernelMemory } from './kernel-memory.ts'

/** Maps each eBPF counter to the datapath counters that it is added to. */
const COUNTED: Readonly<Record<KernelCounter, readonly (CounterName | DropReason)[]>> = {
  here: ['packetsLocal', 'packetsBypassed'],
  mac: ['packetsMac', 'packetsBypassed'],
  ipip: ['packetsIpip', 'packetsBypassed'],
  stripped: ['packetsDecapsulated'],
  flowsHere: ['flowsLocal'],
  flowsSent: ['flowsRedirected'],
  flowsReceived: ['flowsReceived'],
  leaseExpired: ['leaseExpired'],
  crowded: ['tablePressure'],
  toSuccessor: ['toNewAnnouncer'],
  passOptions: ['passedOptions'],
  passFragment: ['passedFragment'],
  passProtocol: ['passedProtocol'],
  passUnknown: ['passedUnknown'],
  passDestination: ['passedDestination'],
  passSize: ['passedSize'],
  passNews: ['passedNews'],
  passStale: ['passedStale'],
  passTunnel: ['passedTunnel'],
  passOdd: ['passedOdd'],
  passWatched: ['passedWatched'],
  passQuic: ['passedQuic'],
  changeFailed: ['change-failed', 'packetsBypassed'],
  innerOutside: ['inner-outside', 'packetsBypassed'],
  loop: ['loop', 'packetsBypassed'],
  innerReply: ['inner-reply', 'packetsBypassed'],
  returned: ['packetsNat', 'packetsBypassed'],
  tunnelBytes: ['tunnelBytes'],
  denied: ['denied', 'packetsBypassed'],
  banned: ['banned', 'packetsBypassed'],
  probe: ['probesReceived', 'packetsBypassed'],
  noBackend: ['no-backend', 'packetsBypassed'],
  notBackend: ['not-backend', 'packetsBypassed'],
}
const COUNTER_AT: Readonly<Record<CounterName | DropReason, number>> = { ...COUNTER, ...DROP }
const COUNTERS = KERNEL_COUNTERS.map((name) => COUNTED[name].map((counter) => COUNTER_AT[counter]))

export class KernelCounters {
  readonly #memory: KernelMemory
  readonly #counted: Float64Array

  /** Skips what inherited programs have counted so far. */
  constructor(memory: KernelMemory) {
    this.#memory = memory
    this.#counted = new Float64Array(memory.maps.processors * KERNEL_COUNTERS.length)
    this.#read((index, count) => (this.#counted[index] = count))
  }

  /** Adds the increase since the last call. */
  addTo(values: Float64Array): void {
    this.#read((index, count) => {
      const grown = count - this.#counted[index]!
      this.#counted[index] = count
      if (grown > 0) for (const counter of COUNTERS[index % COUNTERS.length]!) values[counter]! += grown
    })
  }

  #read(each: (index: number, count: number) => void): void {
    const { view } = this.#memory.perCpu
    for (let cpu = 0; cpu < this.#memory.maps.processors; cpu++) {
      for (let counter = 0; counter < KERNEL_COUNTERS.length; counter++) {
        const at = cpu * PER_CPU.bytes + PER_CPU.counters + counter * 8
        const count = view.getUint32(at, true) + view.getUint32(at + 4, true) * 0x1_0000_0000
        each(cpu * KERNEL_COUNTERS.length + counter, count)
      }
    }
  }
}
