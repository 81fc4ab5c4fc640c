/**
 * Forwarding rules for node-IP mode. See docs/design/node-ip.md. Within the cluster, and in all other rules in
 * this folder, a node IP is represented by its alias address.
 *
 *   entry node, from the network   to the node IP ─────▶ treat as to the alias; local packets stay unmodified
 *   entry node, from a tunnel      from the alias ─────▶ relay to the client if the sender is the flow's backend node,
 *                                                        or without its payload if the TCP flow is unknown
 *   backend node, outgoing         from the alias ─────▶ tunnel to the entry node; answer with a RST if that node is gone
 *   any node, from the network     to or from an alias ▶ drop
 *
 * Replies from a floating IP take the same path without an alias address (docs/design/floating-ips.md).
 */
import { isInvalidClient } from '../../system/ip/client-address.ts'
import { PROTOCOL_ICMP, PROTOCOL_ICMPV6, PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { DROP } from '../counters.ts'
import type { DestinationChoice } from './destination-choice.ts'
import { type FlowTable, HALF_OPEN, LOCAL, RST, UDP_UNCONFIRMED, UDP_YOUNG } from './flow-table.ts'
import type { Fragments } from './fragments.ts'
import type { Handshakes } from './handshakes.ts'
import type { IcmpErrors } from './icmp-errors.ts'
import { type Packet, REASON, VERDICT_REPLY, VERDICT_RESET } from './packet.ts'
import { addressProbeReply } from '../packet/address-probe.ts'
import { extensionBytes, IPV6_DESTINATION, TCP_ACK, TCP_RST, TCP_SYN } from '../packet/ip-view.ts'
import { isInvalidIpv6Client } from '../../system/ip/ipv6-number.ts'
import { type LocalAliasAddress, NO_TABLE, type Routing } from './routing.ts'
import { type BackendLookup, UNKNOWN } from './backend-lookup.ts'

/** No verdict: continue with the other rules. */
export const UNDECIDED = 0

export class NodeIpRules {
  readonly #routing: Routing
  readonly #choice: DestinationChoice
  readonly #packet: Packet
  readonly #icmp: IcmpErrors
  readonly #fragments: Fragments
  readonly #whereabouts: BackendLookup
  readonly #flows: FlowTable
  readonly #handshakes: Handshakes

  constructor(
    routing: Routing,
    choice: DestinationChoice,
    packet: Packet,
    icmp: IcmpErrors,
    fragments: Fragments,
    whereabouts: BackendLookup,
    flows: FlowTable,
    handshakes: Handshakes,
  ) {
    this.#flows = flows
    this.#handshakes = handshakes
    this.#routing = routing
    this.#choice = choice
    this.#packet = packet
    this.#icmp = icmp
    this.#fragments = fragments
    this.#whereabouts = whereabouts
  }

  /**
   * Returns the verdict for a packet that has a node IP or alias address. For a packet to the node IP, sets
   * `packet.destination` to the alias address.
   * @param fromMember true if the frame's source MAC belongs to a peer
   */
  decide(bytes: Uint8Array, fromMember: boolean, nowMs: number): number {
    const packet = this.#packet
    const routing = this.#routing
    if (packet.stripped > 0) {
      const own = routing.relayOf(packet.source)
      return own === undefined ? UNDECIDED : this.#reply(own, bytes, nowMs)
    }
    const own = routing.localAliasByNodeIp(packet.destination)
    if (routing.isTunnelledOnly(packet.source)) {
      // A genuine packet from such an address is an outgoing reply of the local server. If the packet comes from a
      // peer's MAC or is addressed to this node's IP or a VIP, it is spoofed. A node that takes its own connections
      // back replies to its own IP, and its eBPF programs have dropped the spoofed packets.
      const isToClient = own === undefined || routing.takesBackFrom(packet.source)
      const isLeaving = !fromMember && isToClient && routing.flowMissPolicyOf(packet.destination) === undefined
      if (!isLeaving) return packet.drop(DROP['inner-outside'])
      const floatingIp = routing.floatingIp(packet.source)
      if (floatingIp === undefined) return this.#tunnelToEntryNode(routing.aliasOwnerOf(packet.source), nowMs)
      // The reply to a peer's address probe must return on the clients' path.
      const peer = addressProbeReply(packet) === undefined ? routing.tunnelledClientAt(packet.destination) : undefined
      return this.#tunnelToReceiver(peer ?? floatingIp.entryNode)
    }
    if (routing.isAlias(packet.destination)) return packet.drop(DROP['inner-outside'])
    if (own !== undefined && mayBeOfFlow(packet)) {
      packet.own = own
      packet.destination = own.address
    }
    return UNDECIDED
  }

  /**
   * Returns the verdict for an outgoing reply from an alias address, which is tunneled to the entry node.
   * @param aliasOwner the node that owns the alias address. Undefined for this node's own alias, which must never be
   * sent out.
   */
  #tunnelToEntryNode(aliasOwner: number | undefined, nowMs: number): number {
    const routing = this.#routing
    if (aliasOwner === undefined) return this.#packet.drop(DROP['inner-outside'])
    if (routing.isGone(aliasOwner, routing.generation[aliasOwner]!)) return this.#resetServer(nowMs)
    if (routing.present[aliasOwner] !== 1) return this.#packet.drop(DROP['destination-gone'])
    // An unresponsive entry node may still relay packets, so forward the reply instead of holding it.
    return this.#choice.byTunnel(aliasOwner, REASON['no-flow'])
  }

  /** Returns the verdict for an outgoing reply from a floating IP. Its connection outlives a dead receiver. */
  #tunnelToReceiver(receiver: number | undefined): number {
    if (receiver === undefined || this.#routing.present[receiver] !== 1)
      return this.#packet.drop(DROP['destination-gone'])
    return this.#choice.byTunnel(receiver, REASON['no-flow'])
  }

  /**
   * Returns the verdict for a reply whose entry node has stopped or is confirmed down. A TCP segment is answered with a
   * RST on behalf of the unreachable client, which closes the server's socket (RFC 9293, 3.10.7.1).
   */
  #resetServer(nowMs: number): number {
    const packet = this.#packet
    const flows = this.#flows
    const { protocol, fragmentOffset, flags, source, destination, sourcePort, destinationPort } = packet
    const isAck = protocol === PROTOCOL_TCP && fragmentOffset === 0 && (flags & (TCP_ACK | TCP_RST)) === TCP_ACK
    if (!isAck || !this.#choice.leaseFresh) return packet.drop(DROP['destination-gone'])
    const ports = ((destinationPort << 16) | sourcePort) >>> 0
    const entry = flows.find(flows.hashOf(destination, source, ports, protocol), destination, source, ports, protocol)
    if (entry >= 0 && flows.destination[entry] === LOCAL) flows.setState(entry, RST, nowMs)
    packet.why = REASON['entry-reset']
    packet.resetSequence = packet.acknowledgement
    return VERDICT_RESET
  }

  /**
   * Returns the verdict for a reply that a backend node has tunneled to this node. Non-first fragments carry no ports,
   * so they must wait for the first fragment. Otherwise any peer could send arbitrary data to any client.
   */
  #reply(own: LocalAliasAddress, bytes: Uint8Array, nowMs: number): number {
    const packet = this.#packet
    packet.own = own
    if (packet.ttl <= 1) return packet.drop(DROP['ip-ttl'])
    if (packet.fragmentOffset > 0) return this.#fragments.later(false, nowMs)
    const backend = this.#backendOf(bytes, own.address, nowMs)
    const isAllowed =
      backend === UNKNOWN ? this.#probesClient(bytes, nowMs) : this.#isSender(backend) && this.#answer(bytes, nowMs)
    const verdict = isAllowed ? VERDICT_REPLY : packet.drop(DROP['inner-reply'])
    if (packet.moreFragments) {
      this.#fragments.first(verdict, nowMs)
      packet.isFirstFragment = true
    }
    return verdict
  }

  /** Returns the backend node of the reply's flow, as `BackendLookup.of` does. */
  #backendOf(bytes: Uint8Array, alias: number, nowMs: number): number {
    const packet = this.#packet
    const { protocol, destination, destinationPort, sourcePort } = packet
    const ports = ((destinationPort << 16) | sourcePort) >>> 0
    return protocol === PROTOCOL_TCP || protocol === PROTOCOL_UDP
      ? this.#whereabouts.of(protocol, destination, alias, ports, nowMs)
      : this.#icmp.repliedBy(bytes, alias, nowMs)
  }

  /**
   * True if the reply of an unknown flow may be relayed as a probe: an empty ACK from a service to a valid client
   * address. Other mid-stream segments are cut down to one. This node may have lost its flow table, or removed the flow
   * while the backend node was unreachable. The client's response is a flow miss, so a flow lookup takes it to the
   * backend node. If the client is gone, that response is the RST that closes the socket.
   */
  #probesClient(bytes: Uint8Array, nowMs: number): boolean {
    const packet = this.#packet
    const routing = this.#routing
    const { protocol, flags, source, sourcePort, destination } = packet
    if (protocol !== PROTOCOL_TCP || (flags & TCP_SYN) !== 0 || packet.moreFragments) return false
    packet.isCutToProbe = flags !== TCP_ACK || packet.tcpPayloadBytes > 0
    if (routing.tableOf(protocol, sourcePort, source) === NO_TABLE) return false
    if (packet.isIpv6 ? isInvalidIpv6Client(bytes, packet.offset + IPV6_DESTINATION) : isInvalidClient(destination))
      return false
    const isService =
      routing.flowMissPolicyOf(destination) !== undefined || routing.localAliasByNodeIp(destination) !== undefined
    return !isService && !routing.isNoClient(destination, nowMs)
  }

  /** True if this peer sent the reply. */
  #isSender(member: number): boolean {
    const packet = this.#packet
    if (this.#routing.address[member] !== packet.sender || this.#routing.present[member] !== 1) return false
    packet.member = member
    return true
  }

  /**
   * Updates the handshake record of the flow that `#backendOf` found. Returns true if the reply should be relayed
   * to the client.
   */
  #answer(bytes: Uint8Array, nowMs: number): boolean {
    const flows = this.#flows
    const { entry } = this.#whereabouts
    if (entry < 0) return true
    const state = flows.state[entry]!
    if (state > HALF_OPEN && state !== UDP_YOUNG && state !== UDP_UNCONFIRMED) return true
    const { protocol, flags, member, isIpv6, offset } = this.#packet
    const isIcmp = protocol !== PROTOCOL_TCP && protocol !== PROTOCOL_UDP
    if (isIcmp && !this.#icmp.isRefusal(bytes)) return true
    const isRefusal = isIcmp || (protocol === PROTOCOL_TCP && (flags & TCP_RST) !== 0)
    const initial = state <= HALF_OPEN ? flows.initialSequence[entry]! : 0
    // The client's address is not cached if the eBPF programs placed the flow.
    if (isIpv6) this.#packet.setIpv6Source(flows.client[entry]!, bytes, offset + IPV6_DESTINATION)
    return this.#handshakes
      .select(flows.client[entry]!, flows.vip[entry]!, flows.ports[entry]!, flows.protocol[entry]!, initial, nowMs)
      .answer(member, isRefusal)
  }
}

function mayBeOfFlow({ protocol, isIpv6 }: Packet): boolean {
  if (isIpv6 && extensionBytes(protocol, 0) > 0) return true
  return (
    protocol === PROTOCOL_TCP || protocol === PROTOCOL_UDP || protocol === PROTOCOL_ICMP || protocol === PROTOCOL_ICMPV6
  )
}
