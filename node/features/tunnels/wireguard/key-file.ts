/** This node's WireGuard key pair. The private key is stored in wg(8) format, and the public key is derived from it. */
import { createPrivateKey, createPublicKey, generateKeyPairSync, type KeyObject } from 'node:crypto'
import { join } from 'node:path'
import { exists, withoutBlocking } from '../../../../system/files/reads.ts'
import { replaceFileAtomic } from '../../../host/files/atomic-file.ts'
import { NodeError } from '../../../base/errors.ts'
import { readPrivateFile } from '../../../host/files/private-file.ts'

export const WIREGUARD_KEY_FILE = 'wireguard.key'
/** The public key file is for operators. Its existence also shows that this node has used encryption before. */
const PUBLIC_FILE_NAME = 'wireguard.pub'
const KEY_BYTES = 32
/** Maximum key file size: the base64 key and a line ending. */
const FILE_BYTES_MAX = 64
/** PKCS #8 prefix for an X25519 private key (RFC 8410). */
const PKCS8_HEAD = Buffer.from('302e020100300506032b656e04220420', 'hex')

export interface WireguardKey {
  /** Both keys are base64. */
  privateKey: string
  publicKey: string
  /** Whether this is the node's first key, so that peers may still send it unencrypted packets. */
  isFirst: boolean
}

/** Runs a disk write, either immediately or with retries until it succeeds. */
export type Keep = (write: () => Promise<void>) => Promise<void>

/**
 * Loads the key from the state directory, or creates and saves one with mode 0600.
 * @throws NodeError E_WIREGUARD_KEY if the file exists but is unusable, or any error from `keep`
 */
export async function loadOrCreateWireguardKey(stateDirectory: string, keep?: Keep): Promise<WireguardKey> {
  return readWireguardKey(stateDirectory) ?? createWireguardKey(stateDirectory, keep)
}

/** Reads the key; undefined if there is none yet. @throws NodeError E_WIREGUARD_KEY */
export function readWireguardKey(stateDirectory: string, read = readPrivateFile): WireguardKey | undefined {
  const path = join(stateDirectory, WIREGUARD_KEY_FILE)
  const present = read({
    path,
    code: 'E_WIREGUARD_KEY',
    bytesMax: FILE_BYTES_MAX,
    harm: 'other users could decrypt and forge traffic between this node and its peers',
    afterRemoval: 'the next start generates a new key',
  })
  if (present === undefined) return undefined
  const text = Buffer.from(present).toString('latin1').trim()
  const bytes = Buffer.from(text, 'base64')
  if (bytes.length !== KEY_BYTES || bytes.toString('base64') !== text) {
    throw new NodeError('E_WIREGUARD_KEY', `${path} does not contain a valid WireGuard key`)
  }
  const key = createPrivateKey({ key: Buffer.concat([PKCS8_HEAD, bytes]), format: 'der', type: 'pkcs8' })
  return { privateKey: text, publicKey: textOf(createPublicKey(key), 'x'), isFirst: false }
}

/** Generates a key pair that replaces any existing one. @throws NodeError E_FILE_UNWRITABLE if `keep` throws it */
export async function createWireguardKey(
  stateDirectory: string,
  keep: Keep = (write) => write(),
): Promise<WireguardKey> {
  const pair = generateKeyPairSync('x25519')
  const [privateKey, publicKey] = [textOf(pair.privateKey, 'd'), textOf(pair.publicKey, 'x')]
  const [path, publicPath] = [join(stateDirectory, WIREGUARD_KEY_FILE), join(stateDirectory, PUBLIC_FILE_NAME)]
  const isFirst = await withoutBlocking(() => !exists(publicPath) && !exists(path))
  await keep(async () => {
    // Write the private key last, because the daemon reads only that file. If either write fails, the old key pair
    // stays in effect.
    await replaceFileAtomic(publicPath, `${publicKey}\n`, 0o644, { directoryMode: 0o700 })
    await replaceFileAtomic(path, `${privateKey}\n`, 0o600)
  })
  return { privateKey, publicKey, isFirst }
}

/** Extracts a key in base64 from its JSON Web Key form (RFC 8037): `d` is the private key and `x` the public key. */
function textOf(key: KeyObject, part: 'd' | 'x'): string {
  return Buffer.from(key.export({ format: 'jwk' })[part]!, 'base64url').toString('base64')
}
