/**
 * Schedules the pulls of UDP sessions after an address's entry nodes have changed. UDP has no flow lookup, so only these
 * pulls correct a session that its new entry node has placed on the wrong backend node. A failed pull is repeated while it
 * can still correct a session. Pure, except for the `pull` callback.
 *
 *   this node becomes a VIP's owner ──────────────────────────▶ pull after 1 and 4 s, in addition to the flow sync
 *   the nodes that are alive or announce an anycast VIP change ▶ pull at once, and after 1, 4, 20 and 35 s
 */
import type { HandoffView } from './handoff-view.ts'

/**
 * Peers report only confirmed sessions. A QUIC session is confirmed quickly by its handshake, but other UDP sessions take
 * longer, so two pulls are needed to catch the sessions that started during the change.
 */
const FLOATING_MS = [1_000, 4_000]
/**
 * The last pull follows the switch to the new Maglev table, 30 s after a join (member-history.ts). A router that rehashes
 * later than that then finds entries for the sessions that the old table placed. No gap between two pulls is long enough
 * for a wrong guess to become permanent (udp-session-times.ts).
 */
const ANYCAST_MS = [0, ...FLOATING_MS, 20_000, 35_000]
/** Minimum interval between two pulls from a peer. Limits the work while nodes flap. */
const INTERVAL_MS = 1_000
/** Failed pulls are repeated for this long after the change. By then, a wrong guess has become permanent. */
const RETRY_MS = 35_000

export interface UdpSessionSyncOptions {
  view: () => Pick<HandoffView, 'entryNodes' | 'isAnycast'>
  livePeers: () => readonly string[]
  /** Whether the flow sync is pulling from a peer. A second pull would replace the peer's list for the first. */
  isPulling: (address: string, member: string) => boolean
  /** Pulls a peer's sessions, and never rejects. @returns whether the peer responded */
  pull: (address: string, member: string, isWanted: () => boolean) => Promise<boolean>
}

interface Schedule {
  entryNodes: string
  changedMs: number
  /** Time at which the last pulls were queued. */
  queuedMs: number
  /** Remaining delays after `changedMs`. */
  delaysMs: readonly number[]
  /** Peers to pull from. */
  due: Set<string>
  running: Set<string>
}

export class UdpSessionSync {
  readonly #options: UdpSessionSyncOptions
  readonly #schedules = new Map<string, Schedule>()

  constructor(options: UdpSessionSyncOptions) {
    this.#options = options
  }

  /** Starts the pulls that are due. Call it every control loop round. */
  tick(nowMs: number): void {
    const { entryNodes, isAnycast } = this.#options.view()
    for (const address of this.#schedules.keys()) if (!entryNodes.has(address)) this.#schedules.delete(address)
    for (const [address, nodes] of entryNodes) {
      let schedule = this.#schedules.get(address)
      if (schedule?.entryNodes !== nodes) {
        const { due = new Set<string>(), running = new Set<string>(), queuedMs = -Infinity } = schedule ?? {}
        const delaysMs = isAnycast(address) ? ANYCAST_MS : FLOATING_MS
        schedule = { entryNodes: nodes, changedMs: nowMs, queuedMs, delaysMs, due, running }
        this.#schedules.set(address, schedule)
      }
      this.#queue(schedule, nowMs)
      this.#start(address, schedule, nowMs)
    }
  }

  /** Abandons all pulls. */
  close(): void {
    this.#schedules.clear()
  }

  #queue(schedule: Schedule, nowMs: number): void {
    const { changedMs, delaysMs, due } = schedule
    const [delayMs = Infinity] = delaysMs
    if (changedMs + delayMs > nowMs || nowMs - schedule.queuedMs < INTERVAL_MS) return
    schedule.queuedMs = nowMs
    schedule.delaysMs = delaysMs.filter((ms) => changedMs + ms > nowMs)
    for (const member of this.#options.livePeers()) due.add(member)
  }

  #start(address: string, { due, running, changedMs }: Schedule, nowMs: number): void {
    const { livePeers, isPulling, pull } = this.#options
    for (const member of due) {
      if (running.has(member) || isPulling(address, member)) continue
      due.delete(member)
      const isWanted = (): boolean =>
        this.#schedules.get(address)?.running === running && livePeers().includes(member) && !isPulling(address, member)
      // The return of a dead peer triggers another pull.
      if (!isWanted()) continue
      running.add(member)
      void pull(address, member, isWanted).then((isAnswered) => {
        if (!isAnswered && nowMs - changedMs < RETRY_MS) due.add(member)
        return running.delete(member)
      })
    }
  }
}
