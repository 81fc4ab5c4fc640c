/**
 * The operator key: an Ed25519 key that authorizes cluster-wide changes. Commands sign with it, and daemons only verify
 * against `operatorKeys`. The private key is PKCS #8 in PEM, and a public key is `ed25519:` and 43 base64url digits.
 *
 *     signed: "dpr-operator-1" 00 ‖ purpose ‖ 00 ‖ text
 */
import { createPublicKey, sign, verify, type KeyObject } from 'node:crypto'
import { z } from 'zod'
import { OPERATOR_KEY_PREFIX, operatorKey } from '../../base/config/values.ts'

/** A signature for one purpose is invalid for any other. */
type Purpose = 'document' | 'rotation' | 'trial'

export const signedTextSchema = z.object({
  text: z.string(),
  signer: operatorKey,
  /** 64 bytes in base64url. */
  signature: z.string().regex(/^[\w-]{85}[AQgw]$/u),
})

export type SignedText = z.output<typeof signedTextSchema>

export function publicKeyOf(privateKey: KeyObject): string {
  return OPERATOR_KEY_PREFIX + createPublicKey(privateKey).export({ format: 'jwk' }).x!
}

export function signText(privateKey: KeyObject, purpose: Purpose, text: string): SignedText {
  const signature = sign(null, signedBytes(purpose, text), privateKey).toString('base64url')
  return { text, signer: publicKeyOf(privateKey), signature }
}

/** @returns `untrusted` for a correct signature of a key that is not listed */
export function verifyText(
  { text, signer, signature }: SignedText,
  purpose: Purpose,
  trusted: readonly string[] | undefined,
): 'valid' | 'untrusted' | 'forged' {
  try {
    const x = signer.slice(OPERATOR_KEY_PREFIX.length)
    const key = createPublicKey({ key: { kty: 'OKP', crv: 'Ed25519', x }, format: 'jwk' })
    if (!verify(null, signedBytes(purpose, text), key, Buffer.from(signature, 'base64url'))) return 'forged'
  } catch {
    return 'forged'
  }
  return trusted?.includes(signer) === true ? 'valid' : 'untrusted'
}

function signedBytes(purpose: Purpose, text: string): Buffer {
  return Buffer.from(`dpr-operator-1\0${purpose}\0${text}`)
}
