/**
 * Announces VIPs with gratuitous ARP and answers ARP requests for them (RFC 826; RFC 5227, section 3). No I/O: it takes
 * frames and the current time, and returns frames to send.
 *
 * RFC 5227 specifies two announcements two seconds apart, and allows shorter intervals on fast networks (section 2.2).
 * DPR sends more announcements at shorter intervals to speed up failover. Defending a VIP against a conflicting host
 * has a separate rate limit.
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
import type { SnapshotRivals } from '../snapshot.ts'
import { formatMac } from '../../system/ip/bytes.ts'

/**
 * DEFEND_INTERVAL from RFC 5227 (section 2.4, c). The VIP owner answers a conflicting announcement with at most one
 * gratuitous ARP per interval. Otherwise two hosts would keep answering each other forever.
 */
const DEFEND_INTERVAL_MS = 10_000
/**
 * Interval of the periodic announcements while a VIP has rivals. An announcement takes the clients
 * from a rival that serves them, but without any, a router could send to a dead rival for hours.
 */
const RIVAL_PAUSE_MS = 60_000

/** An interface on which VIPs are announced. */
export interface ArpResponderLink {
  mac: Uint8Array
  /** MACs of this host's other interfaces, which may be on the same L2 segment. */
  otherMacs: readonly Uint8Array[]
  /** Whether a VIP belongs to another interface, and gets no announcements on this one. */
  isForeign?(address: number): boolean
  /** On-link gateways, which most urgently need to learn the VIP's new MAC. Looked up at announcement time. */
  gateways: readonly number[]
}

/** Gratuitous ARP schedule. */
export interface AnnounceSchedule {
  /** Times of the initial announcements, in ms after taking over the VIP. The first is usually 0. */
  scheduleMs: readonly number[]
  /** Interval in ms of the periodic announcements that follow, which keep switch MAC tables from aging out. */
  everyMs: number
}

export interface ArpOutcome {
  /** Frame to send on the link, if any. */
  answer?: Uint8Array
  /** An address conflict: one of this node's VIPs, and the MAC of the other host that announces it. */
  conflict?: { address: number; mac: Uint8Array }
}

/** A VIP whose announcement is due. */
export interface DueAddress {
  address: number
  /** True during the initial announcements after a failover, when the gateways are also notified directly. */
  isEarly: boolean
}

interface Announced {
  sinceMs: number
  sent: number
  nextMs: number
  defendedMs: number
  /** Whether a host other than a rival has announced the VIP since the last scheduled announcement. */
  hasConflict: boolean
  /** Set while the VIP has rivals. */
  pause?: { macs: readonly string[]; untilMs: number }
}

/** Whether to skip a periodic announcement because of these rivals. */
function isPaused(state: Announced, macs: readonly string[] | undefined, nowMs: number): boolean {
  if (macs === undefined) {
    delete state.pause
    return false
  }
  const before = state.pause?.macs ?? []
  // A rival that is back and has lost the VIP may still be in the ARP caches.
  const hasReturned = before !== macs && !new Set(before).isSubsetOf(new Set(macs))
  if (state.pause === undefined || hasReturned || macs.length > before.length) {
    state.pause = { macs, untilMs: nowMs + RIVAL_PAUSE_MS }
    return !hasReturned
  }
  if (nowMs < state.pause.untilMs) return true
  state.pause.untilMs = nowMs + RIVAL_PAUSE_MS
  return false
}

function rivalsOf(address: number, rivals: SnapshotRivals | undefined): readonly string[] | undefined {
  return rivals?.addresses.includes(address) === true ? rivals.macs : undefined
}

/** The VIPs announced on one interface and their announcement schedule. Used for both ARP and NDP. */
export class AnnouncedAddresses {
  readonly #scheduleMs: readonly number[]
  readonly #everyMs: number
  readonly #addresses = new Map<number, Announced>()

  constructor({ scheduleMs, everyMs }: AnnounceSchedule) {
    this.#scheduleMs = scheduleMs
    this.#everyMs = everyMs
  }

  has(address: number): boolean {
    return this.#addresses.has(address)
  }

