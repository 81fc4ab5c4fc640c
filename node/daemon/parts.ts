/**
 * Creates the daemon's components and wires them together, without starting them. All dependencies between components
 * are defined here. Components that need closing are registered in the undo list.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Delivery } from '../../datapath/delivery/delivery.ts'
import { atSocket, type TranslationTable } from '../../datapath/delivery/translation-table.ts'
import type { ProbedConnection } from '../../datapath/flows/flow.ts'
import { Programs } from '../../datapath/kernel/programs.ts'
import { ClientProber } from '../../datapath/paths/client-prober.ts'
import { Conntrack } from '../../system/sockets/conntrack.ts'
import { boottimeMs, monotonicMs } from '../../system/linux/libc.ts'
import { SocketReader } from '../../system/sockets/socket-reader.ts'
import { HostPing } from '../../datapath/paths/host-ping.ts'
import { Neighbours } from '../../datapath/paths/neighbours.ts'
import { TranslatedServers } from '../../datapath/paths/translated-servers.ts'
import { SocketScope } from '../../system/sockets/local-sockets.ts'
import type { WorkerDatapath } from '../../datapath/tun/worker-datapath.ts'
import { BanFile } from '../features/access/ban-file.ts'
import { Bans } from '../features/access/bans.ts'
import type { ClusterKeys } from '../features/members/cluster-keys.ts'
import type { Cluster } from '../features/members/cluster.ts'
import { ControlPlane } from '../control/control-plane.ts'
import { arrivingNodeIps, configuredVips } from '../state/own-record.ts'
import { OwnSockets } from '../features/health/load/own-sockets.ts'
import { DeliveryWatch } from '../features/tunnels/delivery/delivery-watch.ts'
import { mustStayDrained } from '../features/maintenance/deploy/deploy.ts'
import { Deploys, storedDeploy } from '../features/maintenance/deploy/deploys.ts'
import { Weights } from '../features/maintenance/deploy/weights.ts'
import { rendezvous } from '../state/name-hashes.ts'
import { type Drain, DrainedFile } from '../features/maintenance/drain/drain.ts'
import type { ServiceDrain } from '../features/maintenance/drain/service-drain.ts'
import { PinnedClients } from '../features/flows/affinity/pinned-clients.ts'
import type { ServiceGates } from '../features/ownership/roles/service-gates.ts'
import { advertisedOf, readVerdicts } from '../features/ownership/roles/verdict-file.ts'
import { initialState, removeState } from '../features/ownership/floating-ips/saved-state.ts'
import { makeFloatingIps, type FloatingIpParts } from './floating-ips.ts'
import { makeGates, nodeIpv6Lookup, obstacleOf } from './gates.ts'
import { makeDrain } from './maintenance.ts'
import type { EarlyStart } from './early-start.ts'
import type { EventLog } from '../base/event-log.ts'
import { FlowHandoff } from '../features/flows/sync/flow-handoff.ts'
import { StrandedConnections } from '../features/flows/resets/stranded-connections.ts'
import { endSockets } from './graceful-stop.ts'
import { whyServing } from '../features/flows/resets/still-serving.ts'
import { Forgetting } from '../features/members/forgetting.ts'
import { handoffViews } from '../features/flows/sync/handoff-view.ts'
import { HealthWatch } from '../features/health/checks/health-watch.ts'
import { sourceReader } from '../features/health/load/load-sources.ts'
import { OwnLoad } from '../features/health/load/own-load.ts'
import { readBootId, type HostAttachment, type LeftoverAddresses } from '../host/links/host-facts.ts'
import type { Logger } from '../base/log.ts'
import { RoleWatch } from '../features/ownership/roles/role-watch.ts'
import { DnsUpdates } from '../features/ownership/dns/dns-updates.ts'
import { hasPort } from '../base/config/ports.ts'
import type { UndoList } from './undo-list.ts'
import type { Warnings } from '../base/warnings.ts'
import type { WireguardMesh } from '../features/tunnels/wireguard/mesh.ts'
import { PrivateNetwork } from '../features/tunnels/wireguard/private-network.ts'
import { shownBy } from '../state/claims.ts'
import { RestartLeases } from '../state/restart-leases.ts'
import { FailoverRunner } from '../features/ownership/vips/failover-runner.ts'
import { type DatapathChoice, createDatapath } from './datapath-choice.ts'
import type { ExitRequests } from '../host/process/exits.ts'
import type { Supervisor } from '../host/process/supervisor.ts'
import type { Reloader } from './reload.ts'
import { MemberIndexFile } from '../state/member-index.ts'

export interface PartsSetup {
  reloader: Reloader
  attachments: readonly HostAttachment[]
  /** VIPs left on the host by a previous daemon. */
  left: LeftoverAddresses
  keys: ClusterKeys
  cluster: Cluster
  /** The WireGuard mesh; undefined if encryption is off. */
  mesh: WireguardMesh | undefined
  /** The selected datapath and its eBPF programs. */
  choice: DatapathChoice
  /** The early start, if the datapath is already forwarding packets. */
  early: EarlyStart | undefined
  exits: ExitRequests
  undo: UndoList
  eventLog: EventLog
  log: Logger
  warnings: Warnings
  supervisor: Supervisor
}

