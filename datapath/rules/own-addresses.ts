/**
 * Rules for a host's own address that is published, see docs/design/own-addresses.md. The cluster knows such an address by its
 * inner address, and so do all other rules in this folder.
 *
 *   at its home, from the wire     to the own address ───▶ as if it were to the inner one; what stays is left as it came
 *   at its home, from a tunnel     from the inner one ───▶ to the client, if its flow was given to the member that sends it
 *   elsewhere, on its way out      from the inner one ───▶ home, in a tunnel
 *   anywhere, from the wire        to, or from, inner ───▶ dropped
 */
import { DROP } from '../counters.ts'
import type { DestinationChoice } from './destination-choice.ts'
import { type FlowTable, HALF_OPEN, UDP_UNCONFIRMED, UDP_YOUNG } from './flow-table.ts'
import type { Fragments } from './fragments.ts'
import type { Handshakes } from './handshakes.ts'
import type { IcmpErrors } from './icmp-errors.ts'
import { type Packet, REASON, VERDICT_REPLY } from './packet.ts'
import { PROTOCOL_ICMP, PROTOCOL_ICMPV6, PROTOCOL_TCP, PROTOCOL_UDP, TCP_RST } from '../packet/ip-view.ts'
import { EXISTING_RESET, type OwnInnerAddress, type Routing } from './routing.ts'
import type { Whereabouts } from './whereabouts.ts'

/** No verdict: the other rules decide. */
export const UNDECIDED = 0

export class OwnAddresses {
  readonly #routing: Routing
  readonly #choice: DestinationChoice
  readonly #packet: Packet
  readonly #icmp: IcmpErrors
  readonly #fragments: Fragments
  readonly #whereabouts: Whereabouts
  readonly #flows: FlowTable
  readonly #handshakes: Handshakes

  constructor(
    routing: Routing,
    choice: DestinationChoice,
    packet: Packet,
    icmp: IcmpErrors,
    fragments: Fragments,
    whereabouts: Whereabouts,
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
   * The verdict on a packet that has an own or inner address; a packet to an own one is shown as one to its inner address.
   * @param fromMember whether the frame's source MAC is a member's
   */
  decide(bytes: Uint8Array, fromMember: boolean, nowMs: number): number {
    const packet = this.#packet
    const routing = this.#routing
    if (packet.stripped > 0) {
      const own = routing.ownOf(packet.source)
      return own === undefined ? UNDECIDED : this.#reply(own, bytes, nowMs)
    }
    const own = routing.ownAt(packet.destination)
    if (routing.isInner(packet.source)) {
      // Nothing leaves this host for an address that it has itself: a stranger has sent it.
      const isLeaving = !fromMember && own === undefined && routing.orphansOf(packet.destination) === undefined
      return isLeaving ? this.#sendHome(routing.homeOf(packet.source)) : packet.drop(DROP['inner-outside'])
    }
    if (routing.isInner(packet.destination)) return packet.drop(DROP['inner-outside'])
    if (own !== undefined && mayBeOfFlow(packet.protocol)) {
      packet.own = own
      packet.destination = own.address
    }
    return UNDECIDED
  }

  /**
   * The verdict on a reply from an inner address, which goes to the home of that.
   * @param home undefined: it is this host, and whoever speaks from such an address to the outside is mistaken
   */
  #sendHome(home: number | undefined): number {
    const { present, existing } = this.#routing
    if (home === undefined) return this.#packet.drop(DROP['inner-outside'])
    // A silent host may still pass on what it gets: to hold a reply would help nobody.
    if (present[home] !== 1 || existing[home] === EXISTING_RESET) return this.#packet.drop(DROP['destination-gone'])
    return this.#choice.byTunnel(home, REASON['no-flow'])
  }

  /**
   * The verdict on a member's reply. Later fragments say nothing of their flow, so they follow the first one, and wait for
   * it: if it were enough that a member sends them, it could say to any client what it likes.
   */
  #reply(own: OwnInnerAddress, bytes: Uint8Array, nowMs: number): number {
    const packet = this.#packet
    packet.own = own
    if (packet.ttl <= 1) return packet.drop(DROP['ip-ttl'])
    if (packet.fragmentOffset > 0) return this.#fragments.later(false, nowMs)
    const isAllowed = this.#isGiven(bytes, own.address, nowMs) && this.#answer(bytes, nowMs)
    const verdict = isAllowed ? VERDICT_REPLY : packet.drop(DROP['inner-reply'])
    if (packet.moreFragments) {
      this.#fragments.first(verdict, nowMs)
      packet.isFirstFragment = true
    }
    return verdict
  }

  /** Whether this host has given the flow to the member that replies. */
  #isGiven(bytes: Uint8Array, inner: number, nowMs: number): boolean {
    const packet = this.#packet
    const { protocol, destination, destinationPort, sourcePort } = packet
    const ports = ((destinationPort << 16) | sourcePort) >>> 0
    const member =
      protocol === PROTOCOL_TCP || protocol === PROTOCOL_UDP
        ? this.#whereabouts.of(protocol, destination, inner, ports, nowMs)
        : this.#icmp.repliedBy(bytes, inner, nowMs)
    if (this.#routing.address[member] !== packet.sender || this.#routing.present[member] !== 1) return false
    packet.member = member
    return true
  }

  /** Notes the reply in the handshake record of the flow that `#isGiven` has found. @returns whether to relay the reply */
  #answer(bytes: Uint8Array, nowMs: number): boolean {
    const flows = this.#flows
    const { entry } = this.#whereabouts
    if (entry < 0) return true
    const state = flows.state[entry]!
    if (state > HALF_OPEN && state !== UDP_YOUNG && state !== UDP_UNCONFIRMED) return true
    const { protocol, flags, member } = this.#packet
    const isIcmp = protocol !== PROTOCOL_TCP && protocol !== PROTOCOL_UDP
    if (isIcmp && !this.#icmp.isRefusal(bytes)) return true
    const isRefusal = isIcmp || (protocol === PROTOCOL_TCP && (flags & TCP_RST) !== 0)
    const initial = state <= HALF_OPEN ? flows.initialSequence[entry]! : 0
    return this.#handshakes
      .select(
        flows.client[entry]!,
        flows.published[entry]!,
        flows.ports[entry]!,
        flows.protocol[entry]!,
        initial,
        nowMs,
      )
      .answer(member, isRefusal)
  }
}

function mayBeOfFlow(protocol: number): boolean {
  return (
    protocol === PROTOCOL_TCP || protocol === PROTOCOL_UDP || protocol === PROTOCOL_ICMP || protocol === PROTOCOL_ICMPV6
  )
}
