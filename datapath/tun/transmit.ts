/**
 * The ways out of the engine: into the host's own stack through the TAP, to a member as a frame through the packet socket,
 * or as packets through a raw socket. Frames leave in batches (sendmmsg), and super-packets stay whole wherever the way
 * allows it. A packet is counted when it is known whether it left.
 */
import { type Packet, REASON, type RewritingCore } from '../rules/core.ts'
import { COUNTER, DROP } from '../counters.ts'
import type { SendReset } from '../rules/dead-flows.ts'
import * as libc from '../linux/libc.ts'
import * as vnet from '../linux/vnet-header.ts'
import { decrementTtl, isIpv6Packet } from '../packet/checksum.ts'
import { OUTER_HEADER_BYTES, writeOuterHeader } from '../packet/ipip.ts'
import {
  keepIdentification,
  replaceAddress,
  replaceDestination,
  replaceIcmpSource,
  replaceQuoted,
} from '../packet/nat.ts'
import type { FlowMirror } from '../kernel/flow-mirror.ts'
import { SendBatch } from './send-batch.ts'
import { put16, put32, u32 } from '../packet/bytes.ts'
import { IPV6_RESET_BYTES, RESET_BYTES, type ResetKind, writeIpv6Reset, writeReset } from '../packet/reset.ts'
import {
  completeChecksum,
  IPV6_MTU_MIN,
  TOO_BIG_HEADER_BYTES,
  writePacketTooBig,
  fragmentPayloadBytes,
  segmentCount,
  writeFragmentationNeeded,
  writeFragmentHeader,
  writeSegmentHeader,
} from '../packet/segment.ts'
import type { NativeMemory } from '../linux/libc.ts'
import { spendHop } from '../rules/loop-guard.ts'
import type { WireguardSocket } from '../linux/raw-sockets.ts'
import { IPV6_DESTINATION, IPV6_SOURCE, PROTOCOL_ICMP, PROTOCOL_ICMPV6 } from '../packet/ip-view.ts'
import { isIpv6Number } from '../packet/ipv6-number.ts'

/**
 * Slot of a frame while the engine has it: native memory that is used again and again, so that nothing is allocated or
 * copied per packet: it is read here, changed here and sent from here.
 *
 *   slot:  [ headroom 64 | vnet header 10 | Ethernet 14 | IP packet … 65,535 ]
 *
 * The headroom is for an outer header, which takes the place of what lies in front of the packet.
 */
const HEADROOM_BYTES = 64
export const ETHERNET_BYTES = 14
const PACKET_BYTES_MAX = 65_535
export const VNET_AT = HEADROOM_BYTES
export const FRAME_AT = VNET_AT + vnet.VNET_HEADER_BYTES
export const IP_AT = FRAME_AT + ETHERNET_BYTES
export const READ_BYTES_MAX = vnet.VNET_HEADER_BYTES + ETHERNET_BYTES + PACKET_BYTES_MAX
export const SLOT_BYTES = Math.ceil((VNET_AT + READ_BYTES_MAX) / 64) * 64

/** struct sockaddr_ll, struct sockaddr_in, struct sockaddr_in6: family | port | flow label | address | scope. */
const SOCKADDR_LL_BYTES = 20
const SOCKADDR_IN_BYTES = 16
const SOCKADDR_IN6_BYTES = 28
const SOCKADDR_IN6_ADDRESS = 8
/** Offset of the destination in an IPv4 header. */
const IPV4_DESTINATION = 16
const MAC_BYTES = 6
const ETHERTYPE_AT = 12
const ETHERTYPE_IPV4 = 0x0800
const ETHERTYPE_IPV6 = 0x86dd
/** Room for the headers of a cut piece: outer IP + inner IP with options + TCP with options, or a whole ICMP error. */
const CUT_BYTES = 640
const CUTS_MAX = 1_024
/** Most packets in a batch that are sent in the name of an address: replies, resets, questions. */
const NAMED_MAX = 128

interface RawPiecesOptions {
  core: RewritingCore
  values: Float64Array
  tapFd: number
  tapMac: Uint8Array
  /** Source of ICMP errors. */
  nodeAddress: number
  /** Where this worker begins in what all of them count through, 0 to 1. */
  share: number
  /** Most ICMP errors a second (RFC 1812, 4.3.2.8). */
  icmpPerSecond: number
}

