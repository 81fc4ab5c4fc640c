/**
 * Defines and counts active flows. Local limits, policies, `dpr status`, `dpr flows`, metrics and drains all use this
 * definition, which `isActive` implements:
 *
 *   TCP          active from the end of the handshake to the first FIN or RST. A local flow also needs a socket.
 *   UDP          active for 1 s after the first packet, while the server answers. A longer session is active until
 *                the client has been idle for 10 s. An answered request is not load, even if its entry remains.
 *   redirected   active only while this node is the entry node: it receives the VIP's traffic, or has just seen a
 *                packet of the flow. After a VIP moves, the new entry node counts the flow and sees its end. For an
 *                anycast VIP, this node learns of the move from the new entry node's flow lookup.
 *
 * `ActiveFlows` counts flows per backend node from flow table state changes, so there is no per-packet cost. The table
 * is scanned, incrementally, only after a VIP has moved or a service port was removed.
 */
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import { ENDED_WORDS, TUPLE_WORDS } from '../flows/transfer.ts'
import {
  ESTABLISHED,
  FIN,
  type FlowListener,
  FlowTable,
  FREE,
  HALF_OPEN,
  LOCAL,
  OPENED,
  STATE_COUNT,
  STRAYED,
  UDP_CONFIRMED,
  UDP_YOUNG,
  YOUNG,
} from './flow-table.ts'
import { FlowNotificationQueue } from './ended-flows.ts'
import type { Ipv6Addresses } from './ipv6-addresses.ts'
import { LocalFlows } from './local-flows.ts'
import type { LocalSockets } from '../../system/sockets/local-sockets.ts'
import { isIpv6Number } from '../../system/ip/ipv6-number.ts'
import type { ConnectionCounts } from '../requests/connection-counts.ts'
import type { Routing } from './routing.ts'
import type { ServiceIndex } from './service-index.ts'
import type { SipKey } from '../../system/siphash.ts'
import { MEMBERS_MAX, type Snapshot } from '../snapshot.ts'
import type { SharedCounters } from '../counters.ts'
import type { LocalBypass, KernelFlowTable } from './kernel-flow-table.ts'

/**
 * After a VIP has moved, a flow is no longer counted as active if this node sees none of its packets for this long.
 * Such a flow has ended or uses another entry node. While its packets still arrive, the eBPF datapath reports them once
 * per second.
 */
const PASSING_MS = 1_300
/**
 * Intervals between the flow table scans that recount the redirected flows of a moved VIP. The short interval applies
 * while such flows are active or may soon become active. The long interval applies while they are all idle. Scanning a
 * million entries takes 15 ms.
 */
const REVIEW_EVERY_MS = 500
const REVIEW_SELDOM_MS = 10_000
/** How long routers may still send a VIP's traffic to this node after the VIP has moved. */
const MOVING_MS = 30_000
/** Entries scanned per step. One step blocks packet processing for about 0.25 ms. */
const REVIEW_SLICE = 16_384
/** Maximum entries marked `STRAYED` or removed per step. Each needs its own eBPF map update, 1 ms in total. */
const STRAYS_OF_SLICE = 512

/**
 * With more local half-open flows than this, only established flows are added to the bypass map. Otherwise a SYN flood
 * could evict established flows from that map.
 */
const BYPASS_YOUNG_MAX = 1_024

/** Indexed by flow state: 1 if a flow in that state is active. */
const IS_ACTIVE = new Uint8Array(STATE_COUNT)
for (const state of [OPENED, ESTABLISHED, UDP_YOUNG, UDP_CONFIRMED]) IS_ACTIVE[state] = 1

/**
 * Half-open flows count toward the local limit only up to this fraction of it, so a SYN flood does not look like load.
 */
const YOUNG_SHARE = 0.1

/** Indices into the `HostLoad` array. */
const ACTIVE_CELL = 0
const YOUNG_CELL = 1
export const HOST_LOAD_CELLS = 2

/** Counters shared by all datapath workers. A single worker keeps them in private memory. */
export interface HostCounts {
  load: HostLoad
  unanswered: UnansweredSyns
  /** For load source `requests`. */
  connections?: ConnectionCounts | undefined
}

