/**
 * Keeps this node's health verdicts and terms for the next daemon. Its first member record precedes its first health
 * check, and peers would otherwise see a primary fail, or a dead server recover, whenever its daemon restarts.
 */
import { join } from 'node:path'
import { z } from 'zod'
import type { Files } from '../../../host/files.ts'
import { readJsonFile, writeJsonFile } from '../../../host/files/json-file.ts'
import type { Serving } from '../../../state/services/advertised.ts'
import { serviceName, type Health } from '../../../state/services/service.ts'
import type { OwnState } from '../../../state/own-record.ts'

const FILE = 'verdicts.json'
const BYTES_MAX = 65_536
/** Leaves most of the file to the services with a gate. */
const UNHEALTHY_MAX = 128
const health = z.enum(['healthy', 'failing', 'refused'])
const verdictSchema = z.object({
  service: z.string(),
  ipv4: health,
  ipv6: health,
  term: z.int().min(0),
  /** See standby-watch.ts. Older versions omit it. */
  isStandby: z.boolean().optional(),
})
const fileSchema = z.object({ version: z.literal(1), bootId: z.string(), verdicts: z.array(verdictSchema) })

export type Verdict = z.infer<typeof verdictSchema>

/** Returns the previous daemon's verdicts, unless the host has rebooted or the node was stopped. */
export function readVerdicts(files: Files, runtimeDirectory: string, bootId: string): Verdict[] {
  const saved = readJsonFile(files, join(runtimeDirectory, FILE), BYTES_MAX, fileSchema).value
  return saved?.bootId === bootId ? saved.verdicts : []
}

/** Saves the verdicts, or removes the file if there are none. @throws NodeError E_FILE_UNWRITABLE */
export function writeVerdicts(
  files: Files,
  runtimeDirectory: string,
  bootId: string,
  verdicts: readonly Verdict[],
): Promise<void> {
  const path = join(runtimeDirectory, FILE)
  if (verdicts.length === 0) return files.remove(path, { recursive: true })
  return writeJsonFile(files, path, { version: 1, bootId, verdicts }, 0o755)
}

/** Returns the verdicts of the services that are unhealthy at all their IPv4 addresses. */
export function unhealthyOf({ health: ipv4Health, ipv6Health, unserved }: Serving): Verdict[] {
  const partial = new Set(unserved.map(serviceName))
  return [...ipv4Health]
    .filter(([service, ipv4]) => ipv4 !== 'healthy' && !partial.has(service))
    .slice(0, UNHEALTHY_MAX)
    .map(([service, ipv4]) => ({ service, ipv4, ipv6: ipv6Health.get(service) ?? ipv4, term: 0 }))
}

/** Returns the inputs of the member record of a starting daemon. */
export function advertisedOf(
  verdicts: readonly Verdict[],
): Required<Pick<OwnState, 'health' | 'ipv6Health' | 'terms'>> {
  const mapOf = <Value extends Health | number>(valueOf: (verdict: Verdict) => Value) =>
    new Map(verdicts.map((verdict) => [verdict.service, valueOf(verdict)]))
  return { health: mapOf(({ ipv4 }) => ipv4), ipv6Health: mapOf(({ ipv6 }) => ipv6), terms: mapOf(({ term }) => term) }
}
