/**
 * Raises the daemon's CPU priority, so that a server at 100% CPU cannot starve failure detection. On Linux the nice
 * value is per thread (setpriority(2)), and new threads inherit it.
 */
import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { getPriority, setPriority } from 'node:os'
import { errnoOf } from '../../base/errors.ts'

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
    raiseAutogroup()
    return undefined
  } catch (error) {
    return errnoOf(error) ?? String(error)
  }
}

/**
 * With autogroup scheduling, the default on Debian and Ubuntu, nice values apply only within a session, and each session
 * has a nice value of its own (sched(7)). It is raised only if the daemon leads its session, as it does under systemd.
 * Otherwise the session belongs to an operator's shell.
 */
function raiseAutogroup(): void {
  const path = '/proc/self/autogroup'
  const stat = readFileSync('/proc/self/stat', 'utf8')
  // The fields after the command name are the state, the parent, the process group and the session.
  const session = Number(stat.slice(stat.lastIndexOf(')') + 2).split(' ')[3])
  if (session !== process.pid || !existsSync(path)) return
  const nice = Number(/nice (-?\d+)/u.exec(readFileSync(path, 'utf8'))?.[1])
  if (nice > NICE) writeFileSync(path, String(NICE))
}
