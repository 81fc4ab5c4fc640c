/**
 * The TUN datapath's fast path for local flows: a tc classifier (bypass.bpf.c) that runs before the steering filters,
 * and its flow map. `BypassProgram` loads the classifier, and classifier.ts attaches it. The worker uses `BypassFlows`
 * to list the flows that may go directly to the local stack. The bypass is only an optimization: if it cannot be
 * loaded, all packets pass through user space and no error is thrown.
 *
 * A crashed daemon leaves the classifier attached. That is harmless, because without steering all packets go to the
 * local stack anyway. Its map is stale, however, so the next daemon detaches the classifier before it steers traffic
 * (steering.ts).
 */
import { BYPASSED, CONNECTION } from './filters-layout.generated.ts'
import { errno } from '../../system/linux/libc.ts'
import { Classifier, type ClassifierLog } from './loader/classifier.ts'
import { Entries, HashMap } from './loader/bpf-maps.ts'
import { type KernelObject, loadObject } from './loader/libbpf.ts'
import { bpfError } from './loader/bpf-errors.ts'
import { BYPASS_NAME } from '../linux/tc.ts'
import { put32 } from '../../system/ip/bytes.ts'
import { FlowMirror, type MirrorShape } from './state/flow-mirror.ts'
import type { FlowTable } from '../rules/flow-table.ts'

/** Map file descriptors for the worker thread, which shares the process's descriptor table. */
export interface BypassMaps {
  flows: number
  counter: number
}

/** The control plane's side of the bypass: loads the program and its maps. */
export class BypassProgram extends Classifier {
  readonly #log: ClassifierLog
  readonly #isWanted: boolean
  #object: KernelObject<'dpr_bypass', 'flows' | '.bss'> | undefined

  /** @param isWanted false if the configuration disables the bypass */
  constructor(isWanted: boolean, log: ClassifierLog) {
    super(BYPASS_NAME, log, isWanted ? 'not loaded' : 'datapath.bypass is false')
    this.#log = log
    this.#isWanted = isWanted
  }

  /**
   * Loads the program and its maps.
   * @param reused file descriptors of the maps with which the program finds a packet's service and meters it
   * @returns the maps for the worker, or an empty object if loading fails (the error is logged)
   */
  open(reused: Readonly<Partial<Record<'meter' | 'delivery' | 'cells' | 'asymmetric', number>>> = {}): {
    bypass?: BypassMaps
  } {
    if (!this.#isWanted) return {}
    try {
      this.#object = loadObject({ path: 'bypass.bpf.o', programs: ['dpr_bypass'], maps: ['flows', '.bss'], reused })
      const { flows, '.bss': counter } = this.#object.maps
      if (!new HashMap(flows).takesBatches()) {
        throw bpfError({ what: 'batched eBPF map updates are unavailable', errno: errno() })
      }
      this.use(this.#object.programs.dpr_bypass)
      return { bypass: { flows, counter } }
    } catch (error) {
      this.close()
      this.use(error instanceof Error ? error.message.split('\n', 1)[0]! : String(error))
      this.#log.warn(
        { event: 'bypass', error },
        'eBPF bypass unavailable; all packets pass through user space, including those of local flows',
      )
      return {}
    }
  }

  /** Closes the program and its maps. Detach the program from all interfaces first. Idempotent. */
  close(): void {
    this.use('closed')
    this.#object?.close()
    this.#object = undefined
  }
}

/** Layout of the `flows` map. New entries have all-zero values. */
const SHAPE: MirrorShape = {
  keyBytes: CONNECTION.bytes,
  valueBytes: BYPASSED.bytes,
  writeKey({ keys }, index, flows, entry) {
    const at = index * CONNECTION.bytes
    put32(keys.bytes, at + CONNECTION.source, flows.client[entry]!)
    put32(keys.bytes, at + CONNECTION.destination, flows.vip[entry]!)
    put32(keys.bytes, at + CONNECTION.sourcePort, flows.ports[entry]!)
  },
}

/**
 * The worker's side of the bypass. After the worker adds a flow, the eBPF program punts one more packet of that flow.
 * Later packets bypass user space.
 */
export class BypassFlows extends FlowMirror {
  /** Counter of bypassed packets: an array map with a single 64-bit entry. */
  readonly #counter: HashMap
  readonly #count = new Entries(1, 4, 8)
  readonly #flows: HashMap
  /** Buffer for single-flow lookups. */
  readonly #one = new Entries(1, CONNECTION.bytes, BYPASSED.bytes)
  #last = 0

  /** @param capacity flow table capacity */
  constructor(maps: BypassMaps, capacity: number) {
    super(maps.flows, SHAPE, capacity)
    this.#counter = new HashMap(maps.counter)
    this.#flows = new HashMap(maps.flows)
  }

  sequenceOf(flows: FlowTable, entry: number): number {
    SHAPE.writeKey(this.#one, 0, flows, entry)
    return this.#flows.find(this.#one, 0) ? this.#one.values.view.getUint32(BYPASSED.sequence, true) : 0
  }

  /** Returns the number of packets that bypassed user space since the last call. */
  passed(): number {
    if (!this.#counter.find(this.#count, 0)) return 0
    const { view } = this.#count.values
    const now = view.getUint32(0, true) + view.getUint32(4, true) * 0x1_0000_0000
    const grown = now - this.#last
    this.#last = now
    return grown
  }
}
