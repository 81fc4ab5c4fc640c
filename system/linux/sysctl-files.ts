/** Reads the sysctl values that the operator or the distribution has configured, as sysctl.d(5) describes. */
import { globSync } from 'node:fs'
import { basename, join } from 'node:path'
import { readTextOr } from '../files/optional-file.ts'

/** A file hides those of the same name in earlier directories. */
const DIRECTORIES = ['lib', 'usr/lib', 'usr/local/lib', 'run', 'etc']

export interface ConfiguredSysctl {
  value: number
  file: string
}

/**
 * Returns the last assignment to a sysctl. Assignments with wildcards are ignored.
 * @param key path below /proc/sys, without dots
 */
export function configuredSysctl(key: string, root = '/'): ConfiguredSysctl | undefined {
  const found = DIRECTORIES.flatMap((directory) => globSync(join(root, directory, 'sysctl.d/*.conf')))
  const byName = new Map(found.map((file) => [basename(file), file]))
  const files = [...[...byName.keys()].sort().map((name) => byName.get(name)!), join(root, 'etc/sysctl.conf')]
  const assignment = new RegExp(`^[ \\t]*-?/?${key.replaceAll('/', '[./]')}[ \\t]*=[ \\t]*(\\d+)`, 'gmu')
  return files
    .flatMap((file) => [...readTextOr(file).matchAll(assignment)].map(([, value]) => ({ value: Number(value), file })))
    .at(-1)
}
