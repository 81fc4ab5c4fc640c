/**
 * Shared-memory channel between the worker and the eBPF programs. The worker writes snapshots and the lease, and reads
 * flow events and counters, all without system calls.
 *
 *   worker ── snapshot, lease, count correction ──▶ shared memory ──▶ programs ── events, counters ──▶ worker
 *
 * Pending events are applied before each packet, so a punted packet is always processed after the events that preceded
 * it.
 */
import type { ForwardingCore } from '../../rules/core.ts'
import { COUNTER } from '../../counters.ts'
import type { DatapathLink } from '../../datapath.ts'
import { MODE_IPIP } from '../../rules/routing.ts'
import type { Snapshot } from '../../snapshot.ts'
import { ConfigWriter, uplinkOf } from './config-writer.ts'
import { EarlyExit } from './early-exit.ts'
import type { LastFilters } from './last-filters.ts'
import { CLOCK_LAG } from './half-open.ts'
import { KernelCounters } from './kernel-counters.ts'
import { KernelEvents } from './kernel-events.ts'
import type { KernelMemory } from './kernel-memory.ts'
import type { KernelFlows } from './kernel-flows.ts'
import { ADDRESS_VIP, SHARED, SPAN, SPANS, TABLES, SPAN_SHIFT, QUIC_SHIFT, ticksOf } from './layout.ts'
import type { Mapping } from '../loader/bpf-maps.ts'
import { type InheritedConfig, readActiveConfig } from './predecessor.ts'
import { NextHops, type NextHop } from '../../../system/linux/routes.ts'
import { offloadsTunnels } from '../../../system/linux/ethtool.ts'
import type { SipKey } from '../../../system/siphash.ts'
import type { HostLoad } from '../../rules/active-flows.ts'
import * as libc from '../../../system/linux/libc.ts'

/** Next hop refresh interval. Routes and neighbor entries change without notification. */
const HOPS_EVERY_MS = 1_000
/**
 * Maximum age of the serialized snapshot before it is rewritten. The limit is one minute, so that departed peers are
 * removed after their one-minute grace period. The snapshot's timestamps alone would stay valid for 13 days.
 */
const CONFIG_AGE_MS_MAX = 60_000
/** Tolerated error in the offset between CLOCK_BOOTTIME and CLOCK_MONOTONIC, in ticks. */
const CLOCK_SLACK = 8
/**
 * Interval for telling the eBPF programs which service ports have QUIC connections. The programs remember a port for 90
 * s. The interval is much shorter because they must learn of a port quickly after a VIP and its connections have moved
 * to this node.
 */
const QUIC_EVERY_MS = 1_000
/**
 * Maximum delay between reading CLOCK_MONOTONIC and CLOCK_BOOTTIME. After a longer delay, the readings are not
 * compared.
 */
const CLOCKS_MS_MAX = 2
const CLOCK_TRIES = 16

export interface KernelChannelOptions {
  memory: KernelMemory
  core: ForwardingCore
  flows: KernelFlows
  load: HostLoad
  values: Float64Array
  nodeAddress: number
  ownAddresses: ReadonlySet<number>
  macOfInterface: ReadonlyMap<number, Uint8Array>
  links: readonly DatapathLink[]
  tunnelMtu: Int32Array
  /** Returns CLOCK_BOOTTIME in ms. */
  now: () => number
  /** Returns CLOCK_MONOTONIC in ms. Tests can override it. */
  monotonic?: () => number
  lastFilters?: Pick<LastFilters, 'tick'> | undefined
  /** Next hop resolver. Defaults to the kernel's routing table, and tests can override it. */
  hops?: Pick<NextHops, 'follow' | 'to'>
  /** Reads an interface's tunnel offload setting. Tests can override it. */
  offloadsTunnels?: typeof offloadsTunnels
}

