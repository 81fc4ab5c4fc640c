/** Starts the daemon's servers: the control socket and, if configured, the TCP metrics endpoint and the console. */
import { randomInt } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { isBeforeSwitch } from '../state/encryption-stage.ts'
import type { DatapathChoice } from '../host/forwarding.ts'
import type { Host } from '../host/host.ts'
import type { Routes } from '../host/servers.ts'
import { CONTROL_SOCKET } from '../interfaces/api/control-client.ts'
import { EventQueries } from '../interfaces/api/event-queries.ts'
import { FlowQueries } from '../interfaces/api/flow-queries.ts'
import { Metrics } from '../interfaces/api/metrics.ts'
import { queryRoutes, actionRoutes, vipRoutes } from '../interfaces/api/routes.ts'
import type { StatusJson } from '../base/schema/control-api.ts'
import { banRoutes } from '../interfaces/api/ban-routes.ts'
import { healthRoutes } from '../interfaces/api/health-routes.ts'
import { rotationRoutes } from '../interfaces/api/rotation-routes.ts'
import { serveTokens } from '../interfaces/configuration/token-routes.ts'
import { MemberDirectory } from '../state/member-directory.ts'
import { pathsJson } from '../interfaces/status/path-report.ts'
import { isNodeOverloaded } from '../interfaces/status/request-status.ts'
import { controlFigures, peersJson, sample, stateConditions, statusJson } from '../interfaces/status/status.ts'
import { NodeError } from '../base/errors.ts'
import type { EventLog } from '../base/event-log.ts'
import { someOf } from '../base/format.ts'
import type { Cluster } from '../features/members/cluster.ts'
import { ClusterQueryResponder } from '../interfaces/cluster-query/responder.ts'
import { HostHistory, SAMPLE_MS } from '../interfaces/cluster-query/history.ts'
import { clusterQueryRoutes } from '../interfaces/cluster-query/routes.ts'
import { ClusterQuery } from '../interfaces/cluster-query/cluster-query.ts'
import { ClusterWatch } from '../interfaces/cluster-query/watch.ts'
import { serveConfig } from '../interfaces/configuration/routes.ts'
import { convergenceRoutes } from '../interfaces/convergence/convergence.ts'
import { TOPIC_CONVERGENCE } from '../interfaces/convergence/messages.ts'
import { NodeReporter } from '../interfaces/convergence/node-report.ts'
import { pathTestRoutes } from '../interfaces/doctor/path-test.ts'
import { PathTestResponder } from '../interfaces/doctor/path-test-responder.ts'
import { VERSION } from '../base/version.ts'
import { CONDITIONS } from '../base/conditions/table.ts'
import { ConditionTracker } from '../base/conditions/tracker.ts'
import type { ConditionLog } from '../base/conditions/condition-log.ts'
import { ConditionWatch } from './watches/condition-watch.ts'
import type { Warnings } from '../base/warnings.ts'
import { DaemonConsole } from './console.ts'
import type { ExitRequests } from '../host/process/exits.ts'
import type { DaemonParts } from './parts.ts'
import type { Reloader } from './reload/reload.ts'
import { TableWatch } from './watches/table-watch.ts'
import type { UndoList } from './undo-list.ts'
import { withCode, type Condition, type ConditionJson } from '../base/conditions/condition.ts'
import type { ClusterState } from '../state/cluster-state.ts'
import { localClientsObstacle } from '../base/config/local-clients.ts'

export interface ServerSources {
  host: Host
  parts: DaemonParts
  reloader: Reloader
  configSource: { path: string }
  cluster: Cluster
  choice: DatapathChoice
  exits: ExitRequests
  eventLog: EventLog
  conditionLog: ConditionLog
  warnings: Warnings
  undo: UndoList
  steering: () => 'on' | 'open'
  isHostUpdated: () => boolean
  /** Start time of the daemon, in ms of CLOCK_BOOTTIME. */
  startedMs: number
}

interface Sources extends ServerSources {
  tracker: ConditionTracker
  conditionWatch: ConditionWatch
  tables: TableWatch
  overloadedSinceMs?: number | undefined
}

