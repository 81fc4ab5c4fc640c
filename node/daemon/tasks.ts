/** Creates the watches of a serving daemon and schedules them. rounds.ts runs them. */
import type { HostSetup } from '../../datapath/host/host-setup.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import type { KernelLink } from '../../system/linux/links.ts'
import type { AccessFollower } from '../features/access/access-follower.ts'
import { AttachmentFollower } from '../host/links/attachment-follower.ts'
import type { DaemonContext } from './context.ts'
import type { HostFollower } from '../control/host-follower.ts'
import { HostRepair } from '../control/host-repair.ts'
import { redirectedFlows } from '../state/successors.ts'
import type { Joined } from './start/join.ts'
import { ResourceWatch } from './watches/resources.ts'
import type { Rounds } from './rounds.ts'
import type { Metrics } from '../interfaces/api/metrics.ts'
import { HELLO_INTERVAL_MS, OtherClusters } from '../features/ownership/vips/other-clusters.ts'
import { UNANNOUNCED } from '../host/links/routing-daemon.ts'
import { CONDITION_TICK_MS, type ConditionWatch } from './watches/condition-watch.ts'
import { deviceDeleted } from './watches/datapath-watch.ts'
import { type ClientResets, servedOf } from './graceful-stop.ts'
import type { OwnersWatch } from './watches/owners-watch.ts'
import type { DaemonParts } from './parts.ts'

/** Interval between checks that a routing daemon is running to announce the anycast VIPs. */
const ANNOUNCED_MS = 30_000
/** Interval between ownership and permission checks of the daemon's files. */
const OWNERS_MS = 10_000
/** Minimum interval between queries to peers for this node's public IP. */
const REACH_MS = 1_000
/** Interval between checks for changes in the served ports and VIPs. */
const NOTE_SERVED_MS = 1_000

interface TaskContext extends DaemonContext {
  joined: Joined
  parts: DaemonParts
  metrics: Metrics
  conditionWatch: ConditionWatch
  clients: ClientResets
  setup: HostSetup
  follower: HostFollower
  access: AccessFollower | undefined
  owners: OwnersWatch
  datapathFailed: (error: unknown) => void
}

export function startTasks(rounds: Rounds, context: TaskContext): void {
  const { host, reloader, warnings, joined, parts, clients, owners } = context
  startRounds(rounds, context)
  rounds.every(NOTE_SERVED_MS, () => clients.note(servedOf(parts.control.clusterState)))
  rounds.every(ANNOUNCED_MS, () => {
    if (reloader.config.anycast.length === 0 || host.interfaces.hasRoutingDaemon())
      warnings.clear('anycast-unannounced')
    else warnings.raise('anycast-unannounced', UNANNOUNCED)
  })
  rounds.every(OWNERS_MS, () => owners.check(reloader.config))
  rounds.every(REACH_MS, () => joined.reach.poll(() => redirectedFlows(parts.control.clusterState)))
  detectOtherClusters(rounds, context)
  rounds.every(CONDITION_TICK_MS, () => context.conditionWatch.tick())
}

/** Starts the periodic tasks that track changes in the cluster, the host and the configuration. */
function startRounds(rounds: Rounds, context: TaskContext): void {
  const { host, reloader, eventLog, warnings, log, parts, metrics, setup, follower, access } = context
  const { table, attachments, mesh, cluster } = context.joined
  const { config } = reloader
  const read = (): KernelLink[] => {
    const links = table.read()
    const { device } = config.datapath
    const isOpen = parts.datapath.deviceMac() !== undefined
    if (isOpen && !links.some(({ name }) => name === device)) context.datapathFailed(deviceDeleted(device))
    return mesh?.checkDevices(links) ?? links
  }
  const watched = { changed: () => table.changed(), read }
  const repair = new HostRepair({
    mayHaveLosses: () => setup.mayHaveLosses(),
    parts: access ? [follower, access] : [follower],
    nowMs: host.clock.boottimeMs,
    log,
    warnings,
  })
  setup.onLoss(repair.check)
  const hasLocalClients = () => parts.control.clusterState.self.member.record.localClients === true
  const interfaces = new AttachmentFollower({ config, hasLocalClients, table: watched, attachments, log, warnings })
  const directories = [config.stateDirectory, config.runtimeDirectory]
  const resources = new ResourceWatch(directories, warnings, eventLog, host.resources.read)
  const rest = { access, host, reloader, resources, warnings, eventLog, log }
  rounds.start({ ...parts, cluster, metrics, follower, repair, interfaces, table, ...rest })
}

/** Periodically probes the anycast VIPs, to detect another cluster that uses the same addresses. */
function detectOtherClusters(rounds: Rounds, { host, reloader, undo, warnings, log, joined }: TaskContext): void {
  const beacons = host.probes.beacons(parseIpv4(reloader.config.nodeAddress))
  const close = (): void => beacons.close()
  undo.add('greetings', close, close)
  const others = new OtherClusters({
    greetings: beacons,
    anycast: () => reloader.config.anycast,
    keys: () => joined.cluster.keys.probeKeys,
    warnings,
    log,
  })
  rounds.every(HELLO_INTERVAL_MS, () => others.tick(host.clock.boottimeMs()))
}
