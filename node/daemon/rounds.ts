/**
 * Runs the daemon's tasks: the fast loop in every tick (ticker.ts), the followers of the cluster state whenever there is
 * a new one, and housekeeping once per second. An exception in a task terminates the daemon, because the state may be
 * inconsistent.
 */
import type { Datapath } from '../../datapath/datapath.ts'
import { afterIo } from '../../system/event-loop.ts'
import { HostError } from '../../system/errors.ts'
import type { Member } from '../../gossip/types.ts'
import type { Host } from '../host/host.ts'
import type { AttachmentFollower } from '../host/links/attachment-follower.ts'
import type { AccessFollower } from '../features/access/access-follower.ts'
import type { Cluster } from '../features/members/cluster.ts'
import type { Forgetting } from '../features/members/forgetting.ts'
import type { ControlPlane } from '../control/control-plane.ts'
import { DatapathWatch } from './watches/datapath-watch.ts'
import type { EventLog } from '../base/event-log.ts'
import type { FlowHandoff } from '../features/flows/sync/flow-handoff.ts'
import type { Resets } from './wiring/resets.ts'
import type { HealthWatch } from '../features/health/checks/health-watch.ts'
import type { ClientEvidence } from '../features/health/evidence/client-evidence.ts'
import type { HostFollower } from '../control/host-follower.ts'
import type { HostRepair } from '../control/host-repair.ts'
import type { Logger } from '../base/log.ts'
import type { Metrics } from '../interfaces/api/metrics.ts'
import { smallestMtu } from '../host/links/own-links.ts'
import type { DeliveryWatch } from '../features/tunnels/delivery/delivery-watch.ts'
import type { ServiceDrain } from '../features/maintenance/drain/service-drain.ts'
import type { ServiceGates } from '../features/ownership/roles/service-gates.ts'
import type { RoleWatch } from '../features/ownership/roles/role-watch.ts'
import type { DnsUpdates } from '../features/ownership/dns/dns-updates.ts'
import { MemoryRelease, RELEASE_EVERY_MS } from '../host/process/memory.ts'
import type { ResourceWatch } from './watches/resources.ts'
import type { Warnings } from '../base/warnings.ts'
import type { EncryptionSwitch } from '../features/tunnels/wireguard/encryption-switch.ts'
import type { WireguardMesh } from '../features/tunnels/wireguard/mesh.ts'
import type { PrivateNetwork } from '../features/tunnels/wireguard/private-network.ts'
import { ConflictWatch } from '../features/ownership/vips/conflicts.ts'
import { GroupWatch } from '../features/ownership/vips/neighbour-groups.ts'
import { LoadWatch, type OwnLoad } from '../features/health/load/own-load.ts'
import type { FitnessWatch } from '../features/ownership/fitness/fitness-watch.ts'
import type { FailoverRunner } from '../features/ownership/vips/failover-runner.ts'
import { LOAD_SAMPLE_MS, MANY_SERVICES } from '../base/constants.ts'
import type { FloatingIpParts } from './wiring/floating-ips.ts'
import type { Reloader } from './reload/reload.ts'
import { MemberDirectory } from '../state/member-directory.ts'
import type { ClusterState } from '../state/cluster-state.ts'
import { isGossiped } from '../state/services/service.ts'
import type { OwnSockets } from '../features/health/load/own-sockets.ts'
import { PathLog, pathsJson } from '../interfaces/status/path-report.ts'
import { checkOf } from '../base/config/implied-check.ts'
import { Memo } from '../base/memo.ts'
import type { InterfaceTable } from '../host/interfaces.ts'
import { QUIET_TICK_MS, Ticker } from './ticker.ts'

const HOUSEKEEPING_MS = 1_000
/** A tick starts a limited number of checks, so more or faster checks than these need every tick. */
const QUIET_CHECKS = { countMax: 16, intervalMsMin: 1_000 }

