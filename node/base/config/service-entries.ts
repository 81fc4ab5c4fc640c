/**
 * Reads the entries of a shared document, without regard to a host, and writes them in canonical form. The input may
 * come from any member, so the work is linear in its size. Pure.
 */
import { z } from 'zod'
import { yieldToIo } from '../../../system/event-loop.ts'
import type { Finding } from './findings.ts'
import { CHECK_DEFAULTS, timeoutMsOf } from './implied-check.ts'
import { migrateService } from './migration.ts'
import { hasCredentials, MISSING_CHECK, splitReference, type Check } from './named-checks.ts'
import type { KeyPath, RuleProblem, ServiceEntry } from './rule.ts'
import { PREFIXES_MAX as LIST_MAX, SERVICES_MAX, servicesSchema, VIPS_MAX } from './service-keys.ts'
import { FRONTENDS_MAX, PREFIXES_MAX } from './service-rules.ts'
import { isMapping, itemSlot, keySlot, readTexts, type Slot, type Mapping } from './spellings.ts'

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
    type: true, port: true, path: true, host: true, statuses: true, intervalMs: true,
    timeoutMs: true, rise: true, fall: true, insecure: true, send: true, sendHex: true, expect: true, expectHex: true,
    ca: false, command: false, args: false,
  },
  checkTypes: {
    tcp: true, web: true, http: true, https: true, udp: true, dns: true, none: true, program: false, missing: false,
  },
}
export const ALL_CLIENTS = ['0.0.0.0/0', '::/0']
const schema = servicesSchema.element
/** The lists of addresses, with their maximum lengths. */
const ADDRESS_LISTS = [
  ['vips', VIPS_MAX],
  ['allow', LIST_MAX],
  ['deny', LIST_MAX],
] as const
/** No valid document has more different addresses. */
const ADDRESSES_MAX = PREFIXES_MAX + FRONTENDS_MAX

/** Reading this much JSON takes about 20 ms. */
const SLICE_CHARACTERS = 8_192

export interface Entry {
  /** Position in the document. */
  index: number
  service: ServiceEntry
  /** The name of its check, which is not yet resolved. */
  use?: string | undefined
  /** Whether invalid keys were left out. The rules would then report only the consequences. */
  isPartial?: boolean
}

interface Reading {
  entries: readonly Entry[]
  findings: readonly Finding[]
}

/** The services of a document are never modified, and are resolved again at every reload. */
const readings = new WeakMap<readonly unknown[], Reading>()

export function readEntries(services: readonly unknown[]): Reading {
  if (!readings.has(services)) Array.from(readEntriesInSteps(services))
  return readings.get(services)!
}

/** Does the work of a later `readEntries`, and lets the event loop run in between. */
export async function readEntriesAhead(services: readonly unknown[] | null): Promise<void> {
  if (services === null) return
  const steps = readEntriesInSteps(services)
  for (let index = 0, characters = 0; steps.next().done !== true; index++) {
    characters += JSON.stringify(services[index]).length
    if (characters < SLICE_CHARACTERS) continue
    characters = 0
    await yieldToIo()
  }
}

/** Does the work of a later `readEntries`, and yields after each entry. */
export function* readEntriesInSteps(services: readonly unknown[]): Generator<void, void> {
  const findings: Finding[] = []
  if (services.length === 0 || services.length > SERVICES_MAX) {
    const because = `with ${services.length} services`
    findings.push({ path: ['services'], because, remedy: `list 1 to ${SERVICES_MAX} services` })
  }
  const addresses = new Map<string, string>()
  const read = (stored: unknown, index: number): Entry[] => {
    const written = migrateService(stored)
    const { rest, use, problems } = splitReference(written, index)
    const { lists, others, errors } = splitAddresses(rest, addresses)
    const value = upToFirstErrors({ name: 'services', schema }, others)
    const { data, error } = schema.safeParse(value)
    errors.push(...(error?.issues ?? []))
    if (rest === written && data?.check !== undefined) errors.push(...unsharedParts(data.check))
    findings.push(...problems, ...errors.map((found) => ({ ...found, path: ['services', index, ...found.path] })))
    if (data !== undefined && errors.length === 0) return [{ index, service: { ...data, ...lists }, use }]
    const service = isMapping(value) ? validPart(value, lists, new Set(errors.map(({ path }) => path[0]))) : undefined
    return service === undefined ? [] : [{ index, service, isPartial: true }]
  }
  const entries: Entry[] = []
  for (const [index, written] of services.slice(0, SERVICES_MAX).entries()) {
    entries.push(...read(written, index))
    yield
  }
  readings.set(services, { entries, findings })
}

type AddressLists = Pick<ServiceEntry, (typeof ADDRESS_LISTS)[number][0]>

