/**
 * Creates the daemon's components feature by feature (wiring/), without starting them. A feature gets only components
 * that exist already, and subscribes to those that must call it. The undo list closes them in reverse order.
 */
import type { RecordedEvent } from '../base/event-log.ts'
import { Weights } from '../features/maintenance/deploy/weights.ts'
import { RoleWatch } from '../features/ownership/roles/role-watch.ts'
import { PrivateNetwork } from '../features/tunnels/wireguard/private-network.ts'
import { ConfigWatch } from './watches/config-watch.ts'
import { wireAccess } from './wiring/access.ts'
import { wireCore } from './wiring/core.ts'
import { wireDocuments } from './wiring/documents.ts'
import { wireFlows } from './wiring/flows.ts'
import { obstacleOf, wireHealth } from './wiring/health.ts'
import { wireKeys } from './wiring/keys.ts'
import { wireDrains, wireDeploys } from './wiring/maintenance.ts'
import { wireOwnership } from './wiring/ownership.ts'
import { wireResets } from './wiring/resets.ts'
import type { Wiring } from './wiring/wiring.ts'
import { endWithdrawn, type Expired } from './reload/withdrawals.ts'

export type DaemonParts = ReturnType<typeof makeParts>

export function makeParts(wiring: Wiring) {
  const { host, reloader, cluster, membership, mesh, choice, eventLog, log, warnings } = wiring
  const note = (event: RecordedEvent): void => eventLog.note(event)
  const core = wireCore(wiring)
  const { datapath, prober, control, load, sockets, endConnections } = core
  const weights = new Weights({ ...core.saved.stored, control, record: control.record, eventLog })
  const drains = wireDrains(wiring, core)
  const { drain, serviceDrain, moves } = drains
  const { health, responses, gates, evidence, deliveryWatch, nodeIpv6, gateStates } = wireHealth(wiring, core)
  const deploys = wireDeploys(wiring, core, drains, health, responses)
  const handoff = wireFlows(wiring, core)
  const resets = wireResets(wiring, core)
  const { fitness, failover, floatingIps, names } = wireOwnership(wiring, core, handoff, moves, evidence)
  const { supervisor } = host.process
  const endExpired = (expired: () => Expired) => endWithdrawn(expired, () => control.clusterState, endConnections)
  reloader.connect({
    endExpired,
    record: control.record,
    obstacle: () => obstacleOf(choice),
    checkFirewall: deliveryWatch && ((config) => deliveryWatch.checkFirewall(config)),
    failover,
    names,
    cluster,
    control,
    drain,
    datapath,
    health,
    log,
    note,
    warnings,
    supervisor,
  })
  const { forgetting, keptVips, bans } = wireAccess(wiring, core, failover)
  return {
    datapath,
    prober,
    control,
    load,
    sockets,
    drain,
    serviceDrain,
    deploys,
    weights,
    health,
    responses,
    gates,
    gateStates,
    nodeIpv6,
    evidence,
    handoff,
    resets,
    endConnections,
    localClients: core.localClients,
    isRestart: wiring.isRestart,
    ender: core.ender,
    failover,
    floatingIps,
    fitness,
    ...wireKeys(wiring, core),
    forgetting,
    keptVips,
    // On Kubernetes, a changed file is followed by a new pod.
    configWatch: wiring.config.kubernetes === undefined ? new ConfigWatch(wiring, cluster) : undefined,
    bans,
    ...wireDocuments(wiring, core, forgetting),
    names,
    roles: new RoleWatch(eventLog),
    delivery: choice.delivery,
    deliveryWatch,
    mesh,
    encryption: wiring.encryption,
    privateNetwork: new PrivateNetwork(membership.identify.bind(membership), note),
  }
}
