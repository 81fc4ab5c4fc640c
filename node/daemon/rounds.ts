/**
 * The daemon's periodic tasks: the control loop ten times per second, and housekeeping once per second. An exception in
 * a task terminates the daemon, because the state may be inconsistent.
 */
import type { Datapath } from '../../datapath/datapath.ts'
import { HostError } from '../../system/errors.ts'
import { boottimeMs } from '../../system/linux/libc.ts'
import type { Member } from '../../gossip/types.ts'
import type { AttachmentFollower } from '../links/attachment-follower.ts'
import type { Cluster } from '../members/cluster.ts'
import type { Forgetting } from '../members/forgetting.ts'
import type { ControlPlane } from '../control/control-plane.ts'
import { DatapathWatch } from './datapath-watch.ts'
import type { EventLog } from '../event-log.ts'
import type { FlowHandoff } from '../handoff/flow-handoff.ts'
import type { StrandedConnections } from '../dead-hosts/stranded-connections.ts'
import type { HealthWatch } from '../health/health-watch.ts'
import type { HostFollower } from '../control/host-follower.ts'
import type { Logger } from '../log.ts'
import type { Metrics } from '../api/metrics.ts'
import { smallestMtu } from '../links/own-links.ts'
import type { DeliveryWatch } from '../delivery/delivery-watch.ts'
import type { DnsUpdates } from '../dns/dns-updates.ts'
import { RELEASE_EVERY_MS, releaseMemory, ReleaseSchedule } from '../process/memory.ts'
import type { ResourceWatch } from './resources.ts'
import type { Warnings } from '../warnings.ts'
import type { WireguardMesh } from '../wireguard/mesh.ts'
import type { PrivateNetwork } from '../wireguard/private-network.ts'
import { ConflictWatch } from '../addresses/conflicts.ts'
import { GroupWatch } from '../addresses/neighbour-groups.ts'
import { watchLoad, type OwnLoad } from '../health/own-load.ts'
import type { FailoverRunner } from '../addresses/failover-runner.ts'
import { LOAD_SAMPLE_MS } from '../constants.ts'
import type { Reloader } from './reload.ts'
import { MemberDirectory } from '../state/member-directory.ts'
import type { ClusterState } from '../state/cluster-state.ts'
import type { OwnSockets } from '../health/own-sockets.ts'
import { PathLog, pathsJson } from '../status/path-report.ts'

const HOUSEKEEPING_MS = 1_000

export interface RoundsParts {
  datapath: Pick<Datapath, 'state'>
  control: ControlPlane
  load: OwnLoad
  sockets: Pick<OwnSockets, 'correct'>
  failover: Pick<FailoverRunner, 'tick'>
  forgetting: Pick<Forgetting, 'removeReplaced'>
  cluster: Pick<Cluster, 'membership' | 'setAttachments'>
  mesh: Pick<WireguardMesh, 'tick'> | undefined
  privateNetwork: PrivateNetwork
  metrics: Pick<Metrics, 'observeLate'>
  health: Pick<HealthWatch, 'tick'>
  handoff: Pick<FlowHandoff, 'tick'>
  stranded: Pick<StrandedConnections, 'follow'>
  deliveryWatch: Pick<DeliveryWatch, 'tick'> | undefined
  names: Pick<DnsUpdates, 'tick'>
  follower: Pick<HostFollower, 'follow'>
  interfaces: Pick<AttachmentFollower, 'poll' | 'changeCount'>
  reloader: Pick<Reloader, 'finishWithdrawals'>
  resources: Pick<ResourceWatch, 'tick'>
  warnings: Warnings
  book: EventLog
  log: Logger
}

export class Rounds {
  readonly #timers: NodeJS.Timeout[] = []
  readonly #die: (event: string, error: unknown) => void

  constructor(die: (event: string, error: unknown) => void) {
    this.#die = die
  }

