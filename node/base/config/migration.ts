/**
 * Reads the settings that any release has stored: in config.yaml, in a services file or in a shared document. Retired
 * keys are dropped in memory, and no file is rewritten. Pure.
 */
import type { KeyPath } from './rule.ts'
import { isMapping, type Mapping } from './spellings.ts'
import { valueAt } from './tree.ts'

interface RetiredKey {
  /** Dotted path. `check` stands for the check of any service, and for any entry of `checks`. */
  key: string
  /** The value that describes today's behavior, if one does. Any other value has lost its effect. */
  inForce?: boolean | number | string
  /** Today's behavior, as a clause: "load changes are always sent at once". */
  now: string
}

export const RETIRED_KEYS: readonly RetiredKey[] = [
  { key: 'check.halfOpen', inForce: true, now: 'a tcp check without a payload is always half-open' },
  { key: 'check.learn', inForce: true, now: 'a web check always learns the normal response' },
  { key: 'check.reuse', inForce: true, now: 'a web check always reuses TLS handshakes while it sees no clients' },
  { key: 'keepStickyClients', inForce: true, now: 'a sticky client always stays while it has open connections' },
  { key: 'probeAddresses', inForce: true, now: "nodes always probe each other's addresses" },
  { key: 'load.countConnections', inForce: true, now: 'load source requests always spreads open connections' },
  { key: 'load.push', inForce: true, now: 'load source requests always sends load changes at once' },
  { key: 'load.timeoutMs', inForce: 2_500, now: 'load.url has 2.5 s to respond' },
  { key: 'tunnelNetwork', inForce: 'auto', now: 'WireGuard uses a private network if both nodes are on it' },
  { key: 'datapath.maglevTables', inForce: 256, now: 'every node has space for 256 Maglev tables' },
  { key: 'datapath.unprovenShare', inForce: 0.25, now: 'half-open flows may take a quarter of the flow table' },
  { key: 'datapath.queueFrames', inForce: 4_096, now: 'the TUN queue holds 4,096 frames per worker' },
]

export interface RetiredValue extends RetiredKey {
  path: KeyPath
  value: unknown
}

/** Returns a file's tree without its retired keys, and what was dropped. */
export function migrateConfig(tree: unknown): { value: unknown; retired: RetiredValue[] } {
  const retired: RetiredValue[] = []
  if (!isMapping(tree)) return { value: tree, retired }
  const migrated = mapValues(without(withLoadSource(tree), '', [], retired), (section, name) => {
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

/**
 * `requests` ignores `load.fullAt` and `policy.minLoad` when it balances. A file that sets one of them without a source
 * has tuned the flow count, which was the default up to 0.4.0, so it keeps that source.
 */
function withLoadSource(tree: Mapping): Mapping {
  const load = tree['load'] ?? {}
  const isTuned = (valueAt(load, ['fullAt']) ?? valueAt(tree, ['policy', 'minLoad'])) !== undefined
  return isTuned && isMapping(load) ? { ...tree, load: { ...load, source: load['source'] ?? 'flows' } } : tree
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