export interface DaemonParts {
  datapath: WorkerDatapath
  neighbours: Neighbours
  control: ControlPlane
  load: OwnLoad
  sockets: OwnSockets
  drain: Drain
  serviceDrain: ServiceDrain
  deploys: Deploys
  weights: Weights
  health: HealthWatch
  gates: ServiceGates
  handoff: FlowHandoff
  stranded: StrandedConnections
  failover: FailoverRunner
  /** Undefined if the node has no floating IPs. */
  floatingIps: FloatingIpParts | undefined
  forgetting: Forgetting
  bans: Bans
  names: DnsUpdates
  roles: RoleWatch
  /**
   * The eBPF programs that deliver packets to the local network stack, and their monitor. Undefined if the programs are
   * not loaded.
   */
  delivery: Delivery | undefined
  deliveryWatch: DeliveryWatch | undefined
  mesh: WireguardMesh | undefined
  privateNetwork: PrivateNetwork
}

export function makeParts(setup: PartsSetup): DaemonParts {
  const { reloader, attachments, left, keys, cluster, mesh, choice, early, exits, undo, eventLog, log, warnings } =
    setup
  const { config } = reloader
  const { classifier, delivery } = choice
  const { membership } = cluster
  const datapath = early?.datapath ?? createDatapath(config, attachments, keys, choice)
  const bootId = readBootId()
  const drained = new DrainedFile(config.runtimeDirectory, bootId)
  const stored = { stateDirectory: config.stateDirectory, log, warnings }
  const lastDeploy = storedDeploy(stored)
  const drainedSince = drained.read() ?? (mustStayDrained(lastDeploy.value) ? Date.now() : undefined)
  undo.add('drained file', () => drained.end(exits.request))
  const indexFile = new MemberIndexFile(config.runtimeDirectory, bootId, { log, warnings })
  undo.add(
    'member indices',
    () => indexFile.remove(),
    () => indexFile.leave(),
  )
  const neighbours = new Neighbours()
  undo.add('neighbours', () => neighbours.close())
  const servers = new TranslatedServers({ ask: (query, timeoutMs) => neighbours.ask(query, timeoutMs) })
  const socketReader = new SocketReader({ connections: new Conntrack(servers), translations: delivery?.table })
  undo.add('socket reader', () => socketReader.close())
  const load = new OwnLoad({ config, reader: sourceReader, nowMs: boottimeMs() })
  const leases = new RestartLeases(left.served.length > 0 ? boottimeMs() : undefined, left.answered)
  const { runtimeDirectory } = config
  const pins = new PinnedClients({
    membership,
    runtimeDirectory,
    changed: () => control.requestRound(),
    nowMs: boottimeMs,
  })
  undo.add(
    'pinned clients',
    () => pins.close(),
    () => pins.leave(),
  )
  const inherited = readVerdicts(runtimeDirectory, bootId)
  const initial = initialState(config, bootId)
  if (initial === undefined) removeState(runtimeDirectory)
  const control: ControlPlane = new ControlPlane({
    config,
    services: reloader.services,
    attachments,
    bootId,
    left,
    before: early?.left.snapshot,
    membership,
    datapath,
    load,
    meter: { meter: delivery?.meter, seesReplies: () => delivery?.hasEgress, monotonicMs },
    slots: delivery?.slots,
    pins,
    leases,
    drained: drainedSince !== undefined,
    verdicts: advertisedOf(inherited),
    floatingIps: initial?.record,
    indexFile,
    mesh,
    asker: { neighbours, ping: new HostPing() },
    sockets: socketReader,
    emit: (event, level) => eventLog.record(event, level),
  })
  const sockets = new OwnSockets({ sockets: socketReader, datapath, scope: () => control.record.scope })
  const { record, published } = control
  cluster.policy.follow({ setPolicy: (policy) => published.setPolicy(policy), isInForce: () => control.isInForce() })
  const weights = new Weights({ ...stored, control, record, eventLog })
  const keep = (since: number | undefined) => {
    const was = control.clusterState.own.drained
    drained.write(since)
    if (since !== undefined) eventLog.note({ type: 'draining', why: 'drain requested; accepting no new connections' })
    else if (was) eventLog.note({ type: 'undrained', why: 'undrain requested; accepting new connections again' })
  }
  const untakenIps = (): string[] => floatingIps?.failover.untaken() ?? []
  const maintenance = { datapath, keep, control, membership, sockets, delivery, keys, drainedSince, undo, eventLog }
  const { drain, serviceDrain } = makeDrain({ ...maintenance, untakenIps })
  const nodeIpv6 = nodeIpv6Lookup(control)
  const deliveryWatch =
    delivery &&
    new DeliveryWatch({
      delivery,
      subject: () => {
        const { clusterState } = control
        return { config: clusterState.config, services: clusterState.services.table, accepted: clusterState.plan.vips }
      },
      nodeIpv6,
      setFaults: (faults) => health.setFaults('delivery', faults),
      observeUdp: (port, isIpv6, isAnswered) => control.ejector.observeLocalUdp(port, isIpv6, isAnswered, boottimeMs()),
      note: (event) => eventLog.note(event),
      log,
    })
  const health: HealthWatch = new HealthWatch({
    deliversToOwnAddress: (service, isIpv6) => deliveryWatch?.ownAddressFor(service, isIpv6),
    completedHandshakes: (service, isIpv6) => deliveryWatch?.answered(service, isIpv6) ?? 0,
    nodeIpv6,
    lastVerdict: (service, isIpv6) => gates.lastVerdict(service, isIpv6),
    config,
    services: reloader.services.current.table,
    control,
    record,
    id: membership.id,
    log,
    shownBy: () => shownBy(control.clusterState.addresses),
    ownOf: (by) => new Map(arrivingNodeIps(by).map(({ address, inner }) => [inner, address])),
    note: (event) => eventLog.note(event),
  })
  undo.add('health checks', () => health.stop())
  const isStopping = () => exits.request?.exit === 'stop'
  const gates: ServiceGates = makeGates({
    control,
    choice,
    health,
    inherited,
    nodeIpv6,
    bootId,
    isStopping,
    undo,
    eventLog,
    log,
    warnings,
  })
  const isExiting = () => exits.request !== undefined
  const deploys = new Deploys({
    ...stored,
    record: lastDeploy,
    membership,
    control,
    drain,
    isMoving: (forMs) => forMs < (config.floatingIps?.moveTimeoutMs ?? 0) && untakenIps().length > 0,
    services: serviceDrain,
    self: () => record.undrained(control.clusterState.self),
    health,
    isExiting,
    eventLog,
  })
  undo.add('deploys', () => deploys.close())
  if (classifier instanceof Programs) {
    const { isContinued, isRecreated } = classifier
    const what = isContinued ? 'resumed with the flows of the previous daemon' : 'started with an empty flow table'
    log.info({ event: 'programs', continued: isContinued, anew: isRecreated }, `eBPF datapath ${what}`)
  }
  const resumed = classifier instanceof Programs && classifier.isContinued ? configuredVips(config) : []
  const clients = new ClientProber()
  const askClient = (connection: ProbedConnection): void =>
    void clients.ask(atSocket(connection, delivery?.table, arrivingNodeIps(reloader.config)))
  const stranded = new StrandedConnections({
    datapath,
    probe: askClient,
    destroy: async (alias, isSelected) => {
      // A new scope, because the control plane's scope also covers the direct clients of the node IP.
      const { addresses, servicePorts } = control.record.scopeOf([alias])
      await endSockets(new SocketScope(addresses, servicePorts), isSelected)
    },
    sleep,
    log,
  })
  undo.add('client probes', () => {
    stranded.close()
    clients.close()
  })
  const handoff = makeHandoff(
    cluster,
    { datapath, control, neighbours, servers, resumed, translations: delivery?.table, askClient },
    undo,
    { eventLog, log },
  )
  const failover = new FailoverRunner({
    config,
    membership,
    control,
    rendezvous,
    leases,
    neighbours,
    handoff,
    canEnforce: () => obstacleOf(choice) === undefined,
    eventLog,
    log,
  })
  const floatingIps: FloatingIpParts | undefined =
    initial &&
    makeFloatingIps({
      control,
      initial,
      self: membership.id,
      handoff,
      leases,
      bootId,
      isStopping,
      undo,
      eventLog,
      log,
      warnings,
    })
  const names = new DnsUpdates({ config, record, membership, warnings, eventLog, now: boottimeMs })
  undo.add('names', () => names.close())
  reloader.connect({
    failover,
    names,
    cluster,
    control,
    drain,
    datapath,
    health,
    log,
    note: (event) => eventLog.note(event),
    warnings,
    supervisor: setup.supervisor,
  })
  const forgetting = new Forgetting({
    membership,
    retire: (preferredOwner) => failover.retire(preferredOwner),
    whyServing: (id) => whyServing(control.now(), id),
    emit: (event) => eventLog.record(event),
  })
  undo.add('forgetting', () => forgetting.close())
  const bans = new Bans({
    membership,
    name: config.name,
    file: new BanFile(config.stateDirectory, bootId),
    enforce: (blocks) => control.published.setBans(blocks),
    emit: (event) => eventLog.record(event),
    log,
    warnings,
    now: boottimeMs,
    wall: Date.now,
  })
  undo.add('bans', () => bans.close())
  return {
    datapath,
    neighbours,
    control,
    load,
    sockets,
    drain,
    serviceDrain,
    deploys,
    weights,
    health,
    gates,
    handoff,
    stranded,
    failover,
    floatingIps,
    forgetting,
    bans,
    names,
    roles: new RoleWatch(eventLog),
    delivery,
    deliveryWatch,
    mesh,
    privateNetwork: new PrivateNetwork(membership.identify.bind(membership), (event) => eventLog.note(event)),
  }
}