export interface TransmitterOptions extends RawPiecesOptions {
  /** Mirror of flows that is flushed before anything leaves: the answer to it may come at once. */
  mirror?: Pick<FlowMirror, 'correct' | 'flush'> | undefined
  /** Packet socket with PACKET_VNET_HDR. */
  packetFd: number
  /** Raw IP socket with IP_HDRINCL, bound to the node address. */
  rawFd: number
  /** Raw IP socket with IP_HDRINCL for clients, in the name of a published address; bound to none. */
  clientFd: number
  /** A raw socket of IPv6 that takes headers, for what clients are told; −1 on a host without IPv6. */
  rawIpv6Fd: number
  /** Raw IP socket for encrypted tunnels; its descriptor changes. */
  wireguard: Pick<WireguardSocket, 'fd'>
  /** Own MAC by interface index. */
  macOfInterface: ReadonlyMap<number, Uint8Array>
  /** By member index: largest packet that a tunnel there has proved to carry, outer header included. */
  tunnelMtu: Int32Array
  /** Most frames between two calls of `flush`. */
  framesMax: number
}

export class Transmitter {
  readonly #core: RewritingCore
  readonly #values: Float64Array
  readonly #mirror: TransmitterOptions['mirror']
  readonly #tapFd: number
  readonly #tapMac: Uint8Array
  readonly #packetFd: number
  readonly #rawFd: number
  readonly #clientFd: number
  readonly #rawIpv6Fd: number
  readonly #wireguard: Pick<WireguardSocket, 'fd'>
  readonly #macOfInterface: ReadonlyMap<number, Uint8Array>
  readonly #nodeAddress: number
  readonly #tunnelMtu: Int32Array
  readonly #frames: SendBatch
  readonly #raw: RawPieces

  constructor(options: TransmitterOptions) {
    this.#core = options.core
    this.#values = options.values
    this.#mirror = options.mirror
    this.#tapFd = options.tapFd
    this.#tapMac = options.tapMac
    this.#packetFd = options.packetFd
    this.#rawFd = options.rawFd
    this.#clientFd = options.clientFd
    this.#rawIpv6Fd = options.rawIpv6Fd
    this.#wireguard = options.wireguard
    this.#macOfInterface = options.macOfInterface
    this.#nodeAddress = options.nodeAddress
    this.#tunnelMtu = options.tunnelMtu
    this.#frames = new SendBatch(options.framesMax, SOCKADDR_LL_BYTES)
    this.#raw = new RawPieces(options, () => this.flush())
  }

