/**
 * Migrates flows from the previous daemon's eBPF maps when their layout or size differs from this version's. The old
 * programs keep forwarding until the new ones replace them, one interface at a time. Three steps ensure that no flow is
 * lost:
 *
 *   before   All old flows are copied into the flow table, and from there into the new maps (kernel-flows.ts).
 *   during   The new programs punt unknown flows to the worker, which also checks the old maps.
 *   after    The old maps are scanned again, in batches, for flows that opened or closed in the meantime.
 *
 * The previous daemon's peer list is used until gossip rediscovers the peers, whether the maps are migrated or reused.
 */
import { PROTOCOL_TCP } from '../../../system/ip/protocols.ts'
import { close } from '../../../system/linux/libc.ts'
import { put32 } from '../../../system/ip/bytes.ts'
import { Entries, HashMap, Mapping } from '../loader/bpf-maps.ts'
import { type Layout, ticksOf } from './layout.ts'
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
  /** Present since layout 3. */
  known?: number
  openings: number
  shared: number
  layout: Layout
  /** `max_entries` of each map. */
  sizes: { flows: number; known?: number; openings: number }
  /** The tc filter positions where the old program may be attached, and its program ID. */
  places: readonly FilterPosition[]
  program: number
}

export function descriptorsOf({ flows, known, openings: halfOpenFlows, shared }: PredecessorMaps): number[] {
  return [flows, halfOpenFlows, shared, ...(known === undefined ? [] : [known])]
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
export function readActiveConfig({ view, bytes }: Pick<Mapping, 'view' | 'bytes'>, layout: Layout): InheritedConfig {
  const { shared, image, member, address, counts } = layout
  const base = shared.images + (view.getUint32(shared.current, true) & 1) * image.bytes
  const members = new Map<number, InheritedMember>()
  const mac = (at: number): Uint8Array => bytes.slice(at, at + MAC_BYTES)
  for (let index = 0; index < counts.members; index++) {
    const at = base + image.members + index * member.bytes
    const generation = view.getUint32(at + member.generation, true)
    if (generation === 0) continue
    members.set(index, {
      generation,
      address: view.getUint32(at + member.address),
      ifindex: view.getUint32(at + member.ifindex, true),
      size: view.getUint32(at + member.size, true),
      mac: mac(at + member.mac),
      ownMac: mac(at + member.ownMac),
      mode: view.getUint8(at + member.mode),
      flags: view.getUint8(at + member.flags),
      port: view.getUint16(at + member.port),
    })
  }
  const addresses: InheritedAddress[] = []
  for (let i = 0; i < counts.addresses; i++) {
    const at = base + image.addresses + i * address.bytes
    if (view.getUint32(at + address.address) === 0) continue
    addresses.push({
      address: view.getUint32(at + address.address),
      flags: view.getUint16(at + address.flags, true),
      successor: view.getUint16(at + address.successor, true),
      oursSince: view.getUint32(at + address.oursSince, true),
    })
  }
  const senders: Uint8Array[] = []
  for (let i = 0; i < counts.senders; i++) {
    const at = base + image.senders + i * 8
    // A nonzero byte after the MAC marks it as this node's own.
    if (bytes[at + MAC_BYTES] === 0 && mac(at).some((byte) => byte !== 0)) senders.push(mac(at))
  }
  return { members, addresses, senders }
}

export class Predecessor {
  readonly layout: Layout
  readonly shared: Mapping
  readonly #maps: PredecessorMaps
  readonly #halfOpenFlows: Mapping
  readonly #flows: HashMap
  readonly #known: KnownFlows | undefined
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
    const { layout } = maps
    this.layout = layout
    this.#maps = maps
    this.shared = new Mapping(maps.shared, layout.shared.bytes)
    this.#halfOpenFlows = new Mapping(maps.openings, layout.bucket.bytes * maps.sizes.openings)
    this.#flows = new HashMap(maps.flows)
    if (maps.known !== undefined) {
      const memory = new Mapping(maps.known, layout.places! * layout.flow.bytes * maps.sizes.known!)
      this.#known = new KnownFlows(memory, this.shared, layout)
    }
    this.#hash = new FlowHash(this.shared.view, layout.shared.factors)
    this.#buckets = this.shared.view.getUint32(layout.shared.buckets, true)
    this.#found = new Entries(Math.min(WALK_ENTRIES, maps.sizes.flows), layout.key.bytes, layout.flow.bytes)
    this.#one = new Entries(1, layout.key.bytes, layout.flow.bytes)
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
    if (this.#known !== undefined && this.#walked >= 0) {
      this.#walked = this.#known.walk(this.#walked, WALK_PLACES, nowMs, each)
      return true
    }
    const more = this.#flows.walk(this.#found, this.#isFirst)
    this.#isFirst = !more
    if (!more) this.#walked = 0
    for (let i = 0; i < this.#found.count; i++) each(this.#read(this.#found, i, nowMs))
    return more
  }

  /** Looks up an established or half-open flow in the previous daemon's maps. */
  find(client: number, vip: number, ports: number, protocol: number, nowMs: number): KernelHalfOpenFlow | undefined {
    const { key } = this.layout
    const { bytes, view } = this.#one.keys
    put32(bytes, key.client, client)
    put32(bytes, key.vip, vip)
    put32(bytes, key.clientPort, ports)
    view.setUint32(key.clientPort + 4, protocol, true)
    const known = this.#known?.find(client, vip, ports, protocol) ?? -1
    if (known >= 0) return this.#known!.read(known, nowMs)
    if (this.#flows.find(this.#one, 0)) return this.#read(this.#one, 0, nowMs)
    return this.#halfOpen(client, vip, ports, protocol, nowMs)
  }

  /** Closes the maps after the migration. They must not be read afterward. */
  close(): void {
    this.shared.close()
    this.#halfOpenFlows.close()
    this.#known?.close()
    for (const fd of descriptorsOf(this.#maps)) close(fd)
  }

  #halfOpen(
    client: number,
    vip: number,
    ports: number,
    protocol: number,
    nowMs: number,
  ): KernelHalfOpenFlow | undefined {
    const { opening: halfOpen, bucket } = this.layout
    const { view } = this.#halfOpenFlows
    const low = this.#hash.of(client, vip, ports, protocol)
    const { high } = this.#hash
    const base = (high & (this.#buckets - 1)) * bucket.bytes + bucket.openings
    for (let at = base; at < base + bucket.count * halfOpen.bytes; at += halfOpen.bytes) {
      const isIt =
        view.getUint32(at + halfOpen.hash, true) === low && view.getUint32(at + halfOpen.hash + 4, true) === high
      const age = (ticksOf(nowMs, nowMs) - view.getUint32(at + halfOpen.created, true)) | 0
      if (!isIt || age > ticksOf(HALF_OPEN_MS, HALF_OPEN_MS)) continue
      return {
        initialSequence: view.getUint32(at + halfOpen.initial, true),
        destination: view.getUint16(at + halfOpen.destination, true),
        generation: view.getUint32(at + halfOpen.generation, true),
      }
    }
    return undefined
  }

  #read({ keys, values }: Entries, index: number, nowMs: number): FoundFlow {
    const { key, flow } = this.layout
    const from = index * key.bytes
    const at = index * flow.bytes
    if ('what' in flow) return readKnown(flow, values.view, at, nowMs)
    return {
      client: keys.view.getUint32(from + key.client),
      vip: keys.view.getUint32(from + key.vip),
      ports: keys.view.getUint32(from + key.clientPort),
      protocol: PROTOCOL_TCP,
      state: values.view.getUint8(at + flow.state),
      hasStrayed: false,
      destination: values.view.getUint16(at + flow.destination, true),
      generation: values.view.getUint32(at + flow.generation, true),
      initialSequence: values.view.getUint32(at + flow.initial, true),
      next: values.view.getUint32(at + flow.next, true),
      acknowledged: values.view.getUint32(at + flow.acknowledged, true),
      seen: values.view.getUint32(at + flow.seen, true),
    }
  }
}
