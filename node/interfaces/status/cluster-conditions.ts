/**
 * Lists the conditions of a cluster: those that its nodes report, and those that follow from the states of its nodes,
 * VIPs and services. Only daemons compute them, and clients display the result. Pure.
 *
 * A node that cannot be asked may still serve. A claim that depends on such a node is therefore "unknown from here",
 * unless a reachable node observes the outage itself.
 */
import { conditionJson, withExplanations, type Condition, type ConditionJson } from '../../base/conditions/condition.ts'
import { conditionType, DERIVED_CONDITIONS, UNKNOWN } from '../../base/conditions/table.ts'
import type { ServiceStatusJson } from '../../base/schema/cluster-api.ts'
import type { AddressJson } from '../../base/schema/control-api.ts'
import { duration, someOf } from '../../base/format.ts'
import { announcing } from '../display/announcing.ts'
import { hasOutage, notesText, stateText } from '../display/service-texts.ts'
import { serviceStatuses, witnessOf } from '../display/services.ts'
import { contactOf } from './contact.ts'
import {
  isLost,
  isStarting,
  rankOf,
  servicesRunBy,
  withStates,
  withoutReplacedNodes,
  type StateLabel,
  type HostWithStates,
} from '../display/states.ts'
import { groupByVersion } from '../display/versions.ts'
import {
  clusterEvidence,
  isOutageReport,
  mostInformative,
  verdictsOf,
  type ServiceSources,
} from '../display/cluster-evidence.ts'

export interface ConditionSources extends ServiceSources {
  readonly addresses: readonly AddressJson[]
}

/** Maximum number of outages, and of one node's refusing servers, that are described one by one. */
const DETAILED_MAX = 3
/** Time in which a daemon that answers gossip must finish its start. */
const START_MS_MAX = 60_000

/** Adds the conditions to the result of a cluster query. */
export function withConditions<Cluster extends ConditionSources>(
  cluster: Cluster,
): Cluster & { conditions: ConditionJson[] } {
  const hosts = withStates(withoutReplacedNodes(cluster.hosts))
  const { critical = [], warning = [] } = Object.groupBy(clusterEvidence(cluster).outages, ({ severity }) => severity)
  const found = [...derived(cluster, hosts, critical), ...hosts.flatMap(reported)]
  // An unconfirmed report explains nothing, or a malicious node could hide an outage behind a warning.
  const unconfirmed = warning.length === 0 ? [] : withExplanations([...found, ...warning]).slice(found.length)
  const listed = [...withExplanations(found), ...unconfirmed]
  return { ...cluster, conditions: [...listed, ...unverified(cluster, listed)] }
}

/** Lists the derived conditions, and all that the queried node has raised. Only that node needs a status report. */
export function conditionsOfNode(cluster: ConditionSources): ConditionJson[] {
  const hosts = withStates(withoutReplacedNodes(cluster.hosts))
  const self = hosts.find((host) => host.self)!
  return withExplanations([...derived(cluster, hosts), ...self.own!.conditions.map((one) => graded(one, self))])
}

/** @param confirmed reported outages, which are listed between the derived outages and the states of nodes */
function derived(
  cluster: ConditionSources,
  all: readonly HostWithStates[],
  confirmed: readonly ConditionJson[] = [],
): ConditionJson[] {
  const services = serviceStatuses(cluster)
  const hosts = all.filter(({ status }) => status !== 'left')
  const by = hosts.find(({ self }) => self)?.name ?? 'the queried node'
  const remedies = services.some(({ kubernetes }) => kubernetes) ? KUBERNETES_REMEDIES : {}
  // The time before a peer's return does not count toward an outage, because that peer may have served.
  const returnsMs = hosts.flatMap(({ self, status, statusForMs }) => (self || status !== 'alive' ? [] : statusForMs))
  const knownForMs = hosts.some(isUnreachable) ? Infinity : Math.min(...returnsMs)
  return [
    ...services.filter(hasOutage).map((one, at) => outage(one, all, at < DETAILED_MAX)),
    ...cluster.addresses
      .map((one) => ({ ...one, forMs: Math.min(one.forMs, knownForMs) }))
      .filter((one) => isUnannounced(one) && !isAwaited(one, hosts))
      .map((one) => unannounced(one, hosts)),
    ...all.flatMap(stoppedNodeIps),
    ...confirmed,
    ...isolation(by, hosts),
    ...hosts.flatMap((host) => ofStates(host, by, remedies)),
    ...mixedVersions(hosts),
    ...hosts.flatMap(failedChecks),
  ].filter(isDue)
}

