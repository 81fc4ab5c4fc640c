/** Wraps the atomic file writes of system/files/atomic-file.ts with operator-facing error messages. */
import {
  removeFile,
  replaceAtomically,
  writeAtomically,
  type AtomicWriteOptions,
  type ReplaceOptions,
} from '../../../system/files/atomic-file.ts'
import { NodeError, errnoOf } from '../../base/errors.ts'

/** @throws NodeError E_FILE_UNWRITABLE or E_FILE_EXISTS; the target is then unchanged and no temporary file remains */
export function writeFileAtomic(path: string, data: string | Uint8Array, options: AtomicWriteOptions): void {
  try {
    writeAtomically(path, data, options)
  } catch (error) {
    throw unwritable(path, error)
  }
}

/** Like `writeFileAtomic`, without blocking the thread. */
export async function replaceFileAtomic(
  path: string,
  data: string | Uint8Array,
  mode: number,
  options?: ReplaceOptions,
): Promise<void> {
  try {
    await replaceAtomically(path, data, mode, options)
  } catch (error) {
    throw unwritable(path, error)
  }
}

/** @throws NodeError E_FILE_UNWRITABLE */
export async function removeIfPresent(path: string, options?: { recursive: true }): Promise<void> {
  await removeFile(path, options).catch((cause: unknown) => {
    throw new NodeError('E_FILE_UNWRITABLE', `cannot remove ${path} (${errnoOf(cause) ?? 'error'})`, { cause })
  })
}

function unwritable(path: string, error: unknown): NodeError {
  if (errnoOf(error) === 'EEXIST') return new NodeError('E_FILE_EXISTS', `${path} already exists`, { cause: error })
  return new NodeError('E_FILE_UNWRITABLE', `cannot write ${path} (${errnoOf(error) ?? 'error'})`, { cause: error })
}
