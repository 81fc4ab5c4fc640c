/**
 * Reads the entries of a shared document, without regard to a host, and writes them in canonical form. The input may
 * come from any member, so the work is linear in its size. Pure.
 */
import { z } from 'zod'
import type { Finding } from './config.ts'
import { hasCredentials, MISSING_CHECK, splitReference, type Check } from './named-checks.ts'
import type { RuleProblem, ServiceEntry } from './rule.ts'
import { SERVICES_MAX, servicesSchema } from './service-keys.ts'
import { isMapping, itemSchemaOf, mapChildren, withStandardSpelling, type Mapping } from './spellings.ts'

/** Whether a document may have a key or check type. The types force a decision for each new one. */
// prettier-ignore
const SHARED: {
  keys: Record<keyof ServiceEntry, true>
  checkKeys: Record<keyof Check, boolean>
  checkTypes: Record<Check['type'], boolean>
} = {
  keys: {
    name: true, protocol: true, port: true, ports: true, vips: true, nodes: true, backups: true, mode: true,
    failback: true, failClosed: true, onMarkedDown: true, targetPort: true, policy: true, affinity: true, allow: true,
    deny: true, containers: true, check: true,
  },
  checkKeys: {
    type: true, port: true, halfOpen: true, path: true, host: true, learn: true, statuses: true, intervalMs: true,
    timeoutMs: true, rise: true, fall: true, insecure: true, send: true, sendHex: true, expect: true, expectHex: true,
    ca: false, command: false, args: false,
  },
  checkTypes: { tcp: true, web: true, http: true, https: true, udp: true, dns: true, program: false, missing: false },
}
const ALL_CLIENTS = ['0.0.0.0/0', '::/0']
const schema = servicesSchema.element

export interface Entry {
  /** Position in the document. */
  index: number
  service: ServiceEntry
  /** The name of its check, which is not yet resolved. */
  use?: string | undefined
  /** Whether invalid keys were left out. The rules would then report only the consequences. */
  isPartial?: boolean
}

export function readEntries(services: readonly unknown[]): { entries: Entry[]; findings: Finding[] } {
  const findings: Finding[] = []
  if (services.length === 0 || services.length > SERVICES_MAX) {
    const because = `with ${services.length} services`
    findings.push({ path: ['services'], because, remedy: `list 1 to ${SERVICES_MAX} services` })
  }
  const entries = services.slice(0, SERVICES_MAX).flatMap((written, index): Entry[] => {
    const { rest, use, problems } = splitReference(written, index)
    const value = upToFirstErrors(schema, rest)
    const { data, error } = schema.safeParse(value)
    const issues = error?.issues ?? []
    const refused = rest === written && data?.check !== undefined ? unsharedParts(data.check, index) : []
    findings.push(...problems, ...refused)
    findings.push(...issues.map((issue) => ({ ...issue, path: ['services', index, ...issue.path] })))
    if (data !== undefined && refused.length === 0) return [{ index, service: data, use }]
    const service = isMapping(value) ? validPart(value, new Set(issues.map(({ path }) => path[0]))) : undefined
    return service === undefined ? [] : [{ index, service, isPartial: true }]
  })
  return { entries, findings }
}

/** Standardizes the spelling, and cuts each list after its first invalid item, because errors are expensive. */
function upToFirstErrors(type: unknown, value: unknown): unknown {
  if (typeof value === 'string') return withStandardSpelling(type, value)
  const itemType = Array.isArray(value) ? itemSchemaOf(type) : undefined
  if (itemType === undefined) return mapChildren(type, value, upToFirstErrors)
  const items: unknown[] = []
  for (const item of value as unknown[]) {
    items.push(withStandardSpelling(itemType, item))
    if (!z.safeParse(itemType, items.at(-1)).success) break
  }
  return items
}

/**
 * Returns what remains of an entry that this version cannot read. An unknown key may be a restriction, so the node
 * leaves serving to its peers, and an unreadable access list admits nobody.
 */
function validPart(value: Mapping, invalid: ReadonlySet<unknown>): ServiceEntry | undefined {
  if (['protocol', 'port', 'ports', 'vips'].some((key) => invalid.has(key))) return undefined
  const valid = Object.keys(SHARED.keys).filter((key) => key in value && !invalid.has(key))
  return schema.safeParse({
    ...Object.fromEntries(valid.map((key) => [key, value[key]])),
    ...((invalid.has('allow') || invalid.has('deny')) && { deny: ALL_CLIENTS }),
    check: MISSING_CHECK,
  }).data
}

/** Reports the first reason why a check must not be in a document. The message never shows credentials. */
export function unsharedParts(check: Check, index = 0): RuleProblem[] {
  const key = SHARED.checkTypes[check.type]
    ? (Object.keys(check) as (keyof Check)[]).find((one) => !SHARED.checkKeys[one])
    : 'type'
  if (key === undefined && !hasCredentials(check)) return []
  const because = `${key === undefined ? 'with a password or token in its request, ' : ''}which a shared document must not contain`
  const remedy = "define the check under checks in each node's configuration file, and write check: { use: NAME }"
  return [{ path: ['services', index, 'check', key ?? 'type'], because, remedy }]
}

/** Returns an entry as plain JSON, with its keys in the order of the schema and without default values. */
export function canonicalEntry({ service, use }: Pick<Entry, 'service' | 'use'>): unknown {
  if (service.check === undefined) return service
  const { type, ...others } = service.check
  const set = Object.entries(others).filter(([key, value]) => value !== MISSING_CHECK[key as keyof Check])
  return { ...service, check: use === undefined ? { type, ...Object.fromEntries(set) } : { use } }
}
