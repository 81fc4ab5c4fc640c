/**
 * `mkdir -p` with an operator-facing error message. The recursive mkdir of Node.js loops forever if the kernel returns
 * ENOENT although the parent exists, as in /proc. This version walks up the path only once.
 */
import { mkdirSync, statSync } from 'node:fs'
import { dirname } from 'node:path'
import { NodeError, errnoOf } from '../../base/errors.ts'

/**
 * Creates a directory and any missing parents, all with the same mode (subject to the umask).
 * @throws NodeError E_FILE_UNWRITABLE with the directory that could not be created
 */
export function makeDirectory(path: string, mode: number): void {
  if (statSync(path, { throwIfNoEntry: false })?.isDirectory() === true) return
  const parent = dirname(path)
  if (parent !== path) makeDirectory(parent, mode)
  try {
    mkdirSync(path, { mode })
  } catch (error) {
    const errno = errnoOf(error) ?? 'error'
    // Another process created the directory in the meantime.
    if (errno === 'EEXIST' && statSync(path).isDirectory()) return
    throw new NodeError('E_FILE_UNWRITABLE', `cannot create ${path} (${errno})`, { cause: error })
  }
}
