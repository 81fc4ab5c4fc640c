/** Wire format of the convergence query. */
import { z } from 'zod'
import type { Topic } from '../../../gossip/topic.ts'
import { parseJson, type JsonLimits } from '../../base/bounded-json.ts'

/** A report has one entry for each kind of pending work, and each entry names only a few nodes or addresses. */
const REPORT_LIMITS: JsonLimits = { bytes: 65_536, values: 512 }
export const WHY_CHARACTERS_MAX = 512

/** The request is empty, and any payload from a newer version is ignored. */
export const TOPIC_CONVERGENCE: Topic<true> = {
  name: 'convergence',
  requestBytes: 1_024,
  responseBytes: REPORT_LIMITS.bytes,
  read: () => true,
}

export const SUBJECTS = ['members', 'owners', 'paths', 'health', 'tables'] as const
export type Subject = (typeof SUBJECTS)[number]

const word = z.string().max(64)
const reportSchema = z.object({
  /** Hashes of the gossip that the node has received, by subject. */
  digests: z.record(word, word),
  pending: z.array(z.object({ about: word, why: z.string().max(WHY_CHARACTERS_MAX) })),
})

export type NodeReport = z.output<typeof reportSchema>

/** Returns undefined for an invalid report. */
export function readNodeReport(bytes: Uint8Array): NodeReport | undefined {
  return reportSchema.safeParse(parseJson(bytes, REPORT_LIMITS)).data
}
