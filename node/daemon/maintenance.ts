/** Creates and connects the components of a drain: the node's drain, its services and its sticky clients. */
import type { Delivery } from '../../datapath/delivery/delivery.ts'
import { affinityHash, affinitySeeds } from '../../datapath/packet/affinity-hash.ts'
import type { Membership } from '../../gossip/types.ts'
import { boottimeMs } from '../../system/linux/libc.ts'
import { sipKey } from '../../system/siphash.ts'
import { HeldClients } from '../features/flows/affinity/held-clients.ts'
import type { ControlPlane } from '../control/control-plane.ts'
import { Drain, type DrainParts } from '../features/maintenance/drain/drain.ts'
import { servedFlows } from '../features/maintenance/drain/served-flows.ts'
import { ServiceDrain } from '../features/maintenance/drain/service-drain.ts'
import type { EventLog } from '../base/event-log.ts'
import type { OwnSockets } from '../features/health/load/own-sockets.ts'
import type { ClusterKeys } from '../features/members/cluster-keys.ts'
import { hashKeyOf } from './datapath-choice.ts'
import { drainedHost } from './drained-host.ts'
import type { UndoList } from './undo-list.ts'

export interface MaintenanceSetup extends Pick<DrainParts, 'datapath' | 'keep'> {
  control: ControlPlane
  membership: Membership
  sockets: OwnSockets
  delivery: Delivery | undefined
  keys: ClusterKeys
  /** Start of a drain inherited from the previous daemon. */
  drainedSince: number | undefined
  /** Returns the floating IPs that have yet to move to a peer. */
  untakenIps: () => string[]
  undo: UndoList
  eventLog: EventLog
}

export function makeDrain(setup: MaintenanceSetup): { drain: Drain; serviceDrain: ServiceDrain } {
  const { datapath, keep, control, membership, sockets, delivery, keys, drainedSince, undo, eventLog } = setup
  const nowMs = boottimeMs
  const flows = servedFlows({
    datapath,
    self: () => control.clusterState.self.index,
    services: () => control.clusterState.services.table,
    mayHaveAnswered: (client, port, sinceMs) => delivery?.mayHaveAnswered(client, port, sinceMs) ?? true,
    nowMs,
  })
  const seeds = affinitySeeds(sipKey(hashKeyOf(keys)))
  const held = new HeldClients({
    membership,
    flows,
    hashOf: (first, second) => affinityHash(seeds, first, second),
    isReady: () => control.record.standing.announces,
    isReleased: (service) => serviceDrain.isReleased(service),
    warn: (why) => eventLog.record({ type: 'draining', why }, 'warn'),
    nowMs,
  })
  undo.add('held clients', () => held.close())
  const pinnedCount = held.pinnedCount.bind(held)
  const serviceDrain: ServiceDrain = new ServiceDrain({
    clusterState: () => control.clusterState,
    self: () => control.record.undrained(control.clusterState.self),
    flows,
    pinnedCount,
    advertise: (services) => control.record.setDrainedServices(services),
    nowMs,
  })
  const host = drainedHost(control, sockets, setup.untakenIps)
  const parts = { datapath, control: host, flows, services: serviceDrain, pinnedCount, keep, wallMs: Date.now, nowMs }
  return { drain: new Drain(parts, drainedSince), serviceDrain }
}