  /**
   * Delivers the packet into the host's own stack through the TAP. The source MAC tells transparent delivery how the packet
   * came (`dpr_from_tun` in delivery.bpf.c).
   */
  local(slot: Uint8Array, slotAddress: number, frameBytes: number): void {
    const { packet, routing } = this.#core
    const { stripped } = packet
    if (packet.isRestored) replaceDestination(slot, packet, routing.restores!, isPartial(slot))
    if (stripped > 0) {
      slot.copyWithin(VNET_AT + stripped, VNET_AT, IP_AT)
      vnet.shiftVnetHeader(slot, VNET_AT + stripped, stripped)
      put16(slot, FRAME_AT + stripped + ETHERTYPE_AT, packet.isIpv6 ? ETHERTYPE_IPV6 : ETHERTYPE_IPV4)
      slot.set(this.#tapMac, FRAME_AT + stripped + MAC_BYTES)
    } else if (this.#macOfInterface.size > 1) slot.copyWithin(FRAME_AT + MAC_BYTES, FRAME_AT, FRAME_AT + MAC_BYTES)
    slot.set(this.#tapMac, FRAME_AT + stripped)
    const from = slotAddress + VNET_AT + stripped
    const bytes = vnet.VNET_HEADER_BYTES + frameBytes - stripped
    this.#mirror?.correct()
    const isTaken = libc.write(this.#tapFd, from, bytes) === bytes
    this.#values[isTaken ? COUNTER.packetsLocal : DROP['local-write-failed']]!++
  }

  /** Sends the packet on with another Ethernet destination, and fewer hops to go. */
  mac(slot: Uint8Array, slotAddress: number, frameBytes: number): void {
    const ownMac = this.#macOfInterface.get(this.#core.routing.ifindex[this.#core.packet.member]!)
    if (ownMac === undefined) {
      this.#values[DROP['destination-gone']]!++
      return
    }
    spendHop(slot, this.#core.packet)
    this.#queueFrame(slot, slotAddress, frameBytes, ownMac)
  }

  /** Sends the packet in an outer header to the member's node address; cut or refused when it does not fit. */
  ipip(slot: Uint8Array, slotAddress: number, nowMs: number): void {
    const { packet, routing } = this.#core
    const { member } = packet
    const innerMtu = Math.min(routing.tunnelMtu[member]!, this.#tunnelMtu[member]!) - OUTER_HEADER_BYTES
    const largest = this.#largest(slot)
    if (largest === 0) return
    if (largest > innerMtu && packet.dontFragment) this.#raw.tooBig(slot, slotAddress, innerMtu, nowMs)
    else {
      decrementTtl(slot, packet.offset)
      // Members know this host's own address by its inner one.
      if (packet.own !== undefined) {
        replaceAddress(slot, packet, 'destination', packet.own, isPartial(slot))
        if (isIcmp(packet)) replaceQuoted(slot, packet, 'source', packet.own)
      }
      this.#raw.fit(slot, slotAddress, innerMtu, OUTER_HEADER_BYTES)
    }
  }

  /** Sends a member's reply, from this host's own address to the client, by the host's routes. */
  reply(slot: Uint8Array, slotAddress: number, nowMs: number): void {
    const { packet, routing } = this.#core
    const mtu = routing.mtu[routing.self]!
    const largest = this.#largest(slot)
    if (largest === 0) return
    if (largest > mtu && packet.dontFragment) {
      this.#raw.tooBig(slot, slotAddress, mtu, nowMs)
      return
    }
    decrementTtl(slot, packet.offset)
    const { own } = packet.own!
    replaceAddress(slot, packet, 'source', own, isPartial(slot))
    if (isIcmp(packet)) replaceQuoted(slot, packet, 'destination', own)
    if (!packet.isIpv6) keepIdentification(slot, packet)
    this.#raw.fit(slot, slotAddress, mtu, 0)
  }

  /**
   * Sends the packet to the member's node address, which replaces the destination. On a common segment it leaves as a frame
   * that stays whole; behind a router, and where it does not fit, by the kernel's routes, cut or refused.
   */
  nat(slot: Uint8Array, slotAddress: number, frameBytes: number, nowMs: number): void {
    const { packet, routing } = this.#core
    const { member } = packet
    const ownMac = this.#macOfInterface.get(routing.ifindex[member]!)
    const mtu = ownMac === undefined ? Math.min(routing.mtu[member]!, this.#tunnelMtu[member]!) : routing.mtu[member]!
    const largest = this.#largest(slot)
    if (largest === 0) return
    if (largest > mtu && packet.dontFragment) {
      this.#raw.tooBig(slot, slotAddress, mtu, nowMs)
      return
    }
    decrementTtl(slot, packet.offset)
    replaceDestination(slot, packet, routing.address[member]!, isPartial(slot))
    // A router takes no packet that bears its own address, and it is routers that report errors.
    if (packet.protocol === PROTOCOL_ICMP) replaceIcmpSource(slot, packet, this.#nodeAddress)
    if (ownMac !== undefined && largest <= mtu) this.#queueFrame(slot, slotAddress, frameBytes, ownMac)
    else {
      keepIdentification(slot, packet)
      this.#raw.fit(slot, slotAddress, mtu, 0)
    }
  }

  /** Sends a client a RST, unasked, or a question. A value, since it is called for many flows in a row. */
  readonly reset: SendReset = (client, published, ports, sequence, isQuestion) => {
    this.#raw.reset(client, published, ports, sequence, isQuestion ? 'question' : 'reset')
  }

  /** Answers the packet with a RST. */
  answerReset(): void {
    const { source, destination, ports, resetSequence, sequence, why } = this.#core.packet
    if (why === REASON.admission) this.#raw.reset(source, destination, ports, (sequence + 1) >>> 0, 'refusal')
    else this.#raw.reset(source, destination, ports, resetSequence, 'reset')
  }

  /** Sends all packets that wait. The slots in which they were read are free then. */
  flush(): void {
    this.#mirror?.flush()
    // A cluster by `nat` knows no other way, and its packets leave through both sockets.
    const byNat = this.#core.routing.restores !== undefined
    const { clear, encrypted, named, ipv6 } = this.#raw
    if (this.#frames.count > 0) {
      this.#send(this.#frames, this.#packetFd, byNat ? COUNTER.packetsNat : COUNTER.packetsMac)
    }
    if (clear.count > 0) this.#send(clear, this.#rawFd, byNat ? COUNTER.packetsNat : COUNTER.packetsIpip)
    if (encrypted.count > 0) this.#send(encrypted, this.#wireguard.fd, COUNTER.packetsIpip)
    if (named.count > 0) this.#send(named, this.#clientFd, COUNTER.packetsNat)
    if (ipv6.count > 0) this.#send(ipv6, this.#rawIpv6Fd, COUNTER.packetsNat)
    this.#raw.sent()
  }

  #queueFrame(slot: Uint8Array, slotAddress: number, frameBytes: number, ownMac: Uint8Array): void {
    const { packet, routing } = this.#core
    const { member } = packet
    const ifindex = routing.ifindex[member]!
    for (let i = 0; i < 6; i++) slot[FRAME_AT + i] = routing.mac[member * 6 + i]!
    slot.set(ownMac, FRAME_AT + 6)
    slot[VNET_AT] = slot[VNET_AT]! & vnet.NEEDS_CSUM
    const batch = this.#frames
    if (batch.full) this.flush()
    const at = batch.count * SOCKADDR_LL_BYTES
    batch.addresses[at] = libc.AF_PACKET
    put16(batch.addresses, at + 2, packet.isIpv6 ? ETHERTYPE_IPV6 : ETHERTYPE_IPV4)
    batch.addresses[at + 4] = ifindex
    batch.addresses[at + 5] = ifindex >>> 8
    batch.addresses[at + 6] = ifindex >>> 16
    batch.addresses[at + 7] = ifindex >>> 24
    batch.addresses[at + 11] = 6
    batch.add(slotAddress + VNET_AT, vnet.VNET_HEADER_BYTES + frameBytes)
  }

  /** Largest packet of those that a frame stands for, bytes; 0 when its header says nonsense, which is counted. */
  #largest(slot: Uint8Array): number {
    const { packet } = this.#core
    const isSuper = isSuperPacket(slot)
    if (!isSuper && vnet.vnetGsoType(slot, VNET_AT) !== vnet.GSO_NONE) {
      this.#values[DROP['vnet-header']]!++
      return 0
    }
    if (!isSuper) return packet.totalBytes
    const gsoBytes = vnet.vnetGsoSize(slot, VNET_AT)
    if (gsoBytes === 0 || packet.tcpHeaderBytes === 0) {
      this.#values[DROP['vnet-header']]!++
      return 0
    }
    return Math.min(packet.totalBytes, packet.headerBytes + packet.tcpHeaderBytes + gsoBytes)
  }

  /** Sends a batch, and counts its packets, since it is known then whether they left. */
  #send(batch: SendBatch, fd: number, counter: number): void {
    batch.flush(fd)
    this.#values[counter]! += batch.sent
    batch.sent = 0
    if (batch.queueFull > 0) this.#values[DROP['send-queue-full']]! += batch.queueFull
    if (batch.failed > 0) this.#values[DROP['send-failed']]! += batch.failed
    if (batch.lost > 0) this.#values[COUNTER.sendsLost]! += batch.lost
    batch.queueFull = 0
    batch.failed = 0
    batch.lost = 0
  }
}

/**
 * Packets that leave through a raw IP socket, by the kernel's routes or into WireGuard: whole, in TCP segments, or in
 * fragments, with an outer header in front or without; and errors for the client when a packet may not be cut. Headers of
 * pieces are written into memory of their own, payloads leave from where they were read.
 */
class RawPieces {
  readonly #core: RewritingCore
  readonly #values: Float64Array
  readonly #nodeAddress: number
  readonly #flushAll: () => void
  readonly #tap: Pick<RawPiecesOptions, 'tapFd' | 'tapMac'>
  readonly #errorFrame = new libc.NativeMemory(IP_AT + IPV6_MTU_MIN)
  readonly #cutMemory = new libc.NativeMemory(CUTS_MAX * CUT_BYTES)
  readonly #cuts = this.#cutMemory.bytes
  readonly #clear = new SendBatch(CUTS_MAX, SOCKADDR_IN_BYTES)
  readonly #encrypted = new SendBatch(CUTS_MAX, SOCKADDR_IN_BYTES)
  readonly #named = new SendBatch(NAMED_MAX, SOCKADDR_IN_BYTES, true)
  readonly #ipv6 = new SendBatch(NAMED_MAX, SOCKADDR_IN6_BYTES)
  #cutCount = 0
  #outerId: number
  readonly #icmpPerSecond: number
  #icmpTokens: number
  #icmpRefilledMs = 0

  /** @param flushAll sends everything that waits, these batches included, and calls `sent` */
  constructor(options: RawPiecesOptions, flushAll: () => void) {
    const { core, values, nodeAddress, share, icmpPerSecond } = options
    this.#core = core
    this.#values = values
    this.#nodeAddress = nodeAddress
    this.#flushAll = flushAll
    this.#tap = options
    this.#icmpPerSecond = icmpPerSecond
    this.#icmpTokens = icmpPerSecond
    // Workers in step would give two fragmentable packets for the same member the same id (RFC 6864, 4.3).
    this.#outerId = Math.floor(share * 0xffff) + 1
  }

  get clear(): SendBatch {
    return this.#clear
  }

  /** Batch for the socket of encrypted tunnels. */
  get encrypted(): SendBatch {
    return this.#encrypted
  }

  /** Batch of packets to clients in the name of a published address, by the routes of that. */
  get named(): SendBatch {
    return this.#named
  }

  /** Batch of packets to clients of IPv6. */
  get ipv6(): SendBatch {
    return this.#ipv6
  }

  /** Frees the memory of cut pieces, since all batches have left. */
  sent(): void {
    this.#cutCount = 0
  }

  /** Queues the packet for a raw IP socket: with checksums complete, and in as many pieces as `innerMtu` demands. */
  fit(slot: Uint8Array, slotAddress: number, innerMtu: number, outerBytes: number): void {
    const { packet } = this.#core
    if (packet.totalBytes > innerMtu && isSuperPacket(slot)) {
      const headerBytes = packet.headerBytes + packet.tcpHeaderBytes
      this.#segments(slot, slotAddress, Math.min(vnet.vnetGsoSize(slot, VNET_AT), innerMtu - headerBytes), outerBytes)
      return
    }
    if (isPartial(slot)) {
      const start = FRAME_AT + vnet.vnetChecksumStart(slot, VNET_AT)
      const field = start + vnet.vnetChecksumOffset(slot, VNET_AT)
      const end = packet.offset + packet.totalBytes
      if (start < packet.offset + packet.headerBytes || field + 2 > end) {
        this.#values[DROP['vnet-header']]!++
        return
      }
      completeChecksum(slot, start, field, end)
    }
    if (packet.totalBytes > innerMtu) {
      this.#fragments(slot, slotAddress, innerMtu, outerBytes)
      return
    }
    const outerAt = packet.offset - outerBytes
    if (outerBytes > 0) this.#outer(slot, outerAt, packet.totalBytes)
    this.#batchFor(slot, packet.offset, outerBytes).add(slotAddress + outerAt, packet.totalBytes + outerBytes)
  }

  #segments(slot: Uint8Array, slotAddress: number, gsoBytes: number, outerBytes: number): void {
    const { packet } = this.#core
    const headerBytes = packet.headerBytes + packet.tcpHeaderBytes
    const count = segmentCount(packet, gsoBytes)
    for (let i = 0; i < count; i++) {
      const at = this.#nextCut()
      writeSegmentHeader(slot, packet, gsoBytes, i, this.#cuts, at + outerBytes)
      const start = i * gsoBytes
      this.#cut(
        at,
        outerBytes,
        headerBytes,
        slotAddress + packet.offset + headerBytes + start,
        Math.min(gsoBytes, packet.tcpPayloadBytes - start),
        i === 0 ? 1 : 0,
      )
    }
  }

  /** Queues the packet in fragments, as DF is clear: inner ones, since nobody reassembles outer fragments for the receiver. */
  #fragments(slot: Uint8Array, slotAddress: number, innerMtu: number, outerBytes: number): void {
    const { packet } = this.#core
    const payloadMax = fragmentPayloadBytes(packet, innerMtu)
    const whole = packet.totalBytes - packet.headerBytes
    for (let i = 0; i * payloadMax < whole; i++) {
      const at = this.#nextCut()
      writeFragmentHeader(slot, packet, payloadMax, i, this.#cuts, at + outerBytes)
      const start = i * payloadMax
      this.#cut(
        at,
        outerBytes,
        packet.headerBytes,
        slotAddress + packet.offset + packet.headerBytes + start,
        Math.min(payloadMax, whole - start),
        i === 0 ? 1 : 0,
      )
    }
  }

  /** Queues one cut piece: headers in the cut memory, payload where it was read. The first stands for its packet. */
  #cut(
    at: number,
    outerBytes: number,
    headerBytes: number,
    payloadAddress: number,
    payloadBytes: number,
    counts: 0 | 1,
  ): void {
    if (outerBytes > 0) this.#outer(this.#cuts, at, headerBytes + payloadBytes)
    const batch = this.#batchFor(this.#cuts, at + outerBytes, outerBytes)
    batch.add(this.#cutMemory.address + at, outerBytes + headerBytes, payloadAddress, payloadBytes, counts)
  }

  /** Tells the packet's source which size would have passed. */
  tooBig(slot: Uint8Array, slotAddress: number, mtu: number, nowMs: number): void {
    const { packet } = this.#core
    this.#values[DROP['mtu-exceeded']]!++
    const refill = ((nowMs - this.#icmpRefilledMs) / 1_000) * this.#icmpPerSecond
    this.#icmpTokens = Math.min(this.#icmpPerSecond, this.#icmpTokens + Math.max(0, refill))
    this.#icmpRefilledMs = nowMs
    if (this.#icmpTokens < 1) return
    this.#icmpTokens--
    this.#values[COUNTER.icmpSent]!++
    if (!packet.isReply && this.#core.routing.isInner(packet.source)) {
      this.#tooBigForOwnReply(slot, mtu)
      return
    }
    // A client's member is told in the client's name, in a tunnel: nobody else but clients speaks to an inner address.
    const outerBytes = packet.isReply ? OUTER_HEADER_BYTES : 0
    const outerAt = this.#nextCut()
    const at = outerAt + outerBytes
    const from = packet.isReply ? packet.destination : (packet.own?.own.address ?? this.#nodeAddress)
    const isIpv4 = !packet.isIpv6
    const quoted = isIpv4 ? 0 : writePacketTooBig(slot, packet, Math.max(mtu, IPV6_MTU_MIN), this.#cuts, at)
    const headerBytes = isIpv4
      ? writeFragmentationNeeded(slot, packet, mtu, from, this.#cuts, at)
      : TOO_BIG_HEADER_BYTES
    if (packet.isReply) this.#outer(this.#cuts, outerAt, headerBytes + quoted)
    const batch = packet.isReply
      ? this.#toMember(outerBytes)
      : packet.own !== undefined || packet.isIpv6
        ? this.#toClient(this.#cuts, at, from)
        : this.#addressed(this.#clear, packet.source)
    const header = this.#cutMemory.address + outerAt
    batch.add(header, outerBytes + headerBytes, slotAddress + packet.offset, quoted, 0)
  }

  /**
   * Tells this host's own server that a reply from an alias address does not fit the tunnel. The error is delivered like a
   * tunnelled packet from the client, so that it is translated to the address of the server's socket.
   */
  #tooBigForOwnReply(slot: Uint8Array, mtu: number): void {
    const { packet } = this.#core
    const { bytes, address } = this.#errorFrame
    const { tapFd, tapMac } = this.#tap
    bytes.set(tapMac, FRAME_AT)
    bytes.set(tapMac, FRAME_AT + MAC_BYTES)
    put16(bytes, FRAME_AT + ETHERTYPE_AT, packet.isIpv6 ? ETHERTYPE_IPV6 : ETHERTYPE_IPV4)
    let length = TOO_BIG_HEADER_BYTES
    if (packet.isIpv6) {
      const quoted = writePacketTooBig(slot, packet, Math.max(mtu, IPV6_MTU_MIN), bytes, IP_AT)
      bytes.set(slot.subarray(packet.offset, packet.offset + quoted), IP_AT + length)
      length += quoted
    } else length = writeFragmentationNeeded(slot, packet, mtu, packet.destination, bytes, IP_AT)
    libc.write(tapFd, address + VNET_AT, IP_AT - VNET_AT + length)
  }

  /** Queues a RST, or a question, from a published address to a client, by the host's routes. Ports as in the flow table. */
  reset(client: number, published: number, ports: number, sequence: number, kind: ResetKind): void {
    const { addresses, routing } = this.#core
    const from = routing.ownOf(published)?.own.address ?? published
    const at = this.#nextCut()
    const isIpv6 = isIpv6Number(from)
    if (isIpv6) {
      const isKnown =
        addresses.write(from, this.#cuts, at + IPV6_SOURCE) &&
        addresses.write(client, this.#cuts, at + IPV6_DESTINATION)
      if (!isKnown) return
      writeIpv6Reset(this.#cuts, at, ports, sequence, kind)
    } else writeReset(this.#cuts, at, client, from, ports, sequence, kind)
    const bytes = isIpv6 ? IPV6_RESET_BYTES : RESET_BYTES
    this.#toClient(this.#cuts, at, from).add(this.#cutMemory.address + at, bytes, 0, 0, 0)
  }

  #outer(bytes: Uint8Array, at: number, innerBytes: number): void {
    const { packet, routing } = this.#core
    const { member } = packet
    this.#values[COUNTER.tunnelBytes]! += innerBytes + OUTER_HEADER_BYTES
    this.#outerId = (this.#outerId % 0xffff) + 1
    writeOuterHeader(
      bytes,
      at,
      innerBytes,
      packet.tos,
      packet.dontFragment || packet.isIpv6,
      this.#outerId,
      routing.ownAddress,
      routing.address[member]!,
      packet.isIpv6,
    )
  }

  /** Room for one more cut piece; full batches leave first. */
  #nextCut(): number {
    const isFull = this.#clear.full || this.#encrypted.full || this.#named.full || this.#ipv6.full
    if (this.#cutCount === CUTS_MAX || isFull) this.#flushAll()
    return this.#cutCount++ * CUT_BYTES
  }

  /** The batch for the next piece of the packet, whose header lies there: to its member, or as a reply to the client. */
  #batchFor(bytes: Uint8Array, at: number, outerBytes: number): SendBatch {
    const { packet } = this.#core
    return packet.isReply ? this.#toClient(bytes, at, packet.own!.own.address) : this.#toMember(outerBytes)
  }

  /** The batch to the member of the verdict. A piece with an outer header may pass through WireGuard. */
  #toMember(outerBytes: number): SendBatch {
    const { packet, routing } = this.#core
    const { member } = packet
    const isEncrypted = outerBytes > 0 && routing.encrypted[member] === 1
    return this.#addressed(isEncrypted ? this.#encrypted : this.#clear, routing.address[member]!)
  }

  /** The batch to the destination of the header there, by the routes of packets from an address; of IPv6 the header tells. */
  #toClient(bytes: Uint8Array, at: number, from: number): SendBatch {
    if (!isIpv6Packet(bytes, at)) {
      const batch = this.#addressed(this.#named, u32(bytes, at + IPV4_DESTINATION))
      batch.from(from)
      return batch
    }
    const batch = this.#ipv6
    if (batch.full) this.#flushAll()
    const to = batch.count * SOCKADDR_IN6_BYTES
    batch.addresses[to] = libc.AF_INET6
    const destination = bytes.subarray(at + IPV6_DESTINATION, at + IPV6_DESTINATION + 16)
    batch.addresses.set(destination, to + SOCKADDR_IN6_ADDRESS)
    return batch
  }

  #addressed(batch: SendBatch, destination: number): SendBatch {
    if (batch.full) this.#flushAll()
    const at = batch.count * SOCKADDR_IN_BYTES
    put16(batch.addresses, at, libc.AF_INET << 8)
    put32(batch.addresses, at + 4, destination)
    return batch
  }
}

/** A view of each slot. */
export function slotsOf({ bytes }: NativeMemory, count: number): Uint8Array[] {
  return Array.from({ length: count }, (_, i) => bytes.subarray(i * SLOT_BYTES, (i + 1) * SLOT_BYTES))
}

function isIcmp({ protocol }: Packet): boolean {
  return protocol === PROTOCOL_ICMP || protocol === PROTOCOL_ICMPV6
}

/** Whether the frame stands for several TCP segments. */
function isSuperPacket(slot: Uint8Array): boolean {
  const type = vnet.vnetGsoType(slot, VNET_AT)
  return type === vnet.GSO_TCPV4 || type === vnet.GSO_TCPV6
}

/** Whether the transport checksum is still to be completed. */
export function isPartial(slot: Uint8Array): boolean {
  return (vnet.vnetFlags(slot, VNET_AT) & vnet.NEEDS_CSUM) !== 0
}
