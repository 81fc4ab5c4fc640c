/** Connects floating IP failover (../features/ownership/floating-ips) to the host, the control plane and the runtime directory. */
import { networkInterfaces } from 'node:os'
import { FloatingFilter } from '../../datapath/kernel/floating-filter.ts'
import { ArrivalProber } from '../../datapath/kernel/arrival-prober.ts'
import { hostOf } from '../../gossip/endpoint.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { boottimeMs, interfaceIndex } from '../../system/linux/libc.ts'
import { readIpv6Addresses } from '../../system/linux/links.ts'
import { defaultInterface } from '../../system/linux/routes.ts'
import type { ControlPlane } from '../control/control-plane.ts'
import type { EventLog } from '../base/event-log.ts'
import { Saver } from '../host/files/saver.ts'
import { FloatingIps } from '../features/ownership/floating-ips/floating-ips.ts'
import type { HostIdentity } from '../features/ownership/floating-ips/provider.ts'
import { openProvider } from '../features/ownership/floating-ips/providers/open.ts'
import { JoinedFile, removeState, saveState, type SavedState } from '../features/ownership/floating-ips/saved-state.ts'
import type { ClusterView } from '../features/ownership/floating-ips/takeover.ts'
import type { FlowHandoff } from '../features/flows/sync/flow-handoff.ts'
import { stableIpv6Of } from '../host/links/node-ipv6.ts'
import type { Logger } from '../base/log.ts'
import { Memo } from '../base/memo.ts'
import { nodePortsOf } from '../state/services/node-ports.ts'
import type { ClusterState } from '../state/cluster-state.ts'
import type { RestartLeases } from '../state/restart-leases.ts'
import type { Warnings } from '../base/warnings.ts'
import type { UndoList } from './undo-list.ts'

export interface FloatingIpsSetup {
  control: ControlPlane
  initial: SavedState
  self: string
  handoff: FlowHandoff
  leases: RestartLeases
  bootId: string
  /** Whether the node stops for good, instead of restarting. */
  isStopping: () => boolean
  undo: UndoList
  eventLog: EventLog
  log: Logger
  warnings: Warnings
}

export interface FloatingIpParts {
  failover: FloatingIps
  filter: FloatingFilter
}

/** @throws HostError E_NO_BPF, E_NO_LIBBPF */
export function makeFloatingIps(setup: FloatingIpsSetup): FloatingIpParts {
  const { control, initial, self, handoff, leases, bootId, isStopping, undo, eventLog, log, warnings } = setup
  const { config } = control.record
  const settings = config.floatingIps!
  const filter = new FloatingFilter(() => interfaceIndex(config.datapath.device))
  const prober = new ArrivalProber()
  const ports = new Memo<void>()
  const joined = new JoinedFile(config.stateDirectory)
  let latest = initial
  const harm = 'a restart of the daemon may move the floating IPs'
  const saver = new Saver({
    write: () => saveState(config, bootId, latest),
    about: 'floating-ips',
    harm,
    log,
    warnings,
  })
  const failover = new FloatingIps({
    settings,
    nodeAddress: config.nodeAddress,
    self,
    initial,
    open: () => openProvider(settings),
    identity: () => identityOf(control.clusterState),
    view() {
      const clusterState = control.latest()
      const { table } = clusterState.services
      ports.get([table], () => filter.setPorts(nodePortsOf(table)))
      return viewOf(clusterState, leases, joined.see(clusterState.members.length > 1))
    },
    filter,
    probe: (address) => probe(prober, address, control.clusterState),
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
    prober.close()
    filter.close()
    await saver.stop({ once: true })
    if (isStopping()) removeState(config.runtimeDirectory)
  })
  return { failover, filter }
}

function viewOf(clusterState: ClusterState, leases: RestartLeases, hasJoined: boolean): ClusterView {
  const { members, self, own, unsure, isAwaiting, config, hasHealthyService } = clusterState
  const ownAddresses = [config.nodeAddress, config.reachedAt]
  const nowMs = boottimeMs()
  return {
    members,
    self: self.member,
    isActive: (own.serves || own.isHeldBack) && !unsure,
    // A daemon that crashes advertises no lease.
    isRestarting: ({ record, deadReason, statusSinceMs }) =>
      record.restartLeaseMs > 0
        ? leases.isRestarting(record.id, nowMs)
        : deadReason === 'daemon-only' && nowMs - statusSinceMs < config.exits.restartLeaseMs,
    isAwaiting,
    isUnjoined: !hasJoined && config.gossip.seeds.some((seed) => !ownAddresses.includes(hostOf(seed))),
    canServe: () => members.some(({ status, record }) => status === 'alive' && hasHealthyService(record.id)),
  }
}

function identityOf({ config, plan }: ClusterState): HostIdentity {
  const own = Object.values(networkInterfaces())
    .flatMap((all) => all ?? [])
    .filter(({ internal, address }) => !internal && !plan.vips.includes(address))
  return {
    name: config.name,
    addresses: own.map(({ address }) => address),
    macs: [...new Set(own.map(({ mac }) => mac))],
  }
}

function probe(prober: ArrivalProber, address: string, { services, wanted, plan }: ClusterState): void {
  const [port] = nodePortsOf(services.table)
  const routed = defaultInterface()
  const uplink = wanted.find(({ ifindex }) => ifindex === routed) ?? wanted[0]
  if (port === undefined || uplink === undefined) return
  const source = isIpv6Text(address) ? stableIpv6Of(readIpv6Addresses(), [uplink.interface], plan.vips) : uplink.address
  if (source !== undefined) prober.send(source, address, port)
}
