/** Wires `endConnections`, with which every feature ends connections. */
import { atSocket } from '../../../datapath/delivery/translation-table.ts'
import type { FlowAccess } from '../../../datapath/flows/access.ts'
import type { ControlPlane } from '../../control/control-plane.ts'
import { Connections } from '../../features/flows/resets/connections.ts'
import { ConnectionEnder } from '../../features/flows/resets/end-connections.ts'
import { Memo } from '../../base/memo.ts'
import { arrivingNodeIps } from '../../state/own-record.ts'
import type { Wiring } from './wiring.ts'

export function wireEnder({ host, reloader, choice, undo, log }: Wiring, datapath: FlowAccess, control: ControlPlane) {
  const prober = host.probes.clients()
  const nodeIps = new Memo<ReturnType<typeof arrivingNodeIps>>()
  const connections = new Connections(datapath, () => control.clusterState)
  const ender = new ConnectionEnder({
    connections,
    send(connection, segment) {
      // Only the local socket has translated addresses.
      const table = segment === undefined ? choice.transparent?.table : undefined
      const own = nodeIps.get([reloader.config], () => arrivingNodeIps(reloader.config))
      prober.ask(atSocket(connection, table, own), segment)
    },
    destroy: host.sockets.end,
    nowMs: host.clock.boottimeMs,
    log,
  })
  undo.add('client probes', () => {
    ender.close()
    prober.close()
  })
  return { connections, endConnections: ender.endConnections, ender }
}