/** Names the addresses and services that no node has verified, except those with an outage or an unknown owner. */
function unverified(cluster: ConditionSources, conditions: readonly ConditionJson[]): ConditionJson[] {
  const { evidence } = clusterEvidence(cluster)
  const named = new Set(
    conditions.flatMap((one) =>
      one.severity === 'critical' || isOutageReport(one) || one.code === 'address-owner-unknown' ? one.subject : [],
    ),
  )
  const all = (evidence ? verdictsOf(evidence) : []).filter(
    ({ state, subject }) => state === 'unverified' && !named.has(subject),
  )
  const best = mostInformative(all, ({ why }) => why)
  if (best === undefined) return []
  const { same = [], others } = Object.groupBy(all, ({ why }) => (why === best.why ? 'same' : 'others'))
  const namesOf = (some: typeof all): string =>
    someOf(
      some.map(({ subject }) => subject),
      2,
    )
  const text = `${namesOf(same)} unverified: ${best.why}${others ? `; also unverified: ${namesOf(others)}` : ''}`
  return [conditionJson({ code: 'clients-unverified', text, remedy: '' }, null)]
}

/** A reporting node has already applied the delay. */
function isDue({ code, forMs, reportedBy }: ConditionJson): boolean {
  return reportedBy !== undefined || Math.max(0, forMs ?? Infinity) >= conditionType(code)!.delayMs
}

/** A live node at which a floating IP arrives serves it without a claim, which would need the provider's API. */
function isUnannounced(address: AddressJson): boolean {
  return announcing(address).by.length === 0 && address.floatingIp?.observed !== true
}

/** Whether an address has had no owner only since a start or restart that is still on schedule. */
function isAwaited({ forMs }: AddressJson, hosts: readonly HostWithStates[]): boolean {
  return hosts.some(
    (host) =>
      isStarting(host) && host.startForMs !== undefined && forMs <= host.startForMs && host.startForMs < START_MS_MAX,
  )
}

function isUnreachable({ self, status, silent = null }: HostWithStates): boolean {
  return status === 'dead' || (!self && silent !== null)
}

function unannounced({ address, answers, why, forMs }: AddressJson, hosts: readonly HostWithStates[]): ConditionJson {
  if (answers) {
    const text = `this VIP answers probes through the gateway, but its owner is ${UNKNOWN} (${why})`
    const remedy = 'restore the gossip with its last owner; the VIP stays there while it serves'
    return conditionJson({ code: 'address-owner-unknown', subject: address, text, remedy }, forMs)
  }
  // A node that seems dead or does not respond may only be beyond a partition, and serve the address there.
  if (hosts.some(isUnreachable)) {
    const text = `the owner is ${UNKNOWN}: no reachable node announces this VIP (${why})`
    return conditionJson({ code: 'address-owner-unknown', subject: address, text }, forMs)
  }
  const text = `no node announces this VIP (${why})`
  return conditionJson({ code: 'address-unannounced', subject: address, text }, forMs)
}

/** Clients may still use the node IP of a stopped node, and no daemon observes whether they get answers. */
function stoppedNodeIps({ name, status, statusForMs, ownAddresses = [] }: HostWithStates): ConditionJson[] {
  const text = `${name} is stopped, so whether its node IP answers is ${UNKNOWN}`
  const remedy = `if it was removed permanently, run \`dpr peers forget ${name}\``
  return (status === 'left' ? ownAddresses : []).map((subject) =>
    conditionJson({ code: 'address-owner-unknown', subject, text, remedy, isPlanned: true }, statusForMs),
  )
}

