/**
 * Tracks the flow sync of each address: which peers to pull from, which have responded, and how long flow misses are
 * held. Pure: it takes the membership and the time, and returns the pulls to start.
 *
 *   begin(VIP) ──▶ pull from every live peer ──▶ answered        all answered, or after 3 s: the VIP is synced
 *                         ▲                  └──▶ given up
 *                         └── a peer becomes alive again
 *
 * Each pull is tied to an address and to one *life* of a peer, which is a period in which the peer is continuously
 * alive. A peer that returns after a partition or a daemon restart may have flows that no other node knows, so its
 * flows are pulled again after a short delay. The delay avoids a needless pull if this node was the one cut off. In
 * that case this node soon learns that a peer has taken over the VIP, and the failback starts a full sync anyway.
 */
import type { Member } from '../../../../gossip/types.ts'
import type { PreviousVipOwner } from '../../../state/claims.ts'
import { claimsOf } from '../../../state/floating-ips.ts'
import { STARTUP_HOLD_MS } from '../../../base/constants.ts'

/** Maximum time that flow misses are held during the flow sync of their address, ms. */
export const HOLD_MS = 3_000
/** Time for a gossip round to complete and for an outranked claim to be dropped, ms. */
const GOSSIP_SETTLE_MS = 500
/**
 * After startup, a previously known peer that has not been seen yet is treated like a dead peer that may still have
 * flows. This applies for this long, ms.
 */
const UNSEEN_MS = 30_000

export interface Pull {
  address: string
  epoch: number
  /** Start time of the address's flow sync, ms. */
  sinceMs: number
  member: string
  life: number
  /** Whether to also request the flows that the peer redirected. */
  rewritten: boolean
}

interface Begun {
  epoch: number
  sinceMs: number
  previous: PreviousVipOwner | undefined
  /** Latest pull by peer, with its outcome and end time. */
  asked: Map<string, { pull: Pull; outcome: 'open' | 'answered' | 'given up'; endedMs: number }>
  isPulled: boolean
}

interface Life {
  number: number
  isLiving: boolean
  /** Time at which the peer became alive again, ms; -Infinity if it has been alive only once. */
  backMs: number
}

export class PullTracker {
  readonly #self: string
  readonly #startedMs: number
  readonly #begun = new Map<string, Begun>()
  readonly #lives = new Map<string, Life>()
  /** Previously known peers that have not been seen since startup. */
  readonly #awaited: Set<string>
  #isStarting: boolean

  /** @param known ids of the peers known before this daemon started */
  constructor(self: string, known: Iterable<string>, startedMs: number) {
    this.#self = self
    this.#startedMs = startedMs
    this.#awaited = new Set(known)
    this.#awaited.delete(self)
    this.#isStarting = this.#awaited.size > 0
  }

  /**
   * Starts the flow sync for an address.
   * @returns false if the sync had already been started
   */
  begin(address: string, epoch: number, previous: PreviousVipOwner | undefined, nowMs: number): boolean {
    const begun = this.#begun.get(address)
    if (begun === undefined) {
      this.#begun.set(address, { epoch, sinceMs: nowMs, previous, asked: new Map(), isPulled: false })
      return true
    }
    begun.epoch = Math.max(begun.epoch, epoch)
    // Another node may have owned the VIP since the sync started. That node is now the previous owner.
    if (previous !== undefined && previous.id !== begun.previous?.id) {
      begun.previous = previous
      begun.asked.delete(previous.id)
    }
    return false
  }

  /** Pulls from every peer again, without holding flow misses. */
  repeat(address: string, nowMs: number): void {
    const begun = this.#begun.get(address)
    if (begun !== undefined) this.#begun.set(address, { ...begun, sinceMs: nowMs, asked: new Map(), isPulled: true })
  }

  end(address: string): void {
    this.#begun.delete(address)
  }

