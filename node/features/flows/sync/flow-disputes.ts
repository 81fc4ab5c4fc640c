/**
 * Decides which peer gets a connection when a flow lookup returns conflicting claims. A peer may have a stale socket
 * from an earlier connection with the same client port, or a compromised peer may lie to attract packets. Claims are
 * checked against the client's TCP sequence number, which only a node that has received the client's packets can know.
 * This node compares each claim with the packet that it holds:
 *
 *   one claimant ──▶ correct sequence number ─▶ gets the connection immediately
 *                └─▶ otherwise ──all peers have responded or timed out──▶ gets it if no other peer claims it
 *   several ───────▶ the closest sequence number wins, if it is within the window
 *                └─▶ otherwise prefer claimants that gave no wrong number, then those with fewer than `LOSSES_MAX`
 *                    recent losses, then the current holder; else choose at random
 *
 * Losing a dispute has no other penalty. A node that has just started reports no sequence
 * number, but still gets every connection that no other node claims. All disputes are counted. Each is logged as an
 * event that names both nodes, at most once a minute per pair of nodes.
 */
import { STRAY_WINDOW } from '../../../../datapath/flows/limits.ts'
import { vipOf, type FlowSequences, type FlowTuples } from '../../../../datapath/flows/transfer.ts'
import { formatIpv4, formatIpv6 } from '../../../../system/ip/ip-text.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import { nameOf, type SyncInputs } from './sync-context.ts'

/**
 * Maximum difference between the claimed and the observed TCP sequence number, in bytes, at which a claim is accepted
 * immediately. A random guess is this close in 1 of 32,768 cases. The difference can be larger if the client has more
 * data in flight; the decision then waits for the other peers' responses.
 */
const SURE_WINDOW = 65_536
/**
 * A Linux client that reuses its TIME_WAIT port skips 65,537 sequence numbers (`tcp_twsk_unique`). Its SYN adds one,
 * and so does its old FIN unless the peer has seen a later packet.
 */
const TIME_WAIT_JUMPS: ReadonlySet<number> = new Set([65_538, 65_539])
/**
 * After a peer has lost this many disputes (at most one is counted per lookup), other peers are preferred whenever the
 * sequence numbers do not decide. `LOSSES_MS` is how long losses are remembered.
 */
const LOSSES_MAX = 3
const LOSSES_MS = 600_000
/**
 * Minimum interval between events about the same pair of nodes, ms. `REPORTED_PAIRS_MAX` limits the number of pairs
 * reported per interval.
 */
const REPORT_INTERVAL_MS = 60_000
const REPORTED_PAIRS_MAX = 8

export interface Dispute {
  /** Id of the node that got the connections. `loser` is the other claimant. */
  winner: string
  loser: string
  /** Whether the winner knew the clients' sequence numbers. If false, no claimant did. */
  isProven: boolean
  /** Number of connections disputed between the two nodes since the last event. */
  flows: number
  /** Service address of one of the connections. */
  vip: number
  /** Whether the loser has lost disputes repeatedly. */
  isRepeated: boolean
}

export function disputeEvent(inputs: SyncInputs, dispute: Dispute): RecordedEvent {
  const { winner, loser, flows, vip, isProven, isRepeated } = dispute
  const [right, wrong] = [nameOf(inputs, winner), nameOf(inputs, loser)]
  const ipv6 = inputs.view().vipIpv6(vip)
  const address = ipv6 === undefined ? formatIpv4(vip) : formatIpv6(ipv6)
  const what = `${right} and ${wrong} both claim ${flows === 1 ? 'a connection' : `${flows} connections`}`
  const how = isProven
    ? `${right} wins because it knows the client's TCP sequence number`
    : `neither claim can be proven, and ${right} was chosen`
  const often = isRepeated ? `; ${wrong} has lost such disputes repeatedly` : ''
  return { type: 'flow-disputed', member: wrong, address, why: `${what}: ${how}${often}` }
}

export interface FlowDisputesOptions {
  report: (dispute: Dispute) => void
  now: () => number
  /** Returns a random number in [0, 1). */
  random: () => number
}

interface Outcome {
  winner: string
  isProven: boolean
  losers: string[]
  vip: number
}

