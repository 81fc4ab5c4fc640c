/** The RPC by which an entry node (pinned-clients.ts) asks a backend node (held-clients.ts) for its sticky clients. */
import { z } from 'zod'
import type { Topic } from '../../../../gossip/topic.ts'
import { parseJson } from '../../../base/bounded-json.ts'

/** Maximum number of clients in a response, which must fit in one RPC message. */
export const HELD_CLIENTS_MAX = 16_000
const HASH_BYTES = 4
/** Enough for 1,024 services and 65,536 slots. */
const LIMITS = { bytes: 32_768, values: 1_100 }

const requestSchema = z.object({
  /** The services that share an affinity table, by their ids in member records. */
  services: z.array(z.number()),
  slotCount: z.int().min(1),
  /** One bit per slot, set if the entry node's table gives the slot to the backend node. */
  slots: z.base64(),
  /** Number of clients that the entry node has pinned to the backend node now; at least 1 during a table change. */
  pinned: z.int().min(0).max(HELD_CLIENTS_MAX),
})
export type HeldRequest = z.infer<typeof requestSchema>

export const TOPIC_HELD: Topic<HeldRequest> = {
  name: 'affinity.held',
  requestBytes: LIMITS.bytes,
  responseBytes: HELD_CLIENTS_MAX * HASH_BYTES,
  read: (bytes) => requestSchema.safeParse(parseJson(bytes, LIMITS)).data,
}

/** A response lists the affinity hashes of the clients with open connections whose slots are not set, sorted. */
export function encodeClients(hashes: Uint32Array): Uint8Array {
  const bytes = Buffer.alloc(hashes.length * HASH_BYTES)
  for (const [i, hash] of hashes.entries()) bytes.writeUInt32BE(hash, i * HASH_BYTES)
  return bytes
}

export function readClients(bytes: Uint8Array): number[] {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  return Array.from({ length: Math.floor(bytes.length / HASH_BYTES) }, (_, i) => view.getUint32(i * HASH_BYTES))
}
