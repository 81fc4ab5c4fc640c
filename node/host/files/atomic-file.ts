/** Wraps the atomic file writes of system/files/atomic-file.ts with operator-facing error messages. */
import { replaceAtomically, writeAtomically, type AtomicWriteOptions } from '../../../system/files/atomic-file.ts'
import { NodeError, errnoOf } from '../../base/errors.ts'

/** @throws NodeError E_FILE_UNWRITABLE or E_FILE_EXISTS; the target is then unchanged and no temporary file remains */
export function writeFileAtomic(path: string, data: string | Uint8Array, options: AtomicWriteOptions): void {
  try {
    writeAtomically(path, data, options)
  } catch (error) {
    if (errnoOf(error) === 'EEXIST') throw new NodeError('E_FILE_EXISTS', `${path} already exists`, { cause: error })
    throw unwritable(path, error)
  }
}

/**
 * Atomically creates or replaces a file without blocking the calling thread.
 * @throws NodeError E_FILE_UNWRITABLE; the target is then unchanged and no temporary file remains
 */
export async function replaceFileAtomic(path: string, data: string, mode: number): Promise<void> {
  try {
    await replaceAtomically(path, data, mode)
  } catch (error) {
    throw unwritable(path, error)
  }
}

function unwritable(path: string, error: unknown): NodeError {
  return new NodeError('E_FILE_UNWRITABLE', `cannot write ${path} (${errnoOf(error) ?? 'error'})`, { cause: error })
}