export interface RoundsParts {
  host: Pick<Host, 'clock' | 'resources'>
  datapath: Pick<Datapath, 'state'>
  control: ControlPlane
  load: OwnLoad
  sockets: Pick<OwnSockets, 'correct'>
  serviceDrain: Pick<ServiceDrain, 'check'>
  fitness: Pick<FitnessWatch, 'tick'>
  failover: Pick<FailoverRunner, 'tick'>
  floatingIps: Pick<FloatingIpParts, 'failover'> | undefined
  forgetting: Pick<Forgetting, 'removeReplaced'>
  keptVips: { tick(): void }
  configWatch: { tick(): void } | undefined
  cluster: Pick<Cluster, 'membership' | 'setAttachments'>
  mesh: Pick<WireguardMesh, 'tick' | 'handshakes' | 'publicKey' | 'snapshot'> | undefined
  encryption: Pick<EncryptionSwitch, 'follow'>
  privateNetwork: PrivateNetwork
  metrics: Pick<Metrics, 'observeLate'>
  health: Pick<HealthWatch, 'tick' | 'hasTestedChanges' | 'unsettled' | 'listenedPorts'>
  evidence: Pick<ClientEvidence, 'tick'>
  gates: Pick<ServiceGates, 'tick'>
  handoff: Pick<FlowHandoff, 'tick'>
  resets: Resets
  deliveryWatch: Pick<DeliveryWatch, 'tick'> | undefined
  names: Pick<DnsUpdates, 'tick'>
  roles: Pick<RoleWatch, 'follow'>
  follower: Pick<HostFollower, 'follow' | 'isUpdated'>
  repair: Pick<HostRepair, 'check'>
  access: Pick<AccessFollower, 'follow'> | undefined
  interfaces: Pick<AttachmentFollower, 'poll' | 'changeCount'>
  table: Pick<InterfaceTable, 'onChange'>
  reloader: Pick<Reloader, 'finishWithdrawals' | 'advance' | 'isInForce' | 'isShared'>
  resources: Pick<ResourceWatch, 'tick'>
  warnings: Warnings
  eventLog: EventLog
  log: Logger
}

export class Rounds {
  #ticker: Ticker | undefined
  #soon: NodeJS.Immediate | undefined
  readonly #stops: (() => void)[] = []
  readonly #die: (event: string, error: unknown) => void

  constructor(die: (event: string, error: unknown) => void) {
    this.#die = die
  }