/** @param isDetailed false to omit the nodes, so that the text merges with other outages */
function outage(service: ServiceStatusJson, hosts: readonly HostWithStates[], isDetailed: boolean): ConditionJson {
  const { state, nodes } = service
  const unseen = hosts.filter(({ status, restarting }) => status !== 'alive' || restarting)
  const witness = nodes.some(({ status }) => status === 'dead') ? witnessOf(service, hosts) : undefined
  // The queried node has not observed this outage, and does not log it.
  const reportedBy = witness?.self === false ? witness.name : undefined
  // The outage began when the last node failed.
  const since = nodes.map(({ status, health, sinceMs }) => (status === 'dead' || health === 'healthy' ? null : sinceMs))
  const refusal = service.mode === 'single-primary' ? 'no primary is known, so ' : 'it fails closed, so '
  const refused = service.failClosed && state === 'down' ? `; ${refusal}clients are refused` : ''
  const effect = service.unknown
    ? '; no reachable node can serve it'
    : `${witness ? ` for the clients that arrive at ${witness.name}` : ''}${refused}`
  const summary = service.unannounced ? 'no node announces its VIP' : 'no node is healthy'
  const remedy = outageRemedy(service, unseen, isDetailed)
  return conditionJson(
    {
      code: service.unknown ? 'service-unknown' : state === 'down' ? 'service-down' : 'service-partly-down',
      subject: service.service,
      // At its first start, a node has not checked its server yet.
      isPlanned: unseen.length === 1 && unseen[0]!.self && nodes.length === 1 && nodes[0]!.name === unseen[0]!.name,
      text: `${reportedBy ? service.service : 'the service'} is ${stateText(service)}${effect}: ${isDetailed || nodes.length === 0 ? notesText(service) : summary}`,
      ...(remedy && { remedy }),
    },
    since.length === 0 || since.includes(null) ? null : Math.min(...(since as number[])),
    reportedBy,
  )
}

function outageRemedy(
  status: ServiceStatusJson,
  unseen: readonly HostWithStates[],
  isDetailed: boolean,
): string | undefined {
  const { service, state, nodes, selectors, kubernetes, mode } = status
  if (kubernetes) {
    const [namespace, name] = isDetailed ? service.split(/[/:]/u) : ['NAMESPACE', 'NAME']
    return `${status.unannounced ? '' : 'check its pods and their nodes; '}\`kubectl -n ${namespace} describe service ${name}\` shows its endpoints and Events`
  }
  if (status.unannounced) return 'correct `vips`, or add the address to `published` on one node'
  const lacksPrimary = mode === 'single-primary' && state === 'down'
  // A database keeps running without its daemon, behind a partition, and with a broken check.
  const unknown = lacksPrimary
    ? unseen.filter((host) => servicesRunBy(host).some((one) => one.service === service))
    : []
  if (unknown.length > 0) {
    const names = someOf(unknown.map(({ name }) => name))
    return (
      `whether the primary still runs on ${names} is ${UNKNOWN}; restore the daemon or the network there, ` +
      'and change no roles unless that server is stopped or fenced'
    )
  }
  if (nodes.length === 0) return `start or label a node that matches ${someOf(selectors ?? ['the service'])}`
  if (!lacksPrimary) return undefined
  return (
    'DPR follows the check and elects no primary; a primary can fail its check, so ask every database server for ' +
    'its role before you change one; `dpr services` shows each node'
  )
}

type Described = readonly [code: Condition['code'], text: string, remedy?: string]

