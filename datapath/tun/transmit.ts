/**
 * The TUN datapath's transmit paths: to the local stack through the TAP, to a peer as an Ethernet frame through the
 * packet socket, or as IP packets through a raw socket. Packets are sent in batches (sendmmsg), and GSO packets stay
 * unsegmented where possible. A packet is counted once its send result is known.
 */
import { PROTOCOL_ICMP, PROTOCOL_ICMPV6, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { type Packet, type ForwardingCore } from '../rules/core.ts'
import { COUNTER, DROP } from '../counters.ts'
import type { SendReset } from '../rules/dead-flows.ts'
import * as libc from '../../system/linux/libc.ts'
import * as vnet from '../linux/vnet-header.ts'
import { decrementTtl } from '../packet/checksum.ts'
import { OWNER_PROBE_TTL } from '../packet/address-probe.ts'
import { IPV6_DESTINATION, IPV6_SOURCE } from '../packet/ip-view.ts'
import { IPV6_RESET_BYTES, RESET_BYTES, writeIpv6Reset, writeReset } from '../packet/reset.ts'
import { isOneOf } from '../paths/arp-responder.ts'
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
import { SendBatch } from './send-batch.ts'
import { put16 } from '../../system/ip/bytes.ts'
import { cannotShrink, QUIC_DATAGRAM_BYTES } from '../packet/segment.ts'
import { consumeHop } from '../rules/loop-guard.ts'
import type { WireguardSocket } from '../linux/raw-sockets.ts'
import { RawTransmitter, type RawTransmitterOptions } from './raw-transmit.ts'
import {
  ETHERNET_BYTES,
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

/** struct sockaddr_ll. */
const SOCKADDR_LL_BYTES = 20
const MAC_GROUP_BIT = 1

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

  /** Answers an owner probe to the MAC that delivered it. The routing table would bypass the gateway. */
  answerOwnerProbe(slot: Uint8Array, slotAddress: number, answer: number): void {
    const { packet, addresses } = this.#core
    const { source, destination: vip, ports, isIpv6 } = packet
    const ack = packet.sequence + 1
    if (isIpv6) {
      slot.copyWithin(IP_AT + IPV6_DESTINATION, IP_AT + IPV6_SOURCE, IP_AT + IPV6_DESTINATION)
      addresses.write(vip, slot, IP_AT + IPV6_SOURCE)
      writeIpv6Reset(slot, IP_AT, ports, ack, 'refusal', answer, OWNER_PROBE_TTL)
    } else writeReset(slot, IP_AT, source, vip, ports, ack, 'refusal', answer, OWNER_PROBE_TTL)
    const ownMac = slot.slice(FRAME_AT, FRAME_AT + MAC_BYTES)
    slot.copyWithin(FRAME_AT, FRAME_AT + MAC_BYTES, FRAME_AT + 2 * MAC_BYTES).set(ownMac, FRAME_AT + MAC_BYTES)
    slot.fill(0, VNET_AT, FRAME_AT)
    this.flush()
    // VLAN interfaces can share a MAC.
    for (const [ifindex, mac] of this.#macOfInterface) {
      if (!isOneOf([mac], ownMac)) continue
      this.#addFrame(ifindex, slotAddress, ETHERNET_BYTES + (isIpv6 ? IPV6_RESET_BYTES : RESET_BYTES))
      this.#send(this.#frames, this.#packetFd)
    }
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

  /** IPv4 keeps path MTU discovery, unless the interface itself is too small for the tunnel to carry QUIC. */
  #splitsAnyway(bytes: number): boolean {
    const { packet, routing } = this.#core
    // An ICMP error would lower the path MTU to the peer, and thus that of the tunnel itself.
    if (packet.protocol === PROTOCOL_UDP && routing.peerAt(packet.destination) === packet.member) return true
    const isSmallLink =
      routing.tunnelMtu[packet.member]! < OUTER_HEADER_BYTES + packet.headerBytes + QUIC_DATAGRAM_BYTES
    return (packet.isIpv6 || isSmallLink) && cannotShrink(packet, bytes)
  }

  #queueFrame(slot: Uint8Array, slotAddress: number, frameBytes: number, ownMac: Uint8Array): void {
    const { packet, routing } = this.#core
    const { member } = packet
    const ifindex = routing.ifindex[member]!
    for (let i = 0; i < 6; i++) slot[FRAME_AT + i] = routing.mac[member * 6 + i]!
    slot.set(ownMac, FRAME_AT + 6)
    slot[VNET_AT] = slot[VNET_AT]! & vnet.NEEDS_CSUM
    this.#addFrame(ifindex, slotAddress, frameBytes)
  }

  #addFrame(ifindex: number, slotAddress: number, frameBytes: number): void {
    const { packet } = this.#core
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
  #send(batch: SendBatch, fd: number, counter?: number, fallbackFd?: number): void {
    batch.flush(fd, fallbackFd)
    if (counter !== undefined) this.#values[counter]! += batch.sent
    batch.sent = 0
    if (batch.queueFull > 0) this.#values[DROP['send-queue-full']]! += batch.queueFull
    if (batch.failed > 0) this.#values[DROP['send-failed']]! += batch.failed
    if (batch.lost > 0) this.#values[COUNTER.sendsLost]! += batch.lost
    batch.queueFull = 0
    batch.failed = 0
    batch.lost = 0
  }
}

function isIcmp({ protocol }: Packet): boolean {
  return protocol === PROTOCOL_ICMP || protocol === PROTOCOL_ICMPV6
}
