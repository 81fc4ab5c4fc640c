/**
 * Keeps a translation from hiding firewall rules (docs/design/delivery.md#firewall-rules-for-the-hidden-address). The
 * firewall sees a packet at only one of two destinations. This file finds the clients for which that makes a difference,
 * and selects the destination whose rules must decide. It does no I/O.
 *
 * A rule is *explicit* if it decides about a destination, but not about one that no rule names.
 */
import type { Override, OverrideAction } from '../../../../datapath/delivery/overrides.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import { clientGroups, type ClientGroup } from '../../../host/firewall/client-groups.ts'
import { traceArrival, type FirewallTable, type Rule, type Trace } from '../../../host/firewall/rules.ts'

/** Each group takes three passes through the rules, and may take a map entry. */
const GROUPS_MAX = 1_024

interface Destination {
  address: string
  port: number
}

export interface Translation {
  kind: 'anchor' | 'target'
  protocol: 'tcp' | 'udp'
  iifname: string
  /** What the client connects to. */
  service: Destination
  /** The anchor, or the target port at the node IP. */
  local: Destination
}

export interface OverridePlan {
  overrides: Pick<Override, 'clients' | 'action'>[]
  /** Whether a rule for only one of the destinations uses a set that may change by itself. */
  isUncertain?: boolean
  /** The kind of rule that has no effect despite the overrides. */
  lost?: 'block' | 'allow'
}

interface Traces {
  service: Trace
  local: Trace
  unnamed: Trace
}

interface Decision {
  action: OverrideAction
  lost?: 'block' | 'allow'
}

/** @param pause awaited between the passes through the rules */
export async function planOverrides(
  tables: readonly FirewallTable[],
  translation: Translation,
  pause: () => Promise<unknown>,
): Promise<OverridePlan> {
  const { kind, service, local } = translation
  const isSamePort = service.port === local.port
  const any = tracesOf(tables, translation)
  const differing = any.service.matched.symmetricDifference(any.local.matched)
  if (differing.size === 0) return { overrides: [] }
  const groups = clientGroups(any.service.matched.union(any.local.matched), isIpv6Text(service.address))
  // Long ban lists apply at both destinations, so their clients need no entries.
  const isBan = (rule: Rule): boolean =>
    isPlainBan(rule) && any.service.matched.has(rule) && any.local.matched.has(rule)
  const tested = groups.filter(({ client, parent, rules }) => client !== undefined && !(parent && rules.every(isBan)))
  if (tested.length > GROUPS_MAX) return { overrides: [], lost: 'block' }
  const traces = new Map<ClientGroup, Traces>()
  for (const group of tested) {
    await pause()
    traces.set(group, tracesOf(tables, translation, group.client))
  }
  const hasAllowList = traces.values().some((one) => one.unnamed.isDropped && !one.service.isDropped)
  const decide = (one: Traces): Decision =>
    kind === 'anchor' ? forAnchor(one) : isSamePort ? forSamePort(one, hasAllowList) : forOtherPort(one)
  const plan: OverridePlan = { overrides: [], isUncertain: differing.values().some(usesChangingSet) }
  const actions = new Map<ClientGroup | undefined, OverrideAction>()
  for (const group of groups) {
    const inherited = actions.get(group.parent) ?? 'none'
    const { action, lost }: Decision = traces.has(group) ? decide(traces.get(group)!) : { action: inherited }
    actions.set(group, action)
    if (action !== inherited) plan.overrides.push({ clients: group.prefix, action })
    if (lost !== undefined && plan.lost !== 'block') plan.lost = lost
  }
  return plan
}

function tracesOf(tables: readonly FirewallTable[], translation: Translation, saddr?: string): Traces {
  const { protocol, iifname, service, local } = translation
  const nfproto = isIpv6Text(service.address) ? 'ipv6' : 'ipv4'
  const packet = { protocol, iifname, nfproto, ...(saddr !== undefined && { saddr }) } as const
  const at = ({ address, port }: Destination) =>
    traceArrival(tables, { ...packet, daddr: address, dport: String(port) })
  const unnamed = { address: 'unnamed', port: service.port === local.port ? service.port : 0 }
  return { service: at(service), local: at(local), unnamed: at(unnamed) }
}

/** The server may be at either address, so the rules of both count alike. */
function forAnchor({ service, local, unnamed }: Traces): Decision {
  if (overrules(local, service, unnamed)) return { action: 'anchor-blocked' }
  if (overrules(service, local, unnamed)) return { action: 'keep-blocked' }
  if (service.isTranslated && !local.isTranslated) return { action: 'keep' }
  if (local.isDropped) return { action: 'none' }
  if (service.isDropped || (local.isTranslated && !service.isTranslated)) return { action: 'anchor' }
  if (!mayBlock(local, service, unnamed)) return { action: 'none' }
  return mayBlock(service, local, unnamed) ? { action: 'none', lost: 'block' } : { action: 'anchor' }
}

function forSamePort({ service, local, unnamed }: Traces, hasAllowList: boolean): Decision {
  if (blocks(service, unnamed) || (service.isDropped && hasAllowList)) return { action: 'keep-blocked' }
  const isAllowed = allows(service, unnamed)
  if (local.isDropped) return { action: 'none', ...(isAllowed && !blocks(local, unnamed) && { lost: 'allow' }) }
  const isUncertain = mayBlock(service, local, unnamed) || (unnamed.isDropped && !service.isDropped && !isAllowed)
  return { action: 'none', ...(isUncertain && { lost: 'block' }) }
}

/** Hosts have been told to open only the target port, so a closed service port means nothing by itself. */
function forOtherPort({ service, local, unnamed }: Traces): Decision {
  if (overrules(service, local, unnamed)) return { action: 'keep-blocked' }
  return { action: 'none', ...(!local.isDropped && mayBlock(service, local, unnamed) && { lost: 'block' }) }
}

function explicit(rules: Iterable<Rule>, unnamed: Trace): Rule[] {
  return [...rules].filter((rule) => !unnamed.matched.has(rule))
}

function blocks(at: Trace, unnamed: Trace): boolean {
  return at.isDropped && (!unnamed.isDropped || explicit(at.dropping, unnamed).length > 0)
}

function allows(at: Trace, unnamed: Trace): boolean {
  return !at.isDropped && explicit(at.accepting, unnamed).length > 0
}

/** Whether an explicit rule may drop the packet at only one destination, for example by a rate limit or an ipset. */
function mayBlock(at: Trace, other: Trace, unnamed: Trace): boolean {
  return at.mayDrop.difference(other.mayDrop).difference(unnamed.mayDrop).size > 0
}

/** Whether a block applies at the other destination too. Only a rule against certain clients beats an explicit accept. */
function overrules(at: Trace, other: Trace, unnamed: Trace): boolean {
  if (!blocks(at, unnamed)) return false
  const tests = at.dropping.flatMap((rule) => rule.tests).filter((test) => test !== 'unclear')
  const namesPort = tests.some(({ field, negated }) => (field === 'dport' || field === 'ctdport') && !negated)
  return !allows(other, unnamed) || tests.some(({ field, negated }) => field === 'saddr' && (namesPort || !negated))
}

function usesChangingSet({ tests }: Rule): boolean {
  return tests.some((test) => test !== 'unclear' && test.values.some((value) => value.startsWith('@')))
}

function isPlainBan({ tests, act }: Rule): boolean {
  return act.kind === 'fate' && act.fate === 'drop' && tests.every((test) => test !== 'unclear' && !test.negated)
}
