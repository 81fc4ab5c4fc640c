/**
 * Builds the gratuitous ARP for VIPs, and answers ARP requests for them (RFC 826; RFC 5227, section 3). No I/O: it takes
 * frames and the current time, and returns frames to send. pacer.ts decides when to announce.
 *
 * The kernel does not answer ARP for VIPs (arp_ignore). With the eBPF datapath, responder.h answers most requests before
 * they arrive here.
 */
import {
  ARP_REPLY,
  ARP_REQUEST,
  arpReply,
  askGateway,
  gratuitousReply,
  gratuitousRequest,
  parseArp,
} from '../packet/arp.ts'
import type { Pacer } from './pacer.ts'

/** An interface on which VIPs are announced. */
export interface ResponderLink {
  mac: Uint8Array
  /** MACs of this host's other interfaces, which may be on the same L2 segment. */
  otherMacs: readonly Uint8Array[]
  /** Whether a VIP belongs to another interface, and gets no announcements on this one. */
  isForeign?(address: number): boolean
}

export interface ArpOutcome {
  /** Frame to send on the link, if any. */
  answer?: Uint8Array
  /** An address conflict: one of this node's VIPs, and the MAC of the other host that announces it. */
  conflict?: { address: number; mac: Uint8Array }
}

export class ArpResponder {
  readonly #link: ResponderLink
  readonly #addresses: Pick<Pacer, 'has' | 'defend'>
  /** Set once another interface's frame has arrived. A reply for that interface's VIPs would then cause ARP flux. */
  #sharesSegment = false

  constructor(link: ResponderLink, addresses: Pick<Pacer, 'has' | 'defend'>) {
    this.#link = link
    this.#addresses = addresses
  }

  /** Returns the frames that announce a VIP. The gateways most urgently need to learn its new MAC. */
  announcement(address: number, gateways: readonly number[]): Uint8Array[] {
    const { mac } = this.#link
    const requests = gateways.map((gateway) => askGateway(mac, address, gateway))
    return [gratuitousRequest(mac, address), gratuitousReply(mac, address), ...requests]
  }

  /**
   * Handles a received ARP frame and returns any reply or conflict. Pass only broadcast frames and frames to this
   * host's MAC.
   */
  receive(frame: Uint8Array, nowMs: number): ArpOutcome {
    const { mac } = this.#link
    const message = parseArp(frame)
    if (message === undefined) return {}
    const { operation, sender, target, senderMac } = message
    const isOurs = isOneOf([mac, ...this.#link.otherMacs], senderMac)
    if (!isOurs && this.#addresses.has(sender) && (operation === ARP_REQUEST || operation === ARP_REPLY)) {
      const isDefended = this.#addresses.defend(sender, senderMac, nowMs)
      return {
        ...(isDefended && { answer: gratuitousRequest(mac, sender) }),
        conflict: { address: sender, mac: senderMac },
      }
    }
    this.#sharesSegment ||= isOurs && !isOneOf([mac], senderMac)
    if (this.#sharesSegment && this.#link.isForeign?.(target) === true) return {}
    if (operation === ARP_REQUEST && this.#addresses.has(target)) {
      return { answer: arpReply(mac, target, message) }
    }
    return {}
  }
}

export function isOneOf(macs: readonly Uint8Array[], mac: Uint8Array): boolean {
  return macs.some((own) => own.every((byte, i) => byte === mac[i]))
}
