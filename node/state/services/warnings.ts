/** Builds the `dpr status` warnings about selectors that match no node, and about nodes that disagree on a service. Pure. */
import { findOffer, offerIds } from '../../../gossip/offers.ts'
import type { Member, MemberRecord } from '../../../gossip/types.ts'
import { failsClosed, hasGate, needsEnforcement } from '../../base/config/gates.ts'
import { matches } from '../../base/config/selectors.ts'
import { someOf } from '../../base/format.ts'
import { differencesIn } from '../differences.ts'
import { isTooOld } from '../old-peers.ts'
import { differingKeys, hashesOf, hasOtherSettings, offerIdOf, serviceOn, type ServiceKeys } from './advertised.ts'
import { isGossiped, serviceName, type Service } from './service.ts'
import { withCode, type Condition } from '../../base/conditions/condition.ts'

/** Maximum number of a peer's differing services, and of its additional ones, that are looked up. */
const LOOKUPS_MAX = 8
const NAMED_MAX = 16

interface Comparison {
  isCompared?: (peer: MemberRecord) => boolean
  /** Looks up one of the peer's offers. */
  keysOf?: (peer: MemberRecord, id: number) => ServiceKeys | undefined
}

export function serviceConditions(
  all: readonly Service[],
  members: readonly Member[],
  { isCompared = () => true, keysOf }: Comparison = {},
): Condition[] {
  const services = all.filter(isGossiped)
  const self = members.find((member) => member.self)!.record
  const peers = members.filter(({ self, status }) => !self && (status === 'alive' || status === 'suspect'))
  const records = members.map(({ record }) => record)
  const compared = peers.map(({ record }) => record).filter((peer) => !isTooOld(peer) && isCompared(peer))
  return [
    ...selectorWarnings(services, records),
    ...withCode('selector-mismatch', overlapWarnings(services, records)),
    ...[...Map.groupBy(compared, (peer) => remedyFor(peer, self))].flatMap(([remedy, some]) => [
      ...withCode(
        'services-differ',
        settingWarnings(services, some, keysOf).map((text) => `${text}; ${remedy}`),
      ),
      ...listWarnings(services, some, keysOf).map((text): Condition => ({
        code: 'setting-differs',
        key: 'services',
        text,
        remedy,
      })),
    ]),
  ]
}

function remedyFor({ document }: MemberRecord, self: MemberRecord): string {
  return document?.hash === self.document?.hash
    ? 'use the same services on every node'
    : 'the nodes have different shared documents: check that operatorKeys match, then run dpr config apply'
}

function selectorWarnings(services: readonly Service[], records: readonly MemberRecord[]): Condition[] {
  const orphaned = services.filter(
    (service) => service.nodes !== undefined && !records.some((record) => serviceOn(record, service)?.runs),
  )
  const selectors = new Set(services.flatMap((service) => (orphaned.includes(service) ? [] : (service.nodes ?? []))))
  const unmatched = [...selectors].filter((selector) => !records.some((record) => matches(selector, record)))
  return [
    ...(orphaned.length === 0
      ? []
      : [
          {
            code: 'service-without-nodes' as const,
            related: { service: orphaned.map(({ name }) => name) },
            text:
              `no node runs ${someOf(orphaned.map(({ name, nodes }) => `${name} (nodes: ${someOf(nodes!)})`))}, so new ` +
              'connections are refused; correct nodes, or the names and labels of the nodes',
          },
        ]),
    ...withCode(
      'selector-mismatch',
      unmatched.length === 0 ? [] : [`no node matches ${someOf(unmatched)} in the nodes of a service`],
    ),
  ]
}

/** Warns about `backups` that select no node, or a regular node. The configuration check cannot see the peers' labels. */
function overlapWarnings(services: readonly Service[], records: readonly MemberRecord[]): string[] {
  return services.flatMap(({ name, nodes = [], backups = [] }) => {
    if (backups.length === 0) return []
    const isIn = (some: readonly string[], record: MemberRecord) => some.some((selector) => matches(selector, record))
    const both = records.filter((record) => isIn(nodes, record) && isIn(backups, record)).map((record) => record.name)
    const unmatched = backups.filter((selector) => !records.some((record) => matches(selector, record)))
    return [
      both.length === 0
        ? []
        : `both nodes and backups of ${name} select ${someOf(both)}; such a node is a regular node, not a backup`,
      unmatched.length === 0 ? [] : `no node matches ${someOf(unmatched)} in the backups of ${name}`,
    ].flat()
  })
}

function about(some: readonly Service[], text: (names: string) => string): string[] {
  return some.length === 0 ? [] : [text(someOf(some.map(serviceName)))]
}

