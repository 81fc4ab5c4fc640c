/**
 * Detects that this node's daemon is restarted again and again. Each daemon leaves counts for the next one in the
 * runtime directory, so no help from the supervisor is needed. Only running time resets them, because a supervisor may
 * wait for minutes between starts. The member record carries the result, because the daemon may not live long enough
 * to answer a query.
 */
import { join } from 'node:path'
import { z } from 'zod'
import type { Files } from '../../host/files.ts'
import { readJsonFile, writeJsonFile } from '../../host/files/json-file.ts'
import { STABLE_MS } from '../../state/restart-loops.ts'

const FILE = 'restarts.json'
const BYTES_MAX = 4_096
/** Consecutive exits that nobody requested, none of them after `CRASHES_KEPT_MS` of running, that make a loop. */
const CRASHES_MIN = 3
const CRASHES_KEPT_MS = 900_000
/** The same for all exits, none after `STABLE_MS`. A supervisor's failing liveness check also requests exits. */
const RESTARTS_MIN = 10
const COUNT_MAX = 1_000_000

const count = z.int().min(0).max(COUNT_MAX)
const schema = z.object({ bootId: z.string(), crashes: count, restarts: count, wasAskedToExit: z.boolean() })

export class RestartHistory {
  /** The number of restarts, while they make a loop. */
  loop: number | undefined
  #listener: ((loop: number | undefined) => void) | undefined
  readonly #files: Files
  readonly #directory: string
  #saved: z.infer<typeof schema>
  readonly #timers: NodeJS.Timeout[]

  /** Counts this start. Needs the single-instance lock. */
  constructor(files: Files, runtimeDirectory: string, bootId: string) {
    this.#files = files
    this.#directory = runtimeDirectory
    const { value } = readJsonFile(files, join(runtimeDirectory, FILE), BYTES_MAX, schema)
    const last = value?.bootId === bootId ? value : undefined
    const crashes = last?.wasAskedToExit === false ? Math.min(last.crashes + 1, COUNT_MAX) : 0
    const restarts = last === undefined ? 0 : Math.min(last.restarts + 1, COUNT_MAX)
    this.loop = crashes >= CRASHES_MIN ? crashes : restarts >= RESTARTS_MIN ? restarts : undefined
    this.#saved = { bootId, crashes, restarts, wasAskedToExit: false }
    void this.#save({})
    this.#timers = [
      setTimeout(() => this.#noteStable(), STABLE_MS).unref(),
      setTimeout(() => void this.#save({ crashes: 0 }), CRASHES_KEPT_MS).unref(),
    ]
  }

  /** Calls the listener with `loop`, now and when the daemon has become stable. */
  follow(listener: (loop: number | undefined) => void): void {
    this.#listener = listener
    listener(this.loop)
  }

  /** Call it before a restart. @param wasAskedToExit false after a failure */
  leave(wasAskedToExit: boolean): Promise<void> {
    for (const timer of this.#timers) clearTimeout(timer)
    return this.#save({ wasAskedToExit })
  }

  /** Call it before a stop. */
  remove(): Promise<void> {
    for (const timer of this.#timers) clearTimeout(timer)
    return removeRestartHistory(this.#files, this.#directory)
  }

  #noteStable(): void {
    void this.#save({ restarts: 0 })
    this.loop = undefined
    this.#listener?.(undefined)
  }

  /** The daemon's other files report an unwritable directory. */
  #save(change: Partial<z.infer<typeof schema>>): Promise<void> {
    this.#saved = { ...this.#saved, ...change }
    return writeJsonFile(this.#files, join(this.#directory, FILE), this.#saved, 0o755).catch(() => undefined)
  }
}

export function removeRestartHistory(files: Files, runtimeDirectory: string): Promise<void> {
  return files.remove(join(runtimeDirectory, FILE)).catch(() => undefined)
}
