/**
 * ICMP and ICMPv6 handling (RFC 792, RFC 4443). An ICMP error is forwarded to the backend node of the flow that it
 * quotes, even if that flow has no entry because the table was full. All other ICMP is delivered locally.
 */
import { PROTOCOL_ICMP, PROTOCOL_ICMPV6 } from '../../system/ip/protocols.ts'
import { DROP } from '../counters.ts'
import type { FlowTable } from './flow-table.ts'
import { NO_TABLE, type Routing } from './routing.ts'
import { type Packet, REASON } from './packet.ts'
import { IcmpQuote } from '../packet/icmp.ts'
import { IPV6_DESTINATION, IPV6_SOURCE } from '../packet/ip-view.ts'
import { ipv6Number } from '../../system/ip/ipv6-number.ts'
import type { Ipv6Addresses } from './ipv6-addresses.ts'
import type { FlowMisses } from './flow-misses.ts'
import type { DestinationChoice } from './destination-choice.ts'
import { GONE, UNKNOWN, type BackendLookup } from './backend-lookup.ts'

const ICMP_HEADER_BYTES = 8
const UNREACHABLE = 3
const FRAGMENTATION_NEEDED = 4
const UNREACHABLE_IPV6 = 1

export class IcmpErrors {
  readonly #flows: FlowTable
  readonly #routing: Routing
  readonly #choice: DestinationChoice
  readonly #packet: Packet
  readonly #flowMisses: FlowMisses
  readonly #addresses: Ipv6Addresses
  readonly #whereabouts: BackendLookup
  readonly #quote = new IcmpQuote()

  constructor(
    flows: FlowTable,
    routing: Routing,
    choice: DestinationChoice,
    packet: Packet,
    flowMisses: FlowMisses,
    addresses: Ipv6Addresses,
    whereabouts: BackendLookup,
  ) {
    this.#addresses = addresses
    this.#flows = flows
    this.#routing = routing
    this.#choice = choice
    this.#packet = packet
    this.#flowMisses = flowMisses
    this.#whereabouts = whereabouts
  }

  /** Returns the verdict for an ICMP packet addressed to a VIP. */
  decide(bytes: Uint8Array, sentByMember: boolean, nowMs: number): number {
    const packet = this.#packet
    const vip = packet.destination
    if (packet.totalBytes - packet.headerBytes < ICMP_HEADER_BYTES) return packet.drop(DROP['icmp-truncated'])
    if (sentByMember || !this.quotesService(bytes, vip)) return packet.local(REASON['no-flow'])
    const { protocol, client, ports } = this.#quote
    const destination = this.#whereabouts.of(protocol, client, vip, ports, nowMs)
    if (destination === GONE) return packet.drop(DROP['destination-gone'], REASON['entry-gone'])
    if (destination !== UNKNOWN) return this.#choice.verdictFor(destination, packet.why)
    if (!this.#routing.isAnycast(vip)) return packet.local(REASON['no-flow'])
    return this.#flowMisses.quoted(this.#flows.hashOf(client, vip, ports, protocol), client, ports, nowMs)
  }

  /**
   * Returns the backend node of the flow that an ICMP error quotes, or `UNKNOWN` (backend-lookup.ts). Used for errors
   * that a backend node sends to a client.
   */
  repliedBy(bytes: Uint8Array, vip: number, nowMs: number): number {
    const quote = this.#quote
    if (!this.#reads(bytes, vip, true) || quote.client !== this.#packet.destination) return UNKNOWN
    return this.#whereabouts.of(quote.protocol, quote.client, vip, quote.ports, nowMs)
  }

  /** True if the ICMP error is "destination unreachable", other than "fragmentation needed". */
  isRefusal(bytes: Uint8Array): boolean {
    const { offset, headerBytes, isIpv6 } = this.#packet
    const at = offset + headerBytes
    return isIpv6 ? bytes[at] === UNREACHABLE_IPV6 : bytes[at] === UNREACHABLE && bytes[at + 1] !== FRAGMENTATION_NEEDED
  }

  /** True if the packet is an ICMP error that quotes a flow of a configured service on this VIP. */
  quotesService(bytes: Uint8Array, vip: number): boolean {
    const quote = this.#quote
    return (
      this.#reads(bytes, this.#packet.own?.own.address ?? vip) &&
      this.#routing.tableOf(quote.protocol, quote.servicePort, vip) !== NO_TABLE
    )
  }

  /**
   * Parses the packet quoted in an ICMP error. Returns false if there is none.
   * @param vip the service address as it appears in the quoted packet
   * @param isReply see `IcmpQuote`
   */
  #reads(bytes: Uint8Array, vip: number, isReply = false): boolean {
    const quote = this.#quote
    const { protocol, isIpv6 } = this.#packet
    if (!isIpv6) return protocol === PROTOCOL_ICMP && quote.read(bytes, this.#packet, vip, isReply)
    if (protocol !== PROTOCOL_ICMPV6 || !quote.readIpv6(bytes, this.#packet, isReply)) return false
    const [clientAt, vipAt] = isReply ? [IPV6_SOURCE, IPV6_DESTINATION] : [IPV6_DESTINATION, IPV6_SOURCE]
    quote.client = ipv6Number(bytes, quote.at + clientAt)
    return this.#addresses.vipAt(bytes, quote.at + vipAt) === vip
  }
}
