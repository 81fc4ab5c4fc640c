/**
 * The work of a packet thread, one turn of its loop at a time: messages from the main thread, packets and housekeeping.
 * All I/O goes through `WorkerIo`, and the caller sleeps between turns (worker.ts).
 *
 * Each worker owns the flows of its share of the clients (kernel/queue.ts). Workers share only a few counters
 * (workers.ts).
 */
import { RESETS_PER_SECOND } from '../flows/limits.ts'
import { transferOfPage } from '../flows/pages.ts'
import { ForwardingCore } from '../rules/core.ts'
import { COUNTER, sharedCounters, FLOW_STARTS, LIGHT_FLOWS_PER_SECOND } from '../counters.ts'
import type { DatapathLink } from '../datapath.ts'
import { sipKey } from '../../system/siphash.ts'
import type { PacketCalls } from '../../system/linux/libc.ts'
import type { KernelChannel, KernelChannelOptions } from '../kernel/state/kernel-channel.ts'
import type { BypassFlows } from '../kernel/bypass.ts'
import type { FlowMirror } from '../kernel/state/flow-mirror.ts'
import type { WireguardSocket } from '../linux/raw-sockets.ts'
import type { LivePlacement } from '../requests/live-placement.ts'
import { importFlows } from '../rules/handoff-flows.ts'
import type { KernelFlowTable, LocalBypass } from '../rules/kernel-flow-table.ts'
import { DeviceQueue } from './device-queue.ts'
import { WorkerFlowTransfer } from './flow-transfer.ts'
import { Lead, type LeadIo } from './lead.ts'
import { PacketLoop } from './packet-loop.ts'
import { SnapshotDecoder } from './snapshot-delta.ts'
import type { TransmitterOptions } from './transmit.ts'
import type { FromWorker, HandoffAnswer, ToWorker, WorkerSetup } from './worker-link.ts'
import { commonMemory } from './workers.ts'

/** Normal poll timeout. It is short so that the worker notices expired flows and a renewed snapshot lease promptly. */
const POLL_MS = 50
/**
 * Poll timeout with light traffic or none, when only announcements and path probes cannot wait. Even an idle worker
 * must wake up to pass lease renewals from the control plane to the eBPF programs, so the timeout is a quarter of the
 * lease.
 */
const IDLE_POLL_MS = 250
/** With more active flows, the load report depends on their current number. */
const LIGHT_ACTIVE_FLOWS = 8
/** Maximum interval between housekeeping runs (expiry, counters) under load. */
const TICK_MS = 5
/** Interval between two reports of handshake counts. */
const HANDSHAKES_EVERY_MS = 100
/** The same without client packets, when only a server's late reply can add a count. Each report scans 4,096 rows. */
const IDLE_HANDSHAKES_EVERY_MS = 1_000
/** Maximum ICMP errors per second for all workers together. */
const ICMP_PER_SECOND = 100
/** Number of polled descriptors before the lead's: the TAP queue and the eventfd. */
export const OWN_FDS = 2
/** Result of the worker's last turn. */
export const CLOSED = -1

/** The parts of a worker that the channel to the eBPF datapath uses. */
export type ChannelParts = Omit<KernelChannelOptions, 'memory' | 'flows'>
export type Channel = Pick<KernelChannel, 'drain' | 'tick' | 'publish' | 'setLinks' | 'setPlacementKey'>

/** What a worker needs from its thread and its host. The caller opens and closes it. */
export interface WorkerIo {
  /** CLOCK_BOOTTIME, in ms. */
  now: () => number
  /** Returns the next message from the main thread, if one is queued. */
  receive: () => ToWorker | undefined
  reply: (message: FromWorker, transfer?: ArrayBuffer[]) => void
  /** Sets the descriptors to poll after the first `OWN_FDS`. */
  watch: (fds: readonly number[]) => void
  /** Whether the polled descriptor at this index was readable when the turn began. */
  isReady: (index: number) => boolean
  calls: PacketCalls
  sockets: Pick<TransmitterOptions, 'packetFd' | 'rawFd' | 'clientFd' | 'rawIpv6Fd' | 'defaultZone'> & {
    wireguard: Pick<WireguardSocket, 'fd' | 'follow'>
  }
  /** Reads the TAP's drop counter. */
  dropped: (device: string) => number
  /** Only for the first worker. */
  lead: LeadIo | undefined
  live: LivePlacement | undefined
  bypass: (LocalBypass & Pick<BypassFlows, 'passed'>) | undefined
  kernelFlows?: KernelFlowTable | undefined
  /** The eBPF copy of the flows that are handled fully or partly in the kernel. */
  mirror?: Pick<FlowMirror, 'correct' | 'flush' | 'refused'> | undefined
  /** Only with the eBPF datapath. */
  openChannel: ((parts: ChannelParts) => Channel) | undefined
}

