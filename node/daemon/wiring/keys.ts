/** Wires the rotation of the cluster key, and the hash key that outlives it. */
import { RotationParticipant } from '../../features/configuration/rotation/participant.ts'
import { HashKeyAgreement } from '../../features/members/hash-key.ts'
import type { Core } from './core.ts'
import type { Wiring } from './wiring.ts'

export function wireKeys(wiring: Wiring, { datapath, control }: Core) {
  const { config, reloader, cluster, undo, eventLog, log, warnings } = wiring
  const { files } = wiring.host
  cluster.onKeys(() => datapath.setProbeKeys(cluster.keys.probeKeys))
  const rotation = new RotationParticipant({
    cluster,
    files,
    config: () => reloader.config,
    note: (why) => eventLog.record({ type: 'reloaded', why }),
  })
  undo.add('key rotation', rotation.close)
  const hashKey = new HashKeyAgreement({
    cluster,
    files,
    stateDirectory: config.stateDirectory,
    use: (key) => datapath.setPlacementKey(key),
    advertise: (id) => control.record.setHashKey(id),
    isNeeded() {
      const { hasAffinity, all } = reloader.services.current.table
      return hasAffinity || all.some(({ policy = cluster.policy.policy.name }) => policy === 'hash')
    },
    log,
    warnings,
  })
  undo.add('hash key', () => hashKey.close())
  return { rotation, hashKey }
}
