/**
 * Sends ARP (RFC 826) and NDP (RFC 4861) queries from the main thread, to find out whether an address is in use and by
 * which MAC. `Neighbours` does the I/O, and `PendingQueries` matches replies to pending queries. A packet socket is
 * open only while a query is pending, so it always has the current interface index and MAC, and nothing is polled when
 * idle.
 *
 * Callers treat a timeout as evidence that the host is down, which can trigger connection resets or a VIP failover. If
 * the query could not be sent or a reply could not have been received, `ask` therefore throws instead of reporting a
 * timeout.
 */
import { HostError } from '../../system/errors.ts'
import { boottimeMs, closeInPool } from '../../system/linux/libc.ts'
import { whoHas, ARP_REPLY, ARP_REQUEST, type ArpMessage, parseArp } from '../packet/arp.ts'
import { ArpSocket, type NeighbourSocket } from '../linux/arp-socket.ts'
import { NdSocket } from '../linux/nd-socket.ts'
import { linkLocalOf, parseNd, SOLICITATION, solicitation, type NdMessage } from '../packet/nd.ts'

/** Polling interval while a query is pending. */
const POLL_INTERVAL_MS = 5
/** Maximum frames read per poll, so that an ARP flood cannot monopolize the main thread. */
const FRAMES_PER_POLL_MAX = 256

export interface NeighbourQuery extends ArpQuery {
  /** Index of the interface on which to send the query. */
  ifindex: number
}

export interface NeighbourCounters {
  asked: number
  answered: number
  silent: number
  /** Queries that could not be sent, or whose reply could not have been received. */
  failed: number
  /** Frames that matched no query. */
  ignored: number
}

interface OpenLink {
  /** Sockets by IP version. */
  sockets: Map<4 | 6, NeighbourSocket>
  queries: PendingQueries
  timer: NodeJS.Timeout
}

export class Neighbours {
  readonly #links = new Map<number, OpenLink>()
  readonly #counters = { asked: 0, answered: 0, silent: 0, failed: 0, ignored: 0 }

  /**
   * Sends one ARP request, or a neighbor solicitation for an IPv6 address. Resolves to the MAC in the first reply, or
   * to undefined after `timeoutMs`. With sender 0, the request is an ARP probe (RFC 5227), and another host's probe for
   * the same address is treated as a reply.
   * @throws HostError E_INTERFACE_GONE if the interface cannot send or went down during the query; E_NOT_ROOT;
   * E_ENGINE if too many queries are pending
   */
  async ask(query: NeighbourQuery, timeoutMs: number): Promise<Uint8Array | undefined> {
    this.#counters.asked++
    try {
      const answer = await this.#ask(query, timeoutMs)
      if (answer === undefined) this.#counters.silent++
      else this.#counters.answered++
      return answer
    } catch (error) {
      this.#counters.failed++
      throw error
    }
  }

  counters(): NeighbourCounters {
    return { ...this.#counters }
  }

  /** Rejects all pending queries and closes the sockets. Idempotent; a later query reopens them. */
  close(): void {
    for (const [ifindex, { queries }] of this.#links) {
      queries.failAll()
      this.#end(ifindex)
    }
  }

  #ask(query: NeighbourQuery, timeoutMs: number): Promise<Uint8Array | undefined> {
    const { ifindex, mac, sender, target } = query
    const isIpv6 = typeof target !== 'number'
    const source = isIpv6 && query.isTwoWay === true ? linkLocalOf(mac) : undefined
    const { queries, socket } = this.#open(ifindex, isIpv6 ? 6 : 4)
    return new Promise((resolve, reject) => {
      const isOpen = queries.ask(query, boottimeMs() + timeoutMs, (answer) => {
        if (answer === 'deaf') reject(linkGone(ifindex, 'went down during an ARP or NDP query'))
        else resolve(answer === 'silent' ? undefined : answer)
      })
      if (!isOpen) {
        reject(
          new HostError('E_ENGINE', 'too many ARP or NDP queries are pending', 'No action is needed; it is retried.'),
        )
      } else if (!socket.send(isIpv6 ? solicitation(mac, source, target) : whoHas(mac, sender, target))) {
        queries.failAll()
        this.#end(ifindex)
      }
    })
  }

