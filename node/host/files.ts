/** The host's files: the daemon's state, its secrets, and the keys that the operator supplies. */
import type { AtomicWriteOptions } from '../../system/files/atomic-file.ts'
import type { Config } from '../base/config/keys.ts'
import type { OwnerFinding } from './files/owners.ts'
import type { PrivateFile, KeyFile } from './files/private-file.ts'

/** All writes are atomic. They throw NodeError E_FILE_UNWRITABLE, and then leave the file unchanged. */
export interface Files {
  /** Reads a state file. @throws UntrustedFile, or an error whose `code` is ENOENT if the file is missing */
  readonly read: (path: string, bytesMax: number) => Buffer
  /** Reads a secret that the daemon has generated; undefined if it is missing. @throws NodeError */
  readonly readSecret: (file: PrivateFile) => Uint8Array | undefined
  /** Reads a key that the operator has supplied. @throws NodeError */
  readonly readKey: (path: string, file: KeyFile) => string
  /** Reads the CA certificate of a health check. @throws NodeError E_CONFIG_INVALID */
  readonly readCa: (path: string) => string
  /** Returns a text that changes with a file's content, owner or mode, without reading the file. Never throws. */
  readonly stamp: (path: string) => string
  /** Whether a directory entry exists, even a dangling symlink. */
  readonly exists: (path: string) => boolean
  readonly isExecutable: (path: string) => boolean
  /** @throws NodeError E_FILE_EXISTS if `exclusive` is set and the file exists */
  readonly write: (path: string, data: string | Uint8Array, options: AtomicWriteOptions) => void
  /** Writes without blocking the thread. */
  readonly replace: (path: string, data: string, mode: number) => Promise<void>
  /**
   * Resolves the symlinks to a file of the operator, so that `replace` keeps them.
   * @throws NodeError E_FILE_UNWRITABLE if the file cannot be replaced
   */
  readonly replaceable: (path: string) => string
  /** Removes a file if it exists. With `recursive`, also removes a directory in its place. */
  readonly remove: (path: string, options?: { recursive: true }) => void
  /** Renames an unusable file, so that the operator can restore it. Never throws. */
  readonly quarantine: (path: string) => void
  /** Creates a directory and its parents, if they are missing. */
  readonly makeDirectory: (path: string, mode: number) => void
}

/** Maintenance of the state and runtime directories. Only the holder of the single-instance lock may change them. */
export interface StateDirectories {
  /** Quarantines the state files that belong to an untrusted user. */
  readonly quarantineUntrusted: (config: Config) => void
  /** Removes the temporary files of a writer that was killed. */
  readonly removeHalfWritten: (directory: string) => Promise<void>
  /** Finds the files that other users can modify. */
  readonly checkOwnership: (config: Config) => readonly OwnerFinding[]
}
