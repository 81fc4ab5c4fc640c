/**
 * Shared context for all changes to the host: the external commands and the journal. A lock on the journal ensures that
 * only one daemon changes the host at a time.
 */
import { closeSync, constants, fstatSync, mkdirSync, openSync, statSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import koffi from 'koffi'
import { HostError } from '../../system/errors.ts'
import type { Classifier } from '../kernel/loader/classifier.ts'
import type { Commands } from '../../system/linux/command.ts'
import { quarantineFile, trustedUsers } from '../../system/files/stored-file.ts'
import { openJournal, type Journal } from './journal.ts'
import type { TableWriter } from './table-writer.ts'

/** The two log levels used here; compatible with a pino logger. */
export interface HostLog {
  info(fields: object, message: string): void
  warn(fields: object, message: string): void
}

export interface HostContext {
  readonly commands: Commands
  readonly tables: TableWriter
  readonly device: string
  readonly classifier: Omit<Classifier, 'use' | 'status'> | undefined
  /** Returns the journal. The first call takes the lock and opens it. @throws HostError E_HOST_BUSY */
  journal(): Promise<Journal>
}

/** The journal of a runtime directory, locked and opened on first use. */
export class LockedJournal {
  readonly #directory: string
  readonly #device: string
  readonly #log: HostLog
  #lock: HostLock | undefined
  #opened: Journal | undefined

  constructor(directory: string, device: string, log: HostLog) {
    this.#directory = directory
    this.#device = device
    this.#log = log
  }

  async open(): Promise<Journal> {
    this.#lock ??= takeHostLock(this.#directory)
    try {
      this.#opened ??= await openJournal(this.#directory, this.#device, (why) =>
        this.#log.info({ runtimeDirectory: this.#directory }, `ignoring the stale journal of host changes: ${why}`),
      )
      return this.#opened
    } catch (error) {
      await this.#release()
      throw error
    }
  }

  /** Deletes the journal and releases the lock. Call it once all changes have been undone. */
  async discard(): Promise<void> {
    await this.#opened?.discard()
    this.#opened = undefined
    await this.#release()
  }

  async #release(): Promise<void> {
    await this.#lock?.release()
    this.#lock = undefined
  }
}

/**
 * Returns a predicate that tests whether an interface is the one recorded in a journal entry. It compares both name and
 * index, so that a re-created interface does not match.
 */
export function matchesInterface({ interface: name, ifindex }: { interface: string; ifindex: number }) {
  return (own: { name: string; ifindex: number }) => own.name === name && own.ifindex === ifindex
}

export function interfaceGone(what: string): HostError {
  return new HostError(
    'E_INTERFACE_GONE',
    `${what} no longer exists`,
    'Restore the interface, or correct its name in the configuration. A re-created interface has a new index, which ' +
      'must be read again before the next attempt.',
  )
}

/** flock(2) constants from <sys/file.h>. The function is called in the C library that Node is linked with. */
const LOCK_EX = 2
const LOCK_NB = 4
const EWOULDBLOCK = 11
const OPEN_ATTEMPTS = 3

interface HostLock {
  /** Removes the file and releases the lock. */
  release(): Promise<void>
}

/**
 * Takes the lock that allows only one daemon to change this host. It is a flock(2) on a file that only root can open.
 * The kernel releases it when the process dies, so a crash leaves no stale lock or PID file. An abstract Unix socket
 * would also be released, but any local user could bind its name first.
 * @throws HostError E_HOST_BUSY if another process holds the lock.
 */
export function takeHostLock(runtimeDirectory: string): HostLock {
  const file = join(runtimeDirectory, 'host.lock')
  let descriptor = openLockFile(runtimeDirectory, file)
  const flock = koffi.load(null).func('int flock(int, int)') as (descriptor: number, operation: number) => number
  for (;;) {
    if (flock(descriptor, LOCK_EX | LOCK_NB) !== 0) throw notLocked(descriptor, file)
    // If the previous holder deleted the file after we opened it, we have locked an unlinked file and must retry.
    if (statSync(file, { throwIfNoEntry: false })?.ino === fstatSync(descriptor).ino) break
    closeSync(descriptor)
    descriptor = openLockFile(runtimeDirectory, file)
  }
  return {
    release: async () => {
      await rm(file, { force: true })
      closeSync(descriptor)
    },
  }
}

function notLocked(descriptor: number, file: string): HostError {
  const errno = koffi.errno()
  closeSync(descriptor)
  return new HostError(
    'E_HOST_BUSY',
    errno === EWOULDBLOCK ? `another process holds ${file}` : `cannot lock ${file} (errno ${errno})`,
    'Only one DPR daemon can run per host. Stop the other daemon, or give this one its own network namespace and ' +
      'runtimeDirectory.',
  )
}

function openLockFile(runtimeDirectory: string, file: string): number {
  try {
    mkdirSync(runtimeDirectory, { recursive: true, mode: 0o755 })
    for (let attempt = 1; ; attempt++) {
      // O_NOFOLLOW: DPR never creates a symlink here. Following one with O_CREAT would create a file at the symlink's
      // target.
      const descriptor = openSync(file, constants.O_RDWR | constants.O_CREAT | constants.O_NOFOLLOW, 0o600)
      // If another user created the file, that user could hold the lock forever.
      if (attempt === OPEN_ATTEMPTS || trustedUsers().includes(fstatSync(descriptor).uid)) return descriptor
      closeSync(descriptor)
      quarantineFile(file)
    }
  } catch (error) {
    throw new HostError(
      'E_JOURNAL',
      `cannot open ${file}: ${String(error)}`,
      'The runtimeDirectory must exist or be creatable, and be writable by the daemon.',
      error,
    )
  }
}
