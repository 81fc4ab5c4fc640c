/** Reads secret files. They must be accessible only to their owner, and are never replaced silently. */
import { dirname } from 'node:path'
import { readFile, type FileContent } from '../../../system/files/reads.ts'
import {
  isOpenToOthers,
  quarantineFile,
  readUnchecked,
  trustedUsers,
  UntrustedFile,
} from '../../../system/files/stored-file.ts'
import type { ErrorCode } from '../../base/error-codes.ts'
import { errnoOf, NodeError, remedyForUnreadable } from '../../base/errors.ts'
import { decodeText, escapeInvisible } from '../../base/text.ts'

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
  /** Leaves an untrusted file in place. */
  isDryRun?: true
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
    if (!file.isDryRun) quarantineFile(path)
    return undefined
  }
}

function read({ path, code, bytesMax, harm, afterRemoval, isNamed }: PrivateFile): Uint8Array {
  const { stats, bytes } = readUnchecked(path, bytesMax, true)
  const { mode, size, uid } = stats
  const content = bytes && new Uint8Array(bytes)
  if (!trustedUsers().includes(uid) && (content === undefined || isNamed?.(content) !== true)) {
    throw new UntrustedFile(`it is owned by user ${uid}`)
  }
  if (!stats.isFile()) throw new NodeError(code, `${path} is not a regular file`)
  const bits = exposedMode(mode)
  if (bits !== undefined) {
    throw new NodeError(code, `${path} has mode ${bits}: ${harm}`, {
      remedy: `chmod 600 ${path}, or remove the file if other users may have read it: ${afterRemoval}`,
    })
  }
  if (content === undefined || size === 0) {
    throw new NodeError(code, `${path} has ${size} bytes; expected 1 to ${bytesMax}`)
  }
  return content
}

/** A key file that the operator supplies. Unlike a `PrivateFile`, it must exist and is never quarantined. */
export interface KeyFile {
  /** Name of the key in error messages, such as "cluster key". */
  name: string
  bytesMax: number
  codes: Readonly<Record<'missing' | 'exposed' | 'invalid', ErrorCode>>
  /** What to do if other users may have read the file. Inserted into the remedy. */
  afterExposure: string
}

/** Reads the text of a key file. @throws NodeError with one of the given codes */
export function readKeyFile(path: string, { name, bytesMax, codes, afterExposure }: KeyFile): string {
  let file: FileContent
  try {
    file = readFile(path, bytesMax)
  } catch (error) {
    const errno = errnoOf(error) ?? 'error'
    const what =
      errno === 'ENOENT' ? `no ${name} at ${escapeInvisible(path)}` : `cannot read the ${name} ${path} (${errno})`
    throw new NodeError(codes.missing, what, { cause: error, ...remedyForUnreadable(errno) })
  }
  const { stats, bytes } = file
  if (!stats.isFile()) throw new NodeError(codes.invalid, `${path} is not a regular file`)
  const bits = exposedMode(stats.mode)
  if (bits !== undefined) {
    throw new NodeError(codes.exposed, `${path} has mode ${bits} and is accessible to other users`, {
      remedy: `chmod 600 ${path}; if untrusted users may have read the file, ${afterExposure}`,
    })
  }
  if (bytes === undefined) {
    throw new NodeError(codes.invalid, `${path} is too large for a ${name} (${stats.size} bytes)`)
  }
  return decodeText(bytes)
}

/** Returns the permissions in octal, such as `0644`, if they give other users any access. */
function exposedMode(mode: number): string | undefined {
  return (mode & 0o077) === 0 ? undefined : (mode & 0o777).toString(8).padStart(4, '0')
}
