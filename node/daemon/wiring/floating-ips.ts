/** Connects floating IP failover to the host, the control plane and the runtime directory. */
import { hostOf } from '../../../gossip/endpoint.ts'
import { Saver } from '../../host/files/saver.ts'
import { coverageOf } from '../../routing/backends.ts'
import { FloatingIps } from '../../features/ownership/floating-ips/floating-ips.ts'
import type { HostIdentity } from '../../host/floating-ips/provider.ts'
import { JoinedFile, removeState, saveState } from '../../features/ownership/floating-ips/saved-state.ts'
import type { ClusterView } from '../../features/ownership/floating-ips/takeover.ts'
import type { FlowHandoff } from '../../features/flows/sync/flow-handoff.ts'
import type { FloatingIpFilter } from '../../host/forwarding.ts'
import type { HostInterfaces } from '../../host/interfaces.ts'
import { Memo } from '../../base/memo.ts'
import { nodePortsOf } from '../../state/services/node-ports.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import type { RestartLeases } from '../../state/restart-leases.ts'
import type { Core } from './core.ts'
import type { Wiring } from './wiring.ts'

export interface FloatingIpParts {
  failover: FloatingIps
  filter: FloatingIpFilter
}

/** @returns undefined if the node has no floating IPs @throws HostError E_NO_BPF, E_NO_LIBBPF */
export function wireFloatingIps(
  wiring: Wiring,
  { control, leases, reachability, saved }: Core,
  handoff: FlowHandoff,
): FloatingIpParts | undefined {
  const initial = saved.floatingIps
  if (initial === undefined) return undefined
  const { host, membership, exits, undo, eventLog, log, warnings } = wiring
  const { files, bootId } = host
  const { boottimeMs } = host.clock
  const { config } = control.record
  const settings = config.floatingIps!
  const filter = host.forwarding.floatingFilter(config.datapath.device)
  const ports = new Memo<string>()
  const joined = new JoinedFile(files, config.stateDirectory)
  let latest = initial
  const harm = 'a restart of the daemon may move the floating IPs'
  const saver = new Saver({
    write: () => saveState(files, config, bootId, latest),
    about: 'floating-ips',
    harm,
    log,
    warnings,
  })
  // Loads the provider's modules during the start. `open` reports a failure.
  host.providers.floatingIps(settings).catch(() => undefined)
  const failover = new FloatingIps({
    settings,
    nodeAddress: config.nodeAddress,
    self: membership.id,
    initial,
    open: () => host.providers.floatingIps(settings),
    identity: () => identityOf(host.interfaces, control.clusterState),
    view() {
      const clusterState = control.latest()
      const { table } = clusterState.services
      const probedPort = ports.get([table], () => {
        const all = nodePortsOf(table)
        filter.setPorts(all)
        return `${all[0]?.protocol}/${all[0]?.port}`
      })
      return { ...viewOf(clusterState, leases, joined.see(clusterState.members.length > 1), boottimeMs()), probedPort }
    },
    filter,
    reachability,
    handoff,
    publish(state) {
      latest = state
      control.record.setFloatingIps(state.record)
      void saver.save()
    },
    record: (event, level) => eventLog.record(event, level),
    nowMs: boottimeMs,
  })
  undo.add('floating IPs', async () => {
    failover.close()
    filter.close()
    await saver.stop({ once: true })
    if (exits.request?.exit === 'stop') await removeState(files, config.runtimeDirectory)
  })
  return { failover, filter }
}

function viewOf(
  clusterState: ClusterState,
  leases: RestartLeases,
  hasJoined: boolean,
  nowMs: number,
): Omit<ClusterView, 'probedPort'> {
  const { members, self, own, isStale, isAwaiting, mayAnnounce, config, hasHealthyService } = clusterState
  const ownAddresses = [config.nodeAddress, config.reachedAt]
  return {
    members,
    self: self.member,
    isActive: (own.serves || own.isHeldBack) && mayAnnounce && !isStale,
    // A daemon that crashes advertises no lease.
    isRestarting: ({ record, deadReason, statusSinceMs }) =>
      record.restartLeaseMs > 0
        ? leases.isRestarting(record.id, nowMs)
        : deadReason === 'daemon-only' && nowMs - statusSinceMs < config.exits.restartLeaseMs,
    lacksOnlyGossip: ({ record }) =>
      clusterState.known.some(({ id, policy }) => id === record.id && policy.lacksOnlyGossip === true),
    isAwaiting,
    isUnjoined: !hasJoined && config.gossip.seeds.some((seed) => !ownAddresses.includes(hostOf(seed))),
    hasMasterHook: config.hooks.notifyMaster !== undefined,
    coverage: (address) => coverageOf(clusterState, address),
    canServe: () => members.some(({ status, record }) => status === 'alive' && hasHealthyService(record.id)),
  }
}

function identityOf(interfaces: HostInterfaces, { config, plan }: ClusterState): HostIdentity {
  const own = Object.values(interfaces.addresses())
    .flatMap((all) => all ?? [])
    .filter(({ internal, address }) => !internal && !plan.vips.includes(address))
  return {
    name: config.name,
    addresses: own.map(({ address }) => address),
    macs: [...new Set(own.map(({ mac }) => mac))],
  }
}
