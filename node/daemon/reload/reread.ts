/**
 * Merges a reread configuration into the active one. A changed key that needs a restart is reported and keeps its old
 * value. A reloadable key also keeps its old value if its new value depends on a key that needs a restart.
 */
import { isDeepStrictEqual } from 'node:util'
import { KEYS, type ConfigFile } from '../../base/config/keys.ts'
import type { Sections } from '../../base/config/rule.ts'
import { checkRules } from '../../base/config/rules.ts'
import { shareableServices } from '../../base/config/shared-services.ts'
import type { Problem } from '../../base/errors.ts'
import { breaksServices, NEEDS_RESTART } from '../../features/configuration/host-services.ts'

export interface Reloaded {
  /** The configuration to apply: new values for reloadable keys, old values for all other keys. */
  config: ConfigFile
  /** Changed keys that take effect now, such as `services` or `log.level`. */
  changed: string[]
  /** Changed keys that take effect only after a restart. */
  needRestart: string[]
}

/** Reloadable keys by dotted path. */
const RELOADED = new Map(KEYS.flatMap(({ path, reload }) => (reload === undefined ? [] : [[path.join('.'), reload]])))

/** Whether adding or removing a whole section is reloadable, which requires all of its keys to be reloadable. */
function isReloadedWhole(section: string): boolean {
  const keys = KEYS.filter(({ path }) => path.length > 1 && path[0] === section)
  return keys.length > 0 && keys.every(({ reload }) => reload === true)
}

type Tree = Readonly<Record<string, unknown>>

/** Merges the next configuration into the active one. */
export function reread(current: ConfigFile, next: ConfigFile): Reloaded {
  const waiting = new Set<string>()
  for (;;) {
    const merged = mergedOf(current, next, waiting)
    // Mixing old and new values can give an invalid configuration. For example, a new VIP may lie in a new address
    // range, and the range takes effect only after a restart.
    const broken = checkRules(merged.config as Sections).flatMap(({ path }) => [
      String(path[0]),
      path.slice(0, 2).map(String).join('.'),
    ])
    const offenders = merged.changed.filter((key) => broken.includes(key))
    if (offenders.length === 0) return merged
    for (const key of offenders) waiting.add(key)
  }
}

/** Merges two configurations key by key. @param waiting reloadable keys that must keep their old value */
function mergedOf(current: ConfigFile, next: ConfigFile, waiting: ReadonlySet<string>): Reloaded {
  const changed: string[] = []
  const needRestart: string[] = []
  const isLive = (key: string) => {
    const reload = RELOADED.get(key)
    if (reload === undefined && isReloadedWhole(key)) return !waiting.has(key)
    // In NAT mode, some keys are not reloadable, because the fallback eBPF program is loaded with the services that
    // were configured at startup.
    return !waiting.has(key) && (reload === true || (reload === 'not with nat' && current.addressing !== 'nat'))
  }
  /** Returns the new value if `key` is reloadable, otherwise the old value. */
  const choose = (key: string, before: unknown, after: unknown): unknown => {
    if (JSON.stringify(before) === JSON.stringify(after)) return before
    if (key !== '' && !key.includes('.') && !RELOADED.has(key) && isSection(before) && isSection(after))
      return merge(`${key}.`, before, after)
    ;(isLive(key) ? changed : needRestart).push(key)
    return isLive(key) ? after : before
  }
  const merge = (prefix: string, before: Tree, after: Tree): Tree => {
    const names = new Set([...Object.keys(before), ...Object.keys(after)])
    const chosen = [...names].map((name) => [name, choose(`${prefix}${name}`, before[name], after[name])] as const)
    return Object.fromEntries(chosen.filter(([, value]) => value !== undefined))
  }
  // The cast is safe, because every key comes from one of two configurations with the same shape.
  const config = merge('', current, next) as ConfigFile
  return { config, changed, needRestart }
}

function isSection(value: unknown): value is Tree {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}

/** The shared document in force: its services on this node, and what this node cannot honor of it. */
interface DocumentInForce {
  services: ConfigFile['services']
  problems: readonly Problem[]
  /** Returns both for another file. */
  resolve: (file: ConfigFile) => { services: ConfigFile['services']; problems: Problem[] }
}

/**
 * Replaces the services of a merged configuration with those of the shared document.
 * @throws NodeError if the file would break one of them, now or after a restart
 */
export function underDocument({ config, ...result }: Reloaded, file: ConfigFile, document: DocumentInForce) {
  const { services, problems } = document.resolve({ ...config, services: file.services })
  const isNew = ({ message }: Problem): boolean => !document.problems.some((known) => known.message === message)
  // Keys that need a restart must not break a service then.
  const found = problems.some(isNew) || result.needRestart.length === 0 ? problems : document.resolve(file).problems
  if (found.some(isNew)) throw breaksServices(found.filter(isNew))
  const [changed, needRestart] = [result.changed.filter(isHostKey), result.needRestart.filter(isHostKey)]
  const active = { ...config, services: problems.includes(NEEDS_RESTART) ? document.services : services }
  // The document can refer to the check of a service in the file.
  if (changed.length === 0 && !isDeepStrictEqual(active.services, document.services)) changed.push('checks')
  const shareable = (some: ConfigFile['services']) => shareableServices({ ...file, services: some })
  const isIgnored =
    file.services.length > 0 &&
    (services.length !== file.services.length || !isDeepStrictEqual(shareable(services), shareable(file.services)))
  return {
    config: active,
    services,
    problems,
    result: { changed, needRestart, ...(isIgnored && { notInForce: ['services'] }) },
  }
}

function isHostKey(key: string): boolean {
  return key !== 'services'
}
