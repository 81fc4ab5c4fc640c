/**
 * A model of the eBPF datapath (dpr.bpf.c). The programs apply the same rules as user space, so the model runs the
 * worker's own `ForwardingCore`, but outside the daemon's process. It keeps that core when the daemon exits, until the
 * next daemon publishes a snapshot. This file adds what differs: which packets are punted, and the gates.
 */
import { COUNTER, DROP } from '../../../datapath/counters.ts'
import { addressProbeReply, isAddressProbe } from '../../../datapath/packet/address-probe.ts'
import { RESET_BYTES, writeReset } from '../../../datapath/packet/reset.ts'
import {
  type ForwardingCore,
  VERDICT_DROP,
  VERDICT_IPIP,
  VERDICT_LOCAL,
  VERDICT_MAC,
  VERDICT_REPLY,
} from '../../../datapath/rules/core.ts'
import { type FlowTable, LOCAL } from '../../../datapath/rules/flow-table.ts'
import { isBehindPeer } from '../../../datapath/rules/loop-guard.ts'
import { EXISTING_FORWARD, macKey, MODE_IPIP } from '../../../datapath/rules/routing.ts'
import type { Snapshot, SnapshotTable } from '../../../datapath/snapshot.ts'
import type { Channel, ChannelParts } from '../../../datapath/tun/packet-worker.ts'
import * as slots from '../../../datapath/tun/slot.ts'
import { Transmitter } from '../../../datapath/tun/transmit.ts'
import { u32 } from '../../../system/ip/bytes.ts'
import { PROTOCOL_IPIP } from '../../../system/ip/protocols.ts'
import type { NativeMemory } from '../../../system/linux/libc.ts'
import type { Kernel, Nic } from '../machine/kernel.ts'
import { framed, IP_AT, L4_AT } from '../network/frames.ts'
import type { SimulatedDelivery } from './delivery.ts'
import { Headers, MARK } from './headers.ts'
import { SimulatedCalls, SOCKETS, TAP_FD } from './packet-calls.ts'
import { SimulatedResponder } from './responder.ts'

/** `WORKER_TIMEOUT` in maps.h. */
const WORKER_TIMEOUT_MS = 1_000
const SOURCE_MAC_AT = 6
/** The programs punt a packet that user space drops for any other reason. */
const OWN_DROPS = new Set([DROP.denied, DROP.banned, DROP['not-backend'], DROP['inner-reply'], DROP['inner-outside']])

interface Rules extends Pick<ChannelParts, 'core' | 'values'> {
  transmitter: Transmitter
  slot: NativeMemory
}

export class SimulatedPrograms {
  /** The active snapshot. */
  snapshot: Snapshot | undefined
  readonly responder = new SimulatedResponder()
  readonly #kernel: Kernel
  readonly #delivery: SimulatedDelivery
  #rules: Rules | undefined
  #leaseUntilMs = 0
  #heartbeatMs = 0

  constructor(kernel: Kernel, delivery: SimulatedDelivery) {
    this.#kernel = kernel
    this.#delivery = delivery
  }

