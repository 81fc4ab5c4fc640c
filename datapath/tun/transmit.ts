/**
 * The TUN datapath's transmit paths: to the local stack through the TAP, to a peer as an Ethernet frame through the
 * packet socket, or as IP packets through a raw socket. Packets are sent in batches (sendmmsg), and GSO packets stay
 * unsegmented where possible. A packet is counted once its send result is known.
 */
import { PROTOCOL_ICMP, PROTOCOL_ICMPV6, IPV6_MTU_MIN, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { type Packet, type ForwardingCore } from '../rules/core.ts'
import { COUNTER, DROP } from '../counters.ts'
import type { SendReset } from '../rules/dead-flows.ts'
import * as libc from '../../system/linux/libc.ts'
import * as vnet from '../linux/vnet-header.ts'
import { decrementTtl, isIpv6Packet } from '../packet/checksum.ts'
import { writeOuterHeader } from '../packet/ipip.ts'
import { cutToKeepalive } from '../packet/keepalive.ts'
import {
  keepIdentification,
  replaceAddress,
  replaceDestination,
  replaceIcmpSource,
  replaceQuoted,
} from '../packet/nat.ts'
import type { FlowMirror } from '../kernel/state/flow-mirror.ts'
import { OUTER_HEADER_BYTES } from '../snapshot.ts'
import { TokenBucket } from '../token-bucket.ts'
import { FragmentCopies } from './fragment-copies.ts'
import { SendBatch } from './send-batch.ts'
import { put16, put32, u32 } from '../../system/ip/bytes.ts'
import { IPV6_RESET_BYTES, RESET_BYTES, type ResetKind, writeIpv6Reset, writeReset } from '../packet/reset.ts'
import {
  cannotShrink,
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
import { consumeHop } from '../rules/loop-guard.ts'
import type { WireguardSocket } from '../linux/raw-sockets.ts'
import { IPV6_DESTINATION, IPV6_SOURCE } from '../packet/ip-view.ts'
import { isIpv6Number } from '../../system/ip/ipv6-number.ts'

/**
 * Layout of a slot: a reusable native buffer in which one frame is read, modified and sent without allocation or
 * copying.
 *
 *   slot:  [ headroom 64 | vnet header 10 | Ethernet 14 | IP packet … 65,535 ]
 *
 * The headroom leaves space for an outer header, which overwrites the bytes in front of the IP packet.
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
const MAC_GROUP_BIT = 1
const ETHERTYPE_AT = 12
const ETHERTYPE_IPV4 = 0x0800
const ETHERTYPE_IPV6 = 0x86dd
/**
 * Header buffer size per segment or fragment: outer IP, inner IP and TCP headers with options, or a whole ICMP error.
 */
const CUT_BYTES = 640
const CUTS_MAX = 1_024
/** Maximum batch size for packets sent to clients from a service address: relayed replies, RSTs and ACK probes. */
const NAMED_MAX = 128

interface RawTransmitterOptions {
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

export interface TransmitterOptions extends RawTransmitterOptions {
  /**
   * The eBPF copy of the flow table. Pending changes are written to it before any packet is sent, because the eBPF
   * program may see the response immediately.
   */
  mirror?: Pick<FlowMirror, 'correct' | 'flush'> | undefined
  /** Packet socket with PACKET_VNET_HDR. */
  packetFd: number
  /** Raw IP socket with IP_HDRINCL, bound to the node IP. */
  rawFd: number
  /** Unbound raw IP socket with IP_HDRINCL, for packets from a service address to a client. */
  clientFd: number
  /** Raw IPv6 socket with user-supplied headers, for packets to clients; -1 on a host without IPv6. */
  rawIpv6Fd: number
  /** Raw IP socket for encrypted tunnels. Its descriptor changes when the WireGuard device is re-created. */
  wireguard: Pick<WireguardSocket, 'fd'>
  /** Local MAC by interface index. */
  macOfInterface: ReadonlyMap<number, Uint8Array>
  /** Discovered tunnel MTU by member index, including the outer header. */
  tunnelMtu: Int32Array
  /** Maximum number of frames between two calls of `flush`. */
  framesMax: number
}

export class Transmitter {
  readonly #calls: libc.PacketCalls
  readonly #core: ForwardingCore
  readonly #values: Float64Array
  readonly #mirror: TransmitterOptions['mirror']
  readonly #tapFd: number
  readonly #tapMac: Uint8Array
  readonly #packetFd: number
  readonly #rawFd: number
  readonly #clientFd: number
  readonly #rawIpv6Fd: number
  readonly #defaultZone: TransmitterOptions['defaultZone']
  readonly #wireguard: Pick<WireguardSocket, 'fd'>
  readonly #macOfInterface: ReadonlyMap<number, Uint8Array>
  readonly #nodeAddress: number
  readonly #tunnelMtu: Int32Array
  readonly #frames: SendBatch
  readonly #raw: RawTransmitter

  constructor(options: TransmitterOptions, calls = libc.PACKET_CALLS) {
    this.#calls = calls
    this.#core = options.core
    this.#values = options.values
    this.#mirror = options.mirror
    this.#tapFd = options.tapFd
    this.#tapMac = options.tapMac
    this.#packetFd = options.packetFd
    this.#rawFd = options.rawFd
    this.#clientFd = options.clientFd
    this.#rawIpv6Fd = options.rawIpv6Fd
    this.#defaultZone = options.defaultZone
    this.#wireguard = options.wireguard
    this.#macOfInterface = options.macOfInterface
    this.#nodeAddress = options.nodeAddress
    this.#tunnelMtu = options.tunnelMtu
    this.#frames = new SendBatch(options.framesMax, SOCKADDR_LL_BYTES, calls)
    this.#raw = new RawTransmitter(options, calls, () => this.flush())
  }

  /**
   * Delivers the packet to the local stack through the TAP. The frame's source MAC tells the eBPF program
   * `dpr_from_tun` (delivery.bpf.c) how the packet originally arrived.
   */
  local(slot: Uint8Array, slotAddress: number, frameBytes: number, fromMember = false): void {
    const { packet, routing } = this.#core
    const { stripped } = packet
    if (packet.isRestored) replaceDestination(slot, packet, routing.restores!, isPartial(slot))
    if (stripped > 0) {
      slot.copyWithin(VNET_AT + stripped, VNET_AT, IP_AT)
      vnet.shiftVnetHeader(slot, VNET_AT + stripped, stripped)
      put16(slot, FRAME_AT + stripped + ETHERTYPE_AT, packet.isIpv6 ? ETHERTYPE_IPV6 : ETHERTYPE_IPV4)
      slot.set(this.#tapMac, FRAME_AT + stripped + MAC_BYTES)
    } else if (this.#macOfInterface.size > 1) {
      slot.copyWithin(FRAME_AT + MAC_BYTES, FRAME_AT, FRAME_AT + MAC_BYTES)
      slot[FRAME_AT + MAC_BYTES] = (slot[FRAME_AT]! & ~MAC_GROUP_BIT) | (fromMember ? MAC_GROUP_BIT : 0)
    }
    slot.set(this.#tapMac, FRAME_AT + stripped)
    const from = slotAddress + VNET_AT + stripped
    const bytes = vnet.VNET_HEADER_BYTES + frameBytes - stripped
    this.#mirror?.correct()
    const isTaken = this.#calls.write(this.#tapFd, from, bytes) === bytes
    if (packet.isAddressProbe) this.#values[COUNTER.probesReceived]!++
    else this.#values[isTaken ? COUNTER.packetsLocal : DROP['local-write-failed']]!++
  }

  /** Forwards the packet by MAC rewriting and lowers its TTL. */
  mac(slot: Uint8Array, slotAddress: number, frameBytes: number): void {
    const ownMac = this.#macOfInterface.get(this.#core.routing.ifindex[this.#core.packet.member]!)
    if (ownMac === undefined) {
      this.#values[DROP['destination-gone']]!++
      return
    }
    consumeHop(slot, this.#core.packet)
    this.#queueFrame(slot, slotAddress, frameBytes, ownMac)
  }

  /**
   * Forwards the packet to the peer's node IP in an IPIP tunnel. An oversized packet is split, or dropped with an ICMP
   * error.
   */
  ipip(slot: Uint8Array, slotAddress: number, nowMs: number): void {
    const { packet, routing } = this.#core
    const { member } = packet
    const innerMtu = Math.min(routing.tunnelMtu[member]!, this.#tunnelMtu[member]!) - OUTER_HEADER_BYTES
    const largest = this.#largest(slot)
    if (largest === 0) return
    if (largest > innerMtu && packet.dontFragment && !this.#splitsAnyway(largest))
      this.#raw.tooBig(slot, slotAddress, innerMtu, nowMs)
    else {
      decrementTtl(slot, packet.offset)
      // Node-IP mode: replace this node's IP with its alias address, which the peers accept.
      if (packet.own !== undefined) {
        replaceAddress(slot, packet, 'destination', packet.own, isPartial(slot))
        if (isIcmp(packet)) replaceQuoted(slot, packet, 'source', packet.own)
      }
      this.#raw.fit(slot, slotAddress, innerMtu, OUTER_HEADER_BYTES)
    }
  }

  /**
   * Node-IP mode: relays a backend node's reply to the client, from this node's IP and through the host's routing
   * table.
   */
  reply(slot: Uint8Array, slotAddress: number, nowMs: number): void {
    const { packet, routing } = this.#core
    const mtu = routing.mtu[routing.self]!
    if (packet.isCutToProbe) {
      cutToKeepalive(slot, packet)
      // The probe needs no segmentation, and its checksum is complete.
      slot.fill(0, VNET_AT, VNET_AT + vnet.VNET_HEADER_BYTES)
    }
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
   * NAT mode: rewrites the destination to the peer's node IP and forwards the packet. On a shared L2 segment it is sent
   * as one frame. A routed or oversized packet goes through the kernel's routing, and is split or dropped with an ICMP
   * error if needed.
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
    // Rewrite the source of an ICMP error to this node's IP. The original source is a router, which would drop a
    // forwarded packet that has its own address as the source.
    if (packet.protocol === PROTOCOL_ICMP) replaceIcmpSource(slot, packet, this.#nodeAddress)
    if (ownMac !== undefined && largest <= mtu) this.#queueFrame(slot, slotAddress, frameBytes, ownMac)
    else {
      keepIdentification(slot, packet)
      this.#raw.fit(slot, slotAddress, mtu, 0)
    }
  }

  /**
   * Sends a client an unsolicited RST or an ACK probe. It is a bound function because it is passed as a callback for
   * many flows.
   */
  readonly reset: SendReset = (client, vip, ports, sequence, isProbe, acknowledgement) => {
    this.#raw.reset(client, vip, ports, sequence, isProbe ? 'question' : 'reset', acknowledgement)
  }

  /** Answers the packet with a RST. */
  answerReset(slot: Uint8Array): void {
    const { source, destination, ports, resetSequence, sequence, isRefused } = this.#core.packet
    if (isRefused) this.#raw.reset(source, destination, ports, (sequence + 1) >>> 0, 'refusal')
    else if (this.#core.routing.isAlias(source)) this.#raw.resetServer(slot)
    else this.#raw.reset(source, destination, ports, resetSequence, 'reset')
  }

  /** Sends all queued packets, after which their slots can be reused. */
  flush(): void {
    this.#mirror?.flush()
    // In NAT mode, every forwarded packet is counted in `packetsNat`, whichever socket sends it.
    const byNat = this.#core.routing.restores !== undefined
    const { clear, encrypted, named, ipv6 } = this.#raw
    if (this.#frames.count > 0) {
      this.#send(this.#frames, this.#packetFd, byNat ? COUNTER.packetsNat : COUNTER.packetsMac)
    }
    if (clear.count > 0) this.#send(clear, this.#rawFd, byNat ? COUNTER.packetsNat : COUNTER.packetsIpip)
    if (encrypted.count > 0) this.#send(encrypted, this.#wireguard.fd, COUNTER.packetsIpip)
    if (named.count > 0) this.#send(named, this.#clientFd, COUNTER.packetsNat, this.#defaultZone?.ipv4)
    if (ipv6.count > 0) this.#send(ipv6, this.#rawIpv6Fd, COUNTER.packetsNat, this.#defaultZone?.ipv6)
    this.#raw.sent()
  }

  /** IPv4 keeps path MTU discovery, unless the interface itself is too small for the tunnel to carry 1,280 bytes. */
  #splitsAnyway(bytes: number): boolean {
    const { packet, routing } = this.#core
    // An ICMP error would lower the path MTU to the peer, and thus that of the tunnel itself.
    if (packet.protocol === PROTOCOL_UDP && routing.peerAt(packet.destination) === packet.member) return true
    const isSmallLink = routing.tunnelMtu[packet.member]! < IPV6_MTU_MIN + OUTER_HEADER_BYTES
    return (packet.isIpv6 || isSmallLink) && cannotShrink(packet, bytes)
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

  /**
   * Size in bytes of the frame's largest packet after segmentation. Returns 0 and counts a drop if the vnet header is
   * invalid.
   */
  #largest(slot: Uint8Array): number {
    const { packet } = this.#core
    const isSuper = isGsoPacket(slot)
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

  /** Sends a batch and updates the counters with the results. */
  #send(batch: SendBatch, fd: number, counter: number, fallbackFd?: number): void {
    batch.flush(fd, fallbackFd)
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
 * Queues packets for the raw IP sockets, to be routed by the kernel or sent into WireGuard. It does TCP segmentation,
 * fragmentation and encapsulation as needed, and generates ICMP errors for oversized packets with DF. New headers are
 * written to a separate buffer; payloads are sent from the receive slot without copying.
 */
class RawTransmitter {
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

/** Returns a view of each slot. */
export function slotsOf({ bytes }: NativeMemory, count: number): Uint8Array[] {
  return Array.from({ length: count }, (_, i) => bytes.subarray(i * SLOT_BYTES, (i + 1) * SLOT_BYTES))
}

function isIcmp({ protocol }: Packet): boolean {
  return protocol === PROTOCOL_ICMP || protocol === PROTOCOL_ICMPV6
}

/** Whether the frame is a TCP GSO packet. */
function isGsoPacket(slot: Uint8Array): boolean {
  const type = vnet.vnetGsoType(slot, VNET_AT)
  return type === vnet.GSO_TCPV4 || type === vnet.GSO_TCPV6
}

/** Whether the L4 checksum is partial (NEEDS_CSUM). */
export function isPartial(slot: Uint8Array): boolean {
  return (vnet.vnetFlags(slot, VNET_AT) & vnet.NEEDS_CSUM) !== 0
}
