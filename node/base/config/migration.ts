/**
 * Reads the settings that any release has stored: in config.yaml, in a services file or in a shared document. Retired
 * keys are dropped in memory, and no file is rewritten. Pure.
 */
import type { KeyPath } from './rule.ts'
import { isMapping, type Mapping } from './spellings.ts'

interface RetiredKey {
  /** Dotted path. `check` stands for the check of any service, and for any entry of `checks`. */
  key: string
  /** The value that describes today's behavior, if one does. Any other value has lost its effect. */
  inForce?: boolean | number | string
  /** Today's behavior, as a clause: "load changes are always sent at once". */
  now: string
}

export const RETIRED_KEYS: readonly RetiredKey[] = []

export interface RetiredValue extends RetiredKey {
  path: KeyPath
  value: unknown
}

/** Returns a file's tree without its retired keys, and what was dropped. */
export function migrateConfig(tree: unknown): { value: unknown; retired: RetiredValue[] } {
  const retired: RetiredValue[] = []
  if (!isMapping(tree)) return { value: tree, retired }
  const migrated = mapValues(without(tree, '', [], retired), (section, name) => {
    if (name === 'services' && Array.isArray(section)) {
      return section.map((service, index) => migrateService(service, [name, index], retired))
    }
    if (!isMapping(section)) return section
    return name === 'checks'
      ? mapValues(section, (check, id) => (isMapping(check) ? without(check, 'check.', [name, id], retired) : check))
      : without(section, `${name}.`, [name], retired)
  })
  return { value: migrated, retired }
}

/** Returns one entry of `services` without its retired keys. */
export function migrateService(service: unknown, path: KeyPath = [], retired: RetiredValue[] = []): unknown {
  if (!isMapping(service) || !isMapping(service['check'])) return service
  return { ...service, check: without(service['check'], 'check.', [...path, 'check'], retired) }
}

function without(mapping: Mapping, prefix: string, path: KeyPath, retired: RetiredValue[]): Mapping {
  const rest = { ...mapping }
  for (const row of RETIRED_KEYS) {
    const name = row.key.slice(prefix.length)
    if (!row.key.startsWith(prefix) || name.includes('.') || !Object.hasOwn(rest, name)) continue
    retired.push({ ...row, path: [...path, name], value: rest[name] })
    delete rest[name]
  }
  return rest
}

function mapValues(mapping: Mapping, map: (value: unknown, key: string) => unknown): Mapping {
  return Object.fromEntries(Object.entries(mapping).map(([key, value]) => [key, map(value, key)]))
}
