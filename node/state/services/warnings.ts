/** Builds the `dpr status` warnings about selectors that match no node, and about nodes that disagree on a service. Pure. */
import { countOffers, findOffer } from '../../../gossip/offers.ts'
import type { Member, MemberRecord } from '../../../gossip/types.ts'
import { failsClosed, hasGate, needsEnforcement } from '../../base/config/gates.ts'
import { matches } from '../../base/config/selectors.ts'
import { someOf } from '../../base/format.ts'
import { hashesOf, serviceOn } from './advertised.ts'
import { isGossiped, isPlainPort, serviceName, type Service } from './service.ts'
import { withCode, type Condition } from '../../base/conditions/condition.ts'

export function serviceConditions(all: readonly Service[], members: readonly Member[]): Condition[] {
  const services = all.filter(isGossiped)
  const self = members.find((member) => member.self)!.record
  const peers = members.filter(({ self, status }) => !self && (status === 'alive' || status === 'suspect'))
  const records = members.map(({ record }) => record)
  const byText = Map.groupBy(
    peers.flatMap(({ record }) => disagreements(services, record, self).map((text) => ({ name: record.name, text }))),
    ({ text }) => text,
  )
  return [
    ...selectorWarnings(services, records),
    ...withCode('selector-mismatch', overlapWarnings(services, records)),
    ...withCode(
      'services-differ',
      [...byText].map(([text, some]) => `${someOf(some.map(({ name }) => name))}: ${text}`),
    ),
  ]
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
  const remedy = 'upgrade DPR there if it is older, and use the same services on every node'
  const enforced = ignored.filter(needsEnforcement)
  const harm = enforced.some(failsClosed) ? 'may reach a node whose check fails, such as a replica' : 'may fail'
  return [
    ...about(
      enforced,
      (names) =>
        `does not enforce failClosed, single-primary or targetPort of ${names}, so connections that arrive there ` +
        `${harm}, and this node redirects none there; ${remedy}`,
    ),
    ...about(
      ignored.filter((service) => !needsEnforcement(service)),
      (names) => `ignores mode, backups and onMarkedDown of ${names} for connections that arrive there; ${remedy}`,
    ),
  ]
}

/** Describes how a peer's services differ from this node's. Plain port numbers are compared in differences.ts. */
function disagreements(services: readonly Service[], peer: MemberRecord, self: MemberRecord): string[] {
  const { offers, roles = [] } = peer
  const ignored = services.filter((service) => hasGate(service) && !roles.some(([id]) => id === hashesOf(service).id))
  const notIgnored = (service: Service): boolean => !ignored.includes(service)
  if (offers === undefined) {
    return [
      ...ignoredSettings(ignored),
      ...about(
        services.filter((service) => notIgnored(service) && (!isPlainPort(service) || hasEntryRules(service))),
        (names) =>
          `an older version of DPR, which ignores the settings of ${names} for connections that arrive there; upgrade it`,
      ),
    ]
  }
  const found = Map.groupBy(services, (service) => {
    const { id, digest } = hashesOf(service)
    const offer = findOffer(offers, id)
    return offer === undefined ? 'missing' : offer.digest === digest ? 'same' : 'different'
  })
  const [missing, different] = [found.get('missing') ?? [], found.get('different') ?? []]
  const surplus = countOffers(offers) - (services.length - missing.length)
  const portsOf = (record: MemberRecord) => new Set(record.services.map(serviceName))
  const hasSamePorts =
    portsOf(peer).size === portsOf(self).size && [...portsOf(peer)].every((one) => portsOf(self).has(one))
  const remedy = 'use the same services on every node'
  return [
    ...ignoredSettings(ignored),
    ...about(
      different.filter((service) => !hasGate(service)),
      (names) => `different settings for ${names} than on this node; ${remedy}`,
    ),
    ...about(
      different.filter((service) => hasGate(service) && notIgnored(service)),
      (names) =>
        `different settings for ${names} than on this node, such as mode, nodes, backups, failback, failClosed, ` +
        `onMarkedDown or targetPort, so entry nodes may choose different backend nodes; ${remedy}`,
    ),
    ...about(
      missing.filter((one) => notIgnored(one) && (hasSamePorts || !isPlainPort(one))),
      (names) => `no service ${names}; ${remedy}`,
    ),
    ...(surplus > 0 && hasSamePorts
      ? [`${surplus === 1 ? 'a service' : `${surplus} services`} that this node lacks; ${remedy}`]
      : []),
  ]
}

/** Whether the service has settings that only the entry node applies. */
function hasEntryRules({ policy, affinity, allow, deny }: Service): boolean {
  return [policy, affinity, allow, deny].some((setting) => setting !== undefined)
}
