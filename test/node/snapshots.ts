/** Test fixture: turns cluster states into datapath snapshots, as the control loop does. */
import type { Snapshot } from '../../datapath/snapshot.ts'
import { DEFAULTS, type Config } from '../../node/base/config/keys.ts'
import { RequestBalancer } from '../../node/features/health/requests/request-balancer.ts'
import { SnapshotPublisher, type SnapshotPublisherOptions } from '../../node/routing/snapshot-publisher.ts'
import type { ClusterState } from '../../node/state/cluster-state.ts'

/** Returns a function that publishes a cluster state and returns the latest snapshot. Slow start is off. */
export function snapshotMaker(
  policy: Config['policy']['name'] = 'ring',
  load: SnapshotPublisherOptions['load'] = { limit: () => undefined },
): (clusterState: ClusterState) => Snapshot {
  const publisher = new SnapshotPublisher({
    datapath: { publish: () => undefined, renewLease: () => undefined },
    policy: { ...DEFAULTS.policy, name: policy, slowStartMs: 0 },
    load,
    requests: new RequestBalancer(),
    seedOf: () => 1,
    changed: () => undefined,
    // The clock stands still, so that no work is left for the next round.
    nowMs: () => 0,
  })
  return (clusterState) => {
    const flowMissesOf = () => ({ do: 'local' as const })
    publisher.publish(clusterState, { hostsVersion: 0, flowMissVersion: 0, flowMissesOf, slots: undefined })
    return publisher.snapshot!
  }
}
