/** Connects the drain logic to the control plane. */
import { ipNumber } from '../../../system/ip/ip-text.ts'
import type { ControlPlane } from '../../control/control-plane.ts'
import type { DrainParts } from '../../features/maintenance/drain/drain.ts'
import type { OwnSockets } from '../../features/health/load/own-sockets.ts'
import { breaksAtStop, localTargetsOf } from '../../features/flows/resets/local-clients.ts'
import type { LocalClientTable } from '../../host/sockets.ts'
import { lastResortsOf } from '../../routing/backends.ts'
import { announcedByMs, lastServicesOf, returningOf, takersOf, untakenOf } from '../../state/successors.ts'
import { isFloatingIpHere } from '../../state/vip-owners.ts'
import { isCheckSocket } from '../../../system/sockets/local-sockets.ts'

/** Adapts the control plane to the interface that the drain logic needs. */
export function drainedHost(
  control: ControlPlane,
  sockets: Pick<OwnSockets, 'list'>,
  localClients: Pick<LocalClientTable, 'list'>,
  untakenIps: () => string[] = () => [],
): DrainParts['control'] {
  return {
    drain: (drained, isStopping) => control.record.setDrained(drained, isStopping),
    isDrained: () => control.clusterState.own.drained,
    sockets: () => sockets.list(),
    isCheck: (client, vip) => isCheckSocket(control.record.scope?.own, client, vip),
    async localClients() {
      const { clusterState } = control
      // On Kubernetes, kube-proxy serves the local clients.
      if (clusterState.config.kubernetes !== undefined) return []
      const vips = new Set(clusterState.plan.vips.map(ipNumber))
      const all = await localClients.list(localTargetsOf(clusterState))
      return all.filter((client) => client.isEstablished && breaksAtStop(client, vips))
    },
    announced() {
      const { self, addresses } = control.clusterState
      const announced = [
        ...control.clusterState.announced,
        ...addresses.filter(isFloatingIpHere).map(({ address }) => address),
      ]
      // A node IP cannot fail over, so flows redirected from it break when this node stops.
      const own = addresses.filter(
        (one) => one.own !== undefined && one.preferredOwners.some((preferredOwner) => preferredOwner.self),
      )
      const numbers = new Set([...announced, ...own.map(({ address }) => address)].map(ipNumber))
      return { self: self.index, addresses: numbers, texts: announced }
    },
    takers: () => takersOf(control.clusterState),
    lastServices: (among, stays) => lastServicesOf(control.latest(), among, stays),
    lastResorts: () => lastResortsOf(control.clusterState),
    returning: () => returningOf(control.clusterState),
    untaken: () => [...untakenOf(control.clusterState), ...untakenIps()],
    announcedByMs: () => announcedByMs(control.clusterState),
    services: () => control.clusterState.services.table,
    anycast: () => new Set(control.clusterState.config.anycast.map(ipNumber)),
  }
}
