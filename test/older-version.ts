/** Extracts the previous release from git, to run next to the current version. */
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, symlinkSync } from 'node:fs'
import { join, resolve } from 'node:path'

const ROOT = resolve(import.meta.dirname, '..')
/** Commit of the latest release. */
export const PREVIOUS_RELEASE = '579dabae'

/** Unpacks it there unless it is there already. It runs with this version's modules. */
function olderCheckout(directory: string, commit: string): void {
  if (existsSync(join(directory, 'node_modules'))) return
  mkdirSync(directory, { recursive: true })
  const archive = execFileSync('git', ['archive', commit], { cwd: ROOT, maxBuffer: Infinity })
  execFileSync('tar', ['-xf', '-', '-C', directory], { input: archive })
  symlinkSync(join(ROOT, 'node_modules'), join(directory, 'node_modules'))
}

/**
 * Runs the older version instead of this one: for `startDaemon`, whose command line begins with this version's program.
 * @param directory of the test's own, where it is unpacked
 */
export function olderDaemon(directory: string, commit = PREVIOUS_RELEASE): string[] {
  olderCheckout(directory, commit)
  return ['sh', '-c', `shift; exec ${join(directory, 'cli', 'dpr')} "$@"`, 'older']
}