  start(parts: RoundsParts): void {
    const follow = this.#inOwnTurn(parts.control, stateFollower(parts))
    const { control, cluster, metrics } = parts
    const tick = this.#guarded(fastLoop(parts, follow))
    const ticker = new Ticker(parts.host.clock.boottimeMs, (lateMs) => {
      metrics.observeLate(lateMs / 1_000)
      tick()
      return control.tickIntervalMs
    })
    this.#ticker = ticker
    control.wake = ticker.wake
    parts.table.onChange(ticker.wake)
    const onChange = this.#guarded(() => {
      this.#soon = undefined
      control.latest()
      parts.floatingIps?.failover.tick()
      follow()
    })
    this.#stops.push(
      cluster.membership.onEvent(() => void (this.#soon ??= setImmediate(onChange))),
      cluster.membership.onTick(ticker.share),
    )
    this.every(HOUSEKEEPING_MS, this.#housekeeping(parts))
    this.every(HOUSEKEEPING_MS, () => void parts.resets.tick())
    const release = new MemoryRelease(parts.host.resources)
    this.every(RELEASE_EVERY_MS, () => release.check())
    this.every(HOUSEKEEPING_MS, () => release.tick(control.isAtRest))
  }

  /** Call it after `start`. A task that is more frequent than housekeeping gets its own timer. */
  every(ms: number, task: () => void): void {
    if (ms >= HOUSEKEEPING_MS) this.#ticker!.every(ms, this.#guarded(task))
    else {
      const timer = setInterval(this.#guarded(task), ms)
      this.#stops.push(() => clearInterval(timer))
    }
  }

  /** Following a change of many services takes as long as the round before it, so it waits for the event loop. */
  #inOwnTurn(control: ControlPlane, follow: () => void): () => void {
    let followed: object | undefined
    let isWaiting = false
    this.#stops.push(() => (isWaiting = false))
    const later = this.#guarded(() => {
      if (!isWaiting) return
      isWaiting = false
      followed = control.clusterState.services
      follow()
    })
    return () => {
      const { services } = control.clusterState
      if (isWaiting) return
      if (services === followed || services.states.length <= MANY_SERVICES) return follow()
      isWaiting = true
      afterIo(later)
    }
  }

  #guarded(task: () => void): () => void {
    return () => {
      try {
        task()
      } catch (error) {
        this.#die('control-plane-failed', error)
      }
    }
  }

  stop(): void {
    this.#ticker?.stop()
    clearImmediate(this.#soon)
    for (const stop of this.#stops.splice(0)) stop()
  }

  #housekeeping({
    host,
    datapath,
    control,
    load,
    sockets,
    serviceDrain,
    evidence,
    forgetting,
    keptVips,
    health,
    configWatch,
    privateNetwork,
    reloader,
    resources,
    warnings,
    eventLog,
    log,
  }: RoundsParts): () => void {
    const { boottimeMs } = host.clock
    const watch = new DatapathWatch()
    const loadWatch = new LoadWatch(warnings, eventLog)
    const groups = new GroupWatch(warnings, eventLog)
    const conflicts = new ConflictWatch(warnings, eventLog)
    const pathLog = new PathLog(log, (event) => eventLog.note(event))
    let pathsVersion = ''
    let isReconciling = false
    return () => {
      const { heartbeatMs, counters, conflict } = datapath.state()
      const stalledMs = watch.check(heartbeatMs, boottimeMs())
      if (stalledMs !== undefined) this.#die('engine-hung', datapathHung(stalledMs))
      void resources.tick(boottimeMs())
      loadWatch.check(control.requests.fallback, control.clusterState.config.load, load.warning(boottimeMs()))
      groups.update(counters.events['groupsMissed'] ?? 0, boottimeMs())
      const { clusterState } = control
      const addressOf = (number: number) => new MemberDirectory(clusterState).addressOf(number)
      conflicts.check({ conflict, members: clusterState.members, addressOf }, boottimeMs())
      forgetting.removeReplaced(clusterState)
      keptVips.tick()
      configWatch?.tick()
      evidence.tick()
      control.peerServices.tick(clusterState, reloader.isShared)
      privateNetwork.tick(clusterState)
      const version = `${clusterState.pathsKey} ${clusterState.version}`
      if (version !== pathsVersion) pathLog.update(pathsJson(clusterState))
      pathsVersion = version
      reloader
        .finishWithdrawals()
        .catch((error: unknown) =>
          log.warn({ event: 'withdrawn', error }, 'failed to count the connections of withdrawn VIPs and services'),
        )
      serviceDrain
        .check()
        .catch((error: unknown) => log.warn({ event: 'draining', error }, 'failed to drain UDP services'))
      // Do not start a socket table scan while the previous one is running. A scan can take more than a second.
      if (isReconciling) return
      isReconciling = true
      control.record.followRoutes()
      sockets
        .correct(doFlowsAffectPlacement(clusterState), health.listenedPorts)
        .catch((error: unknown) =>
          log.warn({ event: 'socket-table', error }, 'failed to read the socket table; the local flow count may drift'),
        )
        .finally(() => (isReconciling = false))
    }
  }
}

/** Whether flow entries count as load or pin sticky clients. Only a socket scan finds those that a server has reset. */
function doFlowsAffectPlacement({ requests, services }: ClusterState): boolean {
  return requests === undefined || services.table.all.some((one) => one.affinity !== undefined && isGossiped(one))
}

