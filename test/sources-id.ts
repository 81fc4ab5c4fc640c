/** Identifies the sources to which test results belong. */
import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'

const DOCUMENTATION = ['*.md', 'docs/pictures']

/** Returns a hash of the committed files and the uncommitted changes to them, except for the documentation. */
export function sourcesId(cwd = '.'): string {
  const paths = ['--', '.', ...DOCUMENTATION.map((pattern) => `:!${pattern}`)]
  const git = (...args: string[]): Buffer => execFileSync('git', [...args, ...paths], { cwd, maxBuffer: Infinity })
  const hash = createHash('sha256').update(git('ls-files', '--stage')).update(git('diff', '--binary'))
  return `sources ${hash.digest('hex').slice(0, 16)}`
}
