/**
 * The packet loop of the TUN datapath. A packet passes these stages:
 *
 *   1. `run` reads a batch of frames from the TAP device.
 *   2. `#handle` gets a verdict for each frame from the rules (rules/core.ts).
 *   3. `#handle` delivers the frame to the local stack immediately, or queues it for a peer (transmit.ts).
 *   4. `run` flushes the queued frames as one batch, because system calls dominate the cost. This frees their slots.
 *
 * A buffered packet (a fragment that arrived before the first fragment, or a flow miss during a flow lookup) repeats
 * stages 2 and 3 later.
 */
import { u16, u32 } from '../../system/ip/bytes.ts'
import {
  type ForwardingCore,
  VERDICT_HOLD,
  VERDICT_IPIP,
  VERDICT_LOCAL,
  VERDICT_MAC,
  VERDICT_NAT,
  VERDICT_PROBE,
  VERDICT_REPLY,
  VERDICT_RESET,
  VERDICT_WAIT,
} from '../rules/core.ts'
import { ANSWER_HERE } from '../rules/owner-answer.ts'
import { macKey } from '../rules/routing.ts'
import { COUNTER, DROP } from '../counters.ts'
import * as libc from '../../system/linux/libc.ts'
import * as vnet from '../linux/vnet-header.ts'
import { EARLY_PACKETS_MAX, FragmentQueue } from '../rules/fragments.ts'
import { HeldPackets, PER_FLOW } from '../rules/flow-misses.ts'
import type { KernelChannel } from '../kernel/state/kernel-channel.ts'
import { Transmitter, type TransmitterOptions } from './transmit.ts'
import { ETHERNET_BYTES, FRAME_AT, IP_AT, READ_BYTES_MAX, SLOT_BYTES, slotsOf, VNET_AT } from './slot.ts'

export const BATCH_FRAMES = 64
const ETHERTYPE_IPV4 = 0x0800
const ETHERTYPE_IPV6 = 0x86dd
/** Number of extra slots for replaying buffered packets. */
const RELEASE_SLOTS = 16
/** Limits per `replay` call on replayed packets and examined flows. They keep a call under 1 ms. */
const REPLAYED_MAX = 128
const REPLAY_SCANS_MAX = 2_048
/**
 * Buffered packets are dropped after this time, in ms. It is longer than the longest intended wait, which is that of
 * flow misses during the flow sync after startup.
 */
const KEPT_MS = 15_000

export interface PacketLoopOptions extends Omit<TransmitterOptions, 'framesMax'> {
  /** Channel to the eBPF programs, which handle packets first and punt some of them to this loop. */
  kernel?: Pick<KernelChannel, 'drain'> | undefined
  /** Called for each path probe, and for this node's own owner probes. The parsed headers are in the core's `packet`. */
  probed: (bytes: Uint8Array, nowMs: number) => void
}

export class PacketLoop {
  readonly #core: ForwardingCore
  readonly #values: Float64Array
  readonly #tapFd: number
  readonly #transmit: Transmitter
  readonly #kernel: PacketLoopOptions['kernel']
  readonly #probed: PacketLoopOptions['probed']

  readonly #calls: libc.PacketCalls
  readonly #memory: libc.NativeMemory
  readonly #slots: Uint8Array[]
  readonly #early = new FragmentQueue()
  readonly #held = new HeldPackets()
  readonly #releaseMemory: libc.NativeMemory
  readonly #releaseSlots: Uint8Array[]
  /** Number of replay slots whose frames may not have been sent yet. */
  #released = 0
  readonly #waited = { source: 0, destination: 0, id: 0, protocol: 0 }

  constructor(options: PacketLoopOptions, calls = libc.PACKET_CALLS) {
    this.#calls = calls
    this.#memory = calls.allocate(BATCH_FRAMES * SLOT_BYTES)
    this.#slots = slotsOf(this.#memory, BATCH_FRAMES)
    this.#releaseMemory = calls.allocate(RELEASE_SLOTS * SLOT_BYTES)
    this.#releaseSlots = slotsOf(this.#releaseMemory, RELEASE_SLOTS)
    this.#core = options.core
    this.#values = options.values
    this.#tapFd = options.tapFd
    this.#kernel = options.kernel
    this.#probed = options.probed
    this.#transmit = new Transmitter({ ...options, framesMax: BATCH_FRAMES }, calls)
    this.#values[COUNTER.earlyFragmentsMax] = EARLY_PACKETS_MAX
    this.#values[COUNTER.heldPacketsMax] = this.#held.packetsMax
  }

