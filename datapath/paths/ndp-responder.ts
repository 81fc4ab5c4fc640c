/**
 * Announces IPv6 VIPs with unsolicited neighbor advertisements and answers solicitations for them (RFC 4861, 7.2.4 to
 * 7.2.6). It is the NDP counterpart of arp-responder.ts and uses the same schedule. No I/O: it takes frames and the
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
import type { SnapshotRivals } from '../snapshot.ts'
import { ipv6Number } from '../../system/ip/ipv6-number.ts'
import { AnnouncedAddresses, isOneOf, type AnnounceSchedule, type ArpOutcome } from './arp-responder.ts'

/** An interface on which VIPs are announced. */
export interface NdpResponderLink {
  mac: Uint8Array
  /** MACs of this host's other interfaces, which may be on the same L2 segment. */
  otherMacs: readonly Uint8Array[]
  /** Whether a VIP belongs to another interface, and gets no announcements on this one. */
  isForeign?(address: number): boolean
  /** On-link gateways, 16 bytes each and usually link-local. Looked up at announcement time. */
  gateways: readonly Uint8Array[]
}

export class NdpResponder {
  readonly #link: NdpResponderLink
  readonly #schedule: AnnouncedAddresses
  #addresses: ReadonlyMap<number, Uint8Array> = new Map()
  /** See `ArpResponder`. */
  #sharesSegment = false

  constructor(link: NdpResponderLink, schedule: AnnounceSchedule) {
    this.#link = link
    this.#schedule = new AnnouncedAddresses(schedule)
  }

  /** Sets the VIPs to announce, keyed by `ipv6Number`. */
  update(addresses: ReadonlyMap<number, Uint8Array>, nowMs: number): void {
    this.#addresses = addresses
    this.#schedule.update(new Set(addresses.keys()), nowMs)
  }

  /** Restarts the announcement schedule of all VIPs after an interruption, such as a control plane stall. */
  restart(nowMs: number): void {
    this.#schedule.restart(nowMs)
  }

  /** Returns the announcement frames that are due. */
  due(nowMs: number, rivals?: SnapshotRivals): Uint8Array[] {
    const due = this.#schedule.due(nowMs, rivals).filter(({ address }) => this.#link.isForeign?.(address) !== true)
    const { mac } = this.#link
    const gateways = due.some(({ isEarly }) => isEarly) ? this.#link.gateways : []
    return due.flatMap(({ address: number, isEarly }) => {
      const address = this.#addresses.get(number)!
      const solicitations = isEarly ? gateways.map((gateway) => solicitation(mac, address, gateway)) : []
      return [unsolicitedAdvertisement(mac, address), ...solicitations]
    })
  }

  /** Time of the next announcement; Infinity if there are no VIPs. */
  nextMs(): number {
    return this.#schedule.nextMs()
  }

  /** Handles a received NDP frame and returns any reply or conflict. */
  receive(frame: Uint8Array, nowMs: number, rivals?: SnapshotRivals): ArpOutcome {
    const message = parseNd(frame)
    if (message === undefined) return {}
    const { mac } = this.#link
    const { type, source, target } = message
    const claimed = this.#announced(type === SOLICITATION ? source : target)
    if (claimed !== undefined && !isOneOf([mac, ...this.#link.otherMacs], message.mac)) {
      const address = ipv6Number(claimed, 0)
      const isDefended = this.#schedule.defend(address, message.mac, nowMs, rivals)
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
    const announced = address && this.#addresses.get(ipv6Number(address, 0))
    return announced?.every((byte, i) => byte === address![i]) === true ? announced : undefined
  }
}

/** Returns the distinct solicited-node multicast groups of these addresses. */
export function groupsOf(addresses: Iterable<Uint8Array>): Uint8Array[] {
  const groups = new Map(Array.from(addresses, (address) => [address.subarray(13).join('.'), solicitedNode(address)]))
  return [...groups.values()]
}
