/** Reads this node's secret files. They must be accessible only to their owner, and are never replaced silently. */
import { closeSync, fstatSync, readFileSync } from 'node:fs'
import { dirname } from 'node:path'
import {
  isOpenToOthers,
  openStored,
  quarantineFile,
  trustedUsers,
  UntrustedFile,
} from '../../datapath/linux/stored-file.ts'
import type { ErrorCode } from '../error-codes.ts'
import { NodeError, errnoOf } from '../errors.ts'

export interface PrivateFile {
  /** Path in the state directory. */
  path: string
  /** Error code to use for any problem with the file. */
  code: ErrorCode
  bytesMax: number
  /** What another user could do after reading the file. Inserted into the error message. */
  harm: string
  /** The consequence of removing the file. Inserted into the error message. */
  afterRemoval: string
  /** Whether the configuration explicitly lists this secret. If so, the file's owner is not checked. */
  isNamed?: (content: Uint8Array) => boolean
}

/**
 * Reads a secret file. A file that another user may have planted is quarantined and treated as missing, so that it
 * cannot stop the node from serving.
 * @returns undefined if the file is missing
 * @throws NodeError with the given code if the file exists but is unusable
 */
export function readPrivateFile(file: PrivateFile): Uint8Array | undefined {
  const { path, code } = file
  try {
    return read(file)
  } catch (error) {
    if (['ENOENT', 'ENOTDIR'].includes(errnoOf(error) ?? '')) return undefined
    const isOurs = !(error instanceof UntrustedFile) && !isOpenToOthers(dirname(path))
    if (isOurs && error instanceof NodeError) throw error
    if (isOurs) throw new NodeError(code, `cannot read ${path} (${errnoOf(error) ?? 'error'})`, { cause: error })
    quarantineFile(path)
    return undefined
  }
}

function read({ path, code, bytesMax, harm, afterRemoval, isNamed }: PrivateFile): Uint8Array {
  const descriptor = openStored(path, true)
  try {
    const stats = fstatSync(descriptor)
    const { mode, size, uid } = stats
    const content = stats.isFile() && size <= bytesMax ? new Uint8Array(readFileSync(descriptor)) : undefined
    if (!trustedUsers().includes(uid) && (content === undefined || isNamed?.(content) !== true)) {
      throw new UntrustedFile(`it is owned by user ${uid}`)
    }
    if (!stats.isFile()) throw new NodeError(code, `${path} is not a regular file`)
    if ((mode & 0o077) !== 0) {
      const bits = (mode & 0o777).toString(8).padStart(4, '0')
      throw new NodeError(code, `${path} has mode ${bits}: ${harm}`, {
        remedy: `chmod 600 ${path}, or remove the file if other users may have read it: ${afterRemoval}`,
      })
    }
    if (content === undefined || size === 0) {
      throw new NodeError(code, `${path} has ${size} bytes; expected 1 to ${bytesMax}`)
    }
    return content
  } finally {
    closeSync(descriptor)
  }
}