  get addresses(): string[] {
    return [...this.#begun.keys()]
  }

  get hasMetPeer(): boolean {
    return this.#lives.size > 0
  }

  has(address: string): boolean {
    return this.#begun.has(address)
  }

  previousOf(address: string): PreviousVipOwner | undefined {
    return this.#begun.get(address)?.previous
  }

  /** Records which peers are alive, and increments a peer's life number each time it becomes alive again. */
  see(members: readonly Member[], nowMs: number): void {
    this.#noteLives(members, nowMs)
  }

  /**
   * Updates the membership.
   * @returns the pulls to start; call `done` for each one
   */
  due(members: readonly Member[], nowMs: number): Pull[] {
    this.#noteLives(members, nowMs)
    const pulls: Pull[] = []
    for (const [address, begun] of this.#begun) {
      let epoch: number | undefined
      for (const { record, self } of members) {
        // The local kernel is also a source, and is read once.
        const life = self ? 0 : this.#lifeIfAlive(record.id)
        if (life === undefined || begun.asked.get(record.id)?.pull.life === life) continue
        const backMs = this.#lives.get(record.id)?.backMs ?? -Infinity
        if (backMs > begun.sinceMs && nowMs - backMs < GOSSIP_SETTLE_MS) continue
        epoch ??= latestEpoch(members, address)
        const pull: Pull = {
          address,
          epoch: begun.epoch,
          sinceMs: begun.sinceMs,
          member: record.id,
          life,
          rewritten: begun.previous?.id === record.id || epochOf(record, address) === epoch,
        }
        begun.asked.set(record.id, { pull, outcome: 'open', endedMs: Infinity })
        pulls.push(pull)
      }
    }
    for (const address of this.#begun.keys()) this.isPulled(address, nowMs)
    this.isStarting(nowMs)
    return pulls
  }

  /**
   * Records the outcome of a pull. Ignores a pull that has been superseded because the peer has died and returned or
   * the sync was restarted.
   */
  done(pull: Pull, outcome: 'answered' | 'given up', nowMs: number): void {
    const asked = this.#begun.get(pull.address)?.asked.get(pull.member)
    if (asked?.pull !== pull) return
    asked.outcome = outcome
    asked.endedMs = nowMs
  }

  /**
   * Whether a pull from this peer is running or ended at most `withinMs` ago. The peer's notifications of new flows are
   * accepted only during that time.
   */
  isAskedOf(address: string, member: string, withinMs: number, nowMs: number): boolean {
    const asked = this.#begun.get(address)?.asked.get(member)
    return asked !== undefined && (asked.outcome === 'open' || nowMs - asked.endedMs <= withinMs)
  }

  /** Whether any pull for this address is running or ended at most `withinMs` ago. */
  isAnyAsked(address: string, withinMs: number, nowMs: number): boolean {
    const members = [...(this.#begun.get(address)?.asked.keys() ?? [])]
    return members.some((member) => this.isAskedOf(address, member, withinMs, nowMs))
  }

  /** Whether a pull is still needed: its sync is active, it has not been superseded, and the peer has stayed alive. */
  isWanted(pull: Pull): boolean {
    const { address, member, life } = pull
    if (this.#begun.get(address)?.asked.get(member)?.pull !== pull) return false
    return member === this.#self || this.#lifeIfAlive(member) === life
  }

  /** Whether the sync for an address is complete. Once true, it stays true even if a peer returns. */
  isPulled(address: string, nowMs: number): boolean {
    const begun = this.#begun.get(address)
    if (begun === undefined) return false
    return (begun.isPulled ||= nowMs - begun.sinceMs >= HOLD_MS || this.#isAnsweredByAll(begun))
  }

  /** Returns the peers whose pulls for this address are still running. */
  waitsFor(address: string): string[] {
    return [...(this.#begun.get(address)?.asked ?? [])].flatMap(([id, { outcome }]) => (outcome === 'open' ? [id] : []))
  }

  isAlive(member: string | undefined): boolean {
    return member !== undefined && this.#lifeIfAlive(member) !== undefined
  }

  /** Whether the pull from a peer has succeeded or failed since the peer last became alive. */
  hasEnded(address: string, member: string): boolean {
    const asked = this.#begun.get(address)?.asked.get(member)
    return asked !== undefined && asked.outcome !== 'open' && asked.pull.life === this.#lifeIfAlive(member)
  }

  /**
   * Whether this node is still waiting for the flows of any live peer other than `except`. It does not wait for a peer
   * whose pull has failed.
   */
  isAwaited(address: string, except?: string): boolean {
    const asked = this.#begun.get(address)?.asked
    for (const [id, life] of this.#lives) {
      if (!life.isLiving || id === except) continue
      const about = asked?.get(id)
      if (about === undefined || about.pull.life !== life.number || about.outcome === 'open') return true
    }
    return false
  }

  /**
   * Whether a previously known peer has not been seen since startup. Its host may still be serving without a daemon.
   */
  isAnyUnseen(nowMs: number): boolean {
    return this.#awaited.size > 0 && nowMs - this.#startedMs < UNSEEN_MS
  }

  /** Whether the sync for an address started less than `HOLD_MS` ago, so that flow misses may still be held. */
  isFresh(address: string, nowMs: number): boolean {
    const begun = this.#begun.get(address)
    return begun !== undefined && nowMs - begun.sinceMs < HOLD_MS
  }

  /** Whether flow misses for an address are held. */
  isHolding(address: string, nowMs: number): boolean {
    if (this.isStarting(nowMs)) return true
    const begun = this.#begun.get(address)
    return begun !== undefined && !this.isPulled(address, nowMs)
  }

  /** Whether this node is still waiting for previously known peers after startup. */
  isStarting(nowMs: number): boolean {
    if (this.#isStarting) this.#settleStart(nowMs)
    return this.#isStarting
  }

  #noteLives(members: readonly Member[], nowMs: number): void {
    const present = new Set<string>()
    for (const { record, status, self } of members) {
      if (self) continue
      present.add(record.id)
      const isLiving = status === 'alive' || status === 'suspect'
      const life = this.#lives.get(record.id)
      if (life === undefined) this.#lives.set(record.id, { number: isLiving ? 1 : 0, isLiving, backMs: -Infinity })
      else {
        if (isLiving && !life.isLiving && ++life.number > 1) life.backMs = nowMs
        life.isLiving = isLiving
      }
    }
    // Keep the life number of a peer that was removed from the membership. If the peer rejoins, pulls from before its
    // removal must not be mistaken for current ones.
    for (const [id, life] of this.#lives) if (!present.has(id)) life.isLiving = false
    if (this.#lives.size > LIVES_MAX) for (const [id] of this.#lives) if (!present.has(id)) this.#lives.delete(id)
  }

  #lifeIfAlive(id: string): number | undefined {
    const life = this.#lives.get(id)
    return life?.isLiving === true ? life.number : undefined
  }

  #settleStart(nowMs: number): void {
    for (const id of this.#awaited) {
      const life = this.#lifeIfAlive(id)
      if (life === undefined) continue
      const isOpen = this.#begun.values().some(({ asked }) => asked.get(id)?.outcome === 'open')
      if (!isOpen) this.#awaited.delete(id)
    }
    this.#isStarting = this.#awaited.size > 0 && nowMs - this.#startedMs < STARTUP_HOLD_MS
  }

  #isAnsweredByAll({ asked }: Begun): boolean {
    if (asked.get(this.#self)?.outcome !== 'answered') return false
    for (const [id, { outcome, pull }] of asked) {
      // Do not wait for a peer that is gone.
      if (outcome === 'open' && (id === this.#self || this.#lifeIfAlive(id) === pull.life)) return false
    }
    return true
  }
}

/** Maximum number of tracked peers, including forgotten peers. Far more than any cluster has. */
const LIVES_MAX = 4_096

/**
 * Returns the highest epoch that any peer claims for an address, which identifies the current or previous owner. A
 * claim with a lower epoch does not show that its node was the owner, because any node can make such a claim.
 */
function latestEpoch(members: readonly Member[], address: string): number {
  return Math.max(1, ...members.map(({ record, self }) => (self ? 0 : epochOf(record, address))))
}

function epochOf(record: Member['record'], address: string): number {
  return claimsOf(record).find((claim) => claim.address === address)?.epoch ?? 0
}
