/**
 * Crash-safe file writes: write a temporary file, fsync it, rename it over the target, and fsync the directory
 * (rename(2) is atomic but not durable). Readers see either the old or the new content. A symlink at the target path is
 * replaced, not followed.
 */
import { randomBytes } from 'node:crypto'
import { fchmodSync, fsyncSync, linkSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { link, mkdir, open, readdir, rename, rm } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { openFile } from './open-file.ts'
import { queueOf } from './queues.ts'

/** Suffix that a temporary file adds to its target's name. */
const TEMPORARY = /\.[0-9a-f]{12}\.tmp$/u

export interface AtomicWriteOptions {
  /** File permissions, regardless of the umask. */
  mode: number
  /** Fail with EEXIST instead of replacing an existing file. */
  exclusive?: boolean
}

/**
 * Writes a file atomically. It blocks the thread, so a running daemon uses `replaceAtomically`.
 * @throws the system error; the target is then unchanged and no temporary file remains
 */
export function writeAtomically(path: string, data: string | Uint8Array, options: AtomicWriteOptions): void {
  const temporary = temporaryOf(path)
  try {
    writeNew(temporary, data, options.mode)
    // Unlike rename(2), link(2) fails if the target exists.
    if (options.exclusive === true) linkSync(temporary, path)
    else renameSync(temporary, path)
    syncDirectory(dirname(path))
  } finally {
    rmSync(temporary, { force: true })
  }
}

export interface ReplaceOptions extends Pick<AtomicWriteOptions, 'exclusive'> {
  /** Creates missing directories with this mode (subject to the umask). */
  directoryMode?: number
}

/** Asynchronous version of `writeAtomically`. The changes of one directory happen in the order of the calls. */
export function replaceAtomically(
  path: string,
  data: string | Uint8Array,
  mode: number,
  { exclusive, directoryMode }: ReplaceOptions = {},
): Promise<void> {
  return queueOf(
    'write',
    path,
  )(async () => {
    if (directoryMode !== undefined) await makeMissing(dirname(path), directoryMode)
    const temporary = temporaryOf(path)
    try {
      {
        await using file = await open(temporary, 'wx', 0o600)
        await file.writeFile(data)
        await file.chmod(mode)
        await file.sync()
      }
      await (exclusive === true ? link : rename)(temporary, path)
      await using directory = await open(dirname(path), 'r')
      await directory.sync()
    } finally {
      await rm(temporary, { force: true })
    }
  })
}

/** Removes a file if it exists, after the pending writes of its directory. */
export function removeFile(path: string, options?: { recursive: true }): Promise<void> {
  return queueOf('write', path)(() => rm(path, { force: true, ...options }))
}

/** The recursive mkdir of Node.js loops forever if the kernel returns ENOENT although the parent exists, as in /proc. */
async function makeMissing(path: string, mode: number): Promise<void> {
  const make = () =>
    mkdir(path, { mode }).catch((error: NodeJS.ErrnoException) => {
      if (error.code !== 'EEXIST') throw error
    })
  await make().catch(() => makeMissing(dirname(path), mode).then(make))
}

/**
 * Removes temporary files left by a killed writer. Call it only at startup, from the only process that writes these
 * files.
 * @param name target file name; if omitted, the temporary files of all targets in the directory are removed
 */
export async function removeHalfWritten(directory: string, name?: string): Promise<void> {
  for (const entry of await readdir(directory)) {
    const written = entry.replace(TEMPORARY, '')
    if (written === entry || written !== (name ?? written)) continue
    // Ignore errors: a directory with such a name was not created by DPR.
    await rm(join(directory, entry), { force: true }).catch(() => undefined)
  }
}

function temporaryOf(path: string): string {
  return `${path}.${randomBytes(6).toString('hex')}.tmp`
}

function writeNew(path: string, data: string | Uint8Array, mode: number): void {
  // Mode 0600 and 'wx' keep other users from reading the file early or planting a symlink.
  using file = openFile(path, 'wx', 0o600)
  writeFileSync(file.fd, data)
  fchmodSync(file.fd, mode)
  fsyncSync(file.fd)
}

function syncDirectory(path: string): void {
  using directory = openFile(path, 'r')
  fsyncSync(directory.fd)
}
