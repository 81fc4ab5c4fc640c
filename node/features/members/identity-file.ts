/**
 * Stores the node's permanent identity key. With a new id after each restart, peers would treat the node as a new
 * member. The key format is defined in gossip/.
 */
import { join } from 'node:path'
import { errnoOf, NodeError } from '../../base/errors.ts'
import type { Files } from '../../host/files.ts'

export const IDENTITY_FILE = 'identity.key'
const IDENTITY_BYTES_MAX = 4_096
/** Disk-full errors, which may be temporary. */
const FULL: readonly (string | undefined)[] = ['ENOSPC', 'EDQUOT']

export interface Identity {
  /** The private key, in the form in which `generate` returned it. */
  key: Uint8Array
  path: string
  /** Whether the key was just generated, so that no peer knows this id yet. */
  created: boolean
  /** Writes the key to disk. Present only if the first write failed. @throws NodeError E_FILE_UNWRITABLE */
  save?: () => Promise<void>
}

/**
 * Loads the key from the state directory, or generates and saves a new one (mode 0600). If saving fails, the node
 * continues with the unsaved key in two cases: the disk is full, or the host had a key file before.
 * @param isNamed whether the key's node id is on the configured allow-list; if so, the key is trusted regardless of the
 * file's owner
 * @throws NodeError E_IDENTITY_INVALID if the file exists but is unusable (it is never replaced silently), or
 * E_FILE_UNWRITABLE if a new key cannot be saved
 */
export async function loadOrCreateIdentity(
  files: Files,
  stateDirectory: string,
  generate: () => Promise<Uint8Array>,
  isNamed?: (key: Uint8Array) => boolean,
): Promise<Identity> {
  const path = join(stateDirectory, IDENTITY_FILE)
  const isFirst = !files.exists(path)
  const present = readIdentity(files.readSecret, stateDirectory, isNamed)
  if (present !== undefined) return { key: present, path, created: false }
  const key = await generate()
  try {
    await files.replace(path, key, 0o600, { exclusive: true, directoryMode: 0o700 })
    return { key, path, created: true }
  } catch (error) {
    const errno = error instanceof NodeError ? errnoOf(error.cause) : undefined
    if (isFirst && !FULL.includes(errno)) throw error
    return { key, path, created: true, save: () => files.replace(path, key, 0o600) }
  }
}

/** @returns undefined if there is no key yet @throws NodeError E_IDENTITY_INVALID */
export function readIdentity(
  read: Files['readSecret'],
  stateDirectory: string,
  isNamed: (key: Uint8Array) => boolean = () => false,
): Uint8Array | undefined {
  return read({
    path: join(stateDirectory, IDENTITY_FILE),
    code: 'E_IDENTITY_INVALID',
    bytesMax: IDENTITY_BYTES_MAX,
    harm: 'other users could impersonate this node',
    afterRemoval: 'the node then joins as a new member',
    isNamed,
  })
}
