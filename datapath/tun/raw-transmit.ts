/**
 * Queues packets for the raw IP sockets, to be routed by the kernel or sent into WireGuard. It does TCP segmentation,
 * fragmentation and encapsulation as needed, and generates ICMP errors for oversized packets with DF. New headers are
 * written to a separate buffer; payloads are sent from the receive slot without copying.
 */
import { IPV6_MTU_MIN } from '../../system/ip/protocols.ts'
import { TokenBucket } from '../../system/token-bucket.ts'
import type { ForwardingCore } from '../rules/core.ts'
import { COUNTER, DROP } from '../counters.ts'
import * as libc from '../../system/linux/libc.ts'
import * as vnet from '../linux/vnet-header.ts'
import { isIpv6Packet } from '../packet/checksum.ts'
import { writeOuterHeader } from '../packet/ipip.ts'
import { OUTER_HEADER_BYTES } from '../snapshot.ts'
import { FragmentCopies } from './fragment-copies.ts'
import { SendBatch } from './send-batch.ts'
import { put16, put32, u32 } from '../../system/ip/bytes.ts'
import { IPV6_RESET_BYTES, RESET_BYTES, type ResetKind, writeIpv6Reset, writeReset } from '../packet/reset.ts'
import {
  completeChecksum,
  TOO_BIG_HEADER_BYTES,
  writePacketTooBig,
  fragmentPayloadBytes,
  segmentCount,
  writeFragmentationNeeded,
  writeFragmentHeader,
  writeSegmentHeader,
} from '../packet/segment.ts'
import type { NativeMemory } from '../../system/linux/libc.ts'
import { IPV6_DESTINATION, IPV6_SOURCE } from '../packet/ip-view.ts'
import { isIpv6Number } from '../../system/ip/ipv6-number.ts'
import {
  ETHERTYPE_AT,
  ETHERTYPE_IPV4,
  ETHERTYPE_IPV6,
  FRAME_AT,
  IP_AT,
  isGsoPacket,
  isPartial,
  MAC_BYTES,
  VNET_AT,
} from './slot.ts'

/** struct sockaddr_in, struct sockaddr_in6: family | port | flow label | address | scope. */
const SOCKADDR_IN_BYTES = 16
const SOCKADDR_IN6_BYTES = 28
const SOCKADDR_IN6_ADDRESS = 8
/** Offset of the destination in an IPv4 header. */
const IPV4_DESTINATION = 16
/**
 * Header buffer size per segment or fragment: outer IP, inner IP and TCP headers with options, or a whole ICMP error.
 */
const CUT_BYTES = 640
const CUTS_MAX = 1_024
/** Maximum batch size for packets sent to clients from a service address: relayed replies, RSTs and ACK probes. */
const NAMED_MAX = 128

export interface RawTransmitterOptions {
  core: ForwardingCore
  values: Float64Array
  tapFd: number
  tapMac: Uint8Array
  /** Source of ICMP errors. */
  nodeAddress: number
  /** This worker's starting point in the IP ID space, as a fraction from 0 to 1. */
  share: number
  /** Maximum ICMP errors per second (RFC 1812, 4.3.2.8). */
  icmpPerSecond: number
  /**
   * Sockets for the packets to clients that the firewall has dropped in their own conntrack zone
   * (../host/relay-zone.ts). It may accept them in the default zone, as part of a flow that began on this host.
   */
  defaultZone?: { ipv4: number; ipv6: number }
}

export class RawTransmitter {
  readonly #core: ForwardingCore
  readonly #values: Float64Array
  readonly #nodeAddress: number
  readonly #flushAll: () => void
  readonly #options: RawTransmitterOptions
  readonly #copies: FragmentCopies
  readonly #calls: libc.PacketCalls
  readonly #errorFrame: NativeMemory
  readonly #cutMemory: NativeMemory
  readonly #cuts: Uint8Array
  readonly clear: SendBatch
  /** Batch for the WireGuard socket. */
  readonly encrypted: SendBatch
  /** Batch of IPv4 packets from a service address to clients, routed by that source address. */
  readonly named: SendBatch
  /** Batch of packets to IPv6 clients. */
  readonly ipv6: SendBatch
  #cutCount = 0
  #outerId: number
  #fragmentId: number
  readonly #icmpLimit: TokenBucket

