/**
 * Raises the daemon's CPU priority, so that a server at 100% CPU cannot starve failure detection. On Linux the nice
 * value is per thread (setpriority(2)), and new threads inherit it.
 */
import { readdirSync } from 'node:fs'
import { getPriority, setPriority } from 'node:os'
import { errnoOf } from '../errors.ts'

/** Nice value of the daemon: higher priority than ordinary processes (0), lower than critical system tasks. */
const NICE = -10

/**
 * Raises the priority of every thread that does not have it already, for example from systemd's `Nice=`.
 * @returns the error on failure, which is not fatal; some containers lack CAP_SYS_NICE
 */
export function raisePriority(): string | undefined {
  try {
    for (const thread of readdirSync('/proc/self/task').map(Number)) {
      if (getPriority(thread) > NICE) setPriority(thread, NICE)
    }
    return undefined
  } catch (error) {
    return errnoOf(error) ?? String(error)
  }
}