function makeHandoff(
  { membership, knownBefore }: Cluster,
  parts: Pick<DaemonParts, 'datapath' | 'control' | 'neighbours'> & {
    servers: TranslatedServers
    resumed: readonly string[]
    translations: TranslationTable | undefined
    askClient: (connection: ProbedConnection) => void
  },
  undo: UndoList,
  { eventLog, log }: { eventLog: EventLog; log: Logger },
): FlowHandoff {
  const { datapath, control, neighbours, servers, resumed, translations, askClient } = parts
  const sockets = new SocketReader({ connections: new Conntrack(servers), translations })
  const handoff = new FlowHandoff({
    membership: {
      id: membership.id,
      members: () => control.clusterState.members,
      version: () => control.clusterState.version,
    },
    asking: membership,
    datapath,
    sockets,
    neighbours,
    askClient,
    known: knownBefore,
    resumed,
    scope: () => control.record.scope,
    isService: (number, port) => hasPort(control.clusterState.services.table.ports(number === 6 ? 'tcp' : 'udp'), port),
    speaksUdp: () => control.clusterState.services.table.ports('udp').length > 0,
    view: handoffViews(() => control.clusterState),
    isAnyUndecided: () => control.hosts.isAnyUndecided(),
    log,
    record: (event) => eventLog.record(event),
    now: boottimeMs,
  })
  control.setHandoff(handoff)
  undo.add('handoff', () => {
    handoff.close()
    sockets.close()
  })
  return handoff
}
