/** Wire format of a cluster key rotation (docs/design/key-rotation.md). The command's daemon only relays it. */
import { z } from 'zod'
import type { Topic } from '../../../../gossip/topic.ts'
import { parseJson, type JsonLimits } from '../../../base/bounded-json.ts'
import { peerId } from '../../../base/config/values.ts'
import { escapeInvisible } from '../../../base/text.ts'
import { signedTextSchema, type SignedText } from '../operator-key.ts'

/** Enough for the node ids of the largest cluster. */
const LIMITS: JsonLimits = { bytes: 65_536, values: 2_048 }
export const PROBLEM_CHARACTERS_MAX = 400
export const ASK_MS = 10_000

const bytes32 = z.string().regex(/^[\da-f]{64}$/u)
const nonce = z.string().max(64)

const stepSchema = z.object({
  /** `share` returns the new key, so that another command can resume the rotation. */
  action: z.enum(['accept', 'use', 'retire', 'share']),
  /** SHA-256 of the keys. */
  oldKey: bytes32,
  newKey: bytes32,
  /** The nodes that may have the new key. */
  nodes: z.array(peerId),
  from: peerId,
  to: peerId,
  /** The receiver's nonce, which changes with every step and start. */
  nonce,
})

/** Without a step, the request only asks for the node's state. `secret` is the new key, and comes with `accept`. */
export const requestSchema = z.object({ step: signedTextSchema.optional(), secret: bytes32.optional() })

const responseSchema = z.object({
  /** SHA-256 of the primary key. */
  key: bytes32,
  nonce,
  operatorKeys: z.array(signedTextSchema.shape.signer),
  /** The latest step of an unfinished rotation. */
  pending: signedTextSchema.optional(),
  /** Why the node cannot take part, or has refused the step. */
  problem: z.string().max(PROBLEM_CHARACTERS_MAX).transform(escapeInvisible).optional(),
  secret: bytes32.optional(),
})

export type Step = z.output<typeof stepSchema>
export type RotationRequest = z.output<typeof requestSchema>
export type RotationResponse = z.output<typeof responseSchema>
export type Relayed = RotationResponse | { failure: 'unreachable' | 'unsupported' }

export interface RotationMember {
  id: string
  /** The gossip address, if the node has been away for so long that its record has expired. */
  name: string
  self: boolean
  isAway: boolean
}

export const TOPIC_ROTATION: Topic<RotationRequest> = {
  name: 'key-rotation',
  requestBytes: LIMITS.bytes,
  responseBytes: LIMITS.bytes,
  read: (bytes) => requestSchema.safeParse(parseJson(bytes, LIMITS)).data,
}

export function readRotationResponse(bytes: Uint8Array): RotationResponse | undefined {
  return responseSchema.safeParse(parseJson(bytes, LIMITS)).data
}

export function readSignedStep(json: string): SignedText | undefined {
  return signedTextSchema.safeParse(parseJson(Buffer.from(json), LIMITS)).data
}

/** Does not verify the signature. */
export function readStep(text: string): Step | undefined {
  return stepSchema.safeParse(parseJson(Buffer.from(text), LIMITS)).data
}
