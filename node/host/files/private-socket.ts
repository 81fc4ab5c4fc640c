/**
 * Creates a Unix socket that only its owner can open, without any race window, even if other users can write to the
 * parent directory.
 */
import {
  chmodSync,
  closeSync,
  constants,
  fstatSync,
  lstatSync,
  mkdtempSync,
  openSync,
  readdirSync,
  renameSync,
  rmdirSync,
  rmSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { openFile } from '../../../system/files/open-file.ts'
import { makeDirectory } from './directory.ts'

/** Matches the temporary directories that mkdtemp creates for the prefix `.c-`. */
const TEMP_DIRECTORY = /^\.c-[A-Za-z0-9]{6}$/u
const DIRECTORY = constants.O_RDONLY | constants.O_DIRECTORY | constants.O_NOFOLLOW

export interface PrivateSocket {
  inode: bigint
  /**
   * Closes the descriptor of the temporary directory. Call it only after the server has closed. When the server closes,
   * it unlinks its bind path, which contains the descriptor number (/proc/self/fd/N/s). If that number had been reused,
   * the wrong file would be deleted.
   */
  release(): void
}

/**
 * Binds a socket in a private temporary directory, sets its mode, then renames it into place, which atomically replaces
 * a stale socket. The directory is accessed through its descriptor, because another user could swap its name at any
 * time.
 * @param listen binds the server to the given path
 */
export async function listenPrivately(
  socketPath: string,
  listen: (path: string) => Promise<unknown>,
): Promise<PrivateSocket> {
  const parent = dirname(socketPath)
  makeDirectory(parent, 0o755)
  // Clean up after a daemon that was killed during this function.
  for (const name of readdirSync(parent)) if (TEMP_DIRECTORY.test(name)) removeTempDirectory(join(parent, name))
  const nursery = mkdtempSync(join(parent, '.c-'))
  const descriptor = openSync(nursery, DIRECTORY)
  try {
    const { uid, mode } = fstatSync(descriptor)
    if (uid !== process.geteuid!() || (mode & 0o077) !== 0) throw new Error(`${nursery} is not private to this user`)
    const cradle = `/proc/self/fd/${descriptor}/s`
    await listen(cradle)
    chmodSync(cradle, 0o600)
    const { ino: inode } = lstatSync(cradle, { bigint: true })
    renameSync(cradle, socketPath)
    return { inode, release: () => closeSync(descriptor) }
  } catch (error) {
    closeSync(descriptor)
    throw error
  } finally {
    removeTempDirectory(nursery)
  }
}

/**
 * Removes a temporary socket directory. Only the socket is deleted; a directory with other content is left in place.
 */
function removeTempDirectory(path: string): void {
  try {
    using directory = openFile(path, DIRECTORY)
    rmSync(`/proc/self/fd/${directory.fd}/s`, { force: true })
    rmdirSync(path)
  } catch {
    // The directory belongs to another user or is already gone.
  }
}
