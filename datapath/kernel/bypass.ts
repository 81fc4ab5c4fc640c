/**
 * The shortcut for flows that end on this host: a classifier ahead of the steering filters (bypass.bpf.c) and its map of flows.
 * `BypassProgram` loads it, and it is put on interfaces as classifier.ts says; the engine's worker says by `BypassFlows` which
 * flows the kernel may hand to the local stack. The bypass only saves time: where the host does not allow it, every packet takes
 * the way through the engine, and nothing here throws.
 *
 * A daemon that dies leaves the classifier behind. It does no harm then, since all that it does is what happens anyway while
 * nothing is steered; but its map is nobody's any more, so whoever steers next takes the classifier off first (steering.ts).
 */
import { errno } from '../linux/libc.ts'
import { Classifier, type ClassifierLog } from './classifier.ts'
import { Entries, HashMap } from './bpf-maps.ts'
import { type KernelObject, loadObject } from './libbpf.ts'
import { refused } from './refusal.ts'
import { BYPASS_NAME } from '../linux/tc.ts'
import { put32 } from '../packet/bytes.ts'
import { FlowMirror, type MirrorShape } from './flow-mirror.ts'
import type { FlowTable } from '../rules/flow-table.ts'

/** Descriptors for the worker, which shares this process's table of them. */
export interface BypassMaps {
  flows: number
  counter: number
}

/** The control side: loads the program and its maps, for interfaces to be put on. */
export class BypassProgram extends Classifier {
  readonly #log: ClassifierLog
  readonly #isWanted: boolean
  #object: KernelObject<'dpr_bypass', 'flows' | '.bss'> | undefined

  /** @param isWanted false: there is no bypass, by configuration */
  constructor(isWanted: boolean, log: ClassifierLog) {
    super(BYPASS_NAME, log, isWanted ? 'not loaded' : 'datapath.bypass is false')
    this.#log = log
    this.#isWanted = isWanted
  }

  /**
   * Loads maps and program.
   * @param meter descriptor of the request meter's map
   * @returns what the worker needs; nothing if the host refuses, which is logged
   */
  open(meter?: number): { bypass?: BypassMaps } {
    if (!this.#isWanted) return {}
    try {
      const reused = meter === undefined ? {} : { meter }
      this.#object = loadObject({ path: 'bypass.bpf.o', programs: ['dpr_bypass'], maps: ['flows', '.bss'], reused })
      const { flows, '.bss': counter } = this.#object.maps
      if (!new HashMap(flows).takesBatches()) {
        throw refused({ what: 'cannot change several entries of a BPF map at once', errno: errno() })
      }
      this.use(this.#object.programs.dpr_bypass)
      return { bypass: { flows, counter } }
    } catch (error) {
      this.close()
      this.use(error instanceof Error ? error.message.split('\n', 1)[0]! : String(error))
      this.#log.warn(
        { event: 'bypass', error },
        'all packets pass through the engine, also those of flows that end here',
      )
      return {}
    }
  }

  /** Lets program and maps go. Take the program off the interfaces first. Idempotent. */
  close(): void {
    this.use('closed')
    this.#object?.close()
    this.#object = undefined
  }
}

/** Size of `struct connection`: both addresses, both ports. */
export const FLOW_KEY_BYTES = 12
/** Size of `struct bypassed`. */
export const FLOW_VALUE_BYTES = 12
const SEQUENCE_AT = 4

/** Shape of the map `flows`, whose values stay all zeros. */
const SHAPE: MirrorShape = {
  keyBytes: FLOW_KEY_BYTES,
  valueBytes: FLOW_VALUE_BYTES,
  writeKey({ keys }, index, flows, entry) {
    const at = index * FLOW_KEY_BYTES
    put32(keys.bytes, at, flows.client[entry]!)
    put32(keys.bytes, at + 4, flows.published[entry]!)
    put32(keys.bytes, at + 8, flows.ports[entry]!)
  },
}

/** The worker's side of the bypass: the kernel sees to a flow by itself after it has shown us one packet more of it. */
export class BypassFlows extends FlowMirror {
  /** Map with the count of packets: an array with one entry, 64 bits. */
  readonly #counter: HashMap
  readonly #count = new Entries(1, 4, 8)
  readonly #flows: HashMap
  /** Memory for one flow at a time. */
  readonly #one = new Entries(1, FLOW_KEY_BYTES, FLOW_VALUE_BYTES)
  #last = 0

  /** @param capacity of the flow table */
  constructor(maps: BypassMaps, capacity: number) {
    super(maps.flows, SHAPE, capacity)
    this.#counter = new HashMap(maps.counter)
    this.#flows = new HashMap(maps.flows)
  }

  sequenceOf(flows: FlowTable, entry: number): number {
    SHAPE.writeKey(this.#one, 0, flows, entry)
    return this.#flows.find(this.#one, 0) ? this.#one.values.view.getUint32(SEQUENCE_AT, true) : 0
  }

  /** Packets that went past us since the last call. */
  passed(): number {
    if (!this.#counter.find(this.#count, 0)) return 0
    const { view } = this.#count.values
    const now = view.getUint32(0, true) + view.getUint32(4, true) * 0x1_0000_0000
    const grown = now - this.#last
    this.#last = now
    return grown
  }
}
