/** Reads the host's firewall rules before a reload that adds a target port or an anchor (docs/bound-servers.md). */
import { isDeepStrictEqual } from 'node:util'
import type { ConfigFile } from '../../base/config/keys.ts'
import { NodeError, type Problem } from '../../base/errors.ts'

type Read = () => ConfigFile

/**
 * Reloads at once, unless `check` returns a promise.
 * @param reload reports every failure, so a refusal reaches it as an error of its argument
 */
export async function withFirewallCheck<Result>(
  read: Read,
  check: ((next: ConfigFile) => Promise<Problem[]> | undefined) | undefined,
  reload: (read: Read) => Result,
): Promise<Result> {
  if (check === undefined) return reload(read)
  let next: ConfigFile
  try {
    next = read()
    for (let pending = check(next); pending !== undefined; pending = check(next)) {
      const [checked, problems] = [next, await pending]
      if (problems.length > 0) throw new NodeError('E_CONFIG_INVALID', problems[0]!.message, { problems })
      // The file may have been edited, and even reloaded, in the meantime.
      next = read()
      if (isDeepStrictEqual(next, checked)) break
    }
  } catch (error) {
    return reload(() => {
      throw error
    })
  }
  return reload(() => next)
}