  /** Sets the VIPs to announce. */
  update(addresses: ReadonlySet<number>, nowMs: number): void {
    for (const address of this.#addresses.keys()) if (!addresses.has(address)) this.#addresses.delete(address)
    for (const address of addresses) {
      if (this.#addresses.has(address)) continue
      this.#addresses.set(address, {
        sinceMs: nowMs,
        sent: 0,
        nextMs: nowMs,
        defendedMs: -Infinity,
        hasConflict: false,
      })
    }
  }

  /** Restarts the announcement schedule of all VIPs after an interruption, such as a control plane stall. */
  restart(nowMs: number): void {
    for (const state of this.#addresses.values()) {
      state.sinceMs = nowMs
      state.sent = 0
      state.nextMs = nowMs
    }
  }

  /** Returns the VIPs whose announcement is due, and advances their schedule. */
  due(nowMs: number, rivals: SnapshotRivals | undefined): DueAddress[] {
    const due: DueAddress[] = []
    for (const [address, state] of this.#addresses) {
      if (state.nextMs > nowMs) continue
      const isEarly = state.sent < (rivals?.late.includes(address) === true ? 1 : this.#scheduleMs.length)
      if (!isPaused(state, rivalsOf(address, rivals), nowMs) || isEarly || state.hasConflict)
        due.push({ address, isEarly })
      state.hasConflict = false
      state.sent++
      const next = this.#scheduleMs[state.sent]
      state.nextMs = next === undefined ? nowMs + this.#everyMs : state.sinceMs + next
    }
    return due
  }

  /** Time of the next announcement; Infinity if there are no VIPs. */
  nextMs(): number {
    let next = Infinity
    for (const state of this.#addresses.values()) next = Math.min(next, state.nextMs)
    return next
  }

  /** Records an address conflict. @returns whether to defend the VIP with one announcement */
  defend(address: number, mac: Uint8Array, nowMs: number, rivals: SnapshotRivals | undefined): boolean {
    const state = this.#addresses.get(address)
    if (state === undefined || rivalsOf(address, rivals)?.includes(formatMac(mac)) === true) return false
    state.hasConflict = true
    if (nowMs - state.defendedMs < DEFEND_INTERVAL_MS) return false
    state.defendedMs = nowMs
    return true
  }
}

export class ArpResponder {
  readonly #link: ArpResponderLink
  readonly #addresses: AnnouncedAddresses
  /** Set once another interface's frame has arrived. A reply for that interface's VIPs would then cause ARP flux. */
  #sharesSegment = false

  constructor(link: ArpResponderLink, schedule: AnnounceSchedule) {
    this.#link = link
    this.#addresses = new AnnouncedAddresses(schedule)
  }

  /** Sets the VIPs to announce. */
  update(addresses: ReadonlySet<number>, nowMs: number): void {
    this.#addresses.update(addresses, nowMs)
  }

  /** Restarts the announcement schedule of all VIPs after an interruption, such as a control plane stall. */
  restart(nowMs: number): void {
    this.#addresses.restart(nowMs)
  }

  /** Returns the announcement frames that are due. */
  due(nowMs: number, rivals?: SnapshotRivals): Uint8Array[] {
    const due = this.#addresses.due(nowMs, rivals).filter(({ address }) => this.#link.isForeign?.(address) !== true)
    const { mac } = this.#link
    const gateways = due.some(({ isEarly }) => isEarly) ? this.#link.gateways : []
    return due.flatMap(({ address, isEarly }) => [
      gratuitousRequest(mac, address),
      gratuitousReply(mac, address),
      ...(isEarly ? gateways.map((gateway) => askGateway(mac, address, gateway)) : []),
    ])
  }

  /** Time of the next announcement; Infinity if there are no VIPs. */
  nextMs(): number {
    return this.#addresses.nextMs()
  }

  /**
   * Handles a received ARP frame and returns any reply or conflict. Pass only broadcast frames and frames to this
   * host's MAC.
   */
  receive(frame: Uint8Array, nowMs: number, rivals?: SnapshotRivals): ArpOutcome {
    const { mac } = this.#link
    const message = parseArp(frame)
    if (message === undefined) return {}
    const { operation, sender, target, senderMac } = message
    const isOurs = isOneOf([mac, ...this.#link.otherMacs], senderMac)
    if (!isOurs && this.#addresses.has(sender) && (operation === ARP_REQUEST || operation === ARP_REPLY)) {
      const isDefended = this.#addresses.defend(sender, senderMac, nowMs, rivals)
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
