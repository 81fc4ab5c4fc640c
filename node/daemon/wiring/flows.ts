/** Wires the flow sync, and the resets of connections whose entry node is gone. */
import { setTimeout as sleep } from 'node:timers/promises'
import { atSocket } from '../../../datapath/delivery/translation-table.ts'
import type { ProbedConnection } from '../../../datapath/flows/flow.ts'
import { blindProbe } from '../../../datapath/packet/client-probe.ts'
import { SocketScope } from '../../../system/sockets/local-sockets.ts'
import { hasPort } from '../../base/config/ports.ts'
import { StrandedConnections } from '../../features/flows/resets/stranded-connections.ts'
import { FlowHandoff } from '../../features/flows/sync/flow-handoff.ts'
import { handoffViews } from '../../features/flows/sync/handoff-view.ts'
import { arrivingNodeIps, configuredVips } from '../../state/own-record.ts'
import type { Core } from './core.ts'
import type { Wiring } from './wiring.ts'

export function wireFlows(wiring: Wiring, core: Core): { stranded: StrandedConnections; handoff: FlowHandoff } {
  const { host, reloader, choice, undo, log } = wiring
  const { datapath, control } = core
  const clients = host.probes.clients()
  const askClient = (connection: ProbedConnection): void =>
    void clients.ask(
      atSocket(connection, choice.transparent?.table, arrivingNodeIps(reloader.config)),
      connection.isRedirected && blindProbe(0),
    )
  const stranded = new StrandedConnections({
    datapath,
    probe: askClient,
    destroy: async (alias, isSelected) => {
      // A new scope, because the control plane's scope also covers the direct clients of the node IP.
      const { addresses, servicePorts } = control.record.scopeOf([alias])
      await host.sockets.end(new SocketScope(addresses, servicePorts), isSelected)
    },
    sleep,
    log,
  })
  undo.add('client probes', () => {
    stranded.close()
    clients.close()
  })
  return { stranded, handoff: wireHandoff(wiring, core, askClient) }
}

function wireHandoff(wiring: Wiring, core: Core, askClient: (connection: ProbedConnection) => void): FlowHandoff {
  const { host, config, cluster, membership, undo, eventLog, log } = wiring
  const { datapath, control, prober } = core
  const { programs } = wiring.choice
  if (programs !== undefined) {
    const { isContinued, isRecreated } = programs
    const what = isContinued ? 'resumed with the flows of the previous daemon' : 'started with an empty flow table'
    log.info({ event: 'programs', continued: isContinued, anew: isRecreated }, `eBPF datapath ${what}`)
  }
  const resumed = programs?.isContinued === true ? configuredVips(config) : []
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
    prober,
    askClient,
    known: cluster.knownBefore,
    hasSeeds: config.gossip.seeds.length > 0,
    resumed,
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
  undo.add('handoff', () => {
    handoff.close()
    sockets.close()
  })
  return handoff
}
