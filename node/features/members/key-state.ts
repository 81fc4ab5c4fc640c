/**
 * The state files that a key rotation leaves beside the configured key files. An unusable file counts as missing. The
 * early start reads them, so this module loads no schemas.
 */
import { join } from 'node:path'
import type { Files } from '../../host/files.ts'

/** Enough for the node ids of the largest cluster. */
const FILE_BYTES_MAX = 131_072

/** The key of the hashes that select a node for a client or flow. It must be the same on all nodes. */
export interface HashKey {
  /** 16 bytes. */
  readonly bytes: Uint8Array
  /** Fingerprint of the cluster key from which it was derived. */
  readonly origin: string
}

interface KeyState {
  'hash-key.json': {
    /** In hex. Empty while it is derived from the primary cluster key, when it also signs path probes. */
    key: string
    origin: string
    /** Fingerprints of the accepted keys. A node with none of them may have moved to another cluster. */
    clusterKeys: readonly string[]
  }
  'key-rotation.json': {
    /** The latest signed step of an unfinished rotation, as JSON. */
    step: string
    /** The primary keys with which that rotation is unfinished, as hashes. */
    during: readonly string[]
    /** The keys after the latest step, in hex. The first is the primary key. */
    secrets: readonly string[]
    /** Hashes of retired keys, oldest first. */
    retired: readonly string[]
  }
}

export function readHashKeyFile(files: Files, directory: string | undefined): KeyState['hash-key.json'] {
  const { key, origin, clusterKeys } = read(files, directory, 'hash-key.json')
  return { key: hex([key], 32).join(), origin: hex([origin], 8).join(), clusterKeys: hex(clusterKeys, 8) }
}

export function readRotationFile(files: Files, directory: string | undefined): KeyState['key-rotation.json'] {
  const { step, during, secrets, retired } = read(files, directory, 'key-rotation.json')
  const text = typeof step === 'string' ? step : ''
  return { step: text, during: hex(during, 64), secrets: hex(secrets, 64), retired: hex(retired, 64) }
}

/** @throws NodeError E_FILE_UNWRITABLE */
export function writeKeyState<Name extends keyof KeyState>(
  files: Files,
  directory: string,
  name: Name,
  value: KeyState[Name],
): Promise<void> {
  return files.replace(join(directory, name), `${JSON.stringify(value)}\n`, 0o600)
}

function read(files: Files, directory: string | undefined, name: keyof KeyState): Record<string, unknown> {
  if (directory === undefined) return {}
  try {
    return { ...(JSON.parse(files.read(join(directory, name), FILE_BYTES_MAX).toString()) as object) }
  } catch {
    return {}
  }
}

function hex(list: unknown, digits: number): string[] {
  if (!Array.isArray(list)) return []
  return list.filter(
    (one): one is string => typeof one === 'string' && one.length === digits && /^[\da-f]+$/u.test(one),
  )
}
