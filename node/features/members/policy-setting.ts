/**
 * Encodes, parses and validates the balancing policy as a cluster-wide setting and as command-line arguments. Uses the
 * configuration schema, so the valid values and the error messages are the same.
 */
import { z } from 'zod'
import { parseJson, type JsonLimits } from '../../base/bounded-json.ts'
import { policySchema, type Config } from '../../base/config/keys.ts'
import { Ambiguous, readTexts, type Mapping } from '../../base/config/spellings.ts'
import { NodeError } from '../../base/errors.ts'

export type PolicyValue = Config['policy']

/** Size limits for policy JSON from any source. This version's policy has five values. */
export const POLICY_JSON: JsonLimits = { bytes: 2_048, values: 256 }

/** Name of the gossip setting. */
export const POLICY_SETTING = 'policy'

/**
 * Largest cluster in which all members are queried for their active policy. In a larger cluster a node reports only its
 * own, because without a full mesh each query needs a new connection.
 */
export const POLICY_ASKED_MAX = 64

const KEYS = ['name', 'tolerance', 'z', 'minLoad', 'slowStartMs'] as const

/** Policy keys and their command-line names. */
const FLAGS: Readonly<Record<string, string>> = {
  name: 'NAME',
  tolerance: '--tolerance',
  z: '--z',
  minLoad: '--min-load',
  slowStartMs: '--slow-start-ms',
}

/**
 * @param isReset whether every node shall return to its configuration file. `policy` is then the
 * one in the writer's file.
 */
export function policyBytes(policy: PolicyValue, isReset = false): Uint8Array {
  const values = Object.fromEntries(KEYS.map((key) => [key, policy[key]]))
  return new TextEncoder().encode(JSON.stringify({ ...values, ...(isReset && { reset: true }) }))
}

export function isPolicyReset(bytes: Uint8Array): boolean {
  return z.object({ reset: z.literal(true) }).safeParse(parseJson(bytes, POLICY_JSON)).success
}

/**
 * Parses a policy and ignores unknown keys. Returns undefined for an invalid policy, which may come from a newer
 * version or a malicious member.
 */
export function policyFrom(bytes: Uint8Array): PolicyValue | undefined {
  try {
    const value = parseJson(bytes, POLICY_JSON) as Record<string, unknown>
    // Require the name explicitly. The schema would fill in a default, which is meant only for configuration files.
    if (typeof value['name'] !== 'string') return undefined
    return policySchema.parse(Object.fromEntries(KEYS.map((key) => [key, value[key]])))
  } catch {
    return undefined
  }
}

/** Describes a policy change, for example `ring → above-average, tolerance 0.05 → 0.1`. */
export function policyDifference(before: PolicyValue, after: PolicyValue): string {
  const changed = KEYS.filter((key) => before[key] !== after[key])
  const texts = changed.map((key) => `${key === 'name' ? '' : `${key} `}${before[key]} → ${after[key]}`)
  return texts.length === 0 ? `${after.name} unchanged` : texts.join(', ')
}

/**
 * Applies a partial change to a policy. Omitted keys keep their values.
 * @param change any subset of the policy keys
 * @throws NodeError E_USAGE with all problems
 */
export function changedPolicy(policy: PolicyValue, change: Readonly<Record<string, unknown>>): PolicyValue {
  const read = readTexts({ name: 'policy', schema: policySchema }, { ...policy, ...change }) as Mapping
  const parsed = policySchema.safeParse(read)
  if (parsed.success) return parsed.data
  const problems = parsed.error.issues.map((issue) => problemOf(issue, read))
  throw new NodeError('E_USAGE', problems[0]!.message, { remedy: problems[0]!.remedy, problems })
}

function problemOf(issue: z.core.$ZodIssue, values: Mapping) {
  if (issue.code === 'unrecognized_keys') {
    return { message: `unknown policy setting: ${issue.keys.join(', ')}`, remedy: `use ${KEYS.join(', ')}` }
  }
  const key = String(issue.path[0])
  const value = values[key]
  const { text, remedy } = value instanceof Ambiguous ? value : { text: value, remedy: issue.message }
  return { message: `${FLAGS[key] ?? key} is ${JSON.stringify(text)}`, remedy }
}

/** A member's policy state: the version, its writer, and whether the policy is in effect. */
export const policyStateSchema = z.object({
  version: z.int().min(0),
  writer: z.string().max(128).nullable(),
  inForce: z.boolean(),
})