  /** @param flushAll sends all queued packets, including these batches, and then calls `sent` */
  constructor(options: RawTransmitterOptions, calls: libc.PacketCalls, flushAll: () => void) {
    const { core, values, nodeAddress, share, icmpPerSecond } = options
    this.#calls = calls
    this.#errorFrame = calls.allocate(IP_AT + IPV6_MTU_MIN)
    this.#cutMemory = calls.allocate(CUTS_MAX * CUT_BYTES)
    this.#cuts = this.#cutMemory.bytes
    this.clear = new SendBatch(CUTS_MAX, SOCKADDR_IN_BYTES, calls)
    this.encrypted = new SendBatch(CUTS_MAX, SOCKADDR_IN_BYTES, calls)
    this.named = new SendBatch(NAMED_MAX, SOCKADDR_IN_BYTES, calls, true)
    this.ipv6 = new SendBatch(NAMED_MAX, SOCKADDR_IN6_BYTES, calls)
    this.#core = core
    this.#values = values
    this.#nodeAddress = nodeAddress
    this.#flushAll = flushAll
    this.#options = options
    this.#copies = new FragmentCopies(calls)
    this.#icmpLimit = new TokenBucket(icmpPerSecond, icmpPerSecond)
    // Stagger the workers' IP IDs, so that two fragmentable packets to one peer do not get the same ID (RFC 6864, 4.3).
    this.#outerId = Math.floor(share * 0xffff) + 1
    // Several backend nodes may send fragments from one address to one client.
    this.#fragmentId = (this.#outerId + Math.imul(nodeAddress, 0x9e37)) & 0xffff
  }

  /** Releases the header buffers after all batches have been sent. */
  sent(): void {
    this.#cutCount = 0
  }