  #open(ifindex: number, family: 4 | 6): { queries: PendingQueries; socket: NeighbourSocket } {
    const link = this.#links.get(ifindex)
    const known = link?.sockets.get(family)
    if (link !== undefined && known !== undefined) return { queries: link.queries, socket: known }
    let socket: NeighbourSocket
    try {
      socket = family === 6 ? new NdSocket(ifindex) : new ArpSocket(ifindex)
    } catch (error) {
      if (error instanceof HostError && error.code === 'E_NOT_ROOT') throw error
      throw linkGone(ifindex, 'cannot send ARP or NDP queries', error)
    }
    if (link !== undefined) {
      link.sockets.set(family, socket)
      return { queries: link.queries, socket }
    }
    const queries = new PendingQueries()
    const timer = setInterval(() => this.#poll(ifindex), POLL_INTERVAL_MS)
    this.#links.set(ifindex, { sockets: new Map([[family, socket]]), queries, timer })
    return { queries, socket }
  }

  #poll(ifindex: number): void {
    const { sockets, queries } = this.#links.get(ifindex)!
    for (const socket of sockets.values()) {
      for (let i = 0; i < FRAMES_PER_POLL_MAX; i++) {
        const frame = socket.receive()
        if (frame === undefined) break
        queries.receive(frame)
      }
      if (socket.wentDown) queries.failAll()
    }
    queries.expire(boottimeMs())
    if (queries.count === 0) this.#end(ifindex)
  }

  #end(ifindex: number): void {
    const link = this.#links.get(ifindex)
    if (link === undefined) return
    this.#links.delete(ifindex)
    clearInterval(link.timer)
    this.#counters.ignored += link.queries.ignored
    for (const socket of link.sockets.values()) socket.close(closeInPool)
  }
}

function linkGone(ifindex: number, what: string, cause?: unknown): HostError {
  return new HostError(
    'E_INTERFACE_GONE',
    `interface ${ifindex} ${what}`,
    'No action is needed if the interface comes back. Otherwise, check why it is down or missing.',
    cause,
  )
}

/** Outcome of a query without a reply: `silent` after a timeout, `deaf` if the link was down during the query. */
export type Unanswered = 'silent' | 'deaf'

/** An ARP or NDP query for an address. */
export interface ArpQuery {
  /** MAC of the sending interface, 6 bytes. */
  mac: Uint8Array
  /** Sender IPv4 address as an unsigned number; 0 for an RFC 5227 probe. */
  sender: number
  /** Address to resolve: an unsigned number for IPv4, or 16 bytes for IPv6. */
  target: number | Uint8Array
  /**
   * ARP only: do not treat another host's probe for the same address as a reply. If two nodes want the same VIP, their
   * claims in gossip decide which one gets it.
   */
  heedless?: boolean
  /**
   * For ARP, accept only a reply addressed to this host, which proves that this host can send. Any other frame from
   * the target only proves that the target is up. For IPv6, ask from a link-local address instead of sending a probe
   * (RFC 4862, 5.4), whose unspecified source a provider's filter may drop.
   */
  isTwoWay?: boolean
}

/** Maximum number of pending queries per interface: more than the daemon's probe rate limits admit. */
export const QUERIES_MAX = 32_768

type Settle = (answer: Uint8Array | Unanswered) => void

interface Open extends ArpQuery {
  untilMs: number
  settle: Settle
}

/**
 * The pending ARP and NDP queries of one interface. A query is either a normal ARP request or a probe, which updates no
 * caches (RFC 5227, 2.1.1). No I/O: it takes frames and the current time, and settles queries.
 *
 *   received frame                                 settles
 *   ARP reply from the target                      requests and probes; with `isTwoWay`, only if sent to us
 *   ARP request from the target                    requests and probes, because the address is evidently in use
 *   another host's ARP probe for the target        probes without `heedless`: two hosts want the same address
 *   NDP advertisement for the target,              probes. Other hosts' NDP probes are not seen, because they go to a
 *   or solicitation from the target                multicast group that this host has not joined
 *   frame from our own MAC or an invalid MAC       nothing
 */
