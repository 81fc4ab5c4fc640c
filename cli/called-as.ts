/**
 * Returns the command that the user should type to run this program: `dpr` if it is on the PATH, otherwise the path
 * used for this invocation (`./cli/dpr` in a fresh clone). The `cli/dpr` script passes that path in DPR_CALLED_AS.
 */
import { realpathSync } from 'node:fs'
import { delimiter, join } from 'node:path'

export function calledAs(env: NodeJS.ProcessEnv): string {
  const called = env['DPR_CALLED_AS']
  if (called === undefined) return 'dpr'
  const program = realPath(called)
  const directories = program === undefined ? [] : (env['PATH'] ?? '').split(delimiter)
  if (directories.some((directory) => realPath(join(directory, 'dpr')) === program)) return 'dpr'
  return /^[\w./-]+$/u.test(called) ? called : `'${called.replaceAll("'", String.raw`'\''`)}'`
}

/**
 * Replaces `dpr` with the result of `calledAs` in each `dpr lab` command that a message quotes, so that the user can
 * paste the command into this shell.
 */
export function typeable(message: string, env: NodeJS.ProcessEnv): string {
  return message.replaceAll('`dpr lab ', () => `\`${calledAs(env)} lab `)
}

function realPath(path: string): string | undefined {
  try {
    return realpathSync(path)
  } catch {
    return undefined
  }
}