  /** Connects a new worker. Its first snapshot takes over the programs and their flows. */
  openChannel(parts: ChannelParts): Channel {
    const { core, values } = parts
    const calls = new SimulatedCalls(this.#kernel, () => undefined)
    const unused = { tapFd: TAP_FD, tapMac: new Uint8Array(6), share: 0, icmpPerSecond: 1 }
    const transmitter = new Transmitter({ ...parts, ...SOCKETS, ...unused, framesMax: 1 }, calls)
    const rules = { core, values, transmitter, slot: calls.allocate(slots.SLOT_BYTES) }
    const tick = (nowMs: number): void => {
      if (this.#rules !== rules) return
      this.#leaseUntilMs = values[COUNTER.leaseUntilMs]!
      this.#heartbeatMs = nowMs
    }
    const publish = (snapshot: Snapshot, nowMs: number): void => {
      this.snapshot = snapshot
      if (this.#rules === rules) return
      if (this.#rules !== undefined) copyFlows(this.#rules.core.flows, core.flows, nowMs)
      this.#rules = rules
      tick(nowMs)
    }
    // The model shares the worker's flow table and interfaces, so there is nothing to synchronize.
    return { tick, publish, drain: () => undefined, setLinks: () => undefined, setPlacementKey: () => undefined }
  }

  /** `dpr_tc`. @returns false if the frame continues to the next filter */
  ingress(nic: Nic, frame: Uint8Array, outer: Headers): boolean {
    const isTunnelled = outer.protocol === PROTOCOL_IPIP
    const packet = isTunnelled ? new Headers(frame, L4_AT) : outer
    if (this.#rules === undefined || !packet.hasPorts) return false
    const { core } = this.#rules
    const { routing } = core
    const { source, destination, protocol } = packet
    const nowMs = this.#kernel.now()
    core.leaseFresh = nowMs <= this.#leaseUntilMs
    if (!isTunnelled && addressProbeReply(packet) !== undefined && routing.flowMissPolicyOf(source) !== undefined)
      return true
    if (isTunnelled && routing.isRelayed(source))
      return entryOf(core, destination, source, packet.replyPorts, protocol) >= 0 && this.#run(frame) !== 'punted'

    const vip = routing.localAliasByNodeIp(destination)?.address ?? destination
    if (routing.flowMissPolicyOf(vip) === undefined) return false
    const table = routing.tables[routing.tableOf(protocol, packet.destinationPort, vip)]
    if (table === undefined) return false
    const isFromPeer =
      isTunnelled || (vip === destination && routing.isMemberMac(frame, SOURCE_MAC_AT, nowMs) && !isBehindPeer(packet))
    const outcome = exceptionFor(core, packet, vip, table, isFromPeer) ?? this.#run(frame)
    if (outcome === 'done') return true
    if (outcome === 'local' && this.#delivery.admit(packet)) {
      this.#count(packet, COUNTER.packetsLocal)
      this.#kernel.receive(nic, isTunnelled ? framed(frame.subarray(L4_AT)) : frame)
      return true
    }
    if (outcome === 'punted') {
      if (nowMs - this.#heartbeatMs <= WORKER_TIMEOUT_MS) return false
      // Without a worker, a punted packet must not open a flow that the worker would refuse.
      if (!this.#delivery.needsOpenGate(packet)) return packet.mayOpenFlow && table.isRemote === true && !isTunnelled
    }
    this.#count(packet, DROP['no-backend'])
    const isDeferred =
      isFromPeer || (outcome === 'local' && vip === destination && this.#delivery.isHandingOver(packet))
    if (packet.isSyn && !isTunnelled && (!isDeferred || isAddressProbe(packet))) this.#kernel.output(refusalOf(packet))
    return true
  }

  /** `dpr_egress`: tunnels a server's reply to its entry node. @returns false if the frame continues to the next filter */
  egress(frame: Uint8Array, { source, hasPorts }: Headers): boolean {
    if (this.#rules === undefined || !hasPorts) return false
    const { routing } = this.#rules.core
    const peer = routing.aliasOwnerOf(source) ?? routing.floatingIp(source)?.entryNode
    if (peer === undefined || routing.mode[peer] !== MODE_IPIP || routing.isGone(peer, routing.generation[peer]!))
      return false
    return this.#run(frame) !== 'punted'
  }

  /** Applies the forwarding rules, and sends the packet if it is for another host. */
  #run(frame: Uint8Array): 'local' | 'done' | 'punted' {
    const { core, values, transmitter, slot } = this.#rules!
    const { bytes, address } = slot
    const nowMs = this.#kernel.now()
    bytes.fill(0, slots.VNET_AT, slots.FRAME_AT).set(frame, slots.FRAME_AT)
    core.packet.sourceMac = u32(frame, SOURCE_MAC_AT + 2)
    const isFromPeer = core.routing.isMemberMac(frame, SOURCE_MAC_AT, nowMs)
    core.packet.destinationMac = macKey(frame, 0)
    const verdict = core.verdictOn(bytes, slots.IP_AT, frame.length - IP_AT, isFromPeer, true, nowMs)
    if (verdict === VERDICT_LOCAL) return 'local'
    if (verdict === VERDICT_MAC) transmitter.mac(bytes, address, frame.length)
    else if (verdict === VERDICT_IPIP) transmitter.ipip(bytes, address, nowMs)
    else if (verdict === VERDICT_REPLY) transmitter.reply(bytes, address, nowMs)
    else if (verdict === VERDICT_DROP && OWN_DROPS.has(core.packet.dropReason)) core.count(verdict)
    else return 'punted'
    values[COUNTER.packetsBypassed]!++
    transmitter.flush()
    return 'done'
  }

  #count(packet: Headers, counter: number): void {
    const { values } = this.#rules!
    values[isAddressProbe(packet) ? COUNTER.probesReceived : counter]!++
    values[COUNTER.packetsBypassed]!++
  }
}

/** Finds the packets to which the programs do not apply the forwarding rules (`follow_tcp`, `follow_udp`). */
function exceptionFor(
  core: ForwardingCore,
  packet: Headers,
  vip: number,
  table: SnapshotTable,
  isFromPeer: boolean,
): 'punted' | 'done' | undefined {
  if (packet.isSyn || isAddressProbe(packet)) return undefined
  const { flows, routing } = core
  const entry = entryOf(core, packet.source, vip, packet.ports, packet.protocol)
  if (entry < 0) return packet.isUdp || (!isFromPeer && routing.isStateless(table, vip)) ? undefined : 'punted'
  const backend = flows.destination[entry]!
  if (backend !== LOCAL) {
    if (isFromPeer) return core.leaseFresh || packet.isUdp ? 'punted' : 'done'
    const isSame = routing.present[backend] === 1 && routing.generation[backend] === flows.generation[entry]
    if (!isSame || routing.existing[backend] !== EXISTING_FORWARD || routing.closing.size > 0) return 'punted'
  }
  if (isFromPeer) return undefined
  const isStale = packet.isUdp
    ? table.refusing?.includes(backend === LOCAL ? routing.self : backend)
    : core.flowMisses.isStale(entry)
  return isStale === true ? 'punted' : undefined
}

function entryOf({ flows }: ForwardingCore, client: number, vip: number, ports: number, protocol: number): number {
  return flows.find(flows.hashOf(client, vip, ports, protocol), client, vip, ports, protocol)
}

function copyFlows(from: FlowTable, to: FlowTable, nowMs: number): void {
  for (const old of from.used()) {
    const key = [from.client[old]!, from.vip[old]!, from.ports[old]!, from.protocol[old]!] as const
    const hash = to.hashOf(...key)
    if (to.find(hash, ...key) >= 0) continue
    const entry = to.insert(hash, ...key, from.state[old]!, from.destination[old]!, from.generation[old]!, nowMs)
    if (entry < 0) continue
    for (const field of ['initialSequence', 'nextSequence', 'lastAck'] as const) to[field][entry] = from[field][old]!
    to.setSeen(entry, from.seenAtMs(old))
  }
}

function refusalOf({ source, destination, ports, sequence }: Headers): Uint8Array {
  const packet = new Uint8Array(RESET_BYTES)
  writeReset(packet, 0, source, destination, ports, (sequence + 1) >>> 0, 'refusal')
  packet[MARK.at]! |= MARK.bit
  return packet
}
