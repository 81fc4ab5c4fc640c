/**
 * A node's permanent identity: an Ed25519 key pair. The peer id embeds the public key (an identity multihash, see the
 * libp2p peer id specification), so the id alone is enough to verify a signature. Signing uses the synchronous
 * node:crypto API, because the protocol core is synchronous.
 */
import { createPrivateKey, createPublicKey, sign, verify, type KeyObject } from 'node:crypto'
import { generateKeyPair, privateKeyFromProtobuf, privateKeyToProtobuf } from '@libp2p/crypto/keys'
import type { Ed25519PrivateKey } from '@libp2p/interface'
import { peerIdFromPrivateKey, peerIdFromString } from '@libp2p/peer-id'
import { setNewest } from '../../system/bounded-map.ts'
import { GossipError } from '../errors.ts'

/** Signs with the private key of one peer id. */
export interface Signer {
  readonly id: string
  /** Returns a signature of 64 bytes (RFC 8032). */
  sign(bytes: Uint8Array): Uint8Array
}

/** Whether the owner of `id` signed `bytes`. Never throws, even for invalid arguments. */
export type Verifier = (id: string, bytes: Uint8Array, signature: Uint8Array) => boolean

/**
 * Generates an identity in libp2p's protobuf encoding for private keys (68 bytes). Store it permanently and keep it
 * secret.
 */
export async function generateIdentity(): Promise<Uint8Array> {
  return privateKeyToProtobuf(await generateKeyPair('Ed25519'))
}

/** Parses the output of `generateIdentity`. Throws GossipError E_GOSSIP_IDENTITY. */
export function parseIdentity(bytes: Uint8Array): { id: string; privateKey: Ed25519PrivateKey } {
  const remedy = 'Restore the identity file from a backup, or delete it to start the node with a new identity.'
  try {
    const privateKey = privateKeyFromProtobuf(bytes)
    if (privateKey.type !== 'Ed25519') {
      throw new GossipError('E_GOSSIP_IDENTITY', `the identity is a ${privateKey.type} key, not Ed25519`, remedy)
    }
    return { id: peerIdFromPrivateKey(privateKey).toString(), privateKey }
  } catch (error) {
    if (error instanceof GossipError) throw error
    throw new GossipError(
      'E_GOSSIP_IDENTITY',
      `the identity (${bytes.length} bytes) is not a valid private key`,
      remedy,
      error,
    )
  }
}

export function createSigner(identity: Uint8Array): Signer {
  const { id, privateKey } = parseIdentity(identity)
  // libp2p's raw form is seed ‖ public key (RFC 8032). JWK (RFC 8037) needs them as separate fields.
  const seed = privateKey.raw.subarray(0, 32)
  const key = createPrivateKey({
    format: 'jwk',
    key: { kty: 'OKP', crv: 'Ed25519', d: base64url(seed), x: base64url(privateKey.publicKey.raw) },
  })
  return { id, sign: (bytes) => sign(null, bytes, key) }
}

/** Size of the parsed public key cache, larger than the maximum cluster size. The oldest entry is evicted. */
const KEYS_KEPT_MAX = 2_048
const publicKeys = new Map<string, KeyObject | undefined>()

export const verifySignature: Verifier = (id, bytes, signature) => {
  const key = publicKeyOf(id)
  return key !== undefined && signature.length === 64 && verify(null, bytes, key, signature)
}

function publicKeyOf(id: string): KeyObject | undefined {
  if (publicKeys.has(id)) return publicKeys.get(id)
  const key = parsePublicKey(id)
  setNewest(publicKeys, id, key, KEYS_KEPT_MAX)
  return key
}

function parsePublicKey(id: string): KeyObject | undefined {
  try {
    const peerId = peerIdFromString(id)
    if (peerId.type !== 'Ed25519') return undefined
    return createPublicKey({ format: 'jwk', key: { kty: 'OKP', crv: 'Ed25519', x: base64url(peerId.publicKey.raw) } })
  } catch {
    return undefined
  }
}

function base64url(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString('base64url')
}
