/** The difference between two lists of canonical services, as data and as text, without secrets. Pure. */
import { isDeepStrictEqual } from 'node:util'
import { z } from 'zod'
import { nameOfEntry } from './ports.ts'
import { secrecyAt, withoutSecrets } from './secret-values.ts'
import { servicesSchema } from './service-keys.ts'
import { inlineYaml } from './services-yaml.ts'
import { isMapping, type Mapping } from './spellings.ts'

/** Limits of the text. The data is complete. */
const ITEMS_SHOWN_MAX = 8
const SERVICES_SHOWN_MAX = 50

/** `before` or `after` is absent if the key is unset. A change between two lists also has `added` and `removed`. */
interface KeyChange {
  /** Such as `allow` or `check.path`. */
  key: string
  before?: unknown
  after?: unknown
  added?: unknown[]
  removed?: unknown[]
  /** Set if the list differs in more than `added` and `removed` say. The order of `nodes` can select the primary. */
  isReordered?: true
}

export interface ServicesDiff {
  added: { name: string; service: Mapping }[]
  removed: { name: string; service: Mapping }[]
  changed: { name: string; keys: KeyChange[] }[]
  /** Whether the services that remain are listed in another order. */
  isReordered: boolean
}

const SERVICE = ['services', 0]

const naming = z
  .object(servicesSchema.element.shape)
  .pick({ name: true, protocol: true, port: true, ports: true, vips: true })

/** An entry from a later version may have no name that this version can derive. */
function byName(services: readonly unknown[]): Map<string, Mapping> {
  const named = new Map<string, Mapping>()
  for (const [index, service] of services.entries()) {
    const keys = naming.safeParse(service).data
    const name = keys && nameOfEntry(keys)
    named.set(name === undefined || named.has(name) ? `services[${index}]` : name, isMapping(service) ? service : {})
  }
  return named
}

export function diffServices(before: readonly unknown[], after: readonly unknown[]): ServicesDiff {
  const [old, next] = [byName(before), byName(after)]
  const { added, removed, isReordered } = diffLists([...old.keys()], [...next.keys()])
  const shown = (service: unknown) => withoutSecrets(SERVICE, service) as Mapping
  return {
    added: added.map((name) => ({ name, service: shown(next.get(name)) })),
    removed: removed.map((name) => ({ name, service: shown(old.get(name)) })),
    changed: [...next]
      .map(([name, service]) => ({ name, keys: diffValues([], old.get(name) ?? service, service) }))
      .filter(({ keys }) => keys.length > 0),
    isReordered,
  }
}

function diffLists<Item>(before: readonly Item[], after: readonly Item[]) {
  const [old, next] = [new Set(before), new Set(after)]
  const [wasKept, isKept] = [before.filter((item) => next.has(item)), after.filter((item) => old.has(item))]
  const isReordered = !isDeepStrictEqual(wasKept, isKept)
  return { added: [...next.difference(old)], removed: [...old.difference(next)], isReordered }
}

function diffValues(path: readonly string[], before: unknown, after: unknown): KeyChange[] {
  if (isDeepStrictEqual(before, after)) return []
  if (isMapping(before) && isMapping(after)) {
    const [old, next] = [new Map(Object.entries(before)), new Map(Object.entries(after))]
    return Object.keys({ ...before, ...after }).flatMap((key) =>
      diffValues([...path, key], old.get(key), next.get(key)),
    )
  }
  const at = [...SERVICE, ...path]
  const change = {
    key: path.join('.'),
    ...(before !== undefined && { before: withoutSecrets(at, before) }),
    ...(after !== undefined && { after: withoutSecrets(at, after) }),
  }
  if (!Array.isArray(before) || !Array.isArray(after) || secrecyAt(at) === true) return [change]
  const { added, removed, isReordered } = diffLists<unknown>(before, after)
  return [{ ...change, added, removed, ...(isReordered && { isReordered }) }]
}

/** Names services and keys but no values, because a check may contain a secret. */
export function diffSummary({ added, removed, changed }: ServicesDiff, ifRemoved: string, ifAdded: string): string[] {
  return [
    ...changed.map(({ name, keys }) => `${name} (${keys.map(({ key }) => key).join(', ')})`),
    ...removed.map(({ name }) => `${name} (${ifRemoved})`),
    ...added.map(({ name }) => `${name} (${ifAdded})`),
  ]
}

/** Names the services that lose a `deny` entry or their `allow` list, or gain an `allow` entry. */
export function relaxedServices({ removed, changed }: ServicesDiff): string[] {
  const isRelaxed = ({ key, before, after, added = [], removed: gone = [] }: KeyChange): boolean =>
    (key === 'allow' || key === 'deny') &&
    before !== undefined &&
    (after === undefined || (key === 'allow' ? added : gone).length > 0)
  return [
    ...removed.filter(({ service }) => 'allow' in service || 'deny' in service),
    ...changed.filter(({ keys }) => keys.some(isRelaxed)),
  ].map(({ name }) => name)
}

/** Returns no lines if nothing differs. */
export function diffLines({ added, removed, changed, isReordered }: ServicesDiff): string[] {
  const some = <Item>(items: readonly Item[], sign: string, lines: (item: Item) => string[]): string[] => [
    ...items.slice(0, SERVICES_SHOWN_MAX).flatMap(lines),
    ...(items.length > SERVICES_SHOWN_MAX ? [`${sign} and ${items.length - SERVICES_SHOWN_MAX} more`] : []),
  ]
  const line = (key: string, text: string): string => `    ${inlineYaml(key)}: ${text}`
  return [
    ...some(removed, '-', ({ name, service }) => [
      `- ${name}`,
      // A renamed service must not lose these unnoticed.
      ...['allow', 'deny', 'check'].flatMap((key) => (key in service ? line(key, valueText(service[key])) : [])),
    ]),
    ...some(added, '+', ({ name, service }) => [
      `+ ${name}`,
      ...Object.entries(service).flatMap(([key, value]) => (key === 'name' ? [] : line(key, valueText(value)))),
    ]),
    ...some(changed, '~', ({ name, keys }) => [`~ ${name}`, ...keys.map((one) => line(one.key, changeText(one)))]),
    ...(isReordered ? ['~ the order of the services'] : []),
  ]
}

function changeText({ before, after, added, removed = [], isReordered }: KeyChange): string {
  if (added === undefined || ![before, after].some(isLong)) return `${valueText(before)} -> ${valueText(after)}`
  return [
    ...(added.length > 0 ? [`added ${valueText(added)}`] : []),
    ...(removed.length > 0 ? [`removed ${valueText(removed)}`] : []),
    ...(isReordered ? ['order or duplicates changed'] : []),
  ].join(', ')
}

function isLong(value: unknown): value is unknown[] {
  return Array.isArray(value) && value.length > ITEMS_SHOWN_MAX
}

function valueText(value: unknown): string {
  if (!isLong(value)) return value === undefined ? '(not set)' : inlineYaml(value)
  return `${inlineYaml(value.slice(0, ITEMS_SHOWN_MAX))} and ${value.length - ITEMS_SHOWN_MAX} more`
}
