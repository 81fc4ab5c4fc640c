/**
 * The backend node's side of redirection: undoes the encapsulation or NAT that the entry node applied.
 *
 *   ipip   Strips the outer header (RFC 2003, RFC 6040). Only packets that come from a peer and carry service traffic
 *          are accepted. Otherwise an attacker could inject packets behind the firewall.
 *   nat    Restores the VIP in packets addressed to the node IP. Sockets then see the address that the client used,
 *          and replies leave with the correct source address:
 *
 *     to the node IP ─┬─ TCP or UDP to a service port ───▶ restore the VIP, treat as from a peer
 *                     ├─ ICMP error quoting such a flow ─▶ the same; the source address is the peer's
 *                     └─ anything else ──────────────────▶ local stack, unchanged
 *
 * In NAT mode, a node cannot verify that a peer sent the packet: behind a router, even the source MAC is the router's.
 * The risk is limited: an attacker can only choose which node serves a connection to an already public service.
 * No other port is exposed.
 */
import {
  PROTOCOL_ICMP,
  PROTOCOL_ICMPV6,
  PROTOCOL_IPIP,
  PROTOCOL_IPV6,
  PROTOCOL_PROBE,
  PROTOCOL_UDP,
} from '../../system/ip/protocols.ts'
import { DROP } from '../counters.ts'
import type { IcmpErrors } from './icmp-errors.ts'
import type { Packet } from './packet.ts'
import { propagateEcn } from '../packet/ipip.ts'
import { NO_TABLE, type Routing } from './routing.ts'

export class Decapsulation {
  readonly #routing: Routing
  readonly #icmp: IcmpErrors
  readonly #packet: Packet
  #own: ReadonlySet<number>

  /** @param own this node's IP addresses */
  constructor(routing: Routing, icmp: IcmpErrors, packet: Packet, own: readonly number[]) {
    this.#routing = routing
    this.#icmp = icmp
    this.#packet = packet
    this.#own = new Set(own)
  }

  setOwn(own: readonly number[]): void {
    this.#own = new Set(own)
  }

  /** True if the packet is an IPIP or 6in4 packet addressed to this node. */
  isTunnelToThisNode(): boolean {
    const { protocol, destination, isIpv6 } = this.#packet
    return (protocol === PROTOCOL_IPIP || protocol === PROTOCOL_IPV6) && !isIpv6 && this.#own.has(destination)
  }

  /**
   * Strips the outer header. On success, `packet` describes the inner packet.
   * @returns 0 on success, otherwise a drop reason
   */
  strip(bytes: Uint8Array, nowMs: number): number {
    const packet = this.#packet
    if (!this.#routing.isMemberAddress(packet.source, nowMs)) return DROP['ipip-stranger']
    // WireGuard has already authenticated the source of a decrypted packet.
    if (!packet.isDecrypted && !this.#routing.maySendClear(packet.source, nowMs)) return DROP['ipip-clear']
    if (packet.moreFragments || packet.fragmentOffset > 0) return DROP['ipip-fragment']
    const outerBytes = packet.headerBytes
    const isIpv6Inside = packet.protocol === PROTOCOL_IPV6
    const outerTos = packet.tos
    const innerOffset = packet.offset + outerBytes
    packet.sender = packet.source
    const reason = packet.parse(bytes, innerOffset, packet.totalBytes - outerBytes) || this.#innerDropReason(bytes)
    if (reason !== 0) return reason
    // The test probe for protocol 41 may be an IPv4 packet.
    const isProbe = packet.protocol === PROTOCOL_PROBE && !packet.isIpv6
    if (packet.isIpv6 !== isIpv6Inside && !isProbe) return DROP['not-ipv4']
    if (!propagateEcn(bytes, outerTos, innerOffset)) return DROP['ipip-ecn']
    packet.stripped = outerBytes
    return 0
  }

  /** Validates the inner packet. Returns 0 if a peer could legitimately send it, otherwise a drop reason. */
  #innerDropReason(bytes: Uint8Array): number {
    const packet = this.#packet
    const routing = this.#routing
    // A reply to be relayed to the client. node-ip-mode.ts validates it further.
    if (routing.isRelayed(packet.source)) return 0
    // Path probes travel between two datapaths, so the client and VIP checks do not apply.
    if (packet.protocol === PROTOCOL_PROBE) return packet.fragmentOffset === 0 ? 0 : DROP['ipip-inner-protocol']
    if (routing.flowMissPolicyOf(packet.destination) === undefined) return DROP['ipip-inner-destination']
    // The client may be a peer. It may even be this host, if it has connected to a peer's node IP.
    const isBack = this.#own.has(packet.source) && routing.takesBackFrom(packet.destination)
    if (!packet.isOfClient || (this.#isFromHere() && !isBack)) return DROP['ipip-inner-source']
    // Such a packet arrives on `lo`, so it needs proof of its origin: WireGuard, or the TCP handshake.
    const isUnproven = packet.protocol === PROTOCOL_UDP && !packet.isDecrypted
    if (isUnproven && (isBack || routing.localAliasByNodeIp(packet.source) !== undefined))
      return DROP['ipip-inner-source']
    const carried =
      packet.fragmentOffset > 0 ||
      routing.tableOf(packet.protocol, packet.destinationPort, packet.destination) !== NO_TABLE ||
      ((packet.protocol === PROTOCOL_ICMP || packet.protocol === PROTOCOL_ICMPV6) &&
        this.#icmp.quotesService(bytes, packet.destination))
    return carried ? 0 : DROP['ipip-inner-protocol']
  }

  /** True if the source address is a VIP or node IP. */
  isFromHost(nowMs: number): boolean {
    return this.#isFromHere() || this.#routing.isNoClient(this.#packet.source, nowMs)
  }

  /** True if the source address is a service address or this node's IP. */
  #isFromHere(): boolean {
    const { source } = this.#packet
    return this.#own.has(source) || this.#routing.flowMissPolicyOf(source) !== undefined
  }

  /** True if NAT mode is on and the packet is addressed to the node IP, so it may have been redirected. */
  isToNodeIp(): boolean {
    const { protocol, destination, isIpv6 } = this.#packet
    return (
      !isIpv6 &&
      this.#routing.restores !== undefined &&
      protocol !== PROTOCOL_IPIP &&
      protocol !== PROTOCOL_IPV6 &&
      this.#own.has(destination)
    )
  }

  /**
   * True if a packet to the node IP looks like client traffic that a peer redirected. Do not call this method for
   * non-first fragments.
   * @param fromMember true if the frame's source MAC belongs to a peer
   */
  isRedirected(bytes: Uint8Array, fromMember: boolean, nowMs: number): boolean {
    const packet = this.#packet
    const routing = this.#routing
    // If all peers share an L2 segment with this node, redirected packets always have a peer's source MAC.
    if (!fromMember && !routing.hasRoutedMember) return false
    if (packet.protocol === PROTOCOL_ICMP) {
      return routing.isMemberAddress(packet.source, nowMs) && this.#icmp.quotesService(bytes, routing.restores!)
    }
    // A node's own connections to the VIP never leave that node. A packet from a peer's address is thus not a client's.
    if (routing.isNoClient(packet.source, nowMs)) return false
    return routing.tableOf(packet.protocol, packet.destinationPort, routing.restores!) !== NO_TABLE
  }

  /**
   * True if a redirected non-ICMP packet has this node's IP or a VIP as its source. No peer would redirect such a
   * packet.
   */
  isOwnSource(): boolean {
    return this.#packet.protocol !== PROTOCOL_ICMP && this.#isFromHere()
  }
}