  /**
   * Reads and handles at most one batch.
   * @returns number of frames handled; less than a full batch means that the queue is empty
   */
  run(nowMs: number): number {
    let frames = 0
    while (frames < BATCH_FRAMES) {
      const slotAddress = this.#memory.address + frames * SLOT_BYTES
      const length = this.#calls.read(this.#tapFd, slotAddress + VNET_AT, READ_BYTES_MAX)
      // Process pending eBPF events before the packet, because the eBPF program may have just created this packet's
      // flow. Process them after the final, empty read too; otherwise the flush below could overwrite newer eBPF
      // decisions.
      this.#kernel?.drain(nowMs)
      if (length <= 0) break
      this.#handle(this.#slots[frames]!, slotAddress, length - vnet.VNET_HEADER_BYTES, nowMs)
      frames++
    }
    this.#transmit.flush()
    this.#released = 0
    this.#values[COUNTER.framesRead]! += frames
    return frames
  }

  /** Parses one frame, gets its verdict and dispatches it. */
  #handle(slot: Uint8Array, slotAddress: number, frameBytes: number, nowMs: number): void {
    const core = this.#core
    const { packet } = core
    if (frameBytes < ETHERNET_BYTES) {
      this.#values[DROP['frame-short']]!++
      return
    }
    // Other frames that the kernel sends to the device, such as ARP, are not client traffic.
    const type = u16(slot, FRAME_AT + 12)
    if (type !== ETHERTYPE_IPV4 && type !== ETHERTYPE_IPV6) {
      this.#values[COUNTER.packetsOther]!++
      return
    }
    const fromMember = core.routing.isMemberMac(slot, FRAME_AT + 6, nowMs)
    packet.sourceMac = u32(slot, FRAME_AT + 8)
    if (core.routing.clientsMacs.size > 0) packet.destinationMac = macKey(slot, FRAME_AT)
    packet.isDecrypted = core.routing.isForWgIngress(slot, FRAME_AT)
    const checksumKnown = (vnet.vnetFlags(slot, VNET_AT) & (vnet.NEEDS_CSUM | vnet.DATA_VALID)) !== 0
    const verdict = core.verdictOn(slot, IP_AT, frameBytes - ETHERNET_BYTES, fromMember, checksumKnown, nowMs)
    if (verdict === VERDICT_LOCAL) this.#transmit.local(slot, slotAddress, frameBytes, fromMember)
    else if (verdict === VERDICT_MAC) this.#transmit.mac(slot, slotAddress, frameBytes)
    else if (verdict === VERDICT_IPIP) this.#transmit.ipip(slot, slotAddress, nowMs)
    else if (verdict === VERDICT_NAT) this.#transmit.nat(slot, slotAddress, frameBytes, nowMs)
    else if (verdict === VERDICT_REPLY) this.#transmit.reply(slot, slotAddress, nowMs)
    else if (verdict !== VERDICT_HOLD || !this.#keep(slot, frameBytes, nowMs)) {
      core.count(verdict)
      if (verdict === VERDICT_PROBE && packet.isAddressProbe) this.#answerOwnerProbe(slot, slotAddress, nowMs)
      else if (verdict === VERDICT_PROBE) this.#probed(slot, nowMs)
      else if (verdict === VERDICT_RESET) this.#transmit.answerReset(slot)
    }
    if (verdict === VERDICT_WAIT) {
      this.#early.keep(packet, slot, VNET_AT, vnet.VNET_HEADER_BYTES + frameBytes, nowMs)
    }
    if (packet.isFirstFragment && this.#early.waiting > 0) this.#release(nowMs)
  }

