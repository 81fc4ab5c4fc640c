/**
 * Takes snapshots the way the eBPF datapath does, from the message to the worker to the bytes in the maps, but in one
 * thread and in ordinary memory. It counts those bytes.
 */
import { serialize } from 'node:v8'
import { readDatapathState, sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import type { Datapath, DatapathActivity, DatapathState } from '../../../datapath/datapath.ts'
import { ConfigWriter } from '../../../datapath/kernel/state/config-writer.ts'
import { CELL, SHARED } from '../../../datapath/kernel/state/layout.ts'
import { Routing } from '../../../datapath/rules/routing.ts'
import type { Snapshot } from '../../../datapath/snapshot.ts'
import { SnapshotDecoder, SnapshotEncoder } from '../../../datapath/tun/snapshot-delta.ts'

/** The size of the `cells` map on a host with 512 MiB of memory. */
const CELLS_BYTES = 4 * 2 ** 20

export class MemoryDatapath implements Datapath {
  /** Bytes in messages to the worker, and bytes stored in the maps. */
  writtenBytes = 0
  puntedServices = 0
  readonly routing = new Routing()
  readonly shared = this.#memory(SHARED.bytes)
  readonly cells = this.#memory(CELLS_BYTES)
  readonly #writer = new ConfigWriter(this.shared, this.cells, CELLS_BYTES / CELL.bytes)
  readonly #counters = sharedCounters(sharedCountersBuffer())
  readonly #encoder = new SnapshotEncoder()
  readonly #decoder = new SnapshotDecoder()

  publish(given: Snapshot): void {
    const delta = structuredClone(this.#encoder.encode(given))
    this.writtenBytes += serialize(delta).length
    const snapshot = this.#decoder.decode(delta)
    const { routing } = this
    routing.load(snapshot, 0)
    const host = { ownAddresses: [], macOfInterface: new Map(), links: [], offloadsTunnels: false }
    const source = () => ({ snapshot, routing, ...host, tunnelMtu: routing.tunnelMtu, nextHop: () => undefined })
    const writer = this.#writer
    this.puntedServices = writer.needsCluster(routing) ? writer.publish(source(), 0) : writer.publishServices(routing)
  }

  state(): DatapathState {
    return readDatapathState(this.#counters)
  }

  activity(): DatapathActivity {
    return { activeFlows: 0, flowsStarted: 0, pathsVersion: undefined }
  }

  traceFlow(): Promise<never> {
    return Promise.reject(new Error('this datapath has no flows'))
  }

  renewLease(): void {}
  setLinks(): void {}
  onHandshakes(): void {}

  #memory(size: number) {
    const buffer = new ArrayBuffer(size)
    const [bytes, view] = [new Uint8Array(buffer), new DataView(buffer)]
    const counted = (target: object, method: string, sizeOfCall: (...args: never[]) => number): void => {
      const original = Reflect.get(target, method) as (...args: never[]) => unknown
      Reflect.set(target, method, (...args: never[]) => {
        this.writtenBytes += sizeOfCall(...args)
        return original.apply(target, args)
      })
    }
    counted(bytes, 'set', (source: Uint8Array) => source.length)
    for (const method of ['fill', 'copyWithin'])
      counted(bytes, method, (_: number, from: number, to: number) => to - from)
    for (const bits of [8, 16, 32]) counted(view, `setUint${bits}`, () => bits / 8)
    return { bytes, view, words: new Int32Array(buffer) }
  }
}
