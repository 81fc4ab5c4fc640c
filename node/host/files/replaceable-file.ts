/** Checks, without writing, that a file of the operator can be replaced atomically. */
import { constants, readFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { access, realpath } from '../../../system/files/reads.ts'
import { errnoOf, NodeError } from '../../base/errors.ts'

/** See `Files.replaceable`. */
export function replaceableFile(path: string): string {
  let reason = 'it is a mount point: mount its directory instead'
  try {
    const target = realpath(path)
    access(dirname(target), constants.W_OK)
    const mounts = readFileSync('/proc/self/mounts', 'utf8').split('\n')
    if (!mounts.some((line) => line.split(' ')[1]?.replaceAll('\\040', ' ') === target)) return target
  } catch (error) {
    reason = `${errnoOf(error) ?? 'error'}: the daemon needs write access to its directory`
  }
  throw new NodeError('E_FILE_UNWRITABLE', `cannot replace ${path} (${reason})`)
}
