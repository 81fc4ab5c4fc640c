/**
 * Watches whether addresses answer their clients while their holder cannot be asked (docs/design/ownership.md). It has
 * no timer and sends nothing while it follows no address.
 *
 *   pending ─┬─▶ serves ◀──▶ stopped
 *            └─▶ silent, serves-less ──▶ serves
 */

/**
 * The result of one probe. Undefined says nothing about the holder: this node could not send the probe. `here`:
 * the probe has returned to this node.
 */
export type HolderAnswer = 'here' | 'serves' | 'serves-less' | 'silent' | undefined

export interface AddressView {
  /** `silent`: there is no view, because the address has never answered. `stopped`: it has served, and no longer does. */
  readonly is: 'pending' | 'serves' | 'serves-less' | 'stopped' | 'silent'
  readonly sinceMs: number
}

const TICK_MS = 50
/** Probes per tick. 256 addresses take turns within about a second. */
const PROBES_MAX = 12
/** The first probes go out in consecutive ticks. A view changes for the worse only after as many misses in a row. */
const TRIES = 3
/** Ticks between two probes: while a serving address misses probes, and otherwise. */
const PAUSE_TICKS = { missing: 5, usual: 10 }
/** The same for routine addresses. If there are more of them, they share one probe per tick. */
const ROUTINE_TICKS = 20
/** Longer than a burst of loss, and than a provider's blackout during a move on the other side. */
const STOPPED_MS = 1_500
const UNWATCHED: AddressView = { is: 'silent', sinceMs: -Infinity }

interface Watched {
  view: AddressView
  answer?: HolderAnswer
  /** Ticks instead of times, so that a stall of this process cannot end the wait for an answer. */
  startTick: number
  dueTick: number
  sent: number
  misses: number
  servedMs: number
}

export class AddressWatch {
  readonly #probe: (address: string) => Promise<HolderAnswer>
  readonly #nowMs: () => number
  readonly #changed: () => void
  readonly #watched = new Map<string, Watched>()
  /** The ticks until the next probe is due are skipped. */
  #sleep: { timer: NodeJS.Timeout; ticks: number; sinceMs: number } | undefined
  #routine: ReadonlySet<string> = new Set()
  #tick = 0
  #hasChanged = false

  /** @param changed called at most once per tick, and never from within `follow` */
  constructor(probe: (address: string) => Promise<HolderAnswer>, nowMs: () => number, changed: () => void) {
    this.#probe = probe
    this.#nowMs = nowMs
    this.#changed = changed
  }

  /**
   * Watches these addresses, and forgets all others. Start while the holder is only suspect, so that `pending` delays no
   * failover. Leave an address out while it arrives on this side, whose answers would count as the holder's.
   * @param routine further addresses, which are probed less often because no decision waits for them
   */
  follow(addresses: readonly string[], routine: readonly string[] = []): void {
    this.#routine = new Set(routine)
    const wanted = new Set(addresses).union(this.#routine)
    for (const address of this.#watched.keys()) if (!wanted.has(address)) this.#watched.delete(address)
    for (const address of wanted.difference(this.#watched)) this.#begin(address)
    if (wanted.size === 0) this.close()
  }

  /** Restarts the watch of the silent addresses. Call it after an outage of this node, which explains their silence. */
  forgetSilences(): void {
    for (const [address, { view }] of this.#watched)
      if (view.is === 'silent' || view.is === 'stopped') this.#begin(address)
  }

  #begin(address: string): void {
    this.#wake()
    const view = { is: 'pending', sinceMs: this.#nowMs() } as const
    this.#watched.set(address, { view, startTick: this.#tick, dueTick: 0, sent: 0, misses: 0, servedMs: -Infinity })
  }

  /** An address that is not followed is `silent`. */
  viewOf(address: string): AddressView {
    return this.#watched.get(address)?.view ?? UNWATCHED
  }

  /** Returns the result of the latest probe that has ended. */
  answerOf(address: string): HolderAnswer {
    return this.#watched.get(address)?.answer
  }

  close(): void {
    clearTimeout(this.#sleep?.timer)
    this.#sleep = undefined
    this.#watched.clear()
  }

  #schedule(ticks: number): void {
    clearTimeout(this.#sleep?.timer)
    const timer = setTimeout(() => this.#run(ticks), ticks * TICK_MS).unref()
    this.#sleep = { timer, ticks, sinceMs: this.#nowMs() }
  }

  #wake(): void {
    if (this.#sleep?.ticks === 1) return
    const { ticks = 0, sinceMs = this.#nowMs() } = this.#sleep ?? {}
    this.#tick += Math.min(ticks, Math.floor((this.#nowMs() - sinceMs) / TICK_MS))
    this.#schedule(1)
  }

  #run(ticks: number): void {
    const tick = (this.#tick += ticks)
    const all = [...this.#watched]
    // If one address answers, the others may only be waiting for their turn.
    if (all.every(([, { view }]) => view.is !== 'serves'))
      for (const [, one] of all) if (one.view.is === 'pending' && tick - one.startTick > TRIES) this.#set(one, 'silent')
    const due = all.filter(([, { dueTick }]) => dueTick <= tick).sort(([, a], [, b]) => a.dueTick - b.dueTick)
    for (const [address, one] of due.slice(0, PROBES_MAX)) {
      const isMissing = one.view.is === 'serves' && one.misses > 0
      const usual = this.#routine.has(address) ? Math.max(ROUTINE_TICKS, this.#routine.size) : PAUSE_TICKS.usual
      one.dueTick = tick + (++one.sent < TRIES ? 1 : isMissing ? PAUSE_TICKS.missing : usual)
      void this.#ask(address, one)
    }
    this.#schedule(Math.max(1, Math.min(...all.map(([, one]) => (one.view.is === 'pending' ? 0 : one.dueTick))) - tick))
    if (!this.#hasChanged) return
    this.#hasChanged = false
    this.#changed()
  }

  async #ask(address: string, one: Watched): Promise<void> {
    this.#note(one, await this.#probe(address))
    if (this.#hasChanged && this.#watched.size > 0) this.#wake()
  }

  #note(one: Watched, answer: HolderAnswer): void {
    this.#hasChanged ||= answer !== one.answer
    one.answer = answer
    if (answer === 'serves') {
      one.misses = 0
      one.servedMs = this.#nowMs()
      return this.#set(one, answer)
    }
    if (++one.misses < TRIES || this.#nowMs() - one.servedMs < STOPPED_MS) return
    const { is } = one.view
    if (is === 'serves') this.#set(one, answer === undefined ? 'silent' : 'stopped')
    else if (is === 'pending' || is === 'silent') this.#set(one, answer === 'serves-less' ? answer : 'silent')
  }

  #set(one: Watched, is: AddressView['is']): void {
    if (one.view.is === is) return
    one.view = { is, sinceMs: this.#nowMs() }
    this.#hasChanged = true
  }
}