export class KernelChannel {
  readonly #options: KernelChannelOptions
  readonly #shared: Mapping
  readonly #earlyExit: EarlyExit
  readonly #configWriter: ConfigWriter
  readonly #hops: Pick<NextHops, 'follow' | 'to'>
  readonly #counters: KernelCounters
  readonly #events: KernelEvents
  #links: readonly DatapathLink[]
  #snapshot: Snapshot | undefined
  /** Until this time, the previous daemon's peers stay in the serialized snapshot. */
  #keepMembersUntilMs = -Infinity
  #kept: InheritedConfig | undefined
  #publishedMs = -Infinity
  #hopsMs = -Infinity
  /** Next hops and MTUs of all tunnels as last written, for change detection. */
  #tunnelPaths = ''
  /** `ConfigSource.offloadsTunnels` as last written. */
  #isOffloading = false
  /** Local half-open TCP flows from the last second. `#asked` is the same count for new UDP flows. */
  #halfOpen = 0
  #asked = 0
  #quicMs = -Infinity
  #crowded: number

  constructor(options: KernelChannelOptions) {
    const { memory, core } = options
    this.#options = options
    this.#links = options.links
    this.#shared = memory.shared
    this.#events = new KernelEvents(memory.shared, core, options.flows)
    this.#earlyExit = new EarlyExit(memory.exits)
    this.#configWriter = new ConfigWriter(memory.shared, memory.cells, memory.maps.cellCount)
    this.#hops = options.hops ?? new NextHops(options.nodeAddress)
    const { view } = memory.shared
    // The worker and the eBPF programs share the ring cursors, because both place new flows.
    core.routing.shareCursors(new Uint32Array(view.buffer, SHARED.cursors, 2 * TABLES))
    this.#crowded = view.getUint32(SHARED.crowded, true)
    for (let isSet = false; !isSet;) isSet = this.setClock()
    this.#counters = new KernelCounters(memory)
  }

  setLinks(links: readonly DatapathLink[], nowMs: number): void {
    this.#links = links
    this.#write(nowMs)
  }

  setPlacementKey(key: SipKey): void {
    this.#options.memory.setKey(key)
  }