/** Starts the servers. The metrics registry exists even without a TCP listener. */
export async function startServers(
  given: ServerSources,
): Promise<{ metrics: Metrics; conditionWatch: ConditionWatch }> {
  const status = () => statusOf(sources)
  const conditionWatch = new ConditionWatch({ ...given, ...given.parts, status, nowMs: given.host.clock.boottimeMs })
  const tables = new TableWatch(() => ({
    flow: given.parts.datapath.state().limits.protectedEntries,
    translation: given.choice.transparent?.table.usage(),
  }))
  const sources: Sources = { ...given, tracker: new ConditionTracker(), conditionWatch, tables }
  const { reloader, undo } = sources
  const { files, servers } = sources.host
  const metrics = makeMetrics(sources)
  sources.parts.evidence.onChange(status)
  const socketPath = `${reloader.config.runtimeDirectory}/${CONTROL_SOCKET}`
  const { clusterQuery, watch } = clusterQueryOf(sources)
  const routes = {
    ...queryRoutesOf(sources, metrics),
    ...clusterQueryRoutes(clusterQuery, watch),
    ...convergenceOf(sources),
    ...pathTestOf(sources),
    ...rotationRoutes(sources.cluster, reloader.config),
    ...tokensOf(sources),
    ...actionsOf(sources),
    ...healthRoutes(sources.cluster.membership, sources.parts.control),
    ...vipRoutes(sources.parts.keptVips),
    ...banRoutes(sources.parts.bans),
  }
  const console = new DaemonConsole(reloader.config)
  const server = servers.control(socketPath, { ...routes, ...console.routes })
  await server.start()
  undo.add('control server', () => server.stop())
  const { listen } = reloader.config.metrics
  if (listen !== undefined) {
    const scraped = servers.metrics(listen, metrics)
    await scraped.start()
    undo.add('metrics server', () => scraped.stop())
  }
  await console.start({ files, createListener: servers.console, routes, watch, warnings: sources.warnings, undo })
  return { metrics, conditionWatch }
}

function queryRoutesOf(sources: Sources, metrics: Metrics): Routes {
  const { control } = sources.parts
  return queryRoutes({
    peers: () => peersJson(control.now()),
    status: () => ({ ...statusOf(sources), memory: memoryOf(sources), flowTableEntries: flowTableEntriesOf(sources) }),
    flows: flowQueries(sources),
    events: new EventQueries(sources.eventLog),
    metrics,
  })
}

/** Collects the conditions of all producers, and returns the active ones. */
function conditionsOf(sources: Sources, clusterState: ClusterState): ConditionJson[] {
  const { tracker, warnings, cluster, choice, parts, host } = sources
  const all = [
    ...stateConditions(clusterState, cluster.policy.isSet),
    ...parts.encryption.conditions({ ...clusterState, handshakes: parts.mesh?.handshakes }),
    ...parts.control.peerServices.conditions(clusterState, sources.reloader.isShared),
    ...parts.roles.conditions,
    ...parts.gates.conditions,
    ...warnings.conditions,
    ...seedConditions(sources, clusterState),
    ...sources.tables.conditions(host.clock.boottimeMs()),
    ...parts.health.conditions,
    ...parts.responses.conditions,
    ...(parts.deliveryWatch?.overrides.conditions ?? []),
    ...parts.evidence.conditions,
    ...parts.drain.conditions(),
    ...parts.deploys.conditions,
    ...parts.rotation.conditions,
    ...parts.hashKey.conditions,
    ...parts.fitness.conditions,
    ...parts.failover.conditions,
    ...parts.keptVips.conditions,
    ...(parts.configWatch?.conditions ?? []),
    ...(parts.floatingIps?.failover.conditions ?? []),
    ...parts.names.conditions,
    ...parts.documents.conditions,
    ...parts.documentSync.conditions,
    ...fallbackConditions(choice, clusterState),
  ]
  const graded = all.map((one) => {
    const isPlanned = CONDITIONS[one.code].isNormalInDrain && parts.control.record.isDrained(one.related?.service?.[0])
    return isPlanned ? { ...one, isPlanned } : one
  })
  return tracker.update(graded, clusterState.config.name, host.clock.boottimeMs())
}

/** Names each missing host feature once. A TUN datapath that the configuration asks for is no fallback. */
function fallbackConditions(
  { isFallback, reason, programs }: Sources['choice'],
  { config }: ClusterState,
): Condition[] {
  const obstacle = localClientsObstacle(config, programs !== undefined)
  const effect = obstacle === undefined ? '' : ', on which local clients stay on their node'
  if (isFallback) return withCode('tun-fallback', [`using the slower TUN datapath${effect}: ${reason}`])
  if (obstacle === undefined || programs === undefined) return []
  return withCode('local-clients-stay', [
    `local clients stay on this node while it cannot serve them, because ${obstacle}`,
  ])
}

