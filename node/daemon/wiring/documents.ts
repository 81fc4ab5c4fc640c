/** Wires the distribution of the shared document. */
import { catchUp } from '../../features/configuration/catch-up.ts'
import { DocumentSync } from '../../features/configuration/document-sync.ts'
import type { Core } from './core.ts'
import type { Wiring } from './wiring.ts'

export function wireDocuments(wiring: Wiring, { control }: Core) {
  const { host, config, reloader, cluster, membership, documents, hasSeed, isNewId, exits, log } = wiring
  const now = host.clock.boottimeMs
  const sync = new DocumentSync(membership, documents, now)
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
  return {
    documents,
    documentSync: sync,
    /** Call it once all RPC handlers exist, because peers take a missing handler for an older version. */
    async awaitDocument(): Promise<void> {
      if (!config.operatorKeys?.length || config.kubernetes !== undefined) return
      if (!(await catchUp({ cluster, sync, hasSeed, isNewId, now, signal: exits.asked })))
        log.warn({ event: 'document' }, "timed out waiting for the peers' shared document; starting without it")
    },
  }
}
