/**
 * Loads the cluster keys that this node accepts: the primary key, used for dialing, and other keys during a rotation.
 * Derives each key's display fingerprint and mDNS tag.
 *
 * A key file is identical on every node and must be readable only by its owner. Its format is defined in
 * gossip/links/cluster-key.ts. This file handles reading, permission checks and error messages.
 */
import { createHash, hkdfSync } from 'node:crypto'
import type { Config } from '../config/keys.ts'
import { mdnsTag } from './mdns-records.ts'
import { closeSync, constants, fstatSync, openSync, readFileSync } from 'node:fs'
import { parseClusterKey } from '../../gossip/links/cluster-key.ts'
import { NodeError, errnoOf, remedyForUnreadable } from '../errors.ts'
import { decodeText, escapeInvisible } from '../text.ts'

export { generateClusterKey } from '../../gossip/links/cluster-key.ts'

/** Fingerprint length. 32 bits distinguish a few keys without revealing anything useful about them. */
const FINGERPRINT_DIGITS = 8
const PROBE_KEY_BYTES = 16
const FILE_BYTES_MAX = 1_024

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
  /** The 32 secret bytes of the first key. */
  secret: Uint8Array
}

/**
 * Reads all configured key files and removes duplicate keys. File ownership is checked separately (`checkKeyOwnership`
 * in files/owners.ts).
 * @throws NodeError E_CLUSTER_KEY_MISSING, E_CLUSTER_KEY_EXPOSED or E_CLUSTER_KEY_INVALID
 */
export function readClusterKeys(
  config: Pick<Config, 'clusterKeyFile'> & { gossip: Pick<Config['gossip'], 'otherClusterKeyFiles'> },
): ClusterKeys {
  const byFingerprint = new Map<string, ClusterKey>()
  for (const path of [config.clusterKeyFile, ...config.gossip.otherClusterKeyFiles]) {
    const key = readClusterKeyFile(path)
    const fingerprint = fingerprintOf(key.secret)
    if (!byFingerprint.has(fingerprint)) byFingerprint.set(fingerprint, key)
  }
  const keys = [...byFingerprint.values()]
  return {
    contents: keys.map(({ swarmKey }) => swarmKey),
    fingerprints: [...byFingerprint.keys()],
    tags: keys.map(({ secret }) => mdnsTag(secret)),
    probeKeys: keys.map(
      ({ secret }) => new Uint8Array(hkdfSync('sha256', secret, '', 'dpr flow hash', PROBE_KEY_BYTES)),
    ),
    secret: keys[0]!.secret,
  }
}

function fingerprintOf(secret: Uint8Array): string {
  return createHash('sha256').update(secret).digest('hex').slice(0, FINGERPRINT_DIGITS)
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
export function readClusterKeyFile(path: string): ClusterKey {
  const text = readText(path)
  try {
    const swarmKey = parseClusterKey(text)
    const digits = Buffer.from(swarmKey).toString('latin1').split('\n').at(-1)!
    return { swarmKey, secret: new Uint8Array(Buffer.from(digits, 'hex')) }
  } catch (error) {
    const what = error instanceof Error ? error.message : 'cannot be read'
    throw new NodeError('E_CLUSTER_KEY_INVALID', `${path}: ${what}`, { cause: error })
  }
}

function readText(path: string): string {
  let descriptor: number
  try {
    // Open without blocking, because a named pipe would stall the daemon until a writer opens it.
    descriptor = openSync(path, constants.O_RDONLY | constants.O_NONBLOCK)
  } catch (error) {
    const errno = errnoOf(error) ?? 'error'
    const what =
      errno === 'ENOENT'
        ? `no cluster key at ${escapeInvisible(path)}`
        : `cannot read the cluster key ${path} (${errno})`
    throw new NodeError('E_CLUSTER_KEY_MISSING', what, { cause: error, ...remedyForUnreadable(errno) })
  }
  try {
    // Check the open descriptor, because the path may point to a different file by now.
    const stats = fstatSync(descriptor)
    if (!stats.isFile()) throw new NodeError('E_CLUSTER_KEY_INVALID', `${path} is not a regular file`)
    const { mode, size } = stats
    if ((mode & 0o077) !== 0) {
      const bits = (mode & 0o777).toString(8).padStart(4, '0')
      throw new NodeError('E_CLUSTER_KEY_EXPOSED', `${path} has mode ${bits} and is accessible to other users`, {
        remedy: `chmod 600 ${path}; if untrusted users may have read the file, rotate the cluster key`,
      })
    }
    if (size > FILE_BYTES_MAX) {
      throw new NodeError(
        'E_CLUSTER_KEY_INVALID',
        `${path} is ${size} bytes, but a cluster key file is under 100 bytes`,
      )
    }
    return decodeText(readFileSync(descriptor))
  } finally {
    closeSync(descriptor)
  }
}
