/**
 * Loads the cluster keys that this node accepts: the primary key, used for dialing, and other keys during a rotation.
 * Derives each key's display fingerprint and mDNS tag.
 *
 * A key file is identical on every node and must be readable only by its owner. Its format is defined in
 * gossip/links/cluster-key.ts.
 */
import { createHash, hkdfSync } from 'node:crypto'
import type { Config } from '../../base/config/keys.ts'
import type { Files } from '../../host/files.ts'
import type { KeyFile } from '../../host/files/private-file.ts'
import { mdnsTag } from '../../host/mdns/mdns-records.ts'
import { clusterKeyText, KEYS_MAX, parseClusterKey, generateClusterKey } from '../../../gossip/links/cluster-key.ts'
import { NodeError } from '../../base/errors.ts'
import { readHashKeyFile, readRotationFile, type HashKey } from './key-state.ts'

/** Fingerprint length. 32 bits distinguish a few keys without revealing anything useful about them. */
export const FINGERPRINT_DIGITS = 8
export const HASH_KEY_BYTES = 16
const KEY_FILE: KeyFile = {
  name: 'cluster key',
  bytesMax: 1_024,
  codes: { missing: 'E_CLUSTER_KEY_MISSING', exposed: 'E_CLUSTER_KEY_EXPOSED', invalid: 'E_CLUSTER_KEY_INVALID' },
  afterExposure: 'rotate the cluster key',
}

export interface ClusterKeys {
  /** Keys in the transport's format. The first is used for dialing. */
  contents: readonly Uint8Array[]
  /** Fingerprints and tags of the keys, in the same order. */
  fingerprints: readonly string[]
  tags: readonly string[]
  /**
   * One 16-byte key per cluster key, for authenticating the datapath's path probes. The derivation is the same as in
   * older versions that supported only one cluster key.
   */
  probeKeys: readonly Uint8Array[]
  /** The 32 secret bytes of the first key, and of all keys. */
  secret: Uint8Array
  secrets: readonly Uint8Array[]
  /** The hash key to start with: the saved one, or else the first probe key, as in older versions. */
  hashKey: HashKey
  /** The latest signed step of an unfinished `dpr config rotate-cluster-key`, as JSON. */
  rotation: string | undefined
  /** Whether `clusterKeyFile` was restored with a key that the command has retired. The saved key replaces it. */
  isRetired: boolean
}

/**
 * Reads all configured key files and the keys of an unfinished rotation, and removes duplicates. File ownership is
 * checked separately (`checkKeyOwnership` in files/owners.ts).
 * @throws NodeError E_CLUSTER_KEY_MISSING, E_CLUSTER_KEY_EXPOSED or E_CLUSTER_KEY_INVALID
 */
export function readClusterKeys(
  files: Files,
  config: Pick<Config, 'clusterKeyFile'> & {
    gossip: Pick<Config['gossip'], 'otherClusterKeyFiles'>
    stateDirectory?: string
  },
): ClusterKeys {
  const paths = [config.clusterKeyFile, ...config.gossip.otherClusterKeyFiles]
  const all = paths.map((path) => readClusterKeyFile(files, path).secret)
  const rotation = readRotationFile(files, config.stateDirectory)
  const saved = rotation.secrets.map((digits) => Buffer.from(digits, 'hex'))
  const isRetired = rotation.retired.includes(digestOf(all[0]!))
  if (isRetired && saved[0]) all[0] = saved[0]
  const secret = all[0]!
  const isRotating = rotation.during.includes(digestOf(secret))
  if (isRotating) all.push(...saved)
  const secrets = [...new Map(all.map((one) => [digestOf(one), one])).values()].slice(0, KEYS_MAX)
  const fingerprints = secrets.map((one) => digestOf(one).slice(0, FINGERPRINT_DIGITS))
  const probeKeys = secrets.map((one) => new Uint8Array(hkdfSync('sha256', one, '', 'dpr flow hash', HASH_KEY_BYTES)))
  const { key, origin, clusterKeys } = readHashKeyFile(files, config.stateDirectory)
  const bytes = key === '' ? probeKeys[fingerprints.indexOf(origin)] : new Uint8Array(Buffer.from(key, 'hex'))
  const isSaved = bytes !== undefined && origin !== '' && clusterKeys.some((one) => fingerprints.includes(one))
  return {
    contents: secrets.map((one) => parseClusterKey(clusterKeyText(one))),
    fingerprints,
    tags: secrets.map((one) => mdnsTag(one)),
    probeKeys,
    secret,
    secrets,
    hashKey: isSaved ? { bytes, origin } : { bytes: probeKeys[0]!, origin: fingerprints[0]! },
    rotation: isRotating ? rotation.step : undefined,
    isRetired,
  }
}

/** Like `readClusterKeys`, but refuses a retired key, because a manual rotation may have outdated the saved key. */
export function rereadClusterKeys(files: Files, config: Config): ClusterKeys {
  const keys = readClusterKeys(files, config)
  if (!keys.isRetired) return keys
  throw new NodeError('E_CLUSTER_KEY_INVALID', `${config.clusterKeyFile} has a key that a rotation has retired`, {
    remedy:
      'copy the current key from a peer, or run dpr config rotate-cluster-key; then update the source of the file',
  })
}

/** Returns the SHA-256 of a key in hex. The key's fingerprint is its beginning. */
export function digestOf(secret: Uint8Array): string {
  return createHash('sha256').update(secret).digest('hex')
}

export interface ClusterKey {
  /** The file's text in canonical form, for the transport's private network. */
  swarmKey: Uint8Array
  /** The 32 secret bytes, from which keys for other purposes are derived. */
  secret: Uint8Array
}

/**
 * Reads a key file that only its owner can read.
 * @throws NodeError E_CLUSTER_KEY_MISSING, E_CLUSTER_KEY_EXPOSED or E_CLUSTER_KEY_INVALID; never shows the secret
 */
export function readClusterKeyFile(files: Files, path: string): ClusterKey {
  const text = files.readKey(path, KEY_FILE)
  try {
    const swarmKey = parseClusterKey(text)
    const digits = Buffer.from(swarmKey).toString('latin1').split('\n').at(-1)!
    return { swarmKey, secret: new Uint8Array(Buffer.from(digits, 'hex')) }
  } catch (error) {
    const what = error instanceof Error ? error.message : 'cannot be read'
    throw new NodeError('E_CLUSTER_KEY_INVALID', `${path}: ${what}`, { cause: error })
  }
}

/** Writes a new cluster key. @throws NodeError E_FILE_EXISTS, E_FILE_UNWRITABLE */
export function createClusterKeyFile(files: Files, path: string): Promise<void> {
  return files.replace(path, generateClusterKey(), 0o600, { exclusive: true })
}
