/**
 * Broadcast queue for updates that should not wait for the next exchange: suspicions, deaths, refutations, leaves and
 * new records. Dissemination is epidemic. A member forwards a verified update to a few random neighbors, but only the
 * first time that it receives the update. With fanout f, an update reaches a fraction s = 1 − e^(−f·s) of the cluster
 * (94 % for f = 3) in about log_f(N) hops. The remaining members detect the missing update when they compare hashes of
 * the member list. Updates within `urgentDelayMs` are batched into one message with the latest state of each member.
 *
 * A malicious member cannot cause a broadcast storm. Forged, duplicate and outdated updates are not forwarded, and
 * forwarding is limited to `updatesPerMemberMax` updates per member and `updatesMax` in total per second. Digest exchanges
 * deliver the rest.
 */
import type { MemberState } from './member-table.ts'

/** What a peer lacks about one member: the record, the status update, or both. */
export interface PendingUpdate {
  state: MemberState
  record: boolean
  statusUpdate: boolean
}

interface BroadcastConfig {
  urgentDelayMs: number
  updatesPerMemberMax: number
  updatesMax: number
}

interface Broadcast {
  owed: PendingUpdate
  fanout: number
  /**
   * The member that sent the update, which is skipped when forwarding. Undefined for local updates and if several
   * members sent it.
   */
  heardFrom: string | undefined
}

export class Broadcasts {
  readonly #config: BroadcastConfig
  readonly #pending = new Map<MemberState, Broadcast>()
  readonly #perMember = new Map<MemberState, number>()
  #second = -Infinity
  #count = 0
  #dueMs = Infinity

  constructor(config: BroadcastConfig) {
    this.#config = config
  }

  /** Queues an update that originates on this node. These updates are not rate-limited. */
  originate(owed: PendingUpdate, fanout: number, nowMs: number): void {
    this.#note(owed, fanout, undefined, nowMs)
  }

  /** Queues a received update for forwarding. Returns false if it is rate-limited; digest exchanges then deliver it. */
  forward(owed: PendingUpdate, fanout: number, receivedFrom: string, nowMs: number): boolean {
    if (!this.#admit(owed.state, nowMs)) return false
    this.#note(owed, fanout, receivedFrom, nowMs)
    return true
  }

  get dueMs(): number {
    return this.#dueMs
  }

  /** Removes and returns all queued updates, highest fanout first. */
  take(): Broadcast[] {
    const updates = [...this.#pending.values()].sort((a, b) => b.fanout - a.fanout)
    this.#pending.clear()
    this.#dueMs = Infinity
    return updates
  }

  #note(owed: PendingUpdate, fanout: number, receivedFrom: string | undefined, nowMs: number): void {
    const known = this.#pending.get(owed.state)
    if (this.#pending.size === 0) this.#dueMs = nowMs + this.#config.urgentDelayMs
    this.#pending.set(owed.state, {
      owed: {
        state: owed.state,
        record: owed.record || known?.owed.record === true,
        statusUpdate: owed.statusUpdate || known?.owed.statusUpdate === true,
      },
      fanout: Math.max(fanout, known?.fanout ?? 0),
      heardFrom: known === undefined || known.heardFrom === receivedFrom ? receivedFrom : undefined,
    })
  }

  #admit(state: MemberState, nowMs: number): boolean {
    const second = Math.floor(nowMs / 1_000)
    if (second !== this.#second) {
      this.#second = second
      this.#count = 0
      this.#perMember.clear()
    }
    const count = (this.#perMember.get(state) ?? 0) + 1
    if (count > this.#config.updatesPerMemberMax || this.#count >= this.#config.updatesMax) return false
    this.#perMember.set(state, count)
    this.#count++
    return true
  }
}
