/**
 * Derives each service's cluster-wide status from its state on the nodes, for `dpr services`, `dpr status --cluster`,
 * `dpr top`, the console and metrics. This module does no I/O and also runs in the browser.
 */
import type { ServiceNodeJson, ServiceStatusJson } from '../../base/schema/cluster-api.ts'
import type { ServiceHealth, ServiceJson, ServiceSettingsJson } from '../../base/schema/control-api.ts'
import { isPassive } from '../../base/role-texts.ts'
import { servicesRunBy, withoutReplacedNodes, type KnownHost } from './states.ts'
import type { ConditionJson } from '../../base/conditions/condition.ts'
import { clusterEvidence, entryNodesOf, isOfferedAt, type ServiceSources } from './cluster-evidence.ts'
import { hasOutage, SHOWN_STATES, shownState } from './service-texts.ts'

const HEALTH: readonly ServiceHealth[] = ['refused', 'failing', 'healthy']

/** Several parts of a view need the statuses of the same cluster state. */
const known = new WeakMap<ServiceSources, readonly ServiceStatusJson[]>()

/** Returns the status of all services: the worst state first, and then in configuration order. */
export function serviceStatuses(cluster: ServiceSources): readonly ServiceStatusJson[] {
  const cached = known.get(cluster)
  if (cached !== undefined) return cached
  const hosts = withoutReplacedNodes(cluster.hosts).filter(({ status }) => status !== 'left')
  const runners = Map.groupBy(hosts.flatMap(runnersOn), ({ state }) => state.service)
  const addresses = cluster.addresses.map(({ address }) => address)
  const published = new Set(addresses)
  const owned = new Set(cluster.addresses.flatMap(({ address, announcer }) => (announcer === null ? [] : address)))
  const { outages, evidence } = clusterEvidence(cluster)
  const failing = new Set(evidence?.services.flatMap(({ service, state }) => (state === 'failing' ? service : [])))
  const statuses = cluster.services
    .map((settings) => {
      const own = runners.get(settings.service) ?? []
      return statusOf(settings, withEntrySelection(settings, own, hosts, cluster.addresses), addresses)
    })
    // Outside Kubernetes, a published VIP without an owner has its own condition.
    .map((status) => withReachable(status, status.kubernetes ? owned : published))
    .map((status) => (isUnknown(status, hosts) ? { ...status, unknown: true as const } : status))
    .map((status) => {
      const unanswered = unansweredOf(status, outages, failing.has(status.service))
      return unanswered ? { ...status, unanswered } : status
    })
    .toSorted((a, b) => SHOWN_STATES.indexOf(shownState(a)) - SHOWN_STATES.indexOf(shownState(b)))
  known.set(cluster, statuses)
  return statuses
}

/** Whether an outage depends on what a dead node does, and no reachable node observes it. */
function isUnknown(status: ServiceStatusJson, hosts: readonly KnownHost[]): boolean {
  const deciding: readonly { status: string }[] = status.unannounced && status.kubernetes ? hosts : status.nodes
  return hasOutage(status) && deciding.some((one) => one.status === 'dead') && witnessOf(status, hosts) === undefined
}

/** Returns a node at which clients arrive for a VIP where the service is down, preferably the queried node. */
export function witnessOf(status: ServiceStatusJson, hosts: readonly KnownHost[]): KnownHost | undefined {
  const isDownAt = (address: string): boolean => status.downAt?.includes(address) ?? isOfferedAt(status, address)
  const witnesses = hosts.filter(({ own }) => own?.clientsAt?.some(isDownAt))
  return witnesses.find(({ self }) => self) ?? witnesses[0]
}

/**
 * Applies the reported outages of a service and of its addresses.
 * @param isFailing the service's verdict, because only the first outages are listed
 */