  start(parts: RoundsParts): void {
    this.every(LOAD_SAMPLE_MS, controlRound(parts))
    this.every(HOUSEKEEPING_MS, this.#housekeeping(parts))
    const releases = new ReleaseSchedule()
    this.every(RELEASE_EVERY_MS, () => {
      if (releases.isDue(process.memoryUsage.rss())) void releaseMemory()
    })
  }

  every(ms: number, round: () => void): void {
    this.#timers.push(
      setInterval(() => {
        try {
          round()
        } catch (error) {
          this.#die('control-plane-failed', error)
        }
      }, ms),
    )
  }

  stop(): void {
    for (const timer of this.#timers.splice(0)) clearInterval(timer)
  }

  #housekeeping({
    datapath,
    control,
    load,
    sockets,
    cluster,
    forgetting,
    privateNetwork,
    reloader,
    resources,
    warnings,
    book,
    log,
  }: RoundsParts): () => void {
    const watch = new DatapathWatch()
    const groups = new GroupWatch(warnings, book)
    const conflicts = new ConflictWatch(warnings, book)
    const pathLog = new PathLog(log, (event) => book.note(event))
    let pathsVersion = ''
    let isReconciling = false
    return () => {
      const { heartbeatMs, paths, counters, conflict } = datapath.state()
      const stalledMs = watch.check(heartbeatMs, boottimeMs())
      if (stalledMs !== undefined) this.#die('engine-hung', datapathHung(stalledMs))
      resources.tick(boottimeMs())
      watchLoad({ warning: (nowMs) => control.requests.warning ?? load.warning(nowMs) }, warnings, book, boottimeMs())
      groups.update(counters.events['groupsMissed'] ?? 0, boottimeMs())
      const { clusterState } = control
      const addressOf = (number: number) => new MemberDirectory(clusterState).addressOf(number)
      conflicts.check({ conflict, members: clusterState.members, addressOf }, boottimeMs())
      forgetting.removeReplaced(clusterState)
      privateNetwork.tick(clusterState)
      const version = `${paths?.version} ${cluster.membership.version()}`
      if (version !== pathsVersion) pathLog.update(pathsJson(clusterState))
      pathsVersion = version
      reloader
        .finishWithdrawals()
        .catch((error: unknown) =>
          log.warn({ event: 'withdrawn', error }, 'failed to count the connections of withdrawn VIPs and services'),
        )
      // Do not start a socket table scan while the previous one is running. A scan can take more than a second.
      if (isReconciling) return
      isReconciling = true
      control.record.followRoutes()
      sockets
        .correct(clusterState.requests === undefined)
        .catch((error: unknown) =>
          log.warn({ event: 'socket-table', error }, 'failed to read the socket table; the local flow count may drift'),
        )
        .finally(() => (isReconciling = false))
    }
  }
}

function controlRound(parts: RoundsParts): () => void {
  const { control, failover, cluster, mesh, metrics, health, handoff, names, follower, interfaces, book } = parts
  const { membership } = cluster
  const members = (): Member[] => membership.members()
  let dueMs = Infinity
  let { unsure: stale } = control.clusterState
  let followed: ClusterState | undefined
  return () => {
    const nowMs = boottimeMs()
    metrics.observeLate((nowMs - dueMs) / 1_000)
    dueMs = nowMs + LOAD_SAMPLE_MS
    const attachments = interfaces.poll(nowMs)
    if (attachments !== control.clusterState.wanted) {
      control.want(attachments)
      cluster.setAttachments(attachments)
    }
    const privateAddresses = parts.privateNetwork.addresses
    mesh?.tick({ members, version: membership.version(), mtu: smallestMtu(attachments), privateAddresses })
    parts.deliveryWatch?.tick(nowMs)
    health.tick()
    control.tick()
    const { clusterState } = control
    names.tick(clusterState)
    if (clusterState.unsure !== stale) {
      stale = clusterState.unsure
      book.note({
        type: 'unsure',
        why: stale
          ? 'process stalled; cluster state may be stale'
          : 'recovered from the stall; cluster state is current again',
      })
    }
    // On an idle node, most ticks leave the cluster state unchanged. Only failover has deadlines to check then.
    if (clusterState === followed) return failover.tick()
    followed = clusterState
    handoff.tick()
    void parts.stranded.follow(clusterState)
    failover.tick()
    follower.follow(interfaces.changeCount, nowMs)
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