/**
 * Reads the address lists apart from the other keys. Addresses dominate the cost, and services often repeat them.
 * @param known the addresses that have been read, which this function extends
 */
function splitAddresses(written: unknown, known: Map<string, string>) {
  const lists: AddressLists = {}
  const errors: Finding[] = []
  if (!isMapping(written)) return { lists, others: written, errors }
  const others = { ...written }
  for (const [key, max] of ADDRESS_LISTS) {
    const items: unknown = written[key]
    if (!Array.isArray(items) || items.length === 0) continue
    // The key keeps its place in the schema's output.
    others[key] = undefined
    const type = schema.shape[key].unwrap().element
    const refuse = (path: KeyPath, because: string, remedy: string): void => void errors.push({ path, because, remedy })
    const read: string[] = []
    if (items.length > max) refuse([key], `with ${items.length} entries`, `list at most ${max}`)
    for (const [place, item] of items.slice(0, max).entries()) {
      const id = typeof item === 'string' ? `${key === 'vips'} ${item}` : ''
      if (!known.has(id)) {
        const { data, error } = type.safeParse(readTexts({ name: key, schema: type }, item))
        if (error !== undefined) errors.push({ ...error.issues[0]!, path: [key, place] })
        else if (known.size < ADDRESSES_MAX) known.set(id, data)
        else refuse([key], 'but the services have too many addresses', `use at most ${PREFIXES_MAX} in allow and deny`)
      }
      const address = known.get(id)
      if (address === undefined) break
      read.push(address)
    }
    if (read.length === items.length) lists[key] = read
  }
  return { lists, others, errors }
}

/** Reads texts such as `TCP`, and cuts each list after its first invalid item, because errors are expensive. */
function upToFirstErrors(slot: Slot, value: unknown): unknown {
  if (slot.schema === undefined || typeof value === 'string') return readTexts(slot, value)
  if (isMapping(value))
    return Object.fromEntries(
      Object.entries(value).map(([key, one]) => [key, upToFirstErrors(keySlot(slot, key), one)]),
    )
  const itemType = Array.isArray(value) ? itemSlot(slot).schema : undefined
  if (itemType === undefined) return value
  const items: unknown[] = []
  for (const item of value as unknown[]) {
    // No list may be longer, not even one for which the schema has no limit.
    if (items.length > LIST_MAX) return [...items, null]
    items.push(readTexts({ name: slot.name, schema: itemType }, item))
    if (!z.safeParse(itemType, items.at(-1)).success) break
  }
  return items
}

/**
 * Returns what remains of an entry that this version cannot read. An unknown key may be a restriction, so the node
 * leaves serving to its peers, and an unreadable access list admits nobody.
 */
function validPart(value: Mapping, lists: AddressLists, invalid: ReadonlySet<unknown>): ServiceEntry | undefined {
  if (['protocol', 'port', 'ports', 'vips'].some((key) => invalid.has(key))) return undefined
  const valid = Object.keys(SHARED.keys).filter((key) => key in value && !invalid.has(key))
  const { data } = schema.safeParse(Object.fromEntries(valid.map((key) => [key, value[key]])))
  const closed = (invalid.has('allow') || invalid.has('deny')) && { deny: ALL_CLIENTS }
  return data && { ...data, ...lists, ...closed, check: MISSING_CHECK }
}

/** Reports the first reason why a check must not be in a document. The message never shows credentials. */
export function unsharedParts(check: Check): RuleProblem[] {
  const key = SHARED.checkTypes[check.type]
    ? (Object.keys(check) as (keyof Check)[]).find((one) => !SHARED.checkKeys[one])
    : 'type'
  if (key === undefined && !hasCredentials(check)) return []
  const because = `${key === undefined ? 'with a password or token in its request, ' : ''}which a shared document must not contain`
  const remedy = "define the check under checks in each node's configuration file, and write check: { use: NAME }"
  return [{ path: ['check', key ?? 'type'], because, remedy }]
}

/** Returns an entry as plain JSON, with its keys in the order of the schema and without default values. */
export function canonicalEntry({ service, use }: Pick<Entry, 'service' | 'use'>): unknown {
  if (service.check === undefined) return service
  if (use !== undefined) return { ...service, check: { use } }
  const { type, ...others } = service.check
  if (type === 'none') return { ...service, check: 'none' }
  // The documents of 0.4.0 state the timeout of a web check, and would otherwise differ from the same file.
  const defaults: Partial<Check> = { ...CHECK_DEFAULTS, ...(type !== 'web' && { timeoutMs: timeoutMsOf({ type }) }) }
  const set = Object.entries(others).filter(([key, value]) => value !== defaults[key as keyof Check])
  return { ...service, check: { type, ...Object.fromEntries(set) } }
}