export function unansweredOf(
  settings: ServiceSettingsJson,
  outages: readonly ConditionJson[],
  isFailing: boolean,
): ServiceStatusJson['unanswered'] {
  const all = outages.filter(({ about, subject }) =>
    about === 'address' ? isOfferedAt(settings, subject) : subject === settings.service,
  )
  const critical = all.filter(({ severity }) => severity === 'critical')
  const confirmed = critical.length > 0
  if (isFailing && !confirmed) return { confirmed: true }
  if (all.length === 0) return undefined
  const at = (confirmed ? critical : all).map(({ about, subject, related }) =>
    about === 'address' ? [subject] : (related?.address ?? []),
  )
  return at.some((some) => some.length === 0) ? { confirmed } : { confirmed, at: [...new Set(at.flat())] }
}

/** A service is down at a VIP that clients cannot reach, however healthy its servers are. */
function withReachable(status: ServiceStatusJson, reachable: ReadonlySet<string>): ServiceStatusJson {
  const { vips = [], state } = status
  const { downAt: before = state === 'down' ? vips : [], ...rest } = status
  const unannounced = vips.filter((vip) => !reachable.has(vip))
  if (unannounced.length === 0) return status
  const downAt = vips.filter((vip) => unannounced.includes(vip) || before.includes(vip))
  return { ...rest, state: 'down', ...(downAt.length < vips.length && { downAt }), unannounced }
}

export function kubernetesNames(settings: readonly ServiceSettingsJson[]): Set<string> {
  return new Set(settings.flatMap(({ service, kubernetes }) => (kubernetes ? service : [])))
}

/** A node that runs a service. */
interface Runner {
  host: KnownHost
  state: ServiceJson
  /** The service's entry in the node's status report. */
  report: NonNullable<KnownHost['own']>['services'][number] | undefined
  /** Why the server refuses connections. This needs no health check. */
  fault: string | undefined
}

const FAULT_CODES = new Set(['server-refusing', 'container-unhealthy', 'container-unmatched'])

function runnersOn(host: KnownHost): Runner[] {
  const reports = new Map(host.own?.services.map((one) => [one.service, one]))
  const refusing = (host.own?.conditions ?? []).filter(({ code }) => FAULT_CODES.has(code))
  const faults = new Map(refusing.toReversed().map(({ related, reason }) => [related?.service?.[0], reason]))
  return servicesRunBy(host).map((state) => ({
    host,
    state,
    report: reports.get(state.service),
    fault: faults.get(state.service),
  }))
}

/**
 * Selects a dead node that all entry nodes of the service still use. If only its gossip has failed, each node selects it
 * by its own path, and the queried node's path does not matter to clients that arrive elsewhere.
 */
function withEntrySelection(
  settings: ServiceSettingsJson,
  runners: readonly Runner[],
  hosts: readonly KnownHost[],
  addresses: ServiceSources['addresses'],
): readonly Runner[] {
  if (settings.failClosed !== true || runners.some(({ state }) => state.selected)) return runners
  const entryNodes = new Set(addresses.filter(({ address }) => isOfferedAt(settings, address)).flatMap(entryNodesOf))
  const reports = hosts.filter(({ name }) => entryNodes.has(name)).map(({ own }) => own?.selectedDead ?? [])
  if (reports.length === 0) return runners
  const role = settings.mode === 'single-primary' ? 'primary' : (settings.mode ?? settings.backups) && 'active'
  return runners.map((runner): Runner => {
    const isUsed = reports.every((pairs) =>
      pairs.some(({ service, node }) => service === settings.service && node === runner.host.name),
    )
    return isUsed ? { ...runner, state: { ...runner.state, selected: true, ...(role && { role }) } } : runner
  })
}

