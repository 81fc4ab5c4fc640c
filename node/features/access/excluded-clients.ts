/**
 * A backend node drops the clients that its access list excludes. To an entry node without that list, they look like
 * failures of the backend node (docs/design/ejection.md#differing-access-lists).
 */
import type { HandshakeCounts } from '../../../datapath/datapath.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { differingKeys, hashesOf, hasOtherSettings } from '../../state/services/advertised.ts'
import type { PeerServices } from './peer-services.ts'
import { serviceOfRow } from '../health/ejection/ejector.ts'

/** Removes the unanswered handshakes of the backend nodes that have other access lists than this node. */
export function withoutExcludedClients(
  rows: readonly HandshakeCounts[],
  { known, self, services }: ClusterState,
  peers: Pick<PeerServices, 'keysOf'>,
): HandshakeCounts[] {
  const hasOtherList = (row: HandshakeCounts): boolean => {
    const peer = known.find(({ index }) => index === row.member)?.member.record
    const service = serviceOfRow(services.table, row)
    if (peer === undefined || service === undefined || row.member === self.index) return false
    // A peer with an outdated document drops clients that other nodes should serve.
    if ((peer.document?.version ?? 0) < (self.member.record.document?.version ?? 0)) return false
    const theirs = hasOtherSettings(peer, service) ? peers.keysOf(peer, hashesOf(service).id) : undefined
    if (typeof theirs !== 'object') return theirs === 'pending'
    return theirs.keys.some(
      ([key]) => (key === 'allow' || key === 'deny') && differingKeys(service, theirs).includes(key),
    )
  }
  return rows.map((row) => {
    const { started, completed, retransmitted, refused, clients } = row
    if ((started <= completed && retransmitted === 0) || !hasOtherList(row)) return row
    const failed = refused > 0 ? clients.failed : 0
    const answered = { ...clients, started: clients.completed | failed, failed }
    return { ...row, started: completed + refused, retransmitted: 0, clients: answered }
  })
}