/** Describes the services whose `mode`, `backups` and related keys a peer does not apply at all. */
function ignoredSettings(ignored: readonly Service[]): string[] {
  const enforced = ignored.filter(needsEnforcement)
  const harm = enforced.some(failsClosed) ? 'may reach a node whose check fails, such as a replica' : 'may fail'
  return [
    ...about(
      enforced,
      (names) =>
        `does not enforce failClosed, single-primary or targetPort of ${names}, so connections that arrive there ` +
        `${harm}, and this node redirects none there`,
    ),
    ...about(
      ignored.filter((service) => !needsEnforcement(service)),
      (names) => `ignores mode, backups and onMarkedDown of ${names} for connections that arrive there`,
    ),
  ]
}

/** Describes the settings that differ: `tcp/80: allow differs on h1, h2`. */
function settingWarnings(
  services: readonly Service[],
  peers: readonly MemberRecord[],
  keysOf: Comparison['keysOf'],
): string[] {
  const found = peers.map((peer) => ({ name: peer.name, ...disagreements(services, peer, keysOf) }))
  const grouped = (kind: 'named' | 'general') =>
    [
      ...Map.groupBy(
        found.flatMap((one) => one[kind].map((text) => ({ text, name: one.name }))),
        ({ text }) => text,
      ),
    ].map(([text, some]) => ({ text, nodes: some.map(({ name }) => name) }))
  const named = grouped('named')
  const rest = [...new Set(named.splice(NAMED_MAX).flatMap(({ nodes }) => nodes))]
  return [
    ...named.map(({ text, nodes }) => `${text} on ${someOf(nodes)}`),
    ...(rest.length === 0 ? [] : [`more settings differ on ${someOf(rest)}`]),
    ...grouped('general').map(({ text, nodes }) => `${someOf(nodes)}: ${text}`),
  ]
}

function disagreements(services: readonly Service[], peer: MemberRecord, keysOf: Comparison['keysOf']) {
  const { roles = [] } = peer
  const ignored = services.filter((service) => hasGate(service) && !roles.some(([id]) => id === hashesOf(service).id))
  const different = services.filter((service) => hasOtherSettings(peer, service))
  const keys = different.map((service, i) => {
    const theirs = i < LOOKUPS_MAX ? keysOf?.(peer, hashesOf(service).id) : undefined
    return theirs === undefined ? [] : differingKeys(service, theirs)
  })
  const named = keys.flatMap((some, i) =>
    some.length === 0
      ? []
      : `${different[i]!.name}: ${someOf(some, LOOKUPS_MAX)} ${some.length === 1 ? 'differs' : 'differ'}`,
  )
  const unnamed = about(
    different.filter((service, i) => keys[i]!.length === 0 && !ignored.includes(service)),
    (names) => `different settings for ${names} than on this node`,
  )
  return { named, general: [...ignoredSettings(ignored), ...unnamed] }
}

/**
 * Compares which services the nodes have. Withdrawn services do not count,
 * because each node keeps them until its own connections have ended.
 */
function listWarnings(
  services: readonly Service[],
  peers: readonly MemberRecord[],
  keysOf: Comparison['keysOf'],
): string[] {
  const { kept = [], withdrawn = [] } = Object.groupBy(services, (one) => (one.isWithdrawn ? 'withdrawn' : 'kept'))
  const withdrawnIds = new Set(withdrawn.map((one) => hashesOf(one).id))
  const own = new Map(kept.toSorted((a, b) => a.port - b.port).map((one) => [hashesOf(one).id, one.name]))
  const namesOn = (peer: MemberRecord): string[] | undefined => {
    const ids = offerIds(peer.offers).filter(
      (id) => own.has(id) || !(withdrawnIds.has(id) || findOffer(peer.offers, id)?.isWithdrawn),
    )
    const extra = ids.filter((id) => !own.has(id))
    if (extra.length === 0 && ids.length === own.size) return undefined
    const ports = new Map(portsOf(peer).map((name) => [offerIdOf(name), name]))
    const named = extra.slice(0, LOOKUPS_MAX).flatMap((id) => ports.get(id) ?? keysOf?.(peer, id)?.name ?? [])
    const common = [...own].flatMap(([id, name]) => (findOffer(peer.offers, id) ? name : []))
    const rest = extra.length - named.length
    return [...common, ...named.toSorted(), ...(rest === 0 ? [] : [`${rest} that this node lacks`])]
  }
  const lists = peers.flatMap((peer) => {
    const list = namesOn(peer)
    return list === undefined ? [] : { names: [peer.name], says: { services: list } }
  })
  return differencesIn('services', [...own.values()], lists)
}

function portsOf({ services }: MemberRecord): string[] {
  return services.toSorted((a, b) => a.port - b.port).map(serviceName)
}
