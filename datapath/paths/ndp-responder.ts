/**
 * Announces IPv6 VIPs with unsolicited neighbor advertisements and answers solicitations for them (RFC 4861, 7.2.4 to
 * 7.2.6). It is the NDP counterpart of arp-responder.ts. No I/O: it takes frames and the
 * current time, and returns frames to send.
 *
 * An unsolicited advertisement updates existing neighbor cache entries but creates none. The gateways are therefore
 * also sent a solicitation from the VIP, which makes them create an entry.
 *
 * The kernel does not answer solicitations for addresses on `lo`.
 */
import {
  advertisementTo,
  parseNd,
  SOLICITATION,
  solicitation,
  solicitedNode,
  unsolicitedAdvertisement,
} from '../packet/nd.ts'
import { ipv6Number } from '../../system/ip/ipv6-number.ts'
import type { Pacer } from './pacer.ts'
import { isOneOf, type ArpOutcome, type ResponderLink } from './arp-responder.ts'

export class NdpResponder {
  /** The VIPs, keyed by `ipv6Number`. */
  addresses: ReadonlyMap<number, Uint8Array> = new Map()
  readonly #link: ResponderLink
  readonly #pacer: Pick<Pacer, 'defend'>
  /** See `ArpResponder`. */
  #sharesSegment = false

  constructor(link: ResponderLink, pacer: Pick<Pacer, 'defend'>) {
    this.#link = link
    this.#pacer = pacer
  }

  /** Returns the frames that announce a VIP. @param gateways 16 bytes each, and usually link-local */
  announcement(number: number, gateways: readonly Uint8Array[]): Uint8Array[] {
    const { mac } = this.#link
    const address = this.addresses.get(number)!
    return [unsolicitedAdvertisement(mac, address), ...gateways.map((gateway) => solicitation(mac, address, gateway))]
  }

  /** Handles a received NDP frame and returns any reply or conflict. */
  receive(frame: Uint8Array, nowMs: number): ArpOutcome {
    const message = parseNd(frame)
    if (message === undefined) return {}
    const { mac } = this.#link
    const { type, source, target } = message
    const claimed = this.#announced(type === SOLICITATION ? source : target)
    if (claimed !== undefined && !isOneOf([mac, ...this.#link.otherMacs], message.mac)) {
      const address = ipv6Number(claimed, 0)
      const isDefended = this.#pacer.defend(address, message.mac, nowMs)
      const conflict = { address, mac: message.mac }
      return { ...(isDefended && { answer: unsolicitedAdvertisement(mac, claimed) }), conflict }
    }
    this.#sharesSegment ||= claimed !== undefined && !isOneOf([mac], message.mac)
    if (this.#sharesSegment && this.#link.isForeign?.(ipv6Number(target, 0)) === true) return {}
    const asked = type === SOLICITATION ? this.#announced(target) : undefined
    return asked === undefined ? {} : { answer: advertisementTo(message, mac, asked) }
  }

  /** Returns the matching VIP if this node announces the address, otherwise undefined. */
  #announced(address: Uint8Array | undefined): Uint8Array | undefined {
    const announced = address && this.addresses.get(ipv6Number(address, 0))
    return announced?.every((byte, i) => byte === address![i]) === true ? announced : undefined
  }
}

/** Returns the distinct solicited-node multicast groups of these addresses. */
export function groupsOf(addresses: Iterable<Uint8Array>): Uint8Array[] {
  const groups = new Map(Array.from(addresses, (address) => [address.subarray(13).join('.'), solicitedNode(address)]))
  return [...groups.values()]
}
