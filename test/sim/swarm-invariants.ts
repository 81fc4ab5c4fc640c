/**
 * Invariants that hold for every sequence of member and network faults. Each time limit is the sum of the protocol's
 * worst-case steps, computed from the configuration:
 *
 *     noticed     two probe rounds (2 · (n − 1) · interval, SWIM's worst case) + the final probe timeout at maximum
 *                 awareness + the maximum suspicion timeout + the new-member grace period (ended by a failed dial)
 *                 + the stale period after a stall + the propagation time of an update
 *     recovered   two consecutive dials that just missed (maximum backoff + 20 %, plus a timeout) + one probe round
 *
 * The limits count from the last event that could have reintroduced stale state: a healed partition, a resume or a
 * start.
 */
import type { GossipConfig } from '../../gossip/config.ts'
import type { SimulatedEvent, SimulatedCluster } from '../../lab/simulate/cluster.ts'

export class Violation extends Error {
  override readonly name = 'Violation'
}

const SPREAD_MS = 500
const REDIAL_JITTER = 1.2
/** Largest loss with which a network counts as healed. */
const LOSS_HEALED_MAX = 0.05
/** Largest numbers of connections and of frames a second, per other member. */
const CONNECTIONS_PER_MEMBER_MAX = 4
const FRAMES_PER_SECOND_MAX = 300

export function noticedMs(config: GossipConfig, members: number): number {
  const { probeIntervalMs, probeFinalMs, awarenessMax, suspicionMinMs, suspicionMaxFactor } = config
  const round = 2 * (members - 1) * probeIntervalMs
  const suspicion = (awarenessMax + 1) * probeFinalMs + suspicionMinMs * suspicionMaxFactor
  const introduction = Math.min(config.introductionMs, config.dialTimeoutMs)
  return round + suspicion + introduction + config.staleMs + SPREAD_MS
}

export function recoveredMs(config: GossipConfig, members: number): number {
  const dial = REDIAL_JITTER * config.redialMaxMs + config.dialTimeoutMs
  return 2 * dial + 2 * (members - 1) * config.probeIntervalMs + SPREAD_MS
}

interface Fate {
  /** Time since when the member runs; undefined: it does not run, since `downSinceMs`. */
  upSinceMs: number | undefined
  downSinceMs: number
  /** Time at which the member's last pause ends. */
  awakeFromMs: number
  /** Highest incarnation seen of each other member in this life. */
  highest: Map<number, number>
  own: number
}

export class Invariants {
  readonly #cluster: SimulatedCluster
  readonly #fates: Fate[]
  readonly #noticedMs: number
  readonly #recoveredMs: number
  /** Time since when nothing is cut and little is lost; Infinity: that is not so. */
  #healedSinceMs = 0
  #isCut = false
  #loss = 0
  /** Time at which old news may last have come. */
  #updateMs = 0
  #wrongDeaths = 0
  #frames = 0
  #checkedMs = 0

