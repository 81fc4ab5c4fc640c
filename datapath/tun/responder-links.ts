/**
 * Manages the interfaces on which the datapath announces VIPs and answers ARP for them, plus NDP while there are IPv6
 * VIPs. Each interface has one pacer, and one socket per protocol. When an interface appears, comes back
 * up, or changes its MAC or IP, all VIPs are announced on it immediately.
 */
import { COUNTER } from '../counters.ts'
import type { DatapathLink } from '../datapath.ts'
import { HostError } from '../../system/errors.ts'
import { ArpSocket, ETH_P_ARP, type NeighbourSocket } from '../linux/arp-socket.ts'
import { NdSocket } from '../linux/nd-socket.ts'
import { gatewaysOf, ipv6GatewaysOf } from '../../system/linux/routes.ts'
import { u16 } from '../../system/ip/bytes.ts'
import { isIpv6Number } from '../../system/ip/ipv6-number.ts'
import { Pacer, type AnnounceSchedule } from '../paths/pacer.ts'
import { ArpResponder, type ArpOutcome, type ResponderLink } from '../paths/arp-responder.ts'
import { groupsOf, NdpResponder } from '../paths/ndp-responder.ts'
import type { Ipv6Addresses } from '../rules/ipv6-addresses.ts'
import type { SnapshotQuiet } from '../snapshot.ts'

/** Retry interval after a socket could not be opened. */
const RETRY_MS = 1_000
/** Maximum frames read from one socket at a time, so that other sockets and client packets are not starved. */
const FRAMES_MAX = 64
/** How long gateways are cached. After a link flap, their routes return later than the link. */
const GATEWAYS_MS = 150

type ResponderSocket = Pick<NeighbourSocket, 'fd' | 'receive' | 'send' | 'close'>

/** What the ARP responders need from the host. */
export interface ArpIo {
  /** @throws HostError E_NOT_ROOT or E_ENGINE */
  open(ifindex: number): ResponderSocket & Pick<ArpSocket, 'filterByAddress'>
  gatewaysOf(name: string): number[]
}

export const LINUX_ARP: ArpIo = { open: (ifindex) => new ArpSocket(ifindex), gatewaysOf }

interface Speaker {
  socket: ResponderSocket
  responder: Pick<ArpResponder, 'receive'>
}

interface OpenLink {
  link: DatapathLink
  /** Addresses that the interface's socket filters currently accept. */
  heard?: ReadonlySet<number>
  pacer: Pacer
  arp: { socket: ReturnType<ArpIo['open']>; responder: ArpResponder; gateways: (nowMs: number) => number[] }
  nd?: { socket: NdSocket; responder: NdpResponder; gateways: (nowMs: number) => Uint8Array[]; joinedMs: number }
}

export class ResponderLinks {
  /** While true, requests are answered, but announcements are skipped and address conflicts are not contested. */
  isPassive = false
  /** The VIPs that only one interface announces. As in the kernel, all interfaces answer requests. */
  announcedOn: ReadonlyMap<number, number | undefined> = new Map()
  readonly #schedule: AnnounceSchedule
  readonly #values: Float64Array
  readonly #known: Pick<Ipv6Addresses, 'write'>
  readonly #io: ArpIo
  #open: OpenLink[] = []
  /** ARP and NDP handlers of all interfaces in `#open`. */
  #speakers: readonly Speaker[] = []
  #wanted: readonly DatapathLink[] = []
  #quiet: SnapshotQuiet | undefined
  #retryMs = Infinity
  #ndRetryMs = -Infinity
  #announced: ReadonlySet<number> = new Set()
  #ipv4: ReadonlySet<number> = new Set()
  #ipv6: ReadonlyMap<number, Uint8Array> = new Map()
  /** Nothing needs to be announced before this time, unless the VIPs or interfaces change. */
  #idleUntilMs = -Infinity

  /** @param known maps an `ipv6Number` back to the full IPv6 address */
  constructor(schedule: AnnounceSchedule, values: Float64Array, known: Pick<Ipv6Addresses, 'write'>, io = LINUX_ARP) {
    this.#io = io
    this.#schedule = schedule
    this.#values = values
    this.#known = known
  }

  get count(): number {
    return this.#speakers.length
  }

  /** File descriptors to poll. `answer` takes an index into this list. */
  get fds(): number[] {
    return this.#speakers.map(({ socket }) => socket.fd)
  }