/** The condition for each node state. States that are not listed need no action. */
const OF_STATES: Partial<Record<StateLabel, (host: HostWithStates, by: string) => Described | undefined>> = {
  dead: lost,
  'no gossip': lost,
  restarting: ({ startForMs = 0 }) =>
    startForMs < START_MS_MAX
      ? undefined
      : [
          'daemon-down',
          `the daemon has not finished its start within ${duration(START_MS_MAX)}`,
          'check the log of that node',
        ],
  refusing: ({ states }) => ['node-unhealthy', `all services refuse connections: ${detailsOf(states, 'refusing')}`],
  'partly refusing': ({ states }) => [
    'node-partly-unhealthy',
    `some services refuse connections: ${detailsOf(states, 'partly refusing')}`,
  ],
  failing: (host) => ['node-unhealthy', `all services are unhealthy: ${failureOf(host, 'failing')}`],
  'partly failing': (host) => [
    'node-partly-unhealthy',
    `some services are unhealthy: ${failureOf(host, 'partly failing')}`,
  ],
  'fail-open': () => ['node-fail-open', 'load balancing is off, so all incoming traffic goes to the local servers'],
  overloaded: ({ own }) =>
    own?.requests?.refusing === true
      ? ['admission-refusing', 'admission control is refusing excess new connections']
      : ['node-overloaded', 'the node is overloaded'],
  unreachable: (_host, by) => [
    'node-unreachable',
    `packets from ${by} do not reach this node, so no new connections are redirected to it`,
    `run \`dpr status\` on ${by} to see why`,
  ],
  suspect: () => ['node-suspect', 'the node is missing its probes'],
  stalled: () => ['node-stalled', 'the daemon stalled, so its cluster state may be stale'],
  // A daemon reports no status early in its start, and late in its stop.
  unresponsive: (host) =>
    isStarting(host) || host.draining
      ? undefined
      : ['node-unresponsive', `the node is alive but did not report its status: ${host.silent}`],
  draining: () => ['node-draining', 'the node is drained'],
}

function lost(host: HostWithStates): Described {
  const [text, check] = contactOf(host)
  const overdue = host.startForMs === undefined ? '' : 'the daemon was last seen at a start or restart; '
  return [
    host.deadReason === 'daemon-only' ? 'daemon-down' : 'node-dead',
    `${overdue}no gossip: ${text}; whether it serves is ${UNKNOWN}`,
    check,
  ]
}

const CHECK_POD =
  'if this lasts, check the node and its DPR pod; `kubectl get pods -A -o wide -l app.kubernetes.io/name=dpr` lists the pods'
/** Replacements for the remedies that assume systemd or health checks. */
const KUBERNETES_REMEDIES = {
  dead: CHECK_POD,
  'no gossip': CHECK_POD,
  refusing: CHECK_POD,
  'partly refusing': CHECK_POD,
}

function detailsOf(states: HostWithStates['states'], label: StateLabel): string {
  return states.find((state) => state.word === label)!.details
}

/** Returns the details of a node state, followed by the latest health check results of the affected services. */
function failureOf({ states, own }: HostWithStates, label: StateLabel): string {
  const { details, services } = states.find((state) => state.word === label)!
  const results = own?.services
    .filter(({ service }) => services.includes(service))
    .flatMap(({ answer }) => answer ?? [])
  return results === undefined || results.length === 0 ? details : `${details} (${someOf([...new Set(results)])})`
}

function ofStates(host: HostWithStates, by: string, remedies: Partial<Record<StateLabel, string>>): ConditionJson[] {
  return host.states.flatMap(({ word: label, services }) => {
    const described = OF_STATES[label]?.(host, by)
    if (described === undefined) return []
    const [code, what, usual] = described
    const isPlanned = services.length > 0 && areDrained(host, services)
    const { ownAddresses = [] } = host
    const text =
      code === 'node-dead' && ownAddresses[0] ? `${what}; its node IP ${someOf(ownAddresses)} cannot fail over` : what
    const remedy = remedies[label] ?? usual
    const more = { ...(remedy && { remedy }), ...(services.length > 0 && { related: { service: services } }) }
    return conditionJson({ code, subject: host.name, text, isPlanned, ...more }, sinceOf(host, label, services))
  })
}

/** Whether a node gets no new connections of these services anyway, as during a deploy. */
function areDrained({ draining, services }: HostWithStates, names: readonly string[]): boolean {
  const paused = new Set(services.flatMap(({ service, share }) => (share === 0 ? service : [])))
  return draining || names.every((name) => paused.has(name))
}