  constructor(cluster: SimulatedCluster) {
    this.#cluster = cluster
    this.#noticedMs = noticedMs(cluster.config, cluster.size)
    this.#recoveredMs = recoveredMs(cluster.config, cluster.size)
    this.#fates = Array.from({ length: cluster.size }, () => ({
      upSinceMs: undefined,
      downSinceMs: 0,
      awakeFromMs: 0,
      highest: new Map<number, number>(),
      own: 0,
    }))
    cluster.onEvent((event) => this.#note(event))
    this.look()
  }

  /** Time without further trouble after which everything has to be well. */
  get quietMs(): number {
    return Math.max(this.#noticedMs, this.#recoveredMs)
  }

  // -- what is done to the cluster --------------------------------------------------------------------------------------

  paused(member: number, ms: number): void {
    const fate = this.#fates[member]!
    fate.awakeFromMs = Math.max(fate.awakeFromMs, this.#cluster.nowMs + ms)
  }

  cut(): void {
    this.#isCut = true
    this.#weatherChanged()
  }

  healed(): void {
    this.#isCut = false
    this.#updateMs = this.#cluster.nowMs
    this.#weatherChanged()
  }

  lossSet(loss: number): void {
    this.#loss = loss
    this.#weatherChanged()
  }

  #weatherChanged(): void {
    const isHealed = !this.#isCut && this.#loss <= LOSS_HEALED_MAX
    if (!isHealed) this.#healedSinceMs = Infinity
    else if (this.#healedSinceMs === Infinity) this.#healedSinceMs = this.#cluster.nowMs
  }

  /** Notes which members run, since that may have changed. */
  look(): void {
    const { nowMs } = this.#cluster
    for (const [member, fate] of this.#fates.entries()) {
      const up = this.#cluster.isUp(member)
      if (up && fate.upSinceMs === undefined) {
        Object.assign(fate, { upSinceMs: nowMs, awakeFromMs: nowMs, highest: new Map(), own: 0 })
        this.#updateMs = nowMs
      } else if (!up && fate.upSinceMs !== undefined) {
        Object.assign(fate, { upSinceMs: undefined, downSinceMs: nowMs })
      }
    }
  }

  /** Notes that a life of a member ended and another began between two looks. */
  reborn(member: number): void {
    Object.assign(this.#fates[member]!, { upSinceMs: undefined, downSinceMs: this.#cluster.nowMs })
    this.look()
  }

  // -- what must hold -----------------------------------------------------------------------------------------------------

  /** Checks what must hold at any time. @throws Violation */
  check(): void {
    this.look()
    const { nowMs } = this.#cluster
    for (const [viewer, fate] of this.#fates.entries()) {
      if (fate.upSinceMs === undefined || fate.awakeFromMs > nowMs) continue
      for (const subject of this.#fates.keys()) if (subject !== viewer) this.#checkPair(viewer, subject)
      this.#checkHoldings(viewer, fate)
    }
    this.#checkWrongDeaths()
    this.#checkEffort()
  }

  /** Checks what must hold when nothing has happened for `quietMs`. @throws Violation */
  checkFinally(): void {
    this.check()
    if (!this.#cluster.converged()) throw new Violation('the views have not converged')
    for (const [subject, { upSinceMs }] of this.#fates.entries()) {
      const views = this.#cluster.up().map((viewer) => this.#cluster.view(viewer, subject))
      const records = new Set(views.map((view) => view && `${view.record.incarnation} ${view.record.capacity}`))
      if (upSinceMs !== undefined && records.size > 1) {
        throw new Violation(`the views of ${subject} differ: ${[...records].join(', ')}`)
      }
    }
  }

  #checkPair(viewer: number, subject: number): void {
    const { nowMs } = this.#cluster
    const seen = this.#cluster.seen(viewer, subject)
    const [from, of] = [this.#fates[viewer]!, this.#fates[subject]!]
    const quietSinceMs = Math.max(from.awakeFromMs, this.#updateMs, this.#lastAwakening())
    if (of.upSinceMs === undefined) {
      const sinceMs = Math.max(of.downSinceMs, quietSinceMs)
      if ((seen === 'alive' || seen === 'suspect') && nowMs - sinceMs > this.#noticedMs) {
        throw new Violation(
          `${viewer} sees ${subject} ${seen}, which is gone for ${Math.round(nowMs - of.downSinceMs)} ms`,
        )
      }
      return
    }
    const sinceMs = Math.max(of.upSinceMs, of.awakeFromMs, quietSinceMs, this.#healedSinceMs)
    if (seen !== 'alive' && seen !== 'suspect' && nowMs - sinceMs > this.#recoveredMs) {
      throw new Violation(`${viewer} sees ${subject} ${seen}, which is there for ${Math.round(nowMs - sinceMs)} ms`)
    }
  }

  /** Time at which the last of the paused members went on. */
  #lastAwakening(): number {
    const { nowMs } = this.#cluster
    const awakenings = this.#fates.map(({ upSinceMs, awakeFromMs }) => (upSinceMs === undefined ? 0 : awakeFromMs))
    return Math.max(...awakenings.map((atMs) => (atMs > nowMs ? nowMs : atMs)))
  }

  /** Checks the deaths that were pronounced, also those that were put right before anybody looked. */
  #checkWrongDeaths(): void {
    const deaths = this.#cluster.wrongDeaths()
    for (; this.#wrongDeaths < deaths.length; this.#wrongDeaths++) {
      const { viewer, subject, atMs } = deaths[this.#wrongDeaths]!
      const [from, of] = [this.#fates[viewer]!, this.#fates[subject]!]
      if (from.upSinceMs === undefined || of.upSinceMs === undefined) continue
      const quietSinceMs = Math.max(this.#healedSinceMs, this.#updateMs, ...this.#fates.map((fate) => fate.awakeFromMs))
      if (atMs - Math.max(quietSinceMs, from.upSinceMs, of.upSinceMs) > this.#recoveredMs) {
        throw new Violation(`${viewer} declared ${subject} dead at ${Math.round(atMs)} ms, which was well`)
      }
    }
  }

  #checkHoldings(viewer: number, fate: Fate): void {
    const { size } = this.#cluster
    const members = this.#cluster.members(viewer)
    const { connections, addresses } = this.#cluster.peer(viewer).counters()
    if (members.length > size) throw new Violation(`${viewer} knows ${members.length} members of ${size}`)
    if (connections > CONNECTIONS_PER_MEMBER_MAX * size) throw new Violation(`${viewer} has ${connections} connections`)
    if (addresses > 2 * size) throw new Violation(`${viewer} dials ${addresses} addresses`)
    const own = members.find(({ self }) => self)!.record.incarnation
    if (own < fate.own) throw new Violation(`the incarnation of ${viewer} fell from ${fate.own} to ${own}`)
    fate.own = own
  }

  #checkEffort(): void {
    const { nowMs, size } = this.#cluster
    const { framesSent } = this.#cluster.traffic()
    // The allowance is for a second more, since news come in bursts.
    const allowed = FRAMES_PER_SECOND_MAX * size * ((nowMs - this.#checkedMs) / 1_000 + 1)
    if (framesSent - this.#frames > allowed) throw new Violation(`${framesSent - this.#frames} frames in one step`)
    this.#frames = framesSent
    this.#checkedMs = nowMs
  }

  #note({ viewer, subject, event }: SimulatedEvent): void {
    if (subject === undefined) return
    const { highest } = this.#fates[viewer]!
    if (event.type === 'forgotten') highest.delete(subject)
    if (event.type !== 'joined' && event.type !== 'status' && event.type !== 'facts') return
    const { incarnation } = event.member.record
    const before = highest.get(subject) ?? 0
    if (incarnation < before) {
      throw new Violation(`${viewer} went back from incarnation ${before} of ${subject} to ${incarnation}`)
    }
    highest.set(subject, incarnation)
  }
}
