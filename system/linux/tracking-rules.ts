/**
 * Finds out from a host's firewall rules whether they use conntrack. The number of entries cannot show that: any rule
 * with `ct` keeps conntrack active, so DPR's own rule would stay after the host's last one is gone.
 *
 * The rules are read as JSON, because nft omits an iptables-nft extension from its text if it lacks the library.
 */
import { readTextOr } from '../files/optional-file.ts'

export type RuleFamily = 'ip' | 'ip6'

export interface Tracking {
  isUsed: boolean
  /** Whether rules may exempt some packets from conntrack, or give them a zone. */
  isSelective: boolean
  hasSnat: boolean
}

/** A rule in the output of `nft -j list ruleset`. */
export interface ListedRule {
  family: string
  table: string
  expr: unknown
}

/** Before version 1.0.6, nft does not name an extension. */
const TRACKS =
  /"(?:ct|ct count|[sd]nat|masquerade|redirect)":|"xt":null|"name":"(?:conn\w+|CONNMARK|state|[SD]NAT|MASQUERADE|REDIRECT)"/u
const SELECTS = /"notrack":|"key":"zone"/u

export function trackingOf(rules: readonly ListedRule[], family: RuleFamily, legacy: Tracking): Tracking {
  let { isUsed, isSelective, hasSnat } = legacy
  for (const rule of rules) {
    if (rule.family !== family && rule.family !== 'inet') continue
    const text = JSON.stringify(rule.expr)
    isUsed ||= TRACKS.test(text)
    isSelective ||= SELECTS.test(text) || (rule.table === 'raw' && text.includes('"xt":'))
    hasSnat ||= /"(?:snat|masquerade)":/u.test(text) || (rule.table === 'nat' && text.includes('"xt":'))
  }
  return { isUsed, isSelective, hasSnat }
}

/** Estimates what the iptables-legacy rules do from the loaded tables and extensions. Runs no external command. */
export function legacyTracking(family: RuleFamily): Tracking {
  const read = (kind: string) => readTextOr(`/proc/net/${family}_tables_${kind}`)
  const tables = read('names')
  const hasSnat = /^nat$/mu.test(tables)
  const isUsed = hasSnat || (tables !== '' && /^(?:conntrack|state)$/mu.test(read('matches')))
  return { isUsed, isSelective: /^raw$/mu.test(tables), hasSnat }
}
