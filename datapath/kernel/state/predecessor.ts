/**
 * Migrates flows from the previous daemon's eBPF maps when the new maps have another size. The old programs keep
 * forwarding until the new ones replace them, one interface at a time. Three steps ensure that no flow is lost:
 *
 *   before   All old flows are copied into the flow table, and from there into the new maps (kernel-flows.ts).
 *   during   The new programs punt unknown flows to the worker, which also checks the old maps.
 *   after    The old maps are scanned again, in batches, for flows that opened or closed in the meantime.
 *
 * The previous daemon's peer list is used until gossip rediscovers the peers, whether the maps are migrated or reused.
 */
import { close } from '../../../system/linux/libc.ts'
import { put32 } from '../../../system/ip/bytes.ts'
import { Entries, HashMap, Mapping } from '../loader/bpf-maps.ts'
import {
  ADDRESS,
  ADDRESSES,
  BUCKET,
  BUCKET_HALF_OPEN_FLOWS,
  CONFIG,
  HALF_OPEN,
  KEY,
  KNOWN,
  MEMBER,
  MEMBERS,
  PLACES,
  SENDERS,
  SHARED,
  ticksOf,
} from './layout.ts'
import { type FoundFlow, KnownFlows, readKnown } from './known.ts'
import { FlowHash } from './half-open.ts'
import { type FilterPosition, filterProgram } from '../loader/tc-filter.ts'
import type { KernelHalfOpenFlow } from '../../rules/kernel-flow-table.ts'

/** Overflow map entries read per batch. A batch takes about 2 ms. */
const WALK_ENTRIES = 4_096
/** Slots of the `known` map read per batch. Usually at most half of them are in use. */
const WALK_PLACES = 2 * WALK_ENTRIES
const CHECK_EVERY_MS = 100
/** Half-open flow timeout. */
const HALF_OPEN_MS = 60_000

/** File descriptors of the previous daemon's maps. The receiver must close them. */
export interface PredecessorMaps {
  flows: number
  known: number
  openings: number
  shared: number
  /** `max_entries` of each map. */
  sizes: { flows: number; known: number; openings: number }
  /** The tc filter positions where the old program may be attached, and its program ID. */
  places: readonly FilterPosition[]
  program: number
}

export function descriptorsOf({ flows, known, openings: halfOpenFlows, shared }: PredecessorMaps): number[] {
  return [flows, halfOpenFlows, shared, known]
}

/** A node from the previous daemon's snapshot. Field values are as in layout.h. */
export interface InheritedMember {
  generation: number
  address: number
  ifindex: number
  size: number
  mac: Uint8Array
  ownMac: Uint8Array
  mode: number
  flags: number
  /** UDP encapsulation port, or 0. */
  port: number
}
export interface InheritedAddress {
  address: number
  flags: number
  successor: number
  oursSince: number
}
export interface InheritedConfig {
  /** Nodes by index. */
  members: ReadonlyMap<number, InheritedMember>
  addresses: readonly InheritedAddress[]
  /** Peer MACs. */
  senders: readonly Uint8Array[]
}

const MAC_BYTES = 6

/** Reads the active snapshot from the shared map. */
export function readActiveConfig({ view, bytes }: Pick<Mapping, 'view' | 'bytes'>): InheritedConfig {
  const base = SHARED.images + (view.getUint32(SHARED.current, true) & 1) * CONFIG.bytes
  const members = new Map<number, InheritedMember>()
  const mac = (at: number): Uint8Array => bytes.slice(at, at + MAC_BYTES)
  for (let index = 0; index < MEMBERS; index++) {
    const at = base + CONFIG.members + index * MEMBER.bytes
    const generation = view.getUint32(at + MEMBER.generation, true)
    if (generation === 0) continue
    members.set(index, {
      generation,
      address: view.getUint32(at + MEMBER.address),
      ifindex: view.getUint32(at + MEMBER.ifindex, true),
      size: view.getUint32(at + MEMBER.size, true),
      mac: mac(at + MEMBER.mac),
      ownMac: mac(at + MEMBER.ownMac),
      mode: view.getUint8(at + MEMBER.mode),
      flags: view.getUint8(at + MEMBER.flags),
      port: view.getUint16(at + MEMBER.port),
    })
  }
  const addresses: InheritedAddress[] = []
  for (let i = 0; i < ADDRESSES; i++) {
    const at = base + CONFIG.addresses + i * ADDRESS.bytes
    if (view.getUint32(at + ADDRESS.address) === 0) continue
    addresses.push({
      address: view.getUint32(at + ADDRESS.address),
      flags: view.getUint16(at + ADDRESS.flags, true),
      successor: view.getUint16(at + ADDRESS.successor, true),
      oursSince: view.getUint32(at + ADDRESS.oursSince, true),
    })
  }
  const senders: Uint8Array[] = []
  for (let i = 0; i < SENDERS; i++) {
    const at = base + CONFIG.senders + i * 8
    // A nonzero byte after the MAC marks it as this node's own.
    if (bytes[at + MAC_BYTES] === 0 && mac(at).some((byte) => byte !== 0)) senders.push(mac(at))
  }
  return { members, addresses, senders }
}