function seedConditions({ startedMs }: Sources, state: ClusterState): Condition[] {
  if (!state.own.announces || !state.isUnjoined) return []
  const effect = state.mayAnnounce ? '' : ', and announces nothing while it waits'
  const text = `this node has not met a peer${effect}: no response from the seeds ${someOf(state.config.gossip.seeds)}`
  return [{ code: 'seeds-unreachable', text, sinceMs: startedMs }]
}

function statusOf(sources: Sources): StatusJson {
  const { host, reloader, cluster, choice, steering, parts, startedMs } = sources
  const { programs, reason } = choice
  const { datapath, control, health } = parts
  const clusterState = control.now()
  const conditions = conditionsOf(sources, clusterState)
  const status = statusJson(
    clusterState,
    control.published,
    {
      steering: steering(),
      pid: host.process.pid,
      datapath: datapath.kind,
      datapathReason: reason ?? null,
      hook: programs?.hook ?? null,
      bypass: choice.status(),
      workers: datapath.workers(),
      encryption: encryptionStatus(parts),
      ...cluster.status(),
      checks: health.status(),
      ignoredChecks: health.ignoredChecks(),
      isPolicySet: cluster.policy.isSet,
      isReachLearned: reloader.isReachLearned,
      loadSourceReason: control.requests.fallback,
      requests: control.requests.figuresOf(control.clusterState),
      conditions,
    },
    startedMs,
  )
  const nowMs = host.clock.boottimeMs()
  const sinceMs = isNodeOverloaded(status) ? (sources.overloadedSinceMs ?? nowMs) : undefined
  sources.overloadedSinceMs = sinceMs
  const clientsAt = parts.evidence.arriving
  const whole = {
    ...status,
    evidence: parts.evidence.json(),
    ...(clientsAt.length > 0 && { clientsAt }),
    configuration: parts.documents.status(),
    overloadedForMs: sinceMs === undefined ? null : Math.round(nowMs - sinceMs),
  }
  sources.conditionWatch.follow(whole, conditions)
  return whole
}

function encryptionStatus({ mesh, encryption }: Sources['parts']): StatusJson['encryption'] {
  return mesh === undefined || isBeforeSwitch(encryption.stage) ? null : mesh.status()
}

function flowTableEntriesOf({ parts }: Sources): number | undefined {
  return parts.datapath.state().limits.protectedEntries?.max
}

function memoryOf({ host, parts: { mesh } }: Sources): StatusJson['memory'] {
  return host.resources.memory(mesh?.status().by === 'wireguard-go' ? mesh.devices[0] : undefined)
}

function flowQueries({ host, parts, steering }: ServerSources): FlowQueries {
  const { datapath, control } = parts
  return new FlowQueries({
    nowMs: host.clock.boottimeMs,
    datapath,
    directory: () => new MemberDirectory(control.clusterState),
    context() {
      const clusterState = control.now()
      return {
        steering: steering(),
        clusterState,
        directory: new MemberDirectory(clusterState),
        paths: pathsJson(clusterState),
      }
    },
  })
}

/** Creates the client that sends cluster queries to peers, and the handlers for the peers' queries. */
function clusterQueryOf(sources: Sources): { clusterQuery: ClusterQuery; watch: ClusterWatch } {
  const { cluster, eventLog, undo, parts } = sources
  const { membership } = cluster
  const { control } = parts
  const { boottimeMs } = sources.host.clock
  const history = new HostHistory()
  const sampling = setInterval(() => history.note(sample(control.clusterState), boottimeMs()), SAMPLE_MS)
  undo.add('history', () => clearInterval(sampling))
  const querySources = {
    compression: sources.host.compression,
    membership,
    status: () => statusOf(sources),
    peers: () => peersJson(control.now()),
    now: boottimeMs,
  }
  const answering = new ClusterQueryResponder({
    ...querySources,
    packets: () => sample(control.clusterState).totals.packets,
    events: eventLog,
    flows: flowQueries(sources),
    history: () => history.json(boottimeMs()),
  })
  undo.add('answers to members', () => answering.close())
  const clusterQuery = new ClusterQuery({ ...querySources, wall: Date.now })
  return { clusterQuery, watch: new ClusterWatch({ clusterQuery, now: boottimeMs }) }
}

