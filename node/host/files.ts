/** The host's files: the daemon's state, its secrets, and the keys that the operator supplies. */
import type { ReplaceOptions } from '../../system/files/atomic-file.ts'
import type { Config } from '../base/config/keys.ts'
import type { OwnerFinding } from './files/owners.ts'
import type { PrivateFile, KeyFile } from './files/private-file.ts'

/** Synchronous functions, which wait for the disk. After its start, the daemon calls them only inside `Files.load`. */
interface FileReads {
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
  /**
   * Resolves the symlinks to a file of the operator, so that `replace` keeps them.
   * @throws NodeError E_FILE_UNWRITABLE if the file cannot be replaced
   */
  readonly replaceable: (path: string) => string
}

/** The changes of one directory happen in the order of the calls. */
export interface Files extends FileReads {
  /** Runs a function that reads files, without blocking the thread. It may run several times, so it must be pure. */
  readonly load: <Result>(read: () => Result) => Promise<Result>
  /**
   * Writes a file atomically, and resolves when it is on disk.
   * @throws NodeError E_FILE_UNWRITABLE, or E_FILE_EXISTS with `exclusive`; the file is then unchanged
   */
  readonly replace: (path: string, data: string | Uint8Array, mode: number, options?: ReplaceOptions) => Promise<void>
  /** Removes a file if it exists. With `recursive`, also removes a directory in its place. */
  readonly remove: (path: string, options?: { recursive: true }) => Promise<void>
  /** Renames an unusable file, so that the operator can restore it. Only for the start. Never throws. */
  readonly quarantine: (path: string) => void
}

/** Maintenance of the state and runtime directories. Only the holder of the single-instance lock may change them. */
export interface StateDirectories {
  /** Quarantines the state files that belong to an untrusted user. */
  readonly quarantineUntrusted: (config: Config) => void
  /** Removes the temporary files of a writer that was killed. */
  readonly removeHalfWritten: (directory: string) => Promise<void>
  /** Finds the files that other users can modify. */
  readonly checkOwnership: (config: Config) => Promise<readonly OwnerFinding[]>
}