  /** Queues the packet for a raw IP socket. Completes its checksum, and segments or fragments it to fit `innerMtu`. */
  fit(slot: Uint8Array, slotAddress: number, innerMtu: number, outerBytes: number): void {
    const { packet } = this.#core
    if (packet.totalBytes > innerMtu && isGsoPacket(slot)) {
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
    if (packet.isReply && (packet.moreFragments || packet.fragmentOffset > 0))
      return this.#replyFragment(1, slot.subarray(packet.offset, packet.offset + packet.totalBytes))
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

  /**
   * Fragments a packet. The inner packet is fragmented, because the receiving datapath does not reassemble
   * outer fragments.
   */
  #fragments(slot: Uint8Array, slotAddress: number, innerMtu: number, outerBytes: number): void {
    const { packet } = this.#core
    const payloadMax = fragmentPayloadBytes(packet, innerMtu)
    const whole = packet.totalBytes - packet.headerBytes
    // The sender has not given such a packet a unique ID (RFC 6864, 4.1). A raw socket would replace the ID 0.
    if (packet.dontFragment) packet.id = this.#fragmentId = (this.#fragmentId % 0xffff) + 1
    for (let i = 0; i * payloadMax < whole; i++) {
      const at = this.#nextCut()
      const headerBytes = writeFragmentHeader(slot, packet, payloadMax, i, this.#cuts, at + outerBytes)
      const start = packet.offset + packet.headerBytes + i * payloadMax
      const bytes = Math.min(payloadMax, whole - i * payloadMax)
      const counts = i === 0 ? 1 : 0
      if (!packet.isReply) this.#cut(at, outerBytes, headerBytes, slotAddress + start, bytes, counts)
      else this.#replyFragment(counts, this.#cuts.subarray(at, at + headerBytes), slot.subarray(start, start + bytes))
    }
  }

  /** Sends a fragment alone, because sendmmsg(2) reports only the error of its first message. */
  #replyFragment(counts: 0 | 1, head: Uint8Array, tail?: Uint8Array): void {
    const { destination, id, isIpv6 } = this.#core.packet
    const { bytes, address } = this.#copies.memory
    const copy = this.#copies.add(destination, id, head, tail)
    this.#flushAll()
    const batch = this.#batchFor(bytes, copy.at, 0)
    batch.add(address + copy.at, copy.bytes, 0, 0, counts)
    this.#flushAll()
    if (!batch.usedFallback) return
    for (const one of this.#copies.earlier(destination, id))
      this.#batchFor(bytes, one.at, 0).add(address + one.at, one.bytes, 0, 0, 0)
    batch.flush(this.#options.defaultZone![isIpv6 ? 'ipv6' : 'ipv4'])
  }

  /**
   * Queues one segment or fragment, with its headers in the header buffer and its payload in the receive slot. `counts`
   * is 1 only for the first piece, so that the packet counters count the original packet once.
   */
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

  /** Drops an oversized packet and sends its source a rate-limited ICMP error with the MTU. */
  tooBig(slot: Uint8Array, slotAddress: number, mtu: number, nowMs: number): void {
    const { packet } = this.#core
    this.#values[DROP['mtu-exceeded']]!++
    if (!this.#icmpLimit.take(nowMs)) return
    this.#values[COUNTER.icmpSent]!++
    if (!packet.isReply && this.#core.routing.isTunnelledOnly(packet.source)) {
      this.#tooBigForOwnReply(slot, mtu)
      return
    }
    // If the oversized packet is a backend node's reply, tunnel the ICMP error back to that node. Use the client's
    // address as the source, because packets to an alias address must come from a client.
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
        : this.#addressed(this.clear, packet.source)
    const header = this.#cutMemory.address + outerAt
    batch.add(header, outerBytes + headerBytes, slotAddress + packet.offset, quoted, 0)
  }

  /** Sends an ICMP error to the local server when its reply from an alias address exceeds the tunnel MTU. */
  #tooBigForOwnReply(slot: Uint8Array, mtu: number): void {
    const { packet } = this.#core
    const { bytes } = this.#errorFrame
    let length = TOO_BIG_HEADER_BYTES
    if (packet.isIpv6) {
      const quoted = writePacketTooBig(slot, packet, Math.max(mtu, IPV6_MTU_MIN), bytes, IP_AT)
      bytes.set(slot.subarray(packet.offset, packet.offset + quoted), IP_AT + length)
      length += quoted
    } else length = writeFragmentationNeeded(slot, packet, mtu, packet.destination, bytes, IP_AT)
    this.#toServer(length)
  }

  /** Answers the local server's reply from an alias address with a RST from the client. */
  resetServer(slot: Uint8Array): void {
    const { isIpv6, offset, source, destination, ports, resetSequence } = this.#core.packet
    const { bytes } = this.#errorFrame
    if (isIpv6) {
      bytes.set(slot.subarray(offset + IPV6_DESTINATION, offset + IPV6_DESTINATION + 16), IP_AT + IPV6_SOURCE)
      bytes.set(slot.subarray(offset + IPV6_SOURCE, offset + IPV6_SOURCE + 16), IP_AT + IPV6_DESTINATION)
      writeIpv6Reset(bytes, IP_AT, ports, resetSequence, 'reset')
    } else writeReset(bytes, IP_AT, source, destination, ports, resetSequence)
    this.#toServer(isIpv6 ? IPV6_RESET_BYTES : RESET_BYTES)
  }

  /**
   * Delivers the packet in `#errorFrame` like a tunneled client packet, so that it is translated to the address of the
   * server's socket.
   */
  #toServer(length: number): void {
    const { bytes, address } = this.#errorFrame
    const { tapFd, tapMac } = this.#options
    bytes.set(tapMac, FRAME_AT)
    bytes.set(tapMac, FRAME_AT + MAC_BYTES)
    put16(bytes, FRAME_AT + ETHERTYPE_AT, this.#core.packet.isIpv6 ? ETHERTYPE_IPV6 : ETHERTYPE_IPV4)
    this.#calls.write(tapFd, address + VNET_AT, IP_AT - VNET_AT + length)
  }

  /** Queues a RST or an ACK probe from a service address to a client. `ports` is in the flow table's format. */
  reset(client: number, vip: number, ports: number, sequence: number, kind: ResetKind, ack = 0): void {
    const { addresses, routing } = this.#core
    const from = routing.localAliasByAlias(vip)?.own.address ?? vip
    const at = this.#nextCut()
    const isIpv6 = isIpv6Number(from)
    if (isIpv6) {
      const isKnown =
        addresses.write(from, this.#cuts, at + IPV6_SOURCE) &&
        addresses.write(client, this.#cuts, at + IPV6_DESTINATION)
      if (!isKnown) return
      writeIpv6Reset(this.#cuts, at, ports, sequence, kind, ack)
    } else writeReset(this.#cuts, at, client, from, ports, sequence, kind, ack)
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

  /** Allocates a header buffer and returns its offset. Flushes first if a batch is full. */
  #nextCut(): number {
    const isFull = this.clear.full || this.encrypted.full || this.named.full || this.ipv6.full
    if (this.#cutCount === CUTS_MAX || isFull) this.#flushAll()
    return this.#cutCount++ * CUT_BYTES
  }

  /**
   * Selects the batch for a packet whose IP header is at `at`: to the client for a relayed reply, otherwise to the
   * peer.
   */
  #batchFor(bytes: Uint8Array, at: number, outerBytes: number): SendBatch {
    const { packet } = this.#core
    return packet.isReply ? this.#toClient(bytes, at, packet.own!.own.address) : this.#toMember(outerBytes)
  }

  /** Selects the batch for the peer in the verdict. Tunnel packets to an encrypted peer use the WireGuard batch. */
  #toMember(outerBytes: number): SendBatch {
    const { packet, routing } = this.#core
    const { member } = packet
    const isEncrypted = outerBytes > 0 && routing.encrypted[member] === 1
    return this.#addressed(isEncrypted ? this.encrypted : this.clear, routing.address[member]!)
  }

  /**
   * Selects the batch for the client in the IP header at `at`. IPv4 packets are routed with `from` as the source
   * address.
   */
  #toClient(bytes: Uint8Array, at: number, from: number): SendBatch {
    if (!isIpv6Packet(bytes, at)) {
      const batch = this.#addressed(this.named, u32(bytes, at + IPV4_DESTINATION))
      batch.from(from)
      return batch
    }
    const batch = this.ipv6
    if (batch.full) this.#flushAll()
    const to = batch.count * SOCKADDR_IN6_BYTES
    batch.addresses[to] = libc.AF_INET6
    for (let i = 0; i < 16; i++) batch.addresses[to + SOCKADDR_IN6_ADDRESS + i] = bytes[at + IPV6_DESTINATION + i]!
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
