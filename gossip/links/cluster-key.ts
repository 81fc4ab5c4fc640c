/**
 * The cluster key: a pre-shared key that a node needs to connect to the cluster. The key file is a libp2p private
 * network key (libp2p specification "Private Networks", version 1) with three lines:
 *
 *     /key/swarm/psk/1.0.0/
 *     /base16/
 *     64 hexadecimal digits
 */
import { GossipError } from '../errors.ts'

const HEADER = '/key/swarm/psk/1.0.0/'
const ENCODING = '/base16/'
const KEY_BYTES = 32
/** Maximum number of active keys. A rotation needs two. */
export const KEYS_MAX = 4

/** Generates the contents of a new key file, including the final newline. */
export function generateClusterKey(): string {
  return clusterKeyText(crypto.getRandomValues(new Uint8Array(KEY_BYTES)))
}

/** Returns the contents of the key file for a secret. */
export function clusterKeyText(secret: Uint8Array): string {
  return `${HEADER}\n${ENCODING}\n${Buffer.from(secret).toString('hex')}\n`
}

/**
 * Validates the contents of a key file and returns the canonical bytes for the transport. Throws GossipError
 * E_GOSSIP_CLUSTER_KEY with the reason. The error message never includes the secret.
 */
export function parseClusterKey(content: Uint8Array | string): Uint8Array {
  const text = typeof content === 'string' ? content : Buffer.from(content).toString('utf8')
  // Ignore spaces, zero-width characters and empty lines, which email and wikis often add.
  const [header, encoding, digits = '', ...rest] = text.replaceAll(/[^\S\r\n]|\p{Cf}/gu, '').match(/[^\r\n]+/gu) ?? []
  if (header === undefined) throw malformed('is empty')
  if (header !== HEADER) throw malformed(`does not begin with the line ${HEADER}`)
  if (encoding !== ENCODING) throw malformed(`does not have ${ENCODING} as its second line`)
  if (digits.length !== 2 * KEY_BYTES) {
    throw malformed(`has ${digits.length} digits on its third line instead of ${2 * KEY_BYTES}`)
  }
  if (!/^[0-9a-f]+$/i.test(digits)) throw malformed('has non-hexadecimal characters on its third line')
  if (rest.length > 0) throw malformed('has more than three lines')
  return Buffer.from(`${HEADER}\n${ENCODING}\n${digits.toLowerCase()}`)
}

function malformed(what: string): GossipError {
  return new GossipError(
    'E_GOSSIP_CLUSTER_KEY',
    `the cluster key ${what}`,
    'Copy the key file unchanged from another node, or create a new one with `dpr init`.',
  )
}
