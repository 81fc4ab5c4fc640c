/** The worker's memory mappings of the maps that it shares with the eBPF programs. */
import { randomBytes } from 'node:crypto'
import { EARLY_EXIT, KNOWN, PER_CPU, LAYOUT, PLACES, SHARED, ticksOf, BUCKET, CELL } from './layout.ts'
import { Mapping } from '../loader/bpf-maps.ts'
import { Predecessor, type PredecessorMaps } from './predecessor.ts'
import { affinitySeeds } from '../../packet/affinity-hash.ts'
import type { SipKey } from '../../../system/siphash.ts'
import { ROWS_BYTES } from '../../rules/handshake-counters.ts'

/** Map file descriptors for the worker thread, which shares the process's descriptor table. */
export interface KernelMaps {
  flows: number
  known: number
  openings: number
  lanes: number
  shared: number
  handshakes: number
  exits: number
  responder: number
  cells: number
  /** Size of the `cells` map. */
  cellCount: number
  /** Number of possible CPUs. Each has its own counters in the `lanes` map. */
  processors: number
  /** Bucket counts of the `openings` and `known` maps. Both are powers of two. */
  buckets: number
  knownBuckets: number
  /** How long after startup the previous daemon's peers are kept while gossip rediscovers them. */
  awaitsMembersMs: number
  /** Maps of the previous daemon's programs, if their layout or size differs from the new maps. */
  predecessor?: PredecessorMaps
}

const FACTORS = 3

export class KernelMemory {
  readonly maps: KernelMaps
  readonly shared: Mapping
  readonly perCpu: Mapping
  readonly halfOpenFlows: Mapping
  readonly known: Mapping
  readonly handshakes: Mapping
  readonly exits: Mapping
  readonly cells: Mapping
  /** True if these maps were inherited from the previous daemon and may already contain flows. */
  readonly isContinued: boolean
  /** The previous daemon's maps, until their flows have been migrated. */
  predecessor: Predecessor | undefined

  /** @throws HostError E_NO_BPF */
  constructor(maps: KernelMaps, key: SipKey, nowMs: number) {
    this.maps = maps
    this.shared = new Mapping(maps.shared, SHARED.bytes)
    this.perCpu = new Mapping(maps.lanes, PER_CPU.bytes * maps.processors)
    this.halfOpenFlows = new Mapping(maps.openings, BUCKET.bytes * maps.buckets)
    this.known = new Mapping(maps.known, PLACES * KNOWN.bytes * maps.knownBuckets)
    this.handshakes = new Mapping(maps.handshakes, ROWS_BYTES)
    this.exits = new Mapping(maps.exits, EARLY_EXIT.bytes)
    this.cells = new Mapping(maps.cells, CELL.bytes * maps.cellCount)
    const { view } = this.shared
    this.setKey(key)
    this.isContinued = view.getUint32(SHARED.layout, true) === LAYOUT
    this.predecessor = maps.predecessor && new Predecessor(maps.predecessor)
    if (this.isContinued) return
    for (let i = 0; i < FACTORS; i++) {
      view.setBigUint64(SHARED.factors + i * 8, randomBytes(8).readBigUInt64LE() | 1n, true)
    }
    view.setUint32(SHARED.buckets, maps.buckets, true)
    view.setUint32(SHARED.placesShift, 64 - Math.log2(maps.knownBuckets), true)
    view.setUint32(SHARED.crowded, ticksOf(-Infinity, nowMs), true)
    view.setUint32(SHARED.layout, LAYOUT, true)
  }

  /** Sets the key of the hashes that select a node. */
  setKey(key: SipKey): void {
    const { view } = this.shared
    for (const [i, word] of key.entries()) view.setInt32(SHARED.key + i * 4, word, true)
    for (const [i, seed] of affinitySeeds(key).entries()) view.setInt32(SHARED.affinitySeeds + i * 4, seed, true)
  }

  /** Unmaps the memory. Any later access crashes the process, so call this last. */
  close(): void {
    this.forgetPredecessor()
    const { shared, perCpu, halfOpenFlows, known, handshakes, exits, cells } = this
    for (const mapping of [shared, perCpu, halfOpenFlows, known, handshakes, exits, cells]) mapping.close()
  }

  forgetPredecessor(): void {
    this.predecessor?.close()
    this.predecessor = undefined
  }
}