/** Creates the handlers for the peers' queries about convergence and the shared document, and their routes. */
function convergenceOf(sources: ServerSources): Routes {
  const { host, parts, reloader, configSource, cluster, exits, isHostUpdated, undo } = sources
  const { membership } = cluster
  const reporter = new NodeReporter({
    ...parts,
    floatingIps: parts.floatingIps?.failover,
    settings: () => membership.settings(),
    appliedVersion: () => parts.datapath.state().snapshotVersion,
    isHostUpdated,
    isExiting: () => exits.request !== undefined,
    nowMs: host.clock.boottimeMs,
  })
  const close = membership.onAsk(TOPIC_CONVERGENCE, () => Buffer.from(JSON.stringify(reporter.report())))
  undo.add('convergence reports', close)
  const stamp = () => host.files.load(() => host.files.stamp(configSource.path))
  let loaded = stamp()
  reloader.onReload((error) => (loaded = error === undefined ? stamp() : loaded))
  const config = serveConfig({
    host,
    membership,
    documents: parts.documents,
    documentSync: parts.documentSync,
    health: parts.health,
    file: () => reloader.file,
    isFileEdited: async () => (await stamp()) !== (await loaded),
    readCheckFiles: () => reloader.checkFiles.refresh(reloader.file),
    reloaded: async () => (await reloader.preview()).config,
    check: (services) => reloader.checkShared(services),
    checkFirewall: (services) => reloader.checkSharedFirewall(services),
    clusterState: () => parts.control.latest(),
    isInstalled: () => reporter.isInstalled,
    serves: (service) => parts.control.record.serves(service),
    nowMs: host.clock.boottimeMs,
  })
  undo.add('configuration queries', config.close)
  return { ...convergenceRoutes({ membership, report: () => reporter.report() }), ...config.routes }
}

/** Creates the handler for the peers' path tests, and the route that starts one. */
function pathTestOf({ host, parts, cluster: { membership }, steering, startedMs, undo }: ServerSources): Routes {
  const { control, datapath } = parts
  const responder = new PathTestResponder({
    membership,
    datapath,
    snapshot: () => control.published.snapshot,
    record: (id) => control.clusterState.members.find(({ record }) => record.id === id)?.record,
    isSteering: () => steering() === 'on',
    startedMs,
    now: host.clock.boottimeMs,
    sleep,
  })
  undo.add('path test responder', () => responder.close())
  return pathTestRoutes({ membership, peers: () => peersJson(control.now()), newRun: () => randomInt(2 ** 32) })
}

/** Starts to redeem join tokens, and creates their routes. */
function tokensOf({ host, parts, cluster, reloader, undo }: ServerSources): Routes {
  const peers = () => peersJson(parts.control.now())
  const { routes, close } = serveTokens({ cluster, config: () => reloader.active, peers, nowMs: host.clock.boottimeMs })
  undo.add('join tokens', close)
  return routes
}

function actionsOf({ host, parts, reloader, cluster, exits }: ServerSources): Routes {
  const { control, drain, deploys, weights, forgetting, mesh } = parts
  return actionRoutes({
    pid: host.process.pid,
    drain,
    deploys,
    weights,
    exits,
    drainTimeoutMs: () => reloader.config.exits.drainTimeoutMs,
    reload: () => reloader.reload(),
    verify: () => parts.evidence.verify(),
    policy: cluster.policy,
    async rotateKey() {
      if (mesh === undefined) {
        const remedy =
          'there is no WireGuard key to rotate; enable encryption in the configuration and restart the daemon'
        throw new NodeError('E_USAGE', 'encryption is off on this node', { remedy })
      }
      return mesh.rotate((publicKey) => control.record.setWireguardKey(publicKey))
    },
    forgetting,
  })
}

function makeMetrics(sources: Sources): Metrics {
  const { host, parts, cluster, reloader, steering, startedMs } = sources
  const { prober, control, sockets, health, handoff, failover, names } = parts
  const currentConditions = () => {
    statusOf(sources)
    return sources.conditionWatch.conditions
  }
  return new Metrics(() => ({
    version: VERSION,
    name: reloader.config.name,
    policy: cluster.policy.policy.name,
    isSteering: steering() === 'on',
    documentVersion: parts.documents.record.version,
    control: controlFigures(
      control.now(),
      control.published,
      {
        conditions: currentConditions(),
        requests: control.requests.figuresOf(control.clusterState),
      },
      sockets.counters(),
      startedMs,
    ),
    pushes: control.requests.pushes,
    handoff: { ...handoff.figures(), clientsAsked: parts.ender.sent.unverified },
    process: host.resources.figures(),
    memory: memoryOf(sources),
    health: health.figures(),
    encryption: encryptionStatus(parts),
    claims: failover.counts,
    providerCalls: parts.floatingIps?.failover.counts,
    names: names.figures,
    neighbours: prober.counters(),
    ...cluster.figures(),
  }))
}
