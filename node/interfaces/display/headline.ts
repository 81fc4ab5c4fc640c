/**
 * One-line summary of cluster health, with the most important facts first. It is the first line of `dpr status
 * --cluster`, `dpr top` and the console. This module does no I/O and also runs in the browser.
 */
import type { ClusterJson, ServiceStatusJson } from '../../base/schema/cluster-api.ts'
import { someOf, type Severity } from '../../base/format.ts'
import { activeTextOf } from '../../base/role-texts.ts'
import { healthyCountText, rivalsText, serviceTone, stateText } from './service-texts.ts'
import { serviceStatuses } from './services.ts'
import { isLost, rankOf, withStates, withoutReplacedNodes, type HostWithStates } from './states.ts'
import { groupByVersion } from './versions.ts'
import type { ConditionJson } from '../../base/conditions/condition.ts'
import { conditionType, UNKNOWN } from '../../base/conditions/table.ts'
import { isOutageReport, type ServiceSources } from './cluster-evidence.ts'

/** Maximum number of services named in one phrase, and of phrases about services that are down. */
const SERVICES_MAX = 3
/** Maximum number of phrases about nodes. */
const NODE_PHRASES_MAX = 6
const OUTAGES = new Set(['service-down', 'service-partly-down'])

/** One part of the summary. Parts are joined with `; `. */
export interface Phrase {
  text: string
  tone: Severity
}

/**
 * Builds the summary: `mail is down (0 of 2 healthy)`, `3 of 5 nodes serving`, `refusing mail: h1, h2`, `overloaded: h5
 * (load 2.27)`. Each node is listed once, under its most severe state.
 */
export function headline(cluster: ServiceSources & Pick<ClusterJson, 'conditions'>): Phrase[] {
  const hosts = withStates(withoutReplacedNodes(cluster.hosts)).filter(({ status }) => status !== 'left')
  const groups = Map.groupBy(
    hosts.filter(({ states: [{ word }] }) => word !== 'alive'),
    ({ states: [{ word, services }] }) => [word, someOf(services, SERVICES_MAX)].filter(Boolean).join(' '),
  )
  const problems = [...groups]
    .toSorted(([, [a]], [, [b]]) => rankOf(a!.states[0]) - rankOf(b!.states[0]))
    .map(([what, some]): Phrase => ({ text: `${what}: ${namesOf(some)}`, tone: some[0]!.states[0].tone }))
  const services = serviceStatuses(cluster)
  const { conditions = [] } = cluster
  const named = new Set(conditions.flatMap(({ code, subject }) => (OUTAGES.has(code) ? subject : [])))
  const unknown = conditions.filter(({ code }) => code === 'service-unknown' || code === 'address-owner-unknown')
  const down = [
    ...outages(services.filter(({ service }) => named.has(service))),
    ...criticalSubjects(conditions),
    ...unconfirmedSubjects(conditions, hosts),
    ...subjectPhrases(unknown, 'warning', () => UNKNOWN),
  ]
  // "All nodes serving" would be false reassurance next to an address or service that fails.
  const count = [serving(hosts)].filter(({ tone }) => down.length === 0 || tone !== 'good')
  const more = problems.slice(NODE_PHRASES_MAX)
  const omitted = more.slice(0, 1).map(({ tone }): Phrase => ({ text: `${more.length} more`, tone }))
  return [
    ...isolation(hosts),
    ...down,
    ...count,
    ...unverified(services),
    ...activeNodes(services),
    ...problems.slice(0, NODE_PHRASES_MAX),
    ...omitted,
    ...builds(hosts),
  ]
}

/** Names the addresses and services with a critical condition, unless the headline names the cause's subject. */
function criticalSubjects(all: readonly ConditionJson[]): Phrase[] {
  const critical = all.filter(
    ({ severity, about }) => severity === 'critical' && (about === 'address' || about === 'service'),
  )
  const codes = new Set(critical.map(({ code }) => code))
  const named = critical.filter(({ code, explainedBy = '' }) => code !== 'service-down' && !codes.has(explainedBy))
  return subjectPhrases(named, 'bad', labelOf)
}

/** Names the addresses that are silent after a move, and the outages that only one peer reports. */
function unconfirmedSubjects(all: readonly ConditionJson[], hosts: readonly HostWithStates[]): Phrase[] {
  const critical = new Set(all.flatMap(({ severity, subject }) => (severity === 'critical' ? subject : [])))
  // An isolated node gets no traffic, but a peer that seems dead may serve the address.
  const mayBeServed = ({ explainedBy }: ConditionJson): boolean =>
    explainedBy === 'announcing-passive' && hosts.some(({ status }) => status === 'dead')
  const named = all.filter((one) => isOutageReport(one) && !critical.has(one.subject) && !mayBeServed(one))
  return subjectPhrases(named, 'warning', (one) => `${labelOf(one)} according to ${one.reportedBy}`)
}