/** Tracks disputes across flow lookups. */
export class FlowDisputes {
  /** Number of flows claimed by several peers. `unproven` counts those for which no claim could be proven. */
  disputed = 0
  unproven = 0
  readonly #options: FlowDisputesOptions
  /** Lost disputes by node id. */
  readonly #losses = new Map<string, { count: number; lastMs: number }>()
  /** Event rate limit by pair of nodes: when it expires, and how many flows were disputed in the meantime. */
  readonly #untold = new Map<string, { untilMs: number; flows: number }>()

  constructor(options: FlowDisputesOptions) {
    this.#options = options
  }

  /**
   * Picks a claimant when the sequence numbers do not decide.
   * @param holder the node that currently has the connection
   */
  pick(ids: readonly string[], holder: string | undefined): string {
    const trusted = ids.filter((id) => !this.#hasLostOften(id))
    const left = trusted.length > 0 ? trusted : ids
    if (holder !== undefined && left.includes(holder)) return holder
    return left[Math.floor(this.#options.random() * left.length)]!
  }

  /** Records the dispute outcomes of one flow lookup. */
  note(outcomes: readonly Outcome[]): void {
    this.disputed += outcomes.length
    this.unproven += outcomes.filter(({ isProven }) => !isProven).length
    this.#noteLosses(new Set(outcomes.flatMap(({ isProven, losers }) => (isProven ? losers : []))))
    const lost = outcomes.flatMap(({ losers, ...outcome }) => losers.map((loser) => ({ ...outcome, loser })))
    for (const same of Map.groupBy(lost, ({ winner, loser }) => `${winner} ${loser}`).values()) {
      this.#report({ ...same[0]!, isProven: same.some(({ isProven }) => isProven), flows: same.length })
    }
  }

  #hasLostOften(id: string): boolean {
    const losses = this.#losses.get(id)
    return losses !== undefined && losses.count >= LOSSES_MAX && this.#options.now() - losses.lastMs < LOSSES_MS
  }

  /** Counts one loss per node and lookup, regardless of the number of connections. */
  #noteLosses(losers: ReadonlySet<string>): void {
    const nowMs = this.#options.now()
    for (const [id, { lastMs }] of this.#losses) if (nowMs - lastMs >= LOSSES_MS) this.#losses.delete(id)
    for (const id of losers) this.#losses.set(id, { count: (this.#losses.get(id)?.count ?? 0) + 1, lastMs: nowMs })
  }

  #report(dispute: Omit<Dispute, 'isRepeated'>): void {
    const nowMs = this.#options.now()
    const key = [dispute.winner, dispute.loser].toSorted().join(' ')
    const untold = this.#untold.get(key)
    const flows = dispute.flows + (untold?.flows ?? 0)
    if (untold !== undefined && nowMs < untold.untilMs) {
      untold.flows = flows
      return
    }
    for (const [other, { untilMs }] of this.#untold)
      if (untilMs + REPORT_INTERVAL_MS <= nowMs) this.#untold.delete(other)
    if ([...this.#untold.values()].filter(({ untilMs }) => nowMs < untilMs).length >= REPORTED_PAIRS_MAX) return
    this.#untold.set(key, { untilMs: nowMs + REPORT_INTERVAL_MS, flows: 0 })
    this.#options.report({ ...dispute, flows, isRepeated: this.#hasLostOften(dispute.loser) })
  }
}

interface Claimed {
  ids: string[]
  /** Client's next sequence number according to each claimant; 0 if not reported. */
  next: number[]
  holder: string | undefined
}

/** The claims and winners for the flows of one lookup. Flows are identified by their index in the request. */
export class FlowClaims {
  readonly #disputes: FlowDisputes
  readonly #flows: FlowTuples
  readonly #claimed = new Map<number, Claimed>()
  /** Indices of the flows that have a new claim or no proven claim yet. */
  readonly #open = new Set<number>()

  constructor(disputes: FlowDisputes, flows: FlowTuples) {
    this.#disputes = disputes
    this.#flows = flows
  }

  get areOpen(): boolean {
    return this.#open.size > 0
  }

  has(place: number): boolean {
    return this.#claimed.has(place)
  }

  /**
   * Records that a peer claims a flow as local.
   * @param next the client's next sequence number according to the peer; 0 if not reported
   */
  add(place: number, id: string, next: number): void {
    const claimed = this.#claimed.get(place)
    if (claimed === undefined) this.#claimed.set(place, { ids: [id], next: [next], holder: undefined })
    else {
      claimed.ids.push(id)
      claimed.next.push(next)
    }
    this.#open.add(place)
  }

  /**
   * Assigns flows to the peers that claim them.
   * @param seen sequence number of a held packet of each flow; 0 if unknown
   * @param isOver whether all peers have responded or timed out. Until then, a flow is assigned only to a peer that
   * reported a matching sequence number.
   * @returns the newly assigned flows by node id
   */
  decide(seen: FlowSequences, isOver: boolean): Map<string, number[]> {
    const given = new Map<string, number[]>()
    for (const place of this.#open) {
      const claimed = this.#claimed.get(place)!
      const { left, isProven, isSure } = compareSequences(seen[place]!, claimed.next)
      if (!isOver && !isSure) continue
      this.#open.delete(place)
      const ids = left.map((i) => claimed.ids[i]!)
      const winner = isProven ? ids[0]! : this.#disputes.pick(ids, claimed.holder)
      if (winner === claimed.holder) continue
      claimed.holder = winner
      const theirs = given.get(winner)
      if (theirs === undefined) given.set(winner, [place])
      else theirs.push(place)
    }
    return given
  }

  /** Records the disputes. Call it after all peers have responded and all flows are assigned. */
  close(seen: FlowSequences): void {
    const outcomes: Outcome[] = []
    for (const [place, { ids, next, holder }] of this.#claimed) {
      if (ids.length === 1 || holder === undefined) continue
      const { isProven } = compareSequences(seen[place]!, next)
      const losers = ids.filter((id) => id !== holder)
      outcomes.push({ winner: holder, isProven, losers, vip: vipOf(this.#flows, place) })
    }
    if (outcomes.length > 0) this.#disputes.note(outcomes)
  }
}

/** A peer that has a flow as half-open or closed, and the client's next sequence number there; 0 if not reported. */
export interface WeakClaim {
  id: string
  next: number
}

/**
 * Chooses among peers that have a flow but no established connection. Peers remember a closed connection for minutes,
 * so a claim whose sequence number does not fit belongs to an earlier connection on the same port.
 * @param seen sequence number of a packet from the client; 0 if unknown
 * @returns the peer's id; undefined if the packet belongs to none of them
 */
export function likeliestPeer(claims: readonly WeakClaim[], seen: number): string | undefined {
  if (seen === 0) return claims.at(-1)?.id
  const [nearest] = claims
    .filter(({ next }) => distance(next, seen) <= STRAY_WINDOW && !TIME_WAIT_JUMPS.has((seen - next) | 0))
    .toSorted((a, b) => distance(a.next, seen) - distance(b.next, seen))
  return (nearest ?? claims.findLast(({ next }) => next === 0))?.id
}

/** Whether a claimed sequence number is too close to that of the client's packet to be a guess. */
export function isSureMatch(next: number, seen: number): boolean {
  return seen !== 0 && distance(next, seen) <= SURE_WINDOW
}

/** Whether both sequence numbers are known, and belong to different connections. */
export function isWrong(next: number, seen: number): boolean {
  return next !== 0 && seen !== 0 && distance(next, seen) > STRAY_WINDOW
}

function distance(next: number, seen: number): number {
  return next === 0 ? Infinity : Math.abs((next - seen) | 0)
}

/**
 * Compares the claimants' sequence numbers with that of a packet from the client.
 * @param seen sequence number of the packet; 0 if unknown
 * @param claimedSequences the client's next sequence number according to each claimant; 0 if not reported
 * @returns `left`: indices of the remaining claimants; `isProven`: exactly one matches; `isSure`: the match is too
 * close to be a guess
 */
function compareSequences(
  seen: number,
  claimedSequences: readonly number[],
): { left: number[]; isProven: boolean; isSure: boolean } {
  const all = Array.from(claimedSequences.keys())
  if (seen === 0) return { left: all, isProven: false, isSure: false }
  const apart = claimedSequences.map((next) => distance(next, seen))
  const nearest = Math.min(...apart)
  if (nearest <= STRAY_WINDOW) {
    const left = all.filter((i) => apart[i] === nearest)
    return { left, isProven: left.length === 1, isSure: nearest <= SURE_WINDOW }
  }
  const unreported = all.filter((i) => apart[i] === Infinity)
  return { left: unreported.length > 0 ? unreported : all, isProven: false, isSure: false }
}
