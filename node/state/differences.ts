/**
 * Detects configuration drift between nodes: versions, and the configuration keys that member records carry for this
 * comparison. A key is compared only if both nodes advertise it. Peers with the same differing value share one warning,
 * so the output stays short in a large cluster. services/warnings.ts compares the services. Pure.
 */
import { createHash } from 'node:crypto'
import type { Member, MemberRecord } from '../../gossip/types.ts'
import { FAILOVER_KEY } from '../../gossip/voters.ts'
import type { Config } from '../base/config/keys.ts'
import { someOf } from '../base/format.ts'
import { NOPREEMPT_KEY } from './claims.ts'
import type { Condition } from '../base/conditions/condition.ts'

/** Maximum number of differing values shown per key, most common first. */
const VALUES_SHOWN_MAX = 4
/** Maximum number of items shown for a list value. */
const ITEMS_SHOWN_MAX = 8
/** Maximum length of a list value in a member record, in characters. Gossip allows 160. */
const LIST_CHARACTERS_MAX = 120
const POLICY = 'policy.'
const COMMIT_DIGITS = 7
/** `ed25519:` and eight digits. */
const KEY_CHARACTERS = 16

/** Returns the configuration keys that must match on all nodes and are not otherwise part of the member record. */
export function clusterWideSettings({
  publishedRanges,
  gossip,
  tunnels = 'ip',
  policy,
  hooks,
  nopreempt,
  operatorKeys = [],
}: Config): Record<string, string> {
  return {
    publishedRanges: listText([...new Set(publishedRanges)].toSorted()),
    'gossip.preset': gossip.preset,
    tunnels,
    ...(hooks.announce !== undefined && { [FAILOVER_KEY]: hooks.failover }),
    ...(nopreempt === true && { [NOPREEMPT_KEY]: 'true' }),
    ...(operatorKeys.length > 0 && {
      operatorKeys: listText(operatorKeys.map((key) => `${key.slice(0, KEY_CHARACTERS)}...`).toSorted()),
    }),
    ...Object.fromEntries(Object.entries(policy).map(([key, value]) => [`${POLICY}${key}`, String(value)])),
  }
}

/** Formats a list as `10.1.0.96/28, 10.2.0.96/28`. A long list is shortened to its first items and an 8-digit hash. */
function listText(items: readonly string[]): string {
  const whole = items.join(', ')
  if (whole.length <= LIST_CHARACTERS_MAX) return whole
  const digits = createHash('sha256').update(whole).digest('hex').slice(0, 8)
  return `${items.slice(0, 3).join(', ')} and ${items.length - 3} more (${digits})`
}

/**
 * Returns one warning for each value on a peer that differs from this node's value.
 * @param isPolicySet whether a cluster-wide policy is set, which overrides the policy keys in the configuration files
 */
export function differences(members: readonly Member[], isPolicySet: boolean): Condition[] {
  const self = members.find((member) => member.self)
  if (self === undefined) return []
  const others = alike(
    members.filter(({ self: isOwn, status }) => !isOwn && (status === 'alive' || status === 'suspect')),
  )
  return Object.entries(valuesOf(self.record))
    .filter(([key]) => !isPolicySet || !key.startsWith(POLICY))
    .flatMap(([key, own]) => {
      const code = key === 'version' || key === 'commit' ? 'version-differs' : 'setting-differs'
      return differencesIn(key, own, others).map((text) => ({ code, key, text }))
    })
}

/** A group of nodes that advertise identical values. */
interface Alike {
  says: Readonly<Record<string, readonly string[]>>
  names: string[]
}

/** Groups nodes by their advertised values. There is almost always one group, which keeps the comparison cheap. */
function alike(members: readonly Member[]): Alike[] {
  const kinds = new Map<string, Alike>()
  for (const { record } of members) {
    const { software, configured } = record
    const key = [software, ...Object.entries(configured).flat()].join('\n')
    const kind = kinds.get(key)
    if (kind === undefined) kinds.set(key, { says: valuesOf(record), names: [record.name] })
    else kind.names.push(record.name)
  }
  return [...kinds.values()]
}

/** Returns the values to compare by key, each as a list. */
function valuesOf({ software, configured }: MemberRecord): Alike['says'] {
  // A git checkout reports `0.1.0+2d37f33` and a package `0.1.0+20261220.2d37f33`. Releases report no commit.
  const [version, build] = software.split('+', 2)
  const commit = build?.split('.').at(-1)!.slice(0, COMMIT_DIGITS)
  return {
    version: [version!],
    ...(commit !== undefined && { commit: [commit] }),
    ...Object.fromEntries(Object.entries(configured).map(([key, value]) => [key, [value]])),
  }
}

export function differencesIn(key: string, own: readonly string[], others: readonly Alike[]): string[] {
  const groups = new Map<string, { value: readonly string[]; names: string[] }>()
  for (const { names, says } of others) {
    const value = says[key]
    if (value === undefined || value.join() === own.join()) continue
    const group = groups.get(value.join())
    if (group === undefined) groups.set(value.join(), { value, names: [...names] })
    else group.names.push(...names)
  }
  const sorted = [...groups.values()].toSorted((a, b) => b.names.length - a.names.length)
  const rest = sorted.slice(VALUES_SHOWN_MAX).flatMap(({ names }) => names)
  return [
    ...sorted.slice(0, VALUES_SHOWN_MAX).map(({ value, names }) => {
      const have = names.length === 1 ? 'has' : 'have'
      return `${someOf(names)} ${have} ${key} ${valueText(value, own)}; this node has ${valueText(own, value)}`
    }),
    ...(rest.length === 0 ? [] : [`${key} also differs on ${someOf(rest)}`]),
  ]
}

/**
 * Formats a value as `tcp/443, tcp/80`. For a long list, shows only the items that the other node lacks: `tcp/443 and
 * the 39 that both have`
 */
function valueText(items: readonly string[], others: readonly string[]): string {
  if (items.length === 0) return 'none'
  if (items.length <= ITEMS_SHOWN_MAX) return items.join(', ')
  const odd = [...new Set(items).difference(new Set(others))]
  const common = items.length - odd.length
  if (odd.length === 0) return `only the ${common} that both have`
  return `${someOf(odd, ITEMS_SHOWN_MAX)}${common === 0 ? '' : ` and the ${common} that both have`}`
}