function labelOf({ code }: ConditionJson): string {
  return conditionType(code)?.headline ?? code.replaceAll('-', ' ')
}

function subjectPhrases(conditions: readonly ConditionJson[], tone: Severity, label: typeof labelOf): Phrase[] {
  return [...Map.groupBy(conditions, label)].slice(0, SERVICES_MAX).map(([text, some]) => {
    const subjects = someOf([...new Set(some.map(({ subject }) => subject))], SERVICES_MAX)
    return { text: `${text}: ${subjects}`, tone }
  })
}

/** Names the services that are down: each in its own phrase, or all in one if there are many. */
function outages(services: readonly ServiceStatusJson[]): Phrase[] {
  if (services.length > SERVICES_MAX) {
    const names = services.map(({ service }) => service)
    const text = `${names.length} services are down: ${someOf(names, SERVICES_MAX)}`
    return [{ text, tone: serviceTone(services[0]!) }]
  }
  return services.map((one) => ({
    text: `${one.service} is ${stateText(one)} (${healthyCountText(one)})`,
    tone: serviceTone(one),
  }))
}

function unverified(services: readonly ServiceStatusJson[]): Phrase[] {
  const names = services.flatMap((one) => (one.unverified ? one.service : []))
  return names.length === 0 ? [] : [{ text: `unverified: ${someOf(names, SERVICES_MAX)}`, tone: 'warning' }]
}

/**
 * Names the primaries, active nodes and serving backups: `primary: db2`, or `primary: db2 for pg` if there are several
 * such services.
 */
function activeNodes(all: readonly ServiceStatusJson[]): Phrase[] {
  const isOnBackups = ({ nodes }: ServiceStatusJson): boolean => nodes.some((node) => node.selected && node.backup)
  const services = all.filter((one) => one.state !== 'down' && (one.mode !== undefined || isOnBackups(one)))
  const isNamed = all.filter(({ mode, backups }) => mode ?? backups).length > 1
  const groups = Map.groupBy(services, (one) => [activeTextOf(one), rivalsText(one)].filter(Boolean).join(', but the '))
  return [...groups].slice(0, SERVICES_MAX).map(([text, some]) => {
    const names = some.map(({ service }) => service)
    const isOdd = some.some((one) => rivalsText(one) !== undefined || (isOnBackups(one) && one.state !== 'up'))
    return { text: isNamed ? `${text} for ${someOf(names, SERVICES_MAX)}` : text, tone: isOdd ? 'warning' : 'good' }
  })
}

/**
 * Reports that the queried node cannot reach any peer. In that case, it is more likely that the queried node is
 * isolated than that all peers are down.
 */
function isolation(hosts: readonly HostWithStates[]): Phrase[] {
  const self = hosts.find((host) => host.self)
  const others = hosts.filter((host) => !host.self)
  if (self === undefined || others.length < 2) return []
  if (!others.every((host) => isLost(host) || host.states[0].word === 'suspect')) return []
  return [{ text: `${self.name} cannot reach any of its ${others.length} peers`, tone: 'bad' }]
}

function serving(hosts: readonly HostWithStates[]): Phrase {
  const count = hosts.filter(({ states }) => states.every(({ serves }) => serves)).length
  const nodes = hosts.length === 1 ? 'node' : 'nodes'
  if (count === hosts.length) return { text: `${count > 1 ? 'all ' : ''}${count} ${nodes} serving`, tone: 'good' }
  return {
    text: `${count} of ${hosts.length} ${nodes} serving`,
    tone: count === 0 ? 'bad' : 'warning',
  }
}

function namesOf(hosts: readonly HostWithStates[]): string {
  if (hosts[0]!.states[0].word !== 'overloaded') return someOf(hosts.map(({ name }) => name))
  if (hosts.every(({ own }) => own?.requests?.refusing)) {
    return `${someOf(hosts.map(({ name }) => name))} (${hosts[0]!.states[0].details})`
  }
  const busiest = hosts.toSorted((a, b) => b.load - a.load)
  return someOf(busiest.map(({ name, states: [{ details }] }) => `${name} (${details})`))
}

/** Reports that the nodes run different versions. Skipped if some node already has the state `older version`. */
function builds(hosts: readonly HostWithStates[]): Phrase[] {
  const isOrdered = hosts.some(({ states }) => states.some(({ word }) => word === 'older version'))
  const reported = hosts.flatMap(({ own }) => own?.version ?? [])
  const versions = [...groupByVersion(reported, (version) => version).keys()]
  return isOrdered || versions.length < 2 ? [] : [{ text: `mixed versions: ${someOf(versions)}`, tone: 'warning' }]
}
