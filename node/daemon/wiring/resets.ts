/** Wires the resets of connections that the failure of a peer or a server leaves waiting. */
import { SocketScope } from '../../../system/sockets/local-sockets.ts'
import { LocalClientResets } from '../../features/flows/resets/local-clients.ts'
import { LongLivedConnections } from '../../features/flows/resets/long-lived-connections.ts'
import { ListFile, readLists } from '../../features/flows/resets/list-file.ts'
import { TOPIC_LONG_LIVED } from '../../features/flows/resets/list-messages.ts'
import { ListSender } from '../../features/flows/resets/list-sender.ts'
import { PeerFailures } from '../../features/flows/resets/peer-failures.ts'
import { PeerLists } from '../../features/flows/resets/peer-lists.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import type { Core } from './core.ts'
import type { Wiring } from './wiring.ts'

export interface Resets {
  /** Call it with every new cluster state. */
  follow: (state: ClusterState) => void
  /** Updates the lists of long-lived connections. Call it every second. Never rejects. */
  tick: () => Promise<void>
}

export function wireResets(
  wiring: Wiring,
  { datapath, control, connections, endConnections, localClients }: Core,
): Resets {
  const { host, config, membership, undo, eventLog, log, warnings } = wiring
  const { files, bootId } = host
  const { runtimeDirectory } = config
  const nowMs = host.clock.boottimeMs
  const shared = { clusterState: () => control.clusterState, connections, endConnections, nowMs, log }
  const failures = new PeerFailures({
    ...shared,
    socketsAt(alias) {
      // A new scope, because the control plane's scope also covers the direct clients of the node IP.
      const { addresses, servicePorts } = control.record.scopeOf([alias])
      return new SocketScope(addresses, servicePorts)
    },
  })
  const local = new LocalClientResets({ ...shared, clients: localClients })
  const saved = readLists(files, runtimeDirectory)
  const longLived = new LongLivedConnections({ ...shared, datapath, saved: saved?.own })
  const sender = new ListSender({ ...shared, membership, longLived, bootId })
  const lists = new PeerLists({
    ...shared,
    saved: saved?.peers ?? [],
    record: (event) => eventLog.record(event),
    endConnections(selector) {
      local.endListed(selector.connections ?? [])
      return endConnections(selector)
    },
  })
  const file = new ListFile({ files, runtimeDirectory, longLived, lists, log, warnings })
  control.hosts.setListed((id) => lists.has(id))
  const stopReceiving = membership.onAsk(TOPIC_LONG_LIVED, (from, batch) =>
    Uint8Array.of(Number(lists.receive(from, batch))),
  )
  let [isScanning, isClosed] = [false, false]
  const close = (isKept: boolean): Promise<void> => {
    isClosed = true
    stopReceiving()
    return isKept ? file.leave() : file.remove()
  }
  // The RSTs of a stop may be lost too if the peers do not learn of it. The next daemon then repeats them.
  const isUnnoticed = (): boolean => longLived.all.size > 0 && !control.clusterState.isCalm
  undo.add(
    'long-lived connections',
    () => close(isUnnoticed()),
    () => close(true),
  )
  return {
    follow(state) {
      failures.follow(state)
      local.follow(state)
      lists.follow(state)
    },
    async tick() {
      if (isScanning) return
      isScanning = true
      await longLived
        .scan(control.clusterState)
        .catch((error: unknown) =>
          log.warn({ event: 'clients-told', error }, 'failed to list the long-lived connections'),
        )
      isScanning = false
      if (isClosed) return
      sender.reconcile(control.clusterState)
      file.save(nowMs())
    },
  }
}
