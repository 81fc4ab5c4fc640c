/**
 * Handles shutdown requests from signals and from `dpr node stop`. The daemon has two exit modes:
 *
 *     restart   a new daemon starts immediately: the host keeps serving, and peers wait for it
 *     stop      no daemon follows: connections drain, VIPs fail over, and all host changes are reverted
 *
 * SIGTERM means `restart` under a supervisor and `stop` otherwise. A supervisor is detected from NOTIFY_SOCKET (systemd
 * and others), DPR_SUPERVISED or `--supervised`. If a supervisor is not detected, a restart is handled as a stop, which
 * breaks connections that could have survived. If a supervisor is wrongly assumed, the host changes stay in place until
 * `dpr node stop` is run.
 */
import type { Environment } from '../../base/config/config.ts'
import type { HostProcess } from '../process.ts'

const STOP_SIGNALS = ['SIGTERM', 'SIGINT'] as const
/**
 * Minimum interval between reloads. Each reload reads files and writes to the log, so a flood of signals could
 * otherwise starve the daemon or fill the disk.
 */
const RELOAD_EVERY_MS = 500

/** Exit code after a requested stop under a supervisor. It signals the supervisor not to restart the daemon. */
export const STOPPED_EXIT_CODE = 80

export type Exit = 'restart' | 'stop'

export interface ExitRequest {
  exit: Exit
  /** The signal or command that requested the shutdown. */
  by: string
  /** Drain timeout of a stop; undefined uses the configured value. */
  drainMs?: number | undefined
  /** Set if the daemon itself has decided to stop, and exits with this error. */
  error?: unknown
}

/**
 * Collects shutdown requests. The first request sets the exit mode; later requests can only shorten or cancel the
 * drain.
 */
export class ExitRequests {
  readonly #nowMs: () => number
  readonly #asked = new AbortController()
  readonly #hurried = new AbortController()
  #request: ExitRequest | undefined
  #askedMs = 0
  /** Drain deadline set by later requests. */
  #latestMs = Infinity

  /** @param nowMs monotonic clock */
  constructor(nowMs: () => number) {
    this.#nowMs = nowMs
  }

  /** Aborted by the first request. */
  get asked(): AbortSignal {
    return this.#asked.signal
  }

  /** Aborted when the daemon should stop waiting for connections. */
  get hurried(): AbortSignal {
    return this.#hurried.signal
  }

  /** The first request, if any. */
  get request(): ExitRequest | undefined {
    return this.#request
  }

  /**
   * Returns the remaining drain time in ms.
   * @param usualMs drain timeout to use if the first request did not specify one
   */
  leftMs(usualMs: number): number {
    const firstMs = this.#askedMs + (this.#request?.drainMs ?? usualMs)
    return Math.max(0, Math.round(Math.min(firstMs, this.#latestMs) - this.#nowMs()))
  }

  /**
   * Records a shutdown request.
   * @param again effect of a repeated request: `hurry` cancels the drain, `same` keeps waiting
   */
  ask(request: ExitRequest, again: 'hurry' | 'same' = 'hurry'): void {
    if (this.#request === undefined) {
      this.#request = request
      this.#askedMs = this.#nowMs()
      this.#asked.abort(request.by)
      return
    }
    if (request.drainMs !== undefined) this.#latestMs = Math.min(this.#latestMs, this.#nowMs() + request.drainMs)
    if (again === 'hurry') this.#hurried.abort(request.by)
  }
}

/** Whether a supervisor restarts the daemon when it exits. @param flag the value of `--supervised`, if given */
export function isSupervised(env: Environment, flag?: boolean): boolean {
  if (flag !== undefined) return flag
  const value = env['DPR_SUPERVISED'] ?? ''
  if (value !== '') return value !== '0'
  return (env['NOTIFY_SOCKET'] ?? '') !== ''
}

/** Returns the exit mode for a signal. SIGHUP from a closing terminal always means `stop`. */
export function exitOf(signal: 'SIGTERM' | 'SIGINT' | 'SIGHUP', supervised: boolean): Exit {
  return signal === 'SIGTERM' && supervised ? 'restart' : 'stop'
}

/**
 * Installs handlers for the shutdown signals. They stay installed, so that a second Ctrl-C cancels the drain, and a
 * repeated signal from a supervisor does not kill the process during cleanup.
 * @param supervised whether a supervisor restarts the daemon
 * @param checkUninstalled whether the supervisor will start no further daemon; undefined if it cannot be queried
 */
export function catchStopSignals(
  { onSignal, isAtTerminal }: HostProcess,
  exits: ExitRequests,
  supervised: boolean,
  checkUninstalled: () => Promise<boolean> | undefined,
): void {
  for (const name of STOP_SIGNALS)
    onSignal(name, () => {
      const exit = exitOf(name, supervised)
      const check = exit === 'restart' ? checkUninstalled() : undefined
      if (check === undefined) exits.ask({ exit, by: name })
      else void check.then((isUninstalled) => exits.ask({ exit: isUninstalled ? 'stop' : exit, by: name }))
    })
  // A closing terminal sends SIGHUP. Treat it as a stop request, so that no steering filters are left behind. The
  // signal arrives even under nohup(1), because Node.js resets the signal disposition.
  const hungUp = isAtTerminal()
    ? () => exits.ask({ exit: exitOf('SIGHUP', supervised), by: 'SIGHUP' })
    : () => undefined
  onSignal('SIGHUP', hungUp)
}

/** Calls the listener on SIGHUP, at most twice per second. Does nothing if the daemon runs in a terminal. */
export function onReload({ onSignal, isAtTerminal }: HostProcess, listener: () => void): void {
  if (!isAtTerminal()) onSignal('SIGHUP', throttle(RELOAD_EVERY_MS, listener))
}

export function aborted(signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal.aborted) resolve()
    else signal.addEventListener('abort', () => resolve(), { once: true })
  })
}

/**
 * Throttles `work` to once per `everyMs`. A call runs it immediately if the interval has passed, otherwise once at the
 * end of the interval, so the last call is never lost.
 */
export function throttle(everyMs: number, work: () => void): () => void {
  let doneMs = -Infinity
  let timer: NodeJS.Timeout | undefined
  const run = (): void => {
    timer = undefined
    doneMs = performance.now()
    work()
  }
  return () => {
    if (timer !== undefined) return
    const inMs = doneMs + everyMs - performance.now()
    if (inMs <= 0) run()
    else timer = setTimeout(run, inMs).unref()
  }
}
