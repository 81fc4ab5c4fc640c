/**
 * ARP checks that run before this node announces a VIP: duplicate address detection, and a test of whether this host is
 * isolated from the L2 segment. Pure: ARP requests are emitted as actions, and replies are passed in with timestamps.
 *
 *   ArpChecks ── per host: Isolation ── per segment: NeighbourWatch ── per VIP: AddressProbes
 *             └─ per suspect VIP owner: HostProbes
 */
import type { Member } from '../../../../gossip/types.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { neighbourAddress } from '../../../host/links/pool-subnets.ts'
import { present } from '../../../state/claims.ts'
import type { FailoverActions, FailoverInput } from './failover-actions.ts'
import { witnessesOn } from '../../reachability/prober.ts'

/** Interval between connectivity tests while no peer responds, for example on the last surviving node. */
const LONE_CHECK_MS = 500

export class ArpChecks {
  /** Incremented whenever `isPassive` changes. */
  version = 0
  probesSent = 0
  lapses = 0
  readonly #isolation: Isolation
  readonly #actions: FailoverActions
  readonly #neighbours = new Map<string, NeighbourWatch>()
  readonly #hosts = new Map<string, HostProbes>()
  readonly #silentMs: number
  readonly #expectsPeers: boolean
  #lapsed: boolean
  #isPassive = false
  #hasRecovered = false
  #links: FailoverInput['links'] = []
  #members: readonly Member[] = []

  /** See `Isolation` for `silentMs` and `expectsPeers`. */
  constructor(actions: FailoverActions, silentMs: number, expectsPeers: boolean, nowMs: number) {
    this.#actions = actions
    this.#isolation = new Isolation(silentMs, expectsPeers, nowMs)
    this.#silentMs = silentMs
    this.#expectsPeers = expectsPeers
    this.#lapsed = expectsPeers
  }

  /** Whether announcements are suspended because this host may be isolated. */
  get lapsed(): boolean {
    return this.#lapsed
  }

  /**
   * Whether this host receives nothing from peers or neighbors. It may still be able to send, so its gratuitous ARP would
   * take a VIP away from the new owner. A passive node only answers ARP requests, which is safe: if it cannot receive,
   * there is nothing to answer.
   */
  get isPassive(): boolean {
    return this.#isPassive
  }

  /** True for one evaluation after the passive state has ended. The VIPs must then be probed again. */
  get hasRecovered(): boolean {
    return this.#hasRecovered
  }

  /** @param isAnnouncing whether this node has a VIP */
  conditionsOf(isAnnouncing: boolean): Condition[] {
    const found: Condition[] = []
    // Do not warn about the hold-down period that follows every startup.
    if (this.lapsed && this.lapses > 0)
      found.push({
        code: 'announcing-suspended',
        text:
          'this node may be isolated from the network: it announces no VIPs until a peer responds ' +
          'or a link has been up for 3 s',
      })
    else if (this.isPassive && isAnnouncing)
      found.push({
        code: 'announcing-passive',
        text: 'no peer or router responds to this node: it sends no gratuitous ARP for its VIPs until one does',
      })
    else if (this.isPassive && this.#members.some((member) => member.self && this.#needsRouter(member)))
      found.push({
        code: 'announcing-passive',
        text: 'no peer or router responds to this node: it probably gets no clients',
      })
    return found
  }

  /** Whether a node's clients arrive through a router. With floating IPs, that router may be unknown and never asked. */
  #needsRouter({ record: { anycast, floatingIps } }: Member): boolean {
    return anycast !== undefined || (floatingIps !== undefined && this.#hasRouter)
  }

  get #hasRouter(): boolean {
    return this.#links.some(({ gateways }) => gateways.length > 0)
  }