  /** Publishes a snapshot to the eBPF programs. The core must already have loaded it. */
  publish(snapshot: Snapshot, nowMs: number): void {
    const { memory, flows, core } = this.#options
    const isFirst = this.#snapshot === undefined
    this.#snapshot = snapshot
    const { predecessor } = memory
    if (isFirst && (memory.isContinued || predecessor !== undefined)) {
      this.#kept = readActiveConfig(predecessor?.shared ?? memory.shared)
      this.#keepMembersUntilMs = nowMs + memory.maps.awaitsMembersMs
      this.drain(nowMs)
      if (memory.isContinued) flows.recover(core, nowMs)
      flows.inherit(core, nowMs)
    }
    this.#earlyExit.addPorts(core.routing.services)
    if (isFirst) this.#renew(nowMs)
    if (this.#configWriter.needsCluster(core.routing)) this.#write(nowMs)
    else this.#options.values[COUNTER.puntedServices] = this.#configWriter.publishServices(core.routing)
  }

  /**
   * Applies pending eBPF events to the flow table. Call this method after reading a packet and before computing its
   * verdict. Never call it while a verdict is being computed, because it overwrites the core's `packet`. With no events
   * it costs one comparison. Events stay queued until the first snapshot is loaded, because a flow can be counted only
   * if its backend node is known.
   */
  drain(nowMs: number): void {
    if (this.#snapshot !== undefined) this.#events.drain(nowMs)
  }

  /**
   * Periodic sync of the lease, counters and other state that changes without a snapshot. Call at least every 50 ms.
   */
  tick(nowMs: number): void {
    const { values, load, core, flows } = this.#options
    const { view, words } = this.#shared
    // On a CPU-starved host, comparing the clocks may take several attempts.
    for (let tries = 0; tries < CLOCK_TRIES && !this.setClock(); tries++);
    // Until the first snapshot, inherited programs keep the previous daemon's lease, which client affinity outlasts.
    if (this.#snapshot !== undefined) this.#renew(nowMs)
    const halfOpen = this.#recent(SPAN.here, nowMs)
    load.addYoung(halfOpen - this.#halfOpen)
    this.#halfOpen = halfOpen
    const asked = this.#recent(SPAN.asked, nowMs)
    load.addActive(asked - this.#asked)
    this.#asked = asked
    // Exclude new UDP flows, which the eBPF programs count themselves.
    Atomics.store(words, SHARED.correction / 4, load.active - asked - Atomics.load(words, SHARED.active / 4))
    if (nowMs - this.#quicMs >= QUIC_EVERY_MS) this.#noteQuic(nowMs)
    flows.tidy(core.flows)
    flows.followPredecessor(core, nowMs)
    // `tidy` may have cleared the presence bits of flows that were just opened. Applying their events sets the bits
    // again.
    this.drain(nowMs)
    this.#counters.addTo(values)
    const crowded = view.getUint32(SHARED.crowded, true)
    if (crowded !== this.#crowded) core.flows.crowdedMs = nowMs
    // While the flow table is full, new flows must be placed by Maglev hash so that they need no entry.
    if (core.flows.isFull(nowMs)) {
      view.setUint32(SHARED.crowded, ticksOf(nowMs, nowMs), true)
      core.noteFull(nowMs)
    }
    this.#crowded = view.getUint32(SHARED.crowded, true)
    if (this.#snapshot === undefined) return
    this.#options.lastFilters?.tick(this.#links, nowMs)
    this.#earlyExit.renew(nowMs)
    const isOld =
      nowMs - this.#publishedMs > CONFIG_AGE_MS_MAX ||
      (nowMs >= this.#keepMembersUntilMs && this.#publishedMs < this.#keepMembersUntilMs)
    if (isOld || (nowMs - this.#hopsMs > HOPS_EVERY_MS && this.#haveTunnelPathsChanged(nowMs))) this.#write(nowMs)
  }

  #renew(nowMs: number): void {
    const { view } = this.#shared
    view.setUint32(SHARED.lease, ticksOf(this.#options.values[COUNTER.leaseUntilMs]!, nowMs), true)
    view.setUint32(SHARED.heartbeat, ticksOf(nowMs, nowMs), true)
  }

  /**
   * Publishes the host's total suspend time (CLOCK_BOOTTIME − CLOCK_MONOTONIC) if it has changed significantly.
   * @returns false if the two clock readings were too far apart to compare
   */
  setClock(): boolean {
    const { view } = this.#shared
    const { monotonic = libc.monotonicMs } = this.#options
    const monotonicMs = monotonic()
    const nowMs = this.#options.now()
    // A delay between the two readings would look like suspend time, so retry.
    if (monotonic() - monotonicMs > CLOCKS_MS_MAX) return false
    const slept = (ticksOf(nowMs, nowMs) - ticksOf(monotonicMs, monotonicMs)) | 0
    if (Math.abs(slept - view.getInt32(SHARED.slept, true)) > CLOCK_SLACK) view.setInt32(SHARED.slept, slept, true)
    return true
  }

  /**
   * Refreshes the timestamp of each service port that has known QUIC connections. On those ports, the eBPF programs
   * punt packets that may carry a known connection ID.
   */
  #noteQuic(nowMs: number): void {
    const { ids } = this.#options.core.flows
    const now = (ticksOf(nowMs, nowMs) >>> QUIC_SHIFT) | 1
    for (const port of ids.servicePorts()) this.#shared.view.setUint8(SHARED.quic + port, now & 0xff)
    this.#quicMs = nowMs
  }

  /** Sums a counter over the time buckets (`struct span`) of the last second. */
  #recent(field: number, nowMs: number): number {
    const { view } = this.#shared
    const now = ticksOf(nowMs, nowMs)
    let count = 0
    for (let i = 0; i < SPANS; i++) {
      const at = SHARED.spans + i * SPAN.bytes
      const age = ((now >>> SPAN_SHIFT) - view.getUint32(at + SPAN.number, true)) >>> 0
      if (age < SPANS) count += view.getInt32(at + field, true)
    }
    return Math.max(0, count)
  }

  #write(nowMs: number): void {
    const snapshot = this.#snapshot
    if (snapshot === undefined) return
    const { core, ownAddresses, macOfInterface, tunnelMtu } = this.#options
    const nextHop = this.#nextHops(nowMs)
    const links = this.#links
    const own = { ownAddresses, macOfInterface, links }
    this.#isOffloading = this.#offloadsTunnels()
    const source = { snapshot, routing: core.routing, ...own, tunnelMtu, nextHop, offloadsTunnels: this.#isOffloading }
    const kept = nowMs < this.#keepMembersUntilMs ? this.#kept : undefined
    this.#earlyExit.addAddresses(snapshot.addresses)
    if (kept) this.#earlyExit.addAddresses(kept.addresses.filter(({ flags }) => flags & ADDRESS_VIP))
    this.#options.values[COUNTER.puntedServices] = this.#configWriter.publish(source, nowMs, kept)
    this.#publishedMs = nowMs
    this.#tunnelPaths = this.#currentTunnelPaths(nextHop)
    this.#keepCrowdedPast()
  }

  /**
   * Advances the `crowded` timestamp (the last flow table overflow) if it is very old. Ticks wrap around, so an
   * unchanged timestamp would look current again after 52 days.
   */
  #keepCrowdedPast(): void {
    const { view, words } = this.#shared
    const crowded = view.getUint32(SHARED.crowded, true)
    // Read the clock after the timestamp, because an eBPF program may have set the timestamp since the worker last read
    // the clock.
    const nowMs = this.#options.now()
    const past = ticksOf(-Infinity, nowMs)
    const now = ticksOf(nowMs, nowMs)
    // Use the same arithmetic as the eBPF programs. A timestamp that was just set may be slightly in the future.
    if ((now - crowded + CLOCK_LAG) >>> 0 <= (now - past + CLOCK_LAG) >>> 0) return
    // Use compare-and-swap, because an eBPF program may just have recorded an overflow.
    const isMoved = Atomics.compareExchange(words, SHARED.crowded / 4, crowded | 0, past | 0) === (crowded | 0)
    if (isMoved) this.#crowded = past
  }

  /** True if a tunnel's next hop or MTU, or the offload setting, has changed since the snapshot was last written. */
  #haveTunnelPathsChanged(nowMs: number): boolean {
    this.#hopsMs = nowMs
    if (this.#tunnels().length === 0) return false
    return (
      this.#currentTunnelPaths(this.#nextHops(nowMs)) !== this.#tunnelPaths ||
      this.#offloadsTunnels() !== this.#isOffloading
    )
  }

  #offloadsTunnels(): boolean {
    const uplink = this.#snapshot && uplinkOf(this.#snapshot, this.#links)
    return uplink !== undefined && (this.#options.offloadsTunnels ?? offloadsTunnels)(uplink.name)
  }

  #tunnels(): number[] {
    const { mode } = this.#options.core.routing
    const tunnels: number[] = []
    for (let at = mode.indexOf(MODE_IPIP); at >= 0; at = mode.indexOf(MODE_IPIP, at + 1)) tunnels.push(at)
    return tunnels
  }

  #currentTunnelPaths(nextHop: (address: number) => NextHop | undefined): string {
    const { core, tunnelMtu } = this.#options
    return this.#tunnels()
      .map((index) => {
        const hop = nextHop(core.routing.address[index]!)
        return `${index} ${tunnelMtu[index]} ${hop?.ifindex} ${hop?.mac?.join(':')}`
      })
      .join('\n')
  }

  #nextHops(nowMs: number): (address: number) => NextHop | undefined {
    this.#hopsMs = nowMs
    const { address, encrypted } = this.#options.core.routing
    // WireGuard finds the next hop of an encrypted tunnel.
    const tunnels = this.#tunnels().flatMap((index) => (encrypted[index] === 1 ? [] : address[index]!))
    this.#hops.follow(tunnels, this.#links, nowMs)
    return (member) => this.#hops.to(member)
  }
}