function statusOf(
  settings: ServiceSettingsJson,
  runners: readonly Runner[],
  addresses: readonly string[],
): ServiceStatusJson {
  // Normally a node has the same health at all VIPs, so `undefined` can represent them all.
  const differs = runners.some((runner) => runner.state.byVip !== undefined || hasEjection(runner))
  const listed = differs ? (settings.vips ?? addresses.filter((one) => !settings.exceptVips?.includes(one))) : []
  const vips = listed.length > 0 ? listed : [undefined]
  const downAt = vips.filter((vip) => !runners.some((runner) => canServe(runner, vip) && isUp(runner, settings)))
  const inService = runners.filter(({ host }) => host.status === 'alive' && !host.draining && host.restarting !== true)
  const fewest = (isCounted: typeof canServe): number =>
    Math.min(...vips.map((vip) => inService.filter((runner) => isCounted(runner, vip)).length))
  const healthy = fewest(canServe)
  const primaries = settings.mode === 'single-primary' ? passingNames(runners) : undefined
  const isDegraded = fewest(isAsDesigned) < runners.length || (primaries?.length ?? 0) > 1
  const isPartlyDown = downAt.length > 0 && downAt.length < vips.length
  // Without `vips`, a service may be absent from a VIP on purpose: mail and web servers may each listen on their own.
  const isDown = downAt.length > 0 && (!isPartlyDown || settings.vips !== undefined)
  const nodes = runners.map((runner) => nodeOf(runner, vips))
  return {
    ...settings,
    state: isDown ? 'down' : isDegraded ? 'degraded' : 'up',
    ...(isPartlyDown && { downAt: downAt as string[] }),
    ...(nodes.some(({ unverified }) => unverified) && { unverified: true }),
    healthy,
    ...(primaries && { primaries }),
    nodes,
  }
}

/**
 * Whether the node gets connections, at least as a last resort while it is draining, restarting or suspect. Without a
 * daemon, a fail-closed service is served only until the restart lease ends.
 */
function isUp({ host, state }: Runner, { failClosed }: ServiceSettingsJson): boolean {
  return host.status !== 'dead' || state.selected === true || (host.restarting === true && failClosed !== true)
}

function canServe(runner: Runner, vip: string | undefined): boolean {
  return !hasEjection(runner, familyOf(vip)) && healthAt(runner.state, vip) === 'healthy'
}

/** Whether the node can serve a connection, or fails its check only because of its role. */
function isAsDesigned(runner: Runner, vip: string | undefined): boolean {
  const { state } = runner
  return canServe(runner, vip) || (isPassive(state) && state.health === 'failing' && healthAt(state, vip) === 'failing')
}

/** The verdict of a node that is not alive or is restarting may be stale. */
function passingNames(runners: readonly Runner[]): string[] {
  return runners
    .filter(({ host, state }) => host.status === 'alive' && host.restarting !== true && state.health === 'healthy')
    .map(({ host }) => host.name)
}

/** @param family undefined for any address family */
function hasEjection({ host, state }: Runner, family?: string): boolean {
  return host.ejections?.some((one) => one.service === state.service && (family ?? one.family) === one.family) ?? false
}

function familyOf(vip: string | undefined): 'ipv4' | 'ipv6' {
  return vip?.includes(':') === true ? 'ipv6' : 'ipv4'
}

function healthAt({ health, byVip }: ServiceJson, vip: string | undefined): ServiceHealth {
  if (byVip === undefined || vip === undefined) return health
  return byVip.refusedAt.includes(vip) ? 'refused' : byVip[familyOf(vip)]
}

function nodeOf(runner: Runner, vips: readonly (string | undefined)[]): ServiceNodeJson {
  const { host, state, report } = runner
  const unhealthyAt = vips.filter((vip) => healthAt(state, vip) !== 'healthy')
  const health = HEALTH.find((one) => unhealthyAt.some((vip) => healthAt(state, vip) === one)) ?? 'healthy'
  const node: ServiceNodeJson = {
    name: host.name,
    status: host.restarting === true ? 'restarting' : host.status,
    health,
    sinceMs: health === state.health ? state.sinceMs : null,
    draining: host.draining,
    ejected: hasEjection(runner),
  }
  if (unhealthyAt.length > 0 && unhealthyAt.length < vips.length) node.unhealthyAt = unhealthyAt as string[]
  if (state.missing === true) node.missing = true
  if (state.share !== undefined) node.share = state.share
  if (state.endpoints !== undefined) node.endpoints = state.endpoints
  if (state.role !== undefined) node.role = state.role
  if (state.selected === true) node.selected = true
  if (state.backup === true) node.backup = true
  if (report !== undefined) node.checked = report.checked
  if (report?.unverified && health === 'healthy' && host.status !== 'dead') node.unverified = true
  const reason = (health === 'healthy' ? undefined : runner.fault) ?? report?.answer
  if (reason !== undefined) node.reason = reason
  return node
}