function sinceOf(host: HostWithStates, label: StateLabel, services: readonly string[]): number | null {
  if (label === 'dead' || label === 'no gossip' || label === 'suspect') return host.statusForMs
  if (label === 'restarting') return host.startForMs ?? null
  if (label === 'draining') return host.drainingForMs ?? host.statusForMs
  if (label === 'overloaded') return host.own?.overloadedForMs ?? null
  const affected = new Set(services)
  const since = host.services.filter(({ service }) => affected.has(service)).map(({ sinceMs }) => sinceMs ?? 0)
  return since.length === 0 ? null : Math.max(...since)
}

function isolation(by: string, hosts: readonly HostWithStates[]): ConditionJson[] {
  const peers = hosts.filter(({ self }) => !self)
  if (peers.length < 2 || !peers.every(isLost)) return []
  const forMs = Math.min(...peers.map(({ statusForMs }) => statusForMs))
  // The observation that shows most, such as a failed handshake.
  const { 0: peer } = peers.toSorted((a, b) => rankOf(b.states[0]) - rankOf(a.states[0]))
  const [observed, check] = contactOf(peer!)
  const text = `the node gets no gossip from any of its ${peers.length} peers (${peer!.name}: ${observed})`
  const remedy = peer!.states[0].word === 'no gossip' && { remedy: `${check}; view the cluster from another node too` }
  return [conditionJson({ code: 'node-isolated', subject: by, text, ...remedy }, forMs)]
}

/** Reports the nodes that do not run the most common version. */
function mixedVersions(hosts: readonly HostWithStates[]): ConditionJson[] {
  const liveHosts = hosts.filter(({ status }) => status !== 'dead')
  const groups = [...groupByVersion(liveHosts, ({ version }) => version)]
  if (groups.length < 2) return []
  const [[usual], ...others] = groups.toSorted(([, a], [, b]) => b.length - a.length) as [
    (typeof groups)[0],
    ...typeof groups,
  ]
  // A rolling upgrade is under way as long as daemons keep restarting.
  const forMs = Math.min(...liveHosts.map(({ statusForMs }) => statusForMs))
  return others.flatMap(([version, some]) => {
    const text = `running version ${version}, while most nodes run ${usual}`
    return some.map(({ name }) => conditionJson({ code: 'mixed-versions', subject: name, text }, forMs))
  })
}

function reported(host: HostWithStates): ConditionJson[] {
  let refusing = 0
  const conditions = (host.own?.conditions ?? []).map((one) => ({ ...one, reportedBy: host.name }))
  return conditions.flatMap((one): ConditionJson | [] => {
    // A malicious node could otherwise hide problems by reporting their supposed cause.
    if (Object.hasOwn(DERIVED_CONDITIONS, one.code)) return []
    if (isOutageReport(one)) return []
    return one.code === 'server-refusing' && ++refusing > DETAILED_MAX ? [] : graded(one, host)
  })
}

/** A refusing server is critical only once it makes its node unhealthy. */
function graded(one: ConditionJson, { states }: HostWithStates): ConditionJson {
  const isHarmless =
    one.code === 'server-refusing' &&
    one.severity === 'critical' &&
    states.every(({ services }) => services.length === 0)
  return isHarmless ? { ...one, severity: 'warning' } : one
}

/**
 * Warns early about a service that failed its last health check but has not yet reached `fall` consecutive failures.
 */
function failedChecks(host: HostWithStates): ConditionJson[] {
  const { name, own } = host
  const failed = (own?.services ?? []).filter(({ isDoubted: isUnverified }) => isUnverified === true)
  return [...Map.groupBy(failed, ({ answer }) => answer)].map(([answer, some]) => {
    const service = some.map((one) => one.service)
    const text = `${someOf(service)} failed ${some.length === 1 ? 'its' : 'their'} last health check: ${answer}`
    return conditionJson(
      { code: 'check-failed', subject: name, related: { service }, text, isPlanned: areDrained(host, service) },
      null,
    )
  })
}