export class PacketWorker {
  readonly #io: WorkerIo
  readonly #values: Float64Array
  readonly #core: ForwardingCore
  readonly #loop: PacketLoop
  readonly #queue: DeviceQueue
  readonly #transfer: WorkerFlowTransfer
  readonly #kernel: Channel | undefined
  /** Tasks of the first worker; undefined in all others. */
  readonly #lead: Lead | undefined
  readonly #snapshots = new SnapshotDecoder()
  readonly #nodeAddress: number
  readonly #ownAddresses: Set<number>
  readonly #macOfInterface: Map<number, Uint8Array>
  readonly #isLeadReady = (index: number): boolean => this.#io.isReady(OWN_FDS + index)
  #links: readonly DatapathLink[]
  #tickedMs = 0
  #reportedMs = 0
  #scannedMs = 0
  /**
   * Whether the last handshake report was non-empty. If so, the worker keeps the short poll timeout even with an empty
   * flow table. Half-open flows exist only in the eBPF maps, and their counts must be reported promptly.
   */
  #hasHandshakes = false
  /** Whether the eBPF programs handle so few new flows, and those so well, that their events can wait. */
  #isLight = false
  #flowsStarted = 0
  #packetsReported = 0
  /** Whether a received message takes effect only in the next housekeeping run, which must therefore come soon. */
  #isTickDue = false