export class PendingQueries {
  readonly #open = new Map<Key, Open[]>()
  #count = 0
  /** Frames that were not ARP or NDP, had an invalid sender MAC, or matched no query. */
  ignored = 0

  get count(): number {
    return this.#count
  }

  /**
   * Adds a query. `settle` is called exactly once. @returns false, without calling `settle`, if too many are pending
   */
  ask(query: ArpQuery, untilMs: number, settle: Settle): boolean {
    if (this.#count >= QUERIES_MAX) return false
    const target = keyOf(query.target)
    const same = this.#open.get(target)
    if (same === undefined) this.#open.set(target, [{ ...query, untilMs, settle }])
    else same.push({ ...query, untilMs, settle })
    this.#count++
    return true
  }

  /** Handles a frame that was broadcast or sent to this host's MAC. */
  receive(frame: Uint8Array): void {
    const arp = parseArp(frame)
    const nd = arp === undefined ? parseNd(frame) : undefined
    const mac = arp?.senderMac ?? nd?.mac
    const concerned = arp === undefined ? nd && concernedByNd(nd) : concernedByArp(arp)
    const answered =
      concerned === undefined || !isStation(mac!) ? 0 : this.#settle(concerned.target, concerned.answers, mac!)
    if (answered === 0) this.ignored++
  }

  /** Settles the queries that have timed out. */
  expire(nowMs: number): void {
    for (const target of this.#open.keys()) this.#settle(target, ({ untilMs }) => untilMs <= nowMs, 'silent')
  }

  /** Fails all queries, because the link was down and replies may have been missed. */
  failAll(): void {
    for (const target of this.#open.keys()) this.#settle(target, () => true, 'deaf')
  }

  #settle(target: Key, which: (query: Open) => boolean, answer: Uint8Array | Unanswered): number {
    const open = this.#open.get(target)
    if (open === undefined) return 0
    const settled = open.filter(which)
    if (settled.length === 0) return 0
    const left = open.filter((query) => !settled.includes(query))
    if (left.length === 0) this.#open.delete(target)
    else this.#open.set(target, left)
    this.#count -= settled.length
    for (const { settle } of settled) settle(answer)
    return settled.length
  }
}

/** The address that a received frame refers to, and a predicate that selects the queries which the frame answers. */
interface Concerned {
  target: Key
  answers: (query: Open) => boolean
}

function concernedByArp({ operation, sender, target, senderMac, frameDestination }: ArpMessage): Concerned | undefined {
  if (operation !== ARP_REQUEST && operation !== ARP_REPLY) return undefined
  const isOther = isFromOther(senderMac)
  const isReplyTo = ({ mac, sender: asker }: Open): boolean =>
    operation === ARP_REPLY && target === asker && frameDestination.every((byte, i) => byte === mac[i])
  if (sender !== 0) {
    return { target: sender, answers: (query) => isOther(query) && (!query.isTwoWay || isReplyTo(query)) }
  }
  if (operation !== ARP_REQUEST) return undefined
  return { target, answers: (query) => query.sender === 0 && query.heedless !== true && isOther(query) }
}

function concernedByNd({ type, source, target, mac }: NdMessage): Concerned | undefined {
  const has = type === SOLICITATION ? source : target
  return has && { target: keyOf(has), answers: isFromOther(mac) }
}

function isFromOther(sender: Uint8Array): (query: Open) => boolean {
  return ({ mac }) => sender.some((byte, i) => byte !== mac[i])
}

/** Map key for a target address. */
type Key = number | string

function keyOf(address: number | Uint8Array): Key {
  return typeof address === 'number' ? address : address.join('.')
}

/** Whether a MAC is a valid unicast address: not multicast and not all zeros. */
function isStation(mac: Uint8Array): boolean {
  return (mac[0]! & 1) === 0 && mac.some((byte) => byte !== 0)
}
