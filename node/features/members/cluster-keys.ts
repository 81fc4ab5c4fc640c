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
import { parseClusterKey, generateClusterKey } from '../../../gossip/links/cluster-key.ts'
import { NodeError } from '../../base/errors.ts'

/** Fingerprint length. 32 bits distinguish a few keys without revealing anything useful about them. */
const FINGERPRINT_DIGITS = 8
const PROBE_KEY_BYTES = 16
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
  /** The 32 secret bytes of the first key. */
  secret: Uint8Array
}

/**
 * Reads all configured key files and removes duplicate keys. File ownership is checked separately (`checkKeyOwnership`
 * in files/owners.ts).
 * @throws NodeError E_CLUSTER_KEY_MISSING, E_CLUSTER_KEY_EXPOSED or E_CLUSTER_KEY_INVALID
 */
export function readClusterKeys(
  files: Files,
  config: Pick<Config, 'clusterKeyFile'> & { gossip: Pick<Config['gossip'], 'otherClusterKeyFiles'> },
): ClusterKeys {
  const byFingerprint = new Map<string, ClusterKey>()
  for (const path of [config.clusterKeyFile, ...config.gossip.otherClusterKeyFiles]) {
    const key = readClusterKeyFile(files, path)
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
export function createClusterKeyFile(files: Files, path: string): void {
  files.write(path, generateClusterKey(), { mode: 0o600, exclusive: true })
}