  /** @throws HostError if a socket cannot be opened */
  constructor(setup: WorkerSetup, io: WorkerIo) {
    const { calls, bypass, live, kernelFlows, mirror, now } = io
    const shared = sharedCounters(setup.shared[setup.index]!)
    const { values } = shared
    const common = commonMemory(setup.common)
    const share = setup.index / setup.shared.length
    const nodeAddress = setup.links[0]!.address
    const ownAddresses = new Set(setup.links.map(({ address }) => address))
    const core = new ForwardingCore({
      flowTableEntries: setup.flowTableEntries,
      key: sipKey(setup.hashKey),
      ownAddresses: [...ownAddresses],
      shared,
      host: common.host,
      share,
      resetsPerSecond: Math.ceil(RESETS_PER_SECOND / setup.shared.length),
      asksShare: 1 / setup.shared.length,
      ...(bypass && { bypass }),
      ...(live && { live }),
      ...(kernelFlows && { kernel: kernelFlows }),
    })
    if (setup.placementKey !== undefined) core.setPlacementKey(sipKey(setup.placementKey))
    const macOfInterface = new Map(setup.links.map(({ ifindex, mac }) => [ifindex, mac]))
    const sending = { ...io.sockets, macOfInterface, nodeAddress }
    const kernel = io.openChannel?.({
      core,
      load: common.host.load,
      values,
      nodeAddress,
      ownAddresses,
      macOfInterface,
      links: setup.links,
      tunnelMtu: common.tunnelMtu,
      now,
    })
    const lead = io.lead && new Lead({ io: io.lead, calls, setup, core, common, ownAddresses, ...sending }, now())
    this.#loop = new PacketLoop(
      {
        ...sending,
        core,
        kernel,
        mirror,
        values,
        tapFd: setup.tapFd,
        tapMac: setup.tapMac,
        tunnelMtu: common.tunnelMtu,
        share,
        icmpPerSecond: Math.ceil(ICMP_PER_SECOND / setup.shared.length),
        probed(bytes, nowMs) {
          // The queue selection program sends all probes to the lead worker.
          if (lead === undefined) values[COUNTER.pathProbesRefused]!++
          else lead.probed(bytes, nowMs)
        },
      },
      calls,
    )
    this.#transfer = new WorkerFlowTransfer(core, values, now)
    this.#queue = new DeviceQueue({
      device: setup.device,
      shedding: core.shedding,
      shared: setup.shared.map(sharedCounters),
      index: setup.index,
      dropped: io.dropped,
    })
    this.#io = io
    this.#values = values
    this.#core = core
    this.#kernel = kernel
    this.#lead = lead
    this.#nodeAddress = nodeAddress
    this.#ownAddresses = ownAddresses
    this.#macOfInterface = macOfInterface
    this.#links = setup.links
    this.#watch()
    // Set the heartbeat now, so that a worker that starts late does not appear hung.
    values[COUNTER.heartbeatMs] = now()
  }

  /**
   * Handles what is readable or due. Call it again as soon as a polled descriptor is readable.
   * @returns the longest time until the next turn, in ms, or `CLOSED`
   */
  turn(nowMs: number): number {
    const { isReady, mirror } = this.#io
    const values = this.#values
    const core = this.#core
    const transfer = this.#transfer
    values[COUNTER.heartbeatMs] = nowMs
    core.leaseFresh = nowMs <= values[COUNTER.leaseUntilMs]!
    this.#kernel?.drain(nowMs)
    if (isReady(1)) {
      if (!this.#handleMessages(nowMs)) return CLOSED
      this.#watch()
      // Update the eBPF copy of the flow table, because a flow import may have changed the backend node of some flows.
      mirror?.flush()
      this.#isTickDue = true
      // Check the lease again, because a new snapshot may have renewed it.
      core.leaseFresh = nowMs <= values[COUNTER.leaseUntilMs]!
    }
    this.#queue.notePoll(isReady(0), nowMs)
    if (isReady(0)) {
      values[COUNTER.batches]!++
      this.#queue.read(this.#loop.run(nowMs))
    }
    // Run long tasks in slices, so that they do not delay packets.
    if (core.reconciling) {
      core.reconcileStep(nowMs)
      mirror?.flush()
    }
    if (transfer.pending) {
      transfer.step(nowMs)
      mirror?.flush()
    }
    if (core.dead.waitMs(nowMs) === 0) this.#loop.resetDead(nowMs)
    // Time until the next batch of RSTs for flows whose backend node is gone.
    const resetMs = Math.ceil(core.dead.waitMs(nowMs))
    this.#lead?.receive(this.#isLeadReady, nowMs)
    let sleepMs = this.#isTickDue || this.#loop.isKeeping ? TICK_MS : POLL_MS
    if (nowMs - this.#tickedMs >= TICK_MS) sleepMs = this.#tick(nowMs)
    return core.reconciling || transfer.pending ? 0 : Math.min(sleepMs, resetMs)
  }

  close(): void {
    this.#lead?.close()
  }

  #watch(): void {
    this.#io.watch(this.#lead?.watched ?? [])
  }

  /** Runs the housekeeping. @returns the time until it is due again, in ms */
  #tick(nowMs: number): number {
    const { mirror, bypass, reply } = this.#io
    const values = this.#values
    const core = this.#core
    const loop = this.#loop
    const lead = this.#lead
    this.#tickedMs = nowMs
    this.#isTickDue = false
    core.tick(nowMs)
    this.#kernel?.tick(nowMs)
    if (mirror !== undefined) {
      mirror.flush()
      values[COUNTER.bypassRefused] = mirror.refused
    }
    if (bypass !== undefined && lead !== undefined) {
      // The kernel's counter covers the flows of all workers.
      const passed = bypass.passed()
      values[COUNTER.packetsBypassed]! += passed
      values[COUNTER.packetsLocal]! += passed
    }
    loop.replay(nowMs)
    loop.tick(nowMs)
    this.#transfer.drainEvents((kind, flows) => reply({ type: 'flows', kind, flows, nowMs }, [flows.buffer]), nowMs)
    if (nowMs - this.#reportedMs >= HANDSHAKES_EVERY_MS) this.#reportHandshakes(nowMs)
    this.#queue.tick(nowMs)
    if (lead?.tick(nowMs) === true) this.#watch()
    if (loop.isKeeping) return TICK_MS
    if (lead?.mayAnnounce === false) return POLL_MS
    const mayIdle = (values[COUNTER.flowEntries] === 0 && !this.#hasHandshakes) || this.#isLight
    const untilMs = Math.min(mayIdle ? IDLE_POLL_MS : POLL_MS, (lead?.nextMs ?? Infinity) - nowMs)
    return Math.max(1, Math.ceil(untilMs))
  }

  #reportHandshakes(nowMs: number): void {
    const values = this.#values
    const core = this.#core
    const started = FLOW_STARTS.reduce((sum, counter) => sum + values[counter]!, 0)
    const packets = started + values[COUNTER.packetsBypassed]! + values[COUNTER.framesRead]!
    const isIdle = this.#isLight && !this.#hasHandshakes && packets === this.#packetsReported
    const isSkipped = isIdle && nowMs - this.#scannedMs < IDLE_HANDSHAKES_EVERY_MS
    const counts = isSkipped ? [] : core.handshakes.takeCounts()
    if (!isSkipped) this.#scannedMs = nowMs
    this.#packetsReported = packets
    this.#isLight =
      this.#kernel !== undefined &&
      !core.routing.hasAnycast &&
      (started - this.#flowsStarted) * 1_000 <= LIGHT_FLOWS_PER_SECOND * (nowMs - this.#reportedMs) &&
      values[COUNTER.activeFlows]! <= LIGHT_ACTIVE_FLOWS &&
      counts.every((row) => row.completed >= row.started && row.retransmitted + row.refused === 0)
    this.#flowsStarted = started
    this.#reportedMs = nowMs
    this.#hasHandshakes = counts.length > 0
    if (this.#hasHandshakes) this.#io.reply({ type: 'handshakes', counts })
  }

  /**
   * Applies a new interface list. The node IP does not change, because peers accept tunnel packets only from that
   * address.
   */
  #followLinks(links: readonly DatapathLink[], nowMs: number): void {
    this.#macOfInterface.clear()
    for (const { ifindex, mac } of links) this.#macOfInterface.set(ifindex, mac)
    this.#links = links
    this.#followAddresses()
    this.#lead?.setLinks(links, nowMs)
  }

  /**
   * Updates the forwarding core's list of local addresses. The list includes the node IP by which peers know this node.
   * Behind a cloud provider's NAT, that IP is not on any interface.
   */
  #followAddresses(): void {
    const { routing } = this.#core
    const ownAddresses = this.#ownAddresses
    ownAddresses.clear()
    ownAddresses.add(this.#nodeAddress)
    for (const { address } of this.#links) ownAddresses.add(address)
    if (routing.version > 0) ownAddresses.add(routing.ownAddress)
    this.#core.setNodeIps([...ownAddresses])
  }

  /** Handles all queued messages. @returns false if the worker should exit */
  #handleMessages(nowMs: number): boolean {
    const { receive, reply } = this.#io
    const core = this.#core
    const transfer = this.#transfer
    const lead = this.#lead
    const kernel = this.#kernel
    const answer = (request: number, value: HandoffAnswer | number): void => reply({ type: 'answer', request, value })
    for (;;) {
      const message = receive()
      if (message === undefined) return true
      switch (message.type) {
        case 'publish': {
          const { ownAddress } = core.routing
          const snapshot = this.#snapshots.decode(message.delta)
          core.publish(snapshot, nowMs)
          if (core.routing.version !== snapshot.version) break
          if (core.routing.ownAddress !== ownAddress) this.#followAddresses()
          this.#io.sockets.wireguard.follow(snapshot.wireguard?.ifindex ?? 0)
          lead?.update(snapshot, nowMs, this.#io.live?.isPlacing === true)
          kernel?.publish(snapshot, nowMs)
          break
        }
        case 'links':
          this.#followLinks(message.links, nowMs)
          kernel?.setLinks(message.links, nowMs)
          break
        case 'placement-key':
          core.setPlacementKey(sipKey(message.key))
          kernel?.setPlacementKey(sipKey(message.key))
          break
        case 'probe-keys':
          lead?.setProbeKeys(message.keys.map(sipKey))
          break
        case 'test-probes': {
          const value = message.targets.map((target) => lead!.sendTestProbes(message.run, target))
          reply({ type: 'answer', request: message.request, value })
          break
        }
        case 'test-arrivals': {
          const value = message.addresses.map((address) => lead!.testArrivals(message.run, address))
          reply({ type: 'answer', request: message.request, value })
          break
        }
        case 'local-sockets':
          core.reconcileLocal(message.sockets)
          break
        case 'export': {
          const page = core.exportFlows(message.query, nowMs)
          reply({ type: 'answer', request: message.request, value: page }, transferOfPage(page))
          break
        }
        case 'note-seen':
          transfer.noteSeen(() => answer(message.request, 0))
          break
        case 'trace':
          reply({ type: 'answer', request: message.request, value: core.trace(message.flow, nowMs) })
          break
        case 'follow': {
          const value = core.watch.follow(message.flow, message.untilMs)
          reply({ type: 'answer', request: message.request, value })
          break
        }
        case 'import': {
          answer(
            message.request,
            core.duringHandoff(() => importFlows(core.flows, core.routing, message.flows, nowMs)),
          )
          break
        }
        case 'take':
          transfer.take(message.flows, (sum) => answer(message.request, sum))
          break
        case 'forget':
          transfer.forget(message.stale, (forgotten) => answer(message.request, forgotten))
          break
        case 'end-here':
          answer(message.request, transfer.endHere(message.flows, message.asker))
          break
        case 'next-sequences':
          answer(message.request, transfer.nextSequences(message.flows, message.where))
          break
        case 'deny':
          transfer.deny(message.flows, nowMs)
          break
        case 'end':
          transfer.end(message.flows, message.member, message.sinceMs, (count) => answer(message.request, count))
          break
        case 'watch':
          transfer.watch(message.addresses)
          answer(message.request, 0)
          break
        case 'close':
          lead?.withdraw()
          return false
      }
    }
  }
}