export class Predecessor {
  readonly shared: Mapping
  readonly #maps: PredecessorMaps
  readonly #halfOpenFlows: Mapping
  readonly #flows: HashMap
  readonly #known: KnownFlows
  readonly #hash: FlowHash
  readonly #buckets: number
  readonly #found: Entries
  readonly #one: Entries
  /** Scan cursor in the `known` map. Negative once that scan is done and the `flows` map is being scanned. */
  #walked = 0
  #isFirst = true
  #checkedMs = -Infinity
  #isGone = false

  /** @throws HostError E_NO_BPF */
  constructor(maps: PredecessorMaps) {
    this.#maps = maps
    this.shared = new Mapping(maps.shared, SHARED.bytes)
    this.#halfOpenFlows = new Mapping(maps.openings, BUCKET.bytes * maps.sizes.openings)
    this.#flows = new HashMap(maps.flows)
    this.#known = new KnownFlows(new Mapping(maps.known, PLACES * KNOWN.bytes * maps.sizes.known), this.shared)
    this.#hash = new FlowHash(this.shared.view, SHARED.factors)
    this.#buckets = this.shared.view.getUint32(SHARED.buckets, true)
    this.#found = new Entries(Math.min(WALK_ENTRIES, maps.sizes.flows), KEY.bytes, KNOWN.bytes)
    this.#one = new Entries(1, KEY.bytes, KNOWN.bytes)
  }

  /** True once the old program is detached from all interfaces. Checks at most every `CHECK_EVERY_MS`. */
  isReplaced(nowMs: number): boolean {
    if (nowMs - this.#checkedMs < CHECK_EVERY_MS) return false
    this.#checkedMs = nowMs
    const wasGone = this.#isGone
    this.#isGone = this.#maps.places.every((place) => filterProgram(place) !== this.#maps.program)
    // Require two consecutive checks without the old tc program, because the old XDP programs are replaced slightly
    // later.
    return wasGone && this.#isGone
  }

  /**
   * Reads the next batch of the previous daemon's flows.
   * @returns true if more flows may follow. After false, the next call starts over.
   */
  walk(nowMs: number, each: (flow: FoundFlow) => void): boolean {
    if (this.#walked >= 0) {
      this.#walked = this.#known.walk(this.#walked, WALK_PLACES, nowMs, each)
      return true
    }
    const more = this.#flows.walk(this.#found, this.#isFirst)
    this.#isFirst = !more
    if (!more) this.#walked = 0
    for (let i = 0; i < this.#found.count; i++) each(readKnown(this.#found.values.view, i * KNOWN.bytes, nowMs))
    return more
  }

  /** Looks up an established or half-open flow in the previous daemon's maps. */
  find(client: number, vip: number, ports: number, protocol: number, nowMs: number): KernelHalfOpenFlow | undefined {
    const { bytes, view } = this.#one.keys
    put32(bytes, KEY.client, client)
    put32(bytes, KEY.vip, vip)
    put32(bytes, KEY.clientPort, ports)
    view.setUint32(KEY.clientPort + 4, protocol, true)
    const known = this.#known.find(client, vip, ports, protocol)
    if (known >= 0) return this.#known.read(known, nowMs)
    if (this.#flows.find(this.#one, 0)) return readKnown(this.#one.values.view, 0, nowMs)
    return this.#halfOpen(client, vip, ports, protocol, nowMs)
  }

  /** Closes the maps after the migration. They must not be read afterward. */
  close(): void {
    this.shared.close()
    this.#halfOpenFlows.close()
    this.#known.close()
    for (const fd of descriptorsOf(this.#maps)) close(fd)
  }

  #halfOpen(
    client: number,
    vip: number,
    ports: number,
    protocol: number,
    nowMs: number,
  ): KernelHalfOpenFlow | undefined {
    const { view } = this.#halfOpenFlows
    const low = this.#hash.of(client, vip, ports, protocol)
    const { high } = this.#hash
    const base = (high & (this.#buckets - 1)) * BUCKET.bytes + BUCKET.openings
    for (let at = base; at < base + BUCKET_HALF_OPEN_FLOWS * HALF_OPEN.bytes; at += HALF_OPEN.bytes) {
      const isIt =
        view.getUint32(at + HALF_OPEN.hash, true) === low && view.getUint32(at + HALF_OPEN.hash + 4, true) === high
      const age = (ticksOf(nowMs, nowMs) - view.getUint32(at + HALF_OPEN.created, true)) | 0
      if (!isIt || age > ticksOf(HALF_OPEN_MS, HALF_OPEN_MS)) continue
      return {
        initialSequence: view.getUint32(at + HALF_OPEN.initial, true),
        destination: view.getUint16(at + HALF_OPEN.destination, true),
        generation: view.getUint32(at + HALF_OPEN.generation, true),
      }
    }
    return undefined
  }
}