/** Returns the task that watches deadlines, interfaces and loads. Most calls find nothing to do. */
function fastLoop(parts: RoundsParts, follow: () => void): () => void {
  const { control, failover, cluster, health, gates, interfaces, deliveryWatch } = parts
  const isReady = (): boolean => control.isInForce() && parts.follower.isUpdated && health.hasTestedChanges
  const isQuiet = quietTest(parts)
  return () => {
    const nowMs = parts.host.clock.boottimeMs()
    const attachments = interfaces.poll(nowMs)
    if (attachments !== control.clusterState.wanted) {
      control.want(attachments)
      cluster.setAttachments(attachments)
    }
    parts.repair.check()
    health.tick()
    parts.reloader.advance(isReady)
    gates.tick()
    if (control.tick()) deliveryWatch?.tick(nowMs)
    follow()
    parts.fitness.tick()
    failover.tick()
    parts.floatingIps?.failover.tick()
    control.tickIntervalMs = isQuiet(nowMs) ? QUIET_TICK_MS : LOAD_SAMPLE_MS
  }
}

/** Returns the test whether every task of the fast loop can wait for the next gossip probe. */
function quietTest({ control, health, reloader, floatingIps }: RoundsParts): (nowMs: number) => boolean {
  const hasSlowChecks = new Memo<boolean>()
  return (nowMs) => {
    const { all, hasGates } = control.clusterState.services.table
    if (floatingIps !== undefined || hasGates || !reloader.isInForce || !control.isQuiet(nowMs)) return false
    const areSlow = hasSlowChecks.get([all], () => {
      const intervalsMs = all.flatMap((service) => checkOf(service)?.intervalMs ?? [])
      return intervalsMs.length <= QUIET_CHECKS.countMax && intervalsMs.every((ms) => ms >= QUIET_CHECKS.intervalMsMin)
    })
    return areSlow && health.unsettled.length === 0
  }
}

/** Returns the task that passes a new cluster state to the components that act on it. */
function stateFollower(parts: RoundsParts): () => void {
  const { control, cluster, mesh, privateNetwork, handoff, names, resets, follower, interfaces, eventLog } = parts
  const members = (): Member[] => cluster.membership.members()
  let followed: ClusterState | undefined
  let hasWireguardKey = false
  let { isStale: wasStale } = control.clusterState
  let hasStalled = false
  return () => {
    const { clusterState } = control
    // DNS updates have deadlines of their own.
    names.tick(clusterState)
    if (clusterState === followed) return
    followed = clusterState
    const { version, wanted, isStale, nowMs } = clusterState
    // A slow start is no stall.
    hasStalled ||= isStale && !wasStale
    if (hasStalled && isStale !== wasStale) {
      const why = isStale
        ? 'process stalled; cluster state may be stale'
        : 'recovered from the stall; cluster state is current again'
      eventLog.note({ type: 'unsure', why })
    }
    wasStale = isStale
    mesh?.tick({ members, version, mtu: smallestMtu(wanted), privateAddresses: privateNetwork.addresses })
    handoff.tick()
    parts.roles.follow(clusterState)
    parts.access?.follow(clusterState)
    resets.follow(clusterState)
    follower.follow(interfaces.changeCount, nowMs)
    if (mesh === undefined) return
    // The device may have been created only after the start.
    if (!hasWireguardKey && mesh.snapshot !== undefined) control.record.setWireguardKey(mesh.publicKey)
    hasWireguardKey = mesh.snapshot !== undefined
    control.record.setEncryptionStage(parts.encryption.follow({ ...clusterState, handshakes: mesh.handshakes }))
  }
}

function datapathHung(stalledMs: number): HostError {
  return new HostError(
    'E_ENGINE',
    `the datapath has been unresponsive for ${Math.round(stalledMs)} ms`,
    'The daemon exits, and the host serves connections locally until a supervisor restarts it. ' +
      'If this recurs, check for CPU starvation.',
  )
}