export class ActiveFlows implements FlowListener {
  readonly flows: FlowTable
  /** Reconciles local TCP flow entries with the kernel's sockets. */
  readonly local: LocalFlows
  /** Local flows that closed without a client FIN or RST. Their entry nodes must be notified. */
  readonly ended = new FlowNotificationQueue(ENDED_WORDS)
  /**
   * Anycast flows that ECMP had moved to another entry node and whose packets arrive here again. A flow lookup notifies
   * the other entry node.
   */
  readonly back = new FlowNotificationQueue(TUPLE_WORDS)
  /**
   * Local UDP flows that have become sessions. Nodes that may become their entry node keep a copy. The TUN datapath adds
   * those that it redirects from its node IP, which are saved in case of a crash.
   */
  readonly sessions = new FlowNotificationQueue(ENDED_WORDS)
  readonly unanswered: UnansweredSyns
  readonly #routing: Routing
  readonly #flowsByMember: Uint32Array
  /** Per node: net change in the flow count caused by VIP moves and handoffs, not by flows opening or closing. */
  readonly #movedByMember: Int32Array
  /** Per entry: 1 if the flow is included in its backend node's count. */
  readonly #isCounted: Uint8Array
  readonly #connections: ConnectionCounts | undefined
  /** Per entry: 1 if the flow is included in `#connections`. */
  readonly #isConnection: Uint8Array
  /** True while a flow handoff is changing the table. */
  isHandingOver = false
  /** True if redirected flows remain for a VIP whose traffic now goes to another entry node. */
  #arePassing = false
  /** True if any redirected flow of a moved VIP is still counted as active. */
  #doPassingCount = false
  #movedMs = -Infinity
  /** Scan position (−1 between scans), and the number of used entries visited so far. */
  #cursor = -1
  #services: ServiceIndex | undefined
  #visited = 0
  #reviewMs = -Infinity
  readonly #bypass: LocalBypass | undefined
  readonly #kernel: KernelFlowTable | undefined
  readonly #load: HostLoad
  readonly #addresses: Ipv6Addresses
  /**
   * True if the table has flows for a node that no snapshot has listed yet. The previous daemon redirected those flows.
   */
  #hasEarly = false
  /** Established local TCP flows in this worker's table, corrected by the kernel's socket list. */
  #localEstablished = 0

