/**
 * Records the rollback action of each startup step. On shutdown or after a failed start, the actions run in reverse
 * order, and a failing action does not stop the others.
 *
 * A `stop` reverts everything. A `restart` keeps what the host needs to serve until the next daemon starts; steps that
 * behave differently on a restart register a second action.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { errorLines, NodeError } from '../base/errors.ts'
import type { Logger } from '../base/log.ts'
import type { Exit } from '../host/process/exits.ts'

/**
 * Attempts per cleanup step. A failed step is retried because the signal that stops the daemon may also have killed a
 * command that the step was running.
 */
const ATTEMPTS = 2

/**
 * Timeout per cleanup step, so that a hung step cannot block the remaining steps or the exit. The slowest legitimate
 * step takes about half of this time: running the release hooks for 256 VIPs, 16 at a time, at 2 s each.
 */
const STEP_MS_MAX = 60_000

type Undo = () => Promise<void> | void

export class UndoList {
  readonly #log: Logger
  readonly #stepMsMax: number
  readonly #steps: { what: string; undo: Record<Exit, Undo>; isLast: boolean }[] = []
  readonly #failures: unknown[] = []

  constructor(log: Logger, stepMsMax = STEP_MS_MAX) {
    this.#log = log
    this.#stepMsMax = stepMsMax
  }

  /**
   * Registers a rollback action.
   * @param undo reverts the step; must be idempotent and must handle a partly completed step
   * @param onRestart runs instead of `undo` on a restart
   * @param isLast run this action last on a restart, because packet forwarding depends on the step
   */
  add(what: string, undo: Undo, onRestart: Undo = undo, isLast = false): void {
    this.#steps.push({ what, undo: { stop: undo, restart: onRestart }, isLast })
  }

  /**
   * Runs all rollback actions. A second call does nothing and returns the same result.
   * @returns the errors of the failed steps, each of which is also logged
   */
  async undoAll(exit: Exit = 'stop'): Promise<unknown[]> {
    const steps = this.#steps.splice(0).toReversed()
    if (exit === 'restart') steps.sort((a, b) => Number(a.isLast) - Number(b.isLast))
    for (const { what, undo } of steps) {
      for (let attempt = 1; attempt <= ATTEMPTS; attempt++) {
        try {
          await within(this.#stepMsMax, what, undo[exit])
          break
        } catch (error) {
          if (attempt < ATTEMPTS && !(error instanceof Overdue)) continue
          this.#log.error({ event: 'undo-failed', what, error }, errorLines(error)[0] ?? what)
          this.#failures.push(error)
          break
        }
      }
    }
    return [...this.#failures]
  }
}

/** Error for a step that timed out. The step is not retried, because it would hang again. */
class Overdue extends NodeError {}

async function within(ms: number, what: string, undo: Undo): Promise<void> {
  const deadline = new AbortController()
  const overdue = sleep(ms, undefined, { signal: deadline.signal }).then(() => {
    throw new Overdue('E_INTERNAL', `cleanup step "${what}" timed out after ${ms} ms`, {
      remedy: 'run dpr node stop to revert the remaining host changes',
    })
  })
  try {
    await Promise.race([undo(), overdue])
  } finally {
    overdue.catch(() => undefined)
    deadline.abort()
  }
}
