/**
 * What the transport needs to know about join tokens (links/join-exchange.ts). A token has two Ed25519 key pairs, and
 * each end has its own private key and the other's public key:
 *
 *     the token       holder's seed, issuer's public key
 *     the issuer      issuer's seed, holder's public key
 *
 * So the issuer's files cannot redeem a token, and one holder cannot pose as the issuer to another.
 */
import { createPrivateKey, createPublicKey, hash } from 'node:crypto'

export const SEED_BYTES = 32
/** The id and a tag take the place of a member's nonce and multistream-select header, 44 bytes. */
export const TOKEN_ID_DIGITS = 12
/** Twice the limit of a configuration file. */
export const GRANT_BYTES_MAX = 2_097_152

/** `rotated`: the cluster key has changed since the token was created. `starting`: the holder should try again. */
export const JOIN_VERDICTS = ['valid', 'expired', 'revoked', 'rotated', 'starting'] as const
export type JoinVerdict = (typeof JOIN_VERDICTS)[number]

export interface JoinIssuer {
  /** Looks up a token. Unauthenticated peers cause this call, so it must be cheap. Must not throw. */
  find(id: string): { verdict: JoinVerdict; holderKey: Uint8Array; issuerSeed: Uint8Array } | undefined
  /** Called once the holder is authenticated. @returns undefined if the token is no longer valid */
  grant(id: string, host: string): Uint8Array | undefined
}

export function publicKeyOfSeed(seed: Uint8Array): Buffer {
  const privateKey = createPrivateKey({ key: Buffer.from(seed), format: 'raw-private', asymmetricKeyType: 'ed25519' })
  return createPublicKey(privateKey).export({ format: 'raw-public' })
}

/** The id names a token in lists and logs. It is no secret. */
export function tokenIdOf(holderKey: Uint8Array): string {
  return hash('sha256', holderKey).slice(0, TOKEN_ID_DIGITS)
}

export function isTokenId(text: string): boolean {
  return text.length === TOKEN_ID_DIGITS && /^[\da-f]+$/u.test(text)
}