  constructor(
    flowTableEntries: number,
    key: SipKey,
    routing: Routing,
    { flowsByMember, movedByMember }: Pick<SharedCounters, 'flowsByMember' | 'movedByMember'>,
    bypass: LocalBypass | undefined,
    { load, unanswered, connections }: HostCounts,
    addresses: Ipv6Addresses,
    kernel?: KernelFlowTable,
  ) {
    this.#addresses = addresses
    this.flows = new FlowTable(flowTableEntries, key, this)
    if (kernel !== undefined) {
      // A stateless service has no lookups, so only an entry keeps a handshake from going to the node of its hash.
      this.flows.ignoresHalfOpenSocket = (vip, port) => {
        const table = routing.tables[routing.tableOf(PROTOCOL_TCP, port, vip)]
        return table === undefined || !routing.isStateless(table, vip)
      }
    }
    this.local = new LocalFlows(this.flows, (entry) => this.#queueCloseNotification(entry))
    this.#routing = routing
    this.#flowsByMember = flowsByMember
    this.#movedByMember = movedByMember
    this.#isCounted = new Uint8Array(flowTableEntries)
    this.#connections = connections
    this.#isConnection = new Uint8Array(connections ? flowTableEntries : 0)
    this.#bypass = bypass
    this.#kernel = kernel
    this.#load = load
    this.unanswered = unanswered
  }

  moved(entry: number, from: number, to: number): void {
    const client = this.flows.client[entry]!
    if ((from === FREE || to === FREE) && isIpv6Number(client)) this.#addresses.use(client, from === FREE)
    this.#kernel?.moved(this.flows, entry, from, to)
    const destination = this.flows.destination[entry]!
    const active = IS_ACTIVE[to]! - IS_ACTIVE[from]!
    this.#countConnection(entry, destination === LOCAL && to !== UDP_YOUNG ? IS_ACTIVE[to]! : 0)
    if (destination !== LOCAL) {
      const generation = this.#routing.generation[destination]
      if (generation !== this.flows.generation[entry]) {
        this.#hasEarly ||= generation === 0
        this.#isCounted[entry] = 0
        return
      }
      const mayBeLost = from < UDP_CONFIRMED && to >= UDP_CONFIRMED && this.#kernel === undefined
      if (mayBeLost && this.#routing.localAliasByAlias(this.flows.vip[entry]!) !== undefined)
        this.sessions.add(this.flows, entry)
      if (to === OPENED) this.unanswered.acknowledged(destination)
      if (from === STRAYED && IS_ACTIVE[to] === 1) this.back.add(this.flows, entry)
      // Count an active flow without checking its entry node. Either one of its packets has just arrived, or it was
      // handed off to this node because its packets will arrive here.
      this.#countElsewhere(entry, IS_ACTIVE[to]!, this.isHandingOver || from === STRAYED)
    } else if (from >= UDP_YOUNG || to >= UDP_YOUNG) {
      this.#load.addActive(active)
      if (from < UDP_CONFIRMED && to >= UDP_CONFIRMED) this.sessions.add(this.flows, entry)
    } else {
      this.#load.addYoung((to === YOUNG ? 1 : 0) - (from === YOUNG ? 1 : 0))
      this.#setEstablished(this.#localEstablished + this.local.countChange(entry, active))
      if (this.#bypass !== undefined && !isIpv6Number(client)) this.#syncBypass(this.#bypass, entry, from, to)
    }
  }

  missed(client: number, vip: number, ports: number, protocol: number): number {
    return this.#kernel?.restoreShort(client, vip, ports, protocol) ?? -1
  }

  #countConnection(entry: number, isOpen: number): void {
    if (this.#connections === undefined || this.#isConnection[entry] === isOpen) return
    this.#isConnection[entry] = isOpen
    const { vip, protocol, ports } = this.flows
    this.#connections.add(vip[entry]!, protocol[entry]!, ports[entry]! & 0xffff, isOpen === 1 ? 1 : -1)
  }

  /** True if the connection is open and its packets arrive at this node. */
  isActive(entry: number, nowMs: number): boolean {
    const { state, destination, vip } = this.flows
    if (IS_ACTIVE[state[entry]!] === 0) return false
    if (destination[entry] === LOCAL || this.#routing.sentHereUntilMs(vip[entry]!) > nowMs) return true
    return this.flows.seenAtMs(entry) >= nowMs - PASSING_MS
  }

  /** Queues a close notification for the flow's entry node, unless this node is the only entry node for the VIP. */
  #queueCloseNotification(entry: number): void {
    const vip = this.flows.vip[entry]!
    if (this.#routing.sentHereUntilMs(vip) === Infinity && !this.#routing.isAnycast(vip)) return
    this.ended.add(this.flows, entry)
  }

  /**
   * Adds a redirected flow to its backend node's count, or removes it.
   * @param isMoved true if the cause is a VIP move or a handoff rather than a packet
   */
  #countElsewhere(entry: number, isActive: number, isMoved: boolean): void {
    if (isActive === 1 && this.#routing.sentHereUntilMs(this.flows.vip[entry]!) !== Infinity) {
      this.#arePassing = true
      this.#doPassingCount = true
    }
    const change = isActive - this.#isCounted[entry]!
    if (change === 0) return
    const destination = this.flows.destination[entry]!
    this.#isCounted[entry] = isActive
    this.#flowsByMember[destination] = this.#flowsByMember[destination]! + change
    if (isMoved) this.#movedByMember[destination]! += change
  }

  /** Starts a flow table scan immediately because a VIP has moved. */
  clientsMoved(nowMs: number): void {
    this.#movedMs = nowMs
    this.#beginReview()
  }

  #beginReview(): void {
    this.#doPassingCount = false
    this.#cursor = 0
    this.#visited = 0
    this.#arePassing = false
  }

  /**
   * True for a closed, redirected flow of a removed service. The datapath would miss the SYN of a connection that
   * reuses the client port, and redirect that connection in mid-stream if the service is added again.
   */
  #isObsolete(entry: number): boolean {
    const { state, destination, ports, vip } = this.flows
    if (state[entry]! < FIN || state[entry]! >= UDP_YOUNG || destination[entry] === LOCAL) return false
    return this.#routing.services.find(PROTOCOL_TCP, ports[entry]! & 0xffff, vip[entry]!) === undefined
  }

  /** Runs one step of the scan that recounts flows whose entry node may have changed. */
  review(nowMs: number): void {
    const { services } = this.#routing
    if (this.#cursor < 0 && services !== this.#services) {
      if (this.#services?.hasPortsBeyond(services)) this.#beginReview()
      this.#services = services
    }
    if (this.#cursor < 0) {
      const isSeldom = !this.#doPassingCount && nowMs - this.#movedMs >= MOVING_MS
      if (!this.#arePassing || nowMs - this.#reviewMs < (isSeldom ? REVIEW_SELDOM_MS : REVIEW_EVERY_MS)) return
      this.#beginReview()
    }
    const { state, destination, generation, capacity, entries } = this.flows
    const end = Math.min(capacity, this.#cursor + REVIEW_SLICE)
    let strays = 0
    for (; this.#cursor < end && this.#visited < entries; this.#cursor++) {
      if (strays === STRAYS_OF_SLICE) return
      const entry = this.#cursor
      if (state[entry] === FREE) continue
      if (this.#isObsolete(entry)) {
        this.flows.remove(entry)
        strays++
        continue
      }
      this.#visited++
      const to = destination[entry]!
      if (IS_ACTIVE[state[entry]!] === 0 || to === LOCAL || this.#routing.generation[to] !== generation[entry]) continue
      this.#arePassing ||= this.#routing.sentHereUntilMs(this.flows.vip[entry]!) !== Infinity
      const isActive = this.isActive(entry, nowMs)
      this.#countElsewhere(entry, isActive ? 1 : 0, true)
      if (isActive || state[entry]! >= UDP_YOUNG || !this.#routing.isAnycast(this.flows.vip[entry]!)) continue
      // Mark the flow as moved, because ECMP may keep sending it to another entry node even after this node advertises
      // its route again.
      this.flows.stray(entry, nowMs)
      strays++
    }
    if (this.#cursor < end || end === capacity) {
      this.#cursor = -1
      this.#reviewMs = nowMs
    }
  }

  /**
   * Keeps the bypass map in sync with a local TCP flow.
   *
   * From the SYN on, all packets except the handshake's final ACK bypass user space. If that ACK has not arrived after
   * one second, it was lost or the SYN was spoofed, and the bypass is revoked. So it is after a FIN or RST, which
   * the eBPF program does not see in a tunnel. It is restored if the connection turns out to be still open.
   */
  #syncBypass(bypass: LocalBypass, entry: number, from: number, to: number): void {
    const known = bypass.has(entry)
    if (to === FREE || to === HALF_OPEN || to >= FIN) {
      if (known) bypass.revoke(this.flows, entry)
    } else if (to === OPENED || to === ESTABLISHED) {
      if (!known) bypass.admit(this.flows, entry)
    } else if (to === YOUNG && this.#load.young <= BYPASS_YOUNG_MAX) {
      bypass.admit(this.flows, entry)
    }
  }

  /** Returns the flow's entry, or −1. Creates an entry if the eBPF datapath tracks the flow as half-open. */
  find(hash: number, client: number, vip: number, ports: number, protocol: number, nowMs: number): number {
    const flows = this.flows
    const entry = flows.find(hash, client, vip, ports, protocol)
    const halfOpen = entry < 0 ? this.#kernel?.findHalfOpen(client, vip, ports, protocol) : undefined
    if (halfOpen === undefined) return entry
    const { destination, generation, initialSequence, seenMs = nowMs } = halfOpen
    const isTcp = protocol === PROTOCOL_TCP
    const state = isTcp ? YOUNG : UDP_YOUNG
    const made = flows.insert(hash, client, vip, ports, protocol, state, destination, generation, nowMs)
    if (made < 0) return made
    flows.setSeen(made, seenMs)
    if (!isTcp) {
      flows.initialSequence[made] = seenMs
      return made
    }
    flows.initialSequence[made] = initialSequence
    flows.nextSequence[made] = initialSequence + 1
    return made
  }

  /** Number of local flows across all workers, for comparison with the local limit. */
  count(localLimit: number): number {
    return this.#load.count(localLimit)
  }

  /** Like `count`, but excludes the entry that a SYN is about to replace (−1 for none). */
  countWithout(entry: number, localLimit: number): number {
    const isYoung = entry >= 0 && this.flows.destination[entry] === LOCAL && this.flows.state[entry] === YOUNG
    return this.#load.count(localLimit, isYoung ? 1 : 0)
  }

  reconcile(sockets: LocalSockets): void {
    this.#setEstablished(sockets.established + this.local.unseen)
    this.local.begin(sockets)
  }

  reconcileStep(nowMs: number): void {
    // `reconcile` has already set the count from the socket list. This step can change only the number of flows that
    // have no visible socket.
    const established = this.#localEstablished - this.local.unseen
    this.local.step(nowMs)
    this.#setEstablished(established + this.local.unseen)
  }

  #setEstablished(established: number): void {
    const now = Math.max(0, established)
    this.#load.addActive(now - this.#localEstablished)
    this.#localEstablished = now
  }

  /**
   * Corrects the per-node flow counts before a snapshot is loaded. If a node index has a new generation, its count
   * includes only the flows of that generation.
   */
  forgetReplaced(members: Snapshot['members']): void {
    const isReplaced = (index: number): boolean =>
      members[index] !== undefined && this.#routing.generation[index] !== members[index].generation
    let isAny = false
    for (const index of members.keys()) {
      if (!isReplaced(index)) continue
      this.#flowsByMember[index] = 0
      isAny = true
    }
    if (!isAny || !this.#hasEarly) return
    const { destination, generation, state } = this.flows
    for (const entry of this.flows.used()) {
      const index = destination[entry]!
      if (index === LOCAL || !isReplaced(index) || members[index]!.generation !== generation[entry]) continue
      this.#isCounted[entry] = IS_ACTIVE[state[entry]!]!
      this.#flowsByMember[index]! += this.#isCounted[entry]
    }
  }
}

/**
 * Node-wide number of local flows, which is compared with the local limit. Each worker adds the changes in its own flow
 * table to shared counters, so reading the total is a single load.
 *
 * Two workers may take the last free slot simultaneously, so N workers can exceed the limit by N − 1 flows. There is no
 * reservation, because the limit is itself only an estimate of load.
 */
export class HostLoad {
  readonly #cells: Int32Array

  /** @param cells `HOST_LOAD_CELLS` zeroed counters, in shared memory if there are several workers */
  constructor(cells: Int32Array = new Int32Array(HOST_LOAD_CELLS)) {
    this.#cells = cells
  }

  /** Adds to the count of established TCP flows and active UDP flows. */
  addActive(change: number): void {
    if (change !== 0) Atomics.add(this.#cells, ACTIVE_CELL, change)
  }

  /** Adds to the count of half-open TCP flows. Each such flow is counted for one second. */
  addYoung(change: number): void {
    if (change !== 0) Atomics.add(this.#cells, YOUNG_CELL, change)
  }

  get active(): number {
    return Atomics.load(this.#cells, ACTIVE_CELL)
  }

  get young(): number {
    return Atomics.load(this.#cells, YOUNG_CELL)
  }

  /**
   * Active flows plus recent half-open flows. The half-open part is capped at a fraction of the limit.
   * @param leftOut number of half-open flows to exclude
   */
  count(localLimit: number, leftOut = 0): number {
    const youngMax = Number.isFinite(localLimit) ? Math.ceil(localLimit * YOUNG_SHARE) : Infinity
    return this.active + Math.min(this.young - leftOut, youngMax)
  }
}

/**
 * Counts redirected SYNs that no client ACK has followed, which suggests a broken path to the backend node. Only TCP
 * flows with an entry are counted. path-prober.ts uses the counts to trigger probes.
 */
export class UnansweredSyns {
  /** Per node index: SYNs since the last completed handshake, and the time of the first such SYN. */
  readonly count: Uint32Array
  readonly sinceMs: Float64Array

  /**
   * The arrays must have length `MEMBERS_MAX`. Workers that share the arrays may lose increments, which is acceptable
   * because the counts only trigger probes.
   */
  constructor(
    count: Uint32Array = new Uint32Array(MEMBERS_MAX),
    sinceMs: Float64Array = new Float64Array(MEMBERS_MAX),
  ) {
    this.count = count
    this.sinceMs = sinceMs
  }

  sent(member: number, nowMs: number): void {
    if (this.count[member]!++ === 0) this.sinceMs[member] = nowMs
  }

  acknowledged(member: number): void {
    this.count[member] = 0
  }
}