  update({ members, links, lastExchangeAgeMs, isStale }: FailoverInput, nowMs: number): void {
    this.#links = links
    this.#members = members
    const peersExpected = members.some((member) => !member.self && present(member))
    const exchangeMs = nowMs - lastExchangeAgeMs
    const carrier = links.some(({ up }) => up)
    if (this.#isolation.needsNeighborCheck(exchangeMs, nowMs)) {
      for (const { segment, up } of links) if (up) this.askNeighbours(segment, nowMs)
      this.#actions.wakeSoon(nowMs)
    }
    const neighbourMs = Math.max(-Infinity, ...[...this.#neighbours.values()].map(({ answeredMs }) => answeredMs))
    this.#updatePassive(exchangeMs, neighbourMs, nowMs)
    for (const [address, host] of this.#hosts) if (host.isAbandoned(nowMs)) this.#hosts.delete(address)
    const lapsed = this.#isolation.update({ carrier, exchangeMs, peersExpected, neighbourMs }, nowMs)
    if (lapsed) this.#actions.wakeSoon(nowMs)
    if (lapsed === this.#lapsed) return
    this.#lapsed = lapsed
    if (lapsed) this.lapses++
    // Record no event after a stall, which is reported separately, or for the suspension that follows every startup.
    if (isStale || this.lapses === 0) return
    const why = carrier ? 'no peer responds, and no neighbor replies to ARP' : 'no interface has a carrier'
    this.#actions.report(
      lapsed ? { type: 'lapsed', why } : { type: 'resumed', why: 'a peer responded, or the hold-down timer expired' },
    )
  }

  #updatePassive(exchangeMs: number, neighbourMs: number, nowMs: number): void {
    const hasPeers = this.#expectsPeers || this.#members.some(({ self, status }) => !self && status !== 'left')
    if (hasPeers && nowMs - exchangeMs > this.#silentMs / 2 && nowMs - neighbourMs >= LONE_CHECK_MS) {
      for (const { segment, up } of this.#links) if (up) this.askNeighbours(segment, nowMs)
    }
    // On a segment without a router, a node that starts alone has no host to ask, and its clients need the announcement.
    const expectsReplies = exchangeMs > -Infinity || this.#hasRouter
    const isPassive =
      hasPeers && expectsReplies && nowMs - Math.max(exchangeMs, neighbourMs) > this.#silentMs + LONE_CHECK_MS
    this.#hasRecovered = this.#isPassive && !isPassive
    if (this.#hasRecovered) this.#actions.wakeSoon(nowMs)
    if (isPassive !== this.#isPassive) this.version++
    this.#isPassive = isPassive
  }

  /** Records an ARP reply from the host with the address `target`. */
  answered(segment: string, target: string, nowMs: number): void {
    this.#neighbour(segment).answered(target, nowMs)
    this.#hosts.get(target)?.answered()
  }

  hostProbeFailed(target: string): void {
    this.#hosts.get(target)?.failed()
  }

  /**
   * Sends an ARP request for a peer's own address, if due. Call it repeatedly.
   * @returns whether the peer's host has answered none of the requests, although a neighbor has just replied
   */
  isHostSilent({ record }: Member, segment: string, nowMs: number): boolean {
    const there = record.attachments.find((attachment) => attachment.segment === segment)
    if (there === undefined) return false
    const target = neighbourAddress(there)
    const host = this.#hosts.getOrInsertComputed(target, () => new HostProbes(nowMs))
    if (host.due(nowMs)) this.#actions.add({ do: 'ask', purpose: 'suspect-owner', target, segment })
    this.askNeighbours(segment, nowMs)
    return host.isSilent && nowMs - this.answeredMs(segment) <= 2 * NEIGHBOUR_EVERY_MS
  }

  /**
   * Sends ARP requests to neighbors to test connectivity, if due. The targets are the routers and then peers on the
   * segment, whose kernels reply even if their daemons are down. On a segment without a router the clients are on-link,
   * so entries from the neighbor table are used too.
   */
  askNeighbours(segment: string, nowMs: number): void {
    const neighbours = this.#neighbour(segment)
    if (!neighbours.due(nowMs)) return
    const links = this.#links.filter((link) => link.segment === segment)
    const targets = links.flatMap(({ gateways }) => gateways)
    const isRouted = targets.length > 0
    for (const isPresent of [true, false]) {
      const peers = this.#members.filter((member) => !member.self && present(member) === isPresent)
      targets.push(...witnessesOn(segment, peers).map(neighbourAddress))
    }
    if (!isRouted) targets.push(...links.flatMap(({ acquaintances }) => acquaintances))
    for (const target of neighbours.select(targets, nowMs))
      this.#actions.add({ do: 'ask', purpose: 'witness', target, segment })
  }

  /**
   * Sends an ARP probe for a VIP, if due.
   * @param foreign whether another node is the preferred owner. In that case a neighbor must reply to ARP before each
   * probe and after the last probe. Otherwise the probes may be unanswered only because this host's switch port is
   * dead.
   * @returns whether the VIP is unused
   */
  isFree(address: string, segment: string, checks: AddressProbes, foreign: boolean, nowMs: number): boolean {
    this.#actions.wakeSoon(nowMs)
    const witnesses = foreign ? this.#askWitnesses(segment, nowMs) : []
    if (foreign && !witnesses.some((one) => one.isFresh(nowMs))) {
      checks.reset(nowMs)
      return false
    }
    const waitMs = checks.due(nowMs)
    if (waitMs !== undefined) {
      this.probesSent++
      this.#actions.add({ do: 'probe', address, segment, waitMs })
    }
    return checks.isFree(nowMs) && (!foreign || witnesses.some(({ answeredMs }) => answeredMs >= checks.unansweredMs))
  }

  /** Time of the last ARP reply from a neighbor on this segment; -Infinity if there was none. */
  answeredMs(segment: string): number {
    return this.#neighbour(segment).answeredMs
  }

  /**
   * Whether a recent ARP reply confirms that this host is connected to the segment. Also probes the neighbors, if due.
   */
  isOn(segment: string, nowMs: number): boolean {
    return this.#askWitnesses(segment, nowMs).some((one) => one.isFresh(nowMs))
  }

  /**
   * A private network may have no router and no known client. If no peer can serve it either, a claim does no harm, so
   * a reply on another interface suffices.
   */
  #askWitnesses(segment: string, nowMs: number): NeighbourWatch[] {
    const mayServe = (member: Member): boolean =>
      !member.self &&
      present(member) &&
      (member.record.unfit?.cutOff.length ?? 0) === 0 &&
      member.record.attachments.some((attachment) => attachment.segment === segment)
    const others = this.#links.filter((link) => link.up && link.segment !== segment)
    const isLast =
      others.length > 0 &&
      !this.#members.some(mayServe) &&
      this.#links.every((link) => link.segment !== segment || link.gateways.length === 0)
    return [segment, ...(isLast ? others.map((link) => link.segment) : [])].map((one) => {
      this.askNeighbours(one, nowMs)
      return this.#neighbour(one)
    })
  }

  #neighbour(segment: string): NeighbourWatch {
    const known = this.#neighbours.get(segment)
    if (known !== undefined) return known
    const made = new NeighbourWatch()
    this.#neighbours.set(segment, made)
    return made
  }
}

// -- isolation detection ---------------------------------------------------------------------------------------------

const HOLD_DOWN_MS = 3_000

interface Reach {
  /** Whether any link has a carrier. */
  carrier: boolean
  /** Time of the last successful gossip exchange with any peer; -Infinity if there was none. */
  exchangeMs: number
  /** Whether any peer is alive or suspect and should therefore respond. */
  peersExpected: boolean
  /** Time of the last ARP reply from any neighbor. */
  neighbourMs: number
}

/**
 * Detects that this host may be isolated from the network. To an isolated node all peers appear dead, but it must not
 * take over their VIPs when its switch port comes back. If all links lose carrier or all peers time out at once,
 * announcements are therefore suspended until a gossip exchange succeeds or `HOLD_DOWN_MS` has passed. The same
 * hold-down applies after startup, while peers may still be undiscovered.
 *
 * If a neighbor (a router or a peer's kernel) still replies to ARP, this host is not isolated: the peers are really
 * down, and this node must take over. A refused connection to a peer also shows that this host is not isolated.
 */
class Isolation {
  readonly #silentMs: number
  /** End of the hold-down period; -Infinity if there is none. */
  #untilMs = -Infinity
  /** Start of the latest hold-down period. A later gossip exchange ends the period. */
  #sinceMs = -Infinity
  /** Time since which there have been peers that should respond; Infinity if there are none. */
  #expectedMs = Infinity
  /** Whether the hold-down period has expired. The node then assumes it is alone until a peer responds. */
  #alone = false

  /**
   * @param silentMs time without any response after which this host may be isolated; several gossip probe intervals
   * @param expectsPeers whether there may be peers that have not been discovered yet
   */
  constructor(silentMs: number, expectsPeers: boolean, nowMs: number) {
    this.#silentMs = silentMs
    if (expectsPeers) this.#lapse(nowMs)
  }

  /** Returns whether announcements must be suspended. */
  update({ carrier, exchangeMs, peersExpected, neighbourMs }: Reach, nowMs: number): boolean {
    this.#expectedMs = peersExpected ? Math.min(this.#expectedMs, nowMs) : Infinity
    if (exchangeMs > this.#sinceMs) {
      this.#alone = false
      if (carrier) this.#untilMs = -Infinity
    }
    if (!carrier) this.#lapse(nowMs)
    if (nowMs < this.#untilMs) return true
    if (this.#untilMs !== -Infinity) {
      this.#untilMs = -Infinity
      this.#alone = true
    }
    if (this.#alone || this.#unresponsiveForMs(exchangeMs, nowMs) <= this.#silentMs) return false
    if (neighbourMs > exchangeMs && nowMs - neighbourMs <= NEIGHBOUR_FRESH_MS) return false
    this.#lapse(nowMs)
    return true
  }

  /**
   * Whether no peer has responded for half of `silentMs`. The neighbors should then be probed, so that their replies
   * are available when `silentMs` expires.
   */
  needsNeighborCheck(exchangeMs: number, nowMs: number): boolean {
    return !this.#alone && this.#unresponsiveForMs(exchangeMs, nowMs) > this.#silentMs / 2
  }

  /** Time for which the expected peers have not responded, ms. */
  #unresponsiveForMs(exchangeMs: number, nowMs: number): number {
    return nowMs - Math.max(exchangeMs, this.#expectedMs)
  }

  #lapse(nowMs: number): void {
    this.#sinceMs = nowMs
    this.#untilMs = nowMs + HOLD_DOWN_MS
  }
}

// -- duplicate address detection -------------------------------------------------------------------------------------

/** ARP probe timeout. A reply normally takes well under a millisecond, but a busy host needs longer. */
export const PROBE_WAIT_MS = 60
/**
 * Timeout for further ARP probes after the first `PROBES`. It can be longer, because these probes are sent while
 * waiting for the VIP owner to be declared dead.
 */
const PROBE_LONG_TIMEOUT_MS = 250
const PROBES = 2
const PROBE_EVERY_MS = 500
/** How long an unanswered probe remains evidence that the VIP is unused. */
const TIMEOUT_FRESH_MS = 1_200
/** Delay before probing again after a reply. The delay after a send failure is shorter. */
const ANSWERED_RETRY_MS = 1_000
/**
 * Delay before probing again if the host that replied is expected to stop replying within seconds. It is well below
 * `TURN_MS`, so that the first failover candidate finds the VIP unused before the second candidate does.
 */
const CEASING_RETRY_MS = 200
const FAILED_RETRY_MS = 200

/**
 * Duplicate address detection for one VIP. ARP probes use sender address 0.0.0.0 (RFC 5227, section 2.1.1), so they do
 * not pollute ARP caches. The RFC waits for seconds, or less on fast networks (section 2.2). Client connections cannot
 * wait that long, so two consecutive unanswered probes are enough. A reply or a send failure restarts the count. The
 * RFC's rate limit for hosts that try many addresses does not apply, because the address never changes.
 */
export class AddressProbes {
  #sent = 0
  #timedOut = 0
  #silentMs = -Infinity
  /** Send times of the outstanding probes. `#unansweredMs` is the send time of the latest unanswered probe. */
  #waiting: number[] = []
  #unansweredMs = -Infinity
  #nextMs: number
  #answeredBy: string | undefined

  constructor(nowMs: number) {
    this.#nextMs = nowMs
  }

  /** Time of the last reply; -Infinity if there was none. */
  answeredMs = -Infinity

  /** MAC address in the last reply. */
  get answeredBy(): string | undefined {
    return this.#answeredBy
  }

  /** If a probe is due, counts it as sent and returns its timeout, ms. Otherwise returns undefined. */
  due(nowMs: number): number | undefined {
    if (nowMs < this.#nextMs) return undefined
    const waitMs = this.#sent < PROBES ? PROBE_WAIT_MS : PROBE_LONG_TIMEOUT_MS
    this.#sent++
    this.#waiting.push(nowMs)
    this.#nextMs = nowMs + (this.#sent < PROBES ? PROBE_WAIT_MS : PROBE_EVERY_MS)
    return waitMs
  }

  /** Records a probe timeout. */
  timedOut(nowMs: number): void {
    const sentMs = this.#waiting.shift()
    // Ignore the timeout of a probe that was sent before the count of unanswered probes was reset.
    if (sentMs === undefined) return
    this.#unansweredMs = sentMs
    this.#timedOut++
    this.#silentMs = nowMs
  }

  answered(mac: string, nowMs: number): void {
    this.#answeredBy = mac
    this.answeredMs = nowMs
    this.#restart(nowMs + ANSWERED_RETRY_MS)
  }

  /** Probes again sooner, because the responding host is expected to stop replying shortly. */
  expectTimeout(): void {
    if (this.#sent === 0) this.#nextMs = Math.min(this.#nextMs, this.answeredMs + CEASING_RETRY_MS)
  }

  /** Sends the next probe by this time, if the probes so far have no reply. */
  repeatBy(atMs: number): void {
    if (this.#sent >= PROBES) this.#nextMs = Math.min(this.#nextMs, atMs)
  }

  /** Records an error while sending a probe or receiving its reply. */
  failed(nowMs: number): void {
    this.#restart(nowMs + FAILED_RETRY_MS)
  }

  /** Send time of the latest unanswered probe. */
  get unansweredMs(): number {
    return this.#unansweredMs
  }

  /** Resets the count of unanswered probes, because the probes sent so far may not have left this host. */
  reset(nowMs: number): void {
    if (this.#sent > 0) this.#restart(nowMs)
  }

  /** Whether the probes show that the VIP is unused. */
  isFree(nowMs: number): boolean {
    return this.#timedOut >= PROBES && nowMs - this.#silentMs <= TIMEOUT_FRESH_MS
  }

  #restart(nextMs: number): void {
    this.#sent = 0
    this.#timedOut = 0
    this.#waiting = []
    this.#nextMs = nextMs
  }
}

// -- neighbor reachability -------------------------------------------------------------------------------------------

/** How long a neighbor's ARP reply remains proof that this host is connected. */
const NEIGHBOUR_FRESH_MS = 1_000
/**
 * Interval between ARP requests to neighbors. Shorter than the VIP probe interval, because a neighbor must reply before
 * and after each probe.
 */
const NEIGHBOUR_EVERY_MS = 50
/** Time without a reply after which neighbors are probed less often. */
const NEIGHBOR_BACKOFF_AFTER_MS = 5_000
const NEIGHBOUR_RARELY_MS = 500

/** Tracks whether any neighbor on a segment (a router or a peer's host) replies to ARP. */
class NeighbourWatch {
  #nextMs = -Infinity
  #answeredMs = -Infinity
  /** Time of the first request since the last reply. */
  #unansweredSinceMs = Infinity
  /** The neighbors that have replied to the latest requests. */
  readonly #responsive = new Set<string>()

  get answeredMs(): number {
    return this.#answeredMs
  }

  /** Whether to probe the neighbors now. If so, the probe counts as sent. */
  due(nowMs: number): boolean {
    if (nowMs < this.#nextMs) return false
    // After a long pause, start again at the fast probe rate and disregard the earlier timeouts.
    if (nowMs - this.#nextMs > NEIGHBOR_BACKOFF_AFTER_MS) this.#unansweredSinceMs = Infinity
    this.#unansweredSinceMs = Math.min(this.#unansweredSinceMs, nowMs)
    const isBackingOff = nowMs - this.#unansweredSinceMs > NEIGHBOR_BACKOFF_AFTER_MS
    this.#nextMs = nowMs + (isBackingOff ? NEIGHBOUR_RARELY_MS : NEIGHBOUR_EVERY_MS)
    return true
  }

  /** Returns the neighbors to ask. One suffices while it replies, and more could use up an ARP rate limit. */
  select(targets: readonly string[], nowMs: number): Iterable<string> {
    const target = this.isFresh(nowMs) ? targets.find((one) => this.#responsive.has(one)) : undefined
    this.#responsive.clear()
    return target === undefined ? new Set(targets) : [target]
  }

  answered(target: string, nowMs: number): void {
    this.#responsive.add(target)
    this.#answeredMs = nowMs
    this.#unansweredSinceMs = Infinity
    this.#nextMs = Math.min(this.#nextMs, nowMs + NEIGHBOUR_EVERY_MS)
  }

  isFresh(nowMs: number): boolean {
    return nowMs - this.#answeredMs <= NEIGHBOUR_FRESH_MS
  }
}

/** Number of ARP requests, `NEIGHBOUR_EVERY_MS` apart, that a host must leave unanswered to count as silent. */
const HOST_PROBES_MIN = 4

/** Tracks whether the host of a suspect VIP owner replies to ARP. One reply settles the question for this suspicion. */
class HostProbes {
  #sent = 0
  #isAnswered = false
  #nextMs = -Infinity
  #usedMs: number

  constructor(nowMs: number) {
    this.#usedMs = nowMs
  }

  get isSilent(): boolean {
    return !this.#isAnswered && this.#sent > HOST_PROBES_MIN
  }

  /** Whether to send a request now. If so, the request counts as sent. */
  due(nowMs: number): boolean {
    this.#usedMs = nowMs
    if (this.#isAnswered || nowMs < this.#nextMs) return false
    this.#nextMs = nowMs + NEIGHBOUR_EVERY_MS
    this.#sent++
    return true
  }

  answered(): void {
    this.#isAnswered = true
  }

  /** A request that could not be sent does not count as unanswered. */
  failed(): void {
    this.#sent--
  }

  /** Whether the probing was interrupted, because the suspicion ended or this process stalled. */
  isAbandoned(nowMs: number): boolean {
    return nowMs - this.#usedMs > HOST_PROBES_MIN * NEIGHBOUR_EVERY_MS
  }
}