  #answerOwnerProbe(slot: Uint8Array, slotAddress: number, nowMs: number): void {
    const { routing, packet } = this.#core
    const answer = routing.answerTo(packet.acknowledgement, packet.destination)
    if (answer === ANSWER_HERE) this.#probed(slot, nowMs)
    this.#transmit.answerOwnerProbe(slot, slotAddress, answer)
  }

  /**
   * Buffers a packet with the verdict "hold" if the rules marked it for replay. The packet counters are updated later,
   * when the packet is replayed or dropped.
   */
  #keep(slot: Uint8Array, frameBytes: number, nowMs: number): boolean {
    const { isKept, keptHash, keptClient, keptPorts, destination } = this.#core.packet
    if (!isKept) return false
    const length = vnet.VNET_HEADER_BYTES + frameBytes
    return this.#held.keep(keptHash, keptClient, destination, keptPorts, slot, VNET_AT, length, nowMs)
  }

  /** Replays the fragments that were waiting for this first fragment, in arrival order. */
  #release(nowMs: number): void {
    const { source, destination, id, protocol } = this.#core.packet
    this.#waited.source = source
    this.#waited.destination = destination
    this.#waited.id = id
    this.#waited.protocol = protocol
    for (;;) {
      if (this.#released === RELEASE_SLOTS) {
        this.#transmit.flush()
        this.#released = 0
      }
      const slot = this.#releaseSlots[this.#released]!
      const length = this.#early.take(this.#waited, slot, VNET_AT)
      if (length === 0) return
      const slotAddress = this.#releaseMemory.address + this.#released * SLOT_BYTES
      this.#released++
      this.#handle(slot, slotAddress, length - vnet.VNET_HEADER_BYTES, nowMs)
    }
  }

  /** Sends RSTs for one batch of flows whose backend node is gone. */
  resetDead(nowMs: number): void {
    this.#core.dead.step(nowMs, this.#transmit.reset)
    this.#transmit.flush()
  }

  /** Whether any flow miss packets are buffered for `replay`. */
  get isKeeping(): boolean {
    return this.#held.waiting > 0
  }

  /** Replays a limited number of buffered packets whose flow lookup has finished. */
  replay(nowMs: number): void {
    if (this.#held.waiting === 0) return
    let packets = 0
    const copied: number[] = []
    const scanLimit = this.#held.scanned + REPLAY_SCANS_MAX
    this.#core.packet.isReplayed = true
    while (packets + PER_FLOW <= REPLAYED_MAX) {
      if (this.#released + PER_FLOW > RELEASE_SLOTS) this.#departFromRelease()
      const from = this.#released
      const taken = this.#held.release(
        (hash, client, vip, ports) => this.#core.flowMisses.mayReplay(hash, client, vip, ports, nowMs),
        (bytes, index) => {
          this.#releaseSlots[from + index]!.set(bytes, VNET_AT)
          copied[index] = bytes.length
        },
        scanLimit - this.#held.scanned,
      )
      if (taken === 0) break
      this.#released += taken
      packets += taken
      this.#values[COUNTER.packetsReplayed]! += taken
      for (let i = 0; i < taken; i++) {
        const slotAddress = this.#releaseMemory.address + (from + i) * SLOT_BYTES
        this.#handle(this.#releaseSlots[from + i]!, slotAddress, copied[i]! - vnet.VNET_HEADER_BYTES, nowMs)
      }
    }
    this.#core.packet.isReplayed = false
    this.#departFromRelease()
  }

  #departFromRelease(): void {
    this.#transmit.flush()
    this.#released = 0
  }

  /** Periodic cleanup: drops buffered packets that have timed out. */
  tick(nowMs: number): void {
    const held = this.#held
    held.expire(nowMs - KEPT_MS)
    this.#values[COUNTER.packetsHeld]! += held.forgotten
    held.forgotten = 0
    this.#values[COUNTER.heldPackets] = held.waiting
    const early = this.#early
    early.expire(nowMs)
    this.#values[DROP['fragment-early']]! += early.dropped
    early.dropped = 0
    this.#values[COUNTER.earlyFragments] = early.waiting
  }
}
