/**
 * Safely reads the daemon's state files from a directory that other users may be able to write to. Only regular files
 * owned by root or by the daemon's user are trusted. The checks use the open descriptor, because the file at the path
 * could be replaced between the check and the read.
 */
import { constants, lstatSync, renameSync } from 'node:fs'
import { dirname } from 'node:path'
import { lstat, readFile, stat, type FileContent } from './reads.ts'

const ROOT = 0
/**
 * Maximum number of quarantined copies per file. The last copy is overwritten, so an attacker cannot fill the
 * directory.
 */
const ASIDE_MAX = 9

/** Thrown for a file that another user may have planted. The message is a clause such as "it is a symlink". */
export class UntrustedFile extends Error {
  override readonly name = 'UntrustedFile'
}

/** Users whose files the daemon trusts: root and the daemon's own user. */
export function trustedUsers(): readonly number[] {
  return [ROOT, process.geteuid!()]
}

/**
 * Reads a whole file.
 * @param bytesMax size limit; a larger file is an error
 * @throws UntrustedFile, or the system error (ENOENT if the file does not exist)
 */
export function readStored(path: string, bytesMax: number): Buffer {
  const { stats, bytes } = readUnchecked(path, bytesMax)
  if (!stats.isFile()) throw new UntrustedFile('it is not a regular file')
  if (!trustedUsers().includes(stats.uid)) throw new UntrustedFile(`it is owned by user ${stats.uid}`)
  if (bytes === undefined) throw new Error(`it is larger than ${bytesMax} bytes`)
  return bytes
}

/**
 * Reads a file. The caller must check its type and owner.
 * @param ownLinks follow a symlink if only a trusted user can have created it
 * @throws UntrustedFile for any other symlink, or the system error
 */
export function readUnchecked(path: string, bytesMax: number, ownLinks = false): FileContent {
  try {
    return readFile(path, bytesMax, constants.O_NOFOLLOW)
  } catch (error) {
    if (!(error instanceof Error && 'code' in error && error.code === 'ELOOP')) throw error
    const isOwn = ownLinks && trustedUsers().includes(lstat(path).uid) && !isOpenToOthers(dirname(path))
    if (!isOwn) throw new UntrustedFile('it is a symlink')
    return readFile(path, bytesMax)
  }
}

/** Whether untrusted users can write to a directory. */
export function isOpenToOthers(directory: string): boolean {
  const { uid, mode } = stat(directory)
  return !trustedUsers().includes(uid) || (mode & 0o022) !== 0
}

/**
 * Quarantines an untrusted file by renaming it. It is not deleted, because it may be its owner's only copy.
 * @returns whether the rename succeeded
 */
export function quarantineFile(path: string): boolean {
  const asideOf = (number: number): string => `${path}.untrusted-${number}`
  let number = 1
  while (number < ASIDE_MAX && lstatSync(asideOf(number), { throwIfNoEntry: false }) !== undefined) number++
  try {
    renameSync(path, asideOf(number))
    return true
  } catch {
    return false
  }
}

/** Returns the original name of a quarantined file, or undefined for any other name. */
export function nameBefore(aside: string): string | undefined {
  return /^(.+)\.untrusted-\d$/u.exec(aside)?.[1]
}