  /**
   * Sets the interfaces on which VIPs are announced.
   * @throws HostError E_NOT_ROOT or E_ENGINE if a socket cannot be opened; the other sockets stay open, and `retry`
   * tries again
   */
  set(links: readonly DatapathLink[], nowMs: number): void {
    this.#wanted = links
    const kept = this.#open.filter(({ link }) => links.some((other) => sameLink(link, other)))
    for (const old of this.#open) if (!kept.includes(old)) close(old)
    this.#list(kept)
    this.#retryMs = nowMs + RETRY_MS
    for (const link of links) {
      if (kept.some((old) => sameLink(old.link, link))) continue
      const socket = this.#io.open(link.ifindex)
      const pacer = new Pacer(this.#schedule, (...what) => this.#framesOf(open, ...what))
      pacer.setQuiet(this.#quiet, nowMs)
      const responder = new ArpResponder(this.#responderLink(link), pacer)
      const gateways = cached(() => this.#io.gatewaysOf(link.name))
      const open: OpenLink = { link, pacer, arp: { socket, responder, gateways } }
      this.#list([...this.#open, open])
    }
    this.#retryMs = Infinity
    this.#ndRetryMs = -Infinity
  }

  /**
   * Retries opening sockets that could not be opened. The usual cause is an interface that has just disappeared, in
   * which case a new interface list arrives soon.
   */
  retry(nowMs: number): boolean {
    if (nowMs < this.#retryMs) return false
    try {
      this.set(this.#wanted, nowMs)
    } catch (error) {
      if (!(error instanceof HostError)) throw error
    }
    return true
  }

  /** Handles up to `FRAMES_MAX` frames from one socket, so that an ARP storm does not starve client packets. */
  answer(index: number, mayAnnounce: boolean, nowMs: number): void {
    const { socket, responder } = this.#speakers[index]!
    for (let i = 0; i < FRAMES_MAX; i++) {
      const frame = socket.receive()
      if (frame === undefined) return
      if (!mayAnnounce) continue
      const { answer, conflict } = responder.receive(frame, nowMs)
      if (conflict !== undefined) this.#noteConflict(conflict, nowMs)
      if (conflict !== undefined && this.isPassive) continue
      if (answer !== undefined && socket.send(answer)) this.#values[COUNTER.arpAnswers]!++
    }
  }

  /** Records an address conflict for the control plane, which identifies the other host. */
  #noteConflict({ address, mac }: NonNullable<ArpOutcome['conflict']>, nowMs: number): void {
    this.#values[COUNTER.arpConflicts]!++
    this.#values[COUNTER.conflictAddress] = address
    this.#values[COUNTER.conflictMac] = mac.reduce((number, byte) => number * 256 + byte, 0)
    this.#values[COUNTER.conflictMs] = nowMs
  }

  /**
   * Applies a change of the VIPs before the next frame is read. That frame may be the new owner's announcement, against
   * which this node must not defend a VIP that it has given up.
   */
  follow(addresses: ReadonlySet<number>, nowMs: number): void {
    if (addresses === this.#announced) return
    this.#divide(addresses)
    this.#idleUntilMs = -Infinity
    for (const open of this.#open) this.#updateAddresses(open, nowMs)
  }

  setQuiet(quiet: SnapshotQuiet | undefined, nowMs: number): void {
    this.#quiet = quiet
    this.#idleUntilMs = -Infinity
    for (const { pacer } of this.#open) pacer.setQuiet(quiet, nowMs)
  }

  /**
   * Sends the announcements that are due.
   * @param addresses IPv4 and IPv6 address numbers; pass a new set object when they change
   * @param restart restart the announcement schedule, after an interruption
   * @returns whether `fds` has changed
   */
  announce(addresses: ReadonlySet<number>, restart: boolean, nowMs: number): boolean {
    this.follow(addresses, nowMs)
    if (!restart && nowMs < this.#idleUntilMs) return false
    const isChanged = this.#followIpv6(nowMs)
    for (const open of this.#open) {
      const { pacer } = open
      // Update the socket filters and groups before announcing, so that no request for a new VIP is missed.
      this.#listen(open, nowMs)
      if (restart) pacer.restart(nowMs)
      this.#send(open, pacer.due(nowMs))
    }
    const isNdMissing = this.#ipv6.size > 0 && this.#open.some(({ nd }) => nd === undefined)
    this.#idleUntilMs = Math.min(this.nextMs(), isNdMissing ? this.#ndRetryMs : Infinity)
    return isChanged
  }

  /** Sends a quiet VIP's withheld announcement. Call it only at a moment when the gateway points to this node. */
  release(address: number): void {
    if (!this.isPassive) for (const open of this.#open) this.#send(open, open.pacer.release(address))
  }

  #send({ arp, nd }: OpenLink, frames: readonly Uint8Array[]): void {
    for (const frame of frames) {
      const { socket } = u16(frame, 12) === ETH_P_ARP ? arp : nd!
      if (socket.send(frame)) this.#values[COUNTER.arpAnnouncements]!++
    }
  }

  /** Time of the next announcement or retry; Infinity if there is none. */
  nextMs(): number {
    return this.#open.reduce((next, { pacer }) => Math.min(next, pacer.nextMs), this.#retryMs)
  }

  close(): void {
    for (const link of this.#open) close(link)
    this.#list([])
  }

  #list(open: OpenLink[]): void {
    this.#open = open
    this.#idleUntilMs = -Infinity
    this.#speakers = open.flatMap(({ arp, nd }) => (nd === undefined ? [arp] : [arp, nd]))
  }

  #isForeign(address: number, { ifindex }: DatapathLink): boolean {
    return (this.announcedOn.get(address) ?? ifindex) !== ifindex
  }

  #responderLink(link: DatapathLink): ResponderLink {
    const others = (): DatapathLink[] => this.#wanted.filter((other) => other !== link)
    return {
      mac: link.mac,
      isForeign: (address) => this.#isForeign(address, link),
      // Evaluated on each use, because interfaces come and go.
      get otherMacs() {
        return others().map(({ mac }) => mac)
      },
    }
  }

  #divide(addresses: ReadonlySet<number>): void {
    this.#announced = addresses
    this.#ipv4 = new Set([...addresses].filter((address) => !isIpv6Number(address)))
    this.#ipv6 = new Map(
      [...addresses].filter(isIpv6Number).flatMap((number): [number, Uint8Array][] => {
        const bytes = new Uint8Array(16)
        return this.#known.write(number, bytes, 0) ? [[number, bytes]] : []
      }),
    )
  }

  #updateAddresses({ pacer, nd }: OpenLink, nowMs: number): void {
    pacer.update(nd === undefined ? this.#ipv4 : this.#ipv4.union(this.#ipv6), nowMs)
    if (nd !== undefined) nd.responder.addresses = this.#ipv6
  }

  #listen(open: OpenLink, nowMs: number): void {
    const { arp, nd } = open
    const isNew = open.heard !== this.#announced
    open.heard = this.#announced
    if (isNew) {
      arp.socket.filterByAddress(this.#ipv4)
      nd?.socket.filterByAddress(this.#ipv6.values())
      this.#updateAddresses(open, nowMs)
    }
    // A failed join is retried about as often as a VIP is announced.
    if (nd === undefined || (!isNew && nowMs - nd.joinedMs < this.#schedule.everyMs / 2)) return
    nd.joinedMs = nowMs
    this.#values[COUNTER.groupsMissed]! += nd.socket.follow(groupsOf(this.#ipv6.values()))
  }

  #framesOf({ link, arp, nd }: OpenLink, address: number, withGateways: boolean, nowMs: number): Uint8Array[] {
    if (this.isPassive || this.#isForeign(address, link)) return []
    return isIpv6Number(address)
      ? nd!.responder.announcement(address, withGateways ? nd!.gateways(nowMs) : [])
      : arp.responder.announcement(address, withGateways ? arp.gateways(nowMs) : [])
  }

  /** Keeps the NDP sockets open only while there are IPv6 VIPs. @returns whether a socket was opened or closed */
  #followIpv6(nowMs: number): boolean {
    const isWanted = this.#ipv6.size > 0
    const others = this.#open.filter(({ nd }) => (nd !== undefined) !== isWanted)
    if (others.length === 0 || (isWanted && nowMs < this.#ndRetryMs)) return false
    for (const open of others) {
      open.nd?.socket.close()
      delete open.nd
      delete open.heard
      if (isWanted) this.#openNd(open, nowMs)
    }
    this.#list(this.#open)
    return true
  }

  #openNd(open: OpenLink, nowMs: number): void {
    const { link, pacer } = open
    const responder = new NdpResponder(this.#responderLink(link), pacer)
    const gateways = cached(() => ipv6GatewaysOf(link.name))
    try {
      open.nd = { socket: new NdSocket(link.ifindex), responder, gateways, joinedMs: -Infinity }
    } catch (error) {
      if (!(error instanceof HostError)) throw error
      this.#ndRetryMs = nowMs + RETRY_MS
    }
  }
}

function cached<Gateway>(read: () => Gateway[]): (nowMs: number) => Gateway[] {
  let last = { gateways: [] as Gateway[], readMs: -Infinity }
  return (nowMs) => {
    if (nowMs - last.readMs >= GATEWAYS_MS) last = { gateways: read(), readMs: nowMs }
    return last.gateways
  }
}

function close({ arp, nd }: OpenLink): void {
  arp.socket.close()
  nd?.socket.close()
}

function sameLink(a: DatapathLink, b: DatapathLink): boolean {
  return (
    a.name === b.name &&
    a.ifindex === b.ifindex &&
    a.address === b.address &&
    a.mac.every((byte, i) => byte === b.mac[i])
  )
}
