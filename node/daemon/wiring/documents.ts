/** Wires the distribution of the shared document. */
import { NodeError } from '../../base/errors.ts'
import { catchUp } from '../../features/configuration/catch-up.ts'
import { DocumentSync } from '../../features/configuration/document-sync.ts'
import { requireTrustedDocument, watchFirstContact } from '../../features/configuration/first-start.ts'
import type { Forgetting } from '../../features/members/forgetting.ts'
import { oldPeersText } from '../../state/old-peers.ts'
import { waitForPropagation } from '../graceful-stop.ts'
import { otherSeeds } from '../start/cluster-past.ts'
import type { Core } from './core.ts'
import type { Wiring } from './wiring.ts'

export function wireDocuments(wiring: Wiring, { control }: Core, forgetting: Forgetting) {
  const { host, config, reloader, cluster, membership, clusterFile, documents, hasSeed, exits, undo, log } = wiring
  const now = host.clock.boottimeMs
  const hasFiles = config.kubernetes === undefined
  const isFirstStart = hasFiles && !clusterFile.facts.hasServed
  // A member must not keep an established node down, and a host that is set up has clients.
  const refusesOldPeers = !clusterFile.facts.isUpgraded && !wiring.isRestart
  const sync = new DocumentSync(cluster, documents, isFirstStart, now)
  const follow = (): void => {
    sync.follow()
    try {
      control.record.setDocument(documents.record)
    } catch (error) {
      log.warn({ event: 'document', error }, 'cannot advertise the shared document')
    }
  }
  documents.onChange(follow)
  reloader.onReload(follow)
  if (hasFiles) {
    cluster.onKeys(() => {
      documents.useKeys(cluster.keys.fingerprints)
      return documents.flush()
    })
  }
  const refuseLate = (error: unknown): void => {
    exits.ask({ exit: 'stop', by: "the peers' shared document", drainMs: 0, error }, 'same')
    if (exits.request?.error !== undefined) clusterFile.update({ hasServed: false })
  }
  return {
    documents,
    documentSync: sync,
    /**
     * Call it once all RPC handlers exist, because peers send requests during the wait.
     * @throws NodeError E_DOCUMENT_UNTRUSTED or E_PEER_TOO_OLD, after which the node must leave the cluster
     */
    async awaitDocument(): Promise<void> {
      if (!hasFiles) return
      const hasKeys = Boolean(config.operatorKeys?.length)
      const mayHavePeers = isFirstStart || wiring.isNewId || (documents.current !== undefined && !documents.isConfirmed)
      const options = { cluster, sync, hasSeed, isFirstStart, mayHavePeers, now, signal: exits.asked }
      if ((hasKeys || isFirstStart || refusesOldPeers) && !(await catchUp(options)))
        log.warn({ event: 'document' }, "timed out waiting for the peers' shared document; starting without it")
      const oldPeers = refusesOldPeers ? oldPeersText(membership.members()) : undefined
      if (oldPeers !== undefined) throw new NodeError('E_PEER_TOO_OLD', oldPeers)
      const requireTrust = () =>
        requireTrustedDocument(membership, documents, Boolean(reloader.config.operatorKeys?.length))
      if (isFirstStart) undo.add('first contact', watchFirstContact(membership, requireTrust, refuseLate))
      try {
        if (isFirstStart) await requireTrust()
      } catch (error) {
        forgetting.forgetSelf()
        await waitForPropagation(membership.members())
        throw error
      }
      sync.start(otherSeeds(config, config.gossip.seeds).length > 0)
    },
    noteServing(): void {
      if (hasFiles && exits.request?.error === undefined)
        clusterFile.update({
          hasServed: true,
          isUpgraded: true,
          bootId: wiring.host.bootId,
          clusterKeys: [...cluster.keys.fingerprints],
        })
    },
  }
}
