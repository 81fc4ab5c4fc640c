/**
 * The checks before this node announces a VIP: duplicate address detection, and what the node does while it may be cut
 * off. The reachability service probes the witnesses. ARP probes for VIPs are emitted as actions.
 */
import type { Member } from '../../../../gossip/types.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { present } from '../../../state/claims.ts'
import type { FailoverActions, FailoverInput } from './failover-actions.ts'
import type { Links } from '../../reachability/links.ts'

/** Interval between connectivity tests while no peer responds, for example on the last surviving node. */
const LONE_CHECK_MS = 500
/** The same during a decision. A witness must answer before and after each ARP probe for a VIP. */
const WITNESS_EVERY_MS = 50
/** How long a witness's reply remains proof that this host is connected. */
const WITNESS_FRESH_MS = 1_000
const HOLD_DOWN_MS = 3_000

export interface ArpChecksOptions {
  links: Pick<Links, 'ask' | 'connectedMs' | 'isHostSilent'>
  /** Called when a witness has answered. */
  onAnswer?: () => void
  /** Time without any response after which this host may be isolated; several gossip probe intervals. */
  silentMs: number
}

export class ArpChecks {
  /** Incremented whenever `isPassive` changes. */
  version = 0
  probesSent = 0
  lapses = 0
  readonly #actions: FailoverActions
  readonly #options: ArpChecksOptions
  /** Start of the hold-down, until a later gossip exchange. When it has expired, the node assumes that it is alone. */
  #holdDownMs: number | undefined
  /** Time since which there have been peers that should respond; Infinity if there are none. */
  #expectedMs = Infinity
  #lapsed = false
  #isPassive = false
  #hasRecovered = false
  #links: FailoverInput['links'] = []
  #members: readonly Member[] = []

  constructor(actions: FailoverActions, options: ArpChecksOptions) {
    this.#actions = actions
    this.#options = options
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

  update(input: FailoverInput, nowMs: number): void {
    const { members, links, lastExchangeAgeMs, isStale, mayAnnounce = true, isUnjoined = false } = input
    this.#links = links
    this.#members = members
    const exchangeMs = nowMs - lastExchangeAgeMs
    const carrier = links.some(({ up }) => up)
    const lapsed = this.#updateHoldDown(carrier, exchangeMs, nowMs) || !mayAnnounce
    this.#updatePassive(exchangeMs, isUnjoined, nowMs)
    if (lapsed) this.#actions.wakeSoon(nowMs)
    if (lapsed === this.#lapsed) return
    this.#lapsed = lapsed
    if (lapsed && mayAnnounce) this.lapses++
    // Record no event after a stall, which is reported separately, or for the suspension that follows every startup.
    if (isStale || this.lapses === 0) return
    const why = carrier ? 'no peer responds, and no neighbor replies to ARP' : 'no interface has a carrier'
    this.#actions.report(
      lapsed ? { type: 'lapsed', why } : { type: 'resumed', why: 'a peer responded, or the hold-down timer expired' },
    )
  }

  /**
   * To an isolated node all peers appear dead, but it must not take over their VIPs when its switch port comes back. If
   * all links lose carrier, or neither a peer nor a witness responds, announcements are therefore suspended until a
   * gossip exchange succeeds or `HOLD_DOWN_MS` has passed.
   * @returns whether announcements are suspended
   */
  #updateHoldDown(carrier: boolean, exchangeMs: number, nowMs: number): boolean {
    const { links, silentMs, onAnswer } = this.#options
    const hasLivePeers = this.#members.some((member) => !member.self && present(member))
    this.#expectedMs = hasLivePeers ? Math.min(this.#expectedMs, nowMs) : Infinity
    if (exchangeMs > (this.#holdDownMs ?? Infinity)) this.#holdDownMs = undefined
    const overdueMs = nowMs - Math.max(exchangeMs, this.#expectedMs)
    // The witnesses' replies must be there when `silentMs` expires.
    if (overdueMs > silentMs / 2 && nowMs - (this.#holdDownMs ?? nowMs) < HOLD_DOWN_MS) {
      links.ask('any', WITNESS_EVERY_MS, undefined, onAnswer)
      this.#actions.wakeSoon(nowMs)
    }
    const isCutOff = Math.min(overdueMs, nowMs - links.connectedMs('any')) > silentMs
    if (!carrier || (isCutOff && this.#holdDownMs === undefined)) this.#holdDownMs = nowMs
    return nowMs - (this.#holdDownMs ?? -Infinity) < HOLD_DOWN_MS
  }

  #updatePassive(exchangeMs: number, isUnjoined: boolean, nowMs: number): void {
    const { links, silentMs, onAnswer } = this.#options
    const hasPeers = isUnjoined || this.#members.some(({ self, status }) => !self && status !== 'left')
    if (hasPeers && nowMs - exchangeMs > silentMs / 2) links.ask('any', LONE_CHECK_MS, undefined, onAnswer)
    const isCutOff = nowMs - Math.max(exchangeMs, links.connectedMs('any')) > silentMs + LONE_CHECK_MS
    // On a segment without a router, a node that starts alone has no host to ask, and its clients need the announcement.
    const isPassive = hasPeers && isCutOff && (exchangeMs > -Infinity || this.#hasRouter)
    this.#hasRecovered = this.#isPassive && !isPassive
    if (this.#hasRecovered) this.#actions.wakeSoon(nowMs)
    if (isPassive !== this.#isPassive) this.version++
    this.#isPassive = isPassive
  }

  /** Whether a suspect owner's host answers no ARP request. Call it repeatedly. */
  isHostSilent(owner: Member, segment: string): boolean {
    return this.#options.links.isHostSilent(owner, segment, WITNESS_EVERY_MS)
  }

  /** Probes the witnesses on a segment, if due. */
  askNeighbours(segment: string): void {
    this.#options.links.ask('any', WITNESS_EVERY_MS, segment, this.#options.onAnswer)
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
    const connectedMs = foreign ? this.#askWitnesses(segment) : Infinity
    if (nowMs - connectedMs > WITNESS_FRESH_MS) {
      checks.reset(nowMs)
      return false
    }
    const waitMs = checks.due(nowMs)
    if (waitMs !== undefined) {
      this.probesSent++
      this.#actions.add({ do: 'probe', address, segment, waitMs })
    }
    return checks.isFree(nowMs) && connectedMs >= checks.unansweredMs
  }

  /** Send time of the last request that a witness on this segment has answered; -Infinity if there was none. */
  answeredMs(segment: string): number {
    return this.#options.links.connectedMs('any', segment)
  }

  /**
   * Whether a recent ARP reply confirms that this host is connected to the segment. Also probes the neighbors, if due.
   */
  isOn(segment: string, nowMs: number): boolean {
    return nowMs - this.#askWitnesses(segment) <= WITNESS_FRESH_MS
  }

  /**
   * A private network may have no router and no known client. If no peer can serve it either, a claim does no harm, so
   * a reply on another interface suffices.
   * @returns when this host was last known to be connected
   */
  #askWitnesses(segment: string): number {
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
    const segments = [segment, ...(isLast ? others.map((link) => link.segment) : [])]
    for (const one of segments) this.askNeighbours(one)
    return Math.max(...segments.map((one) => this.answeredMs(one)))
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
