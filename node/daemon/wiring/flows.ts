/** Wires the flow sync. */
import { hasPort } from '../../base/config/ports.ts'
import { FlowHandoff } from '../../features/flows/sync/flow-handoff.ts'
import { handoffViews } from '../../features/flows/sync/handoff-view.ts'
import { configuredVips } from '../../state/own-record.ts'
import type { Core } from './core.ts'
import type { Wiring } from './wiring.ts'

export function wireFlows(wiring: Wiring, core: Core): FlowHandoff {
  const { host, config, cluster, membership, undo, eventLog, log } = wiring
  const { datapath, control, reachability } = core
  const { programs } = wiring.choice
  const isContinued = programs?.isContinued === true
  if (programs !== undefined) {
    const what = isContinued ? 'resumed with the flows of the previous daemon' : 'started with an empty flow table'
    log.info({ event: 'programs', continued: isContinued, anew: programs.isRecreated }, `eBPF datapath ${what}`)
  }
  const sockets = core.openSocketReader()
  const handoff = new FlowHandoff({
    membership: {
      id: membership.id,
      members: () => control.clusterState.members,
      version: () => control.clusterState.version,
    },
    asking: membership,
    datapath,
    sockets,
    reachability,
    known: cluster.knownBefore,
    isUnjoined: () => control.clusterState.isUnjoined,
    resumed: isContinued ? configuredVips(config) : [],
    isContinued,
    sessionFile: programs ? undefined : { files: host.files, directory: config.runtimeDirectory, bootId: host.bootId },
    scope: () => control.record.scope,
    isService: (number, port) => hasPort(control.clusterState.services.table.ports(number === 6 ? 'tcp' : 'udp'), port),
    speaksUdp: () => control.clusterState.services.table.ports('udp').length > 0,
    view: handoffViews(() => control.clusterState),
    isAnyUndecided: () => control.hosts.isAnyUndecided(),
    log,
    record: (event) => eventLog.record(event),
    now: host.clock.boottimeMs,
  })
  control.setHandoff(handoff)
  undo.add('handoff', async () => {
    await handoff.close()
    sockets.close()
  })
  return handoff
}
