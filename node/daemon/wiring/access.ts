/** Wires the operator's means of exclusion: forgetting a node, and banning clients. */
import { BanFile } from '../../features/access/ban-file.ts'
import { Bans } from '../../features/access/bans.ts'
import { whyServing } from '../../features/flows/resets/still-serving.ts'
import { Forgetting } from '../../features/members/forgetting.ts'
import type { FailoverRunner } from '../../features/ownership/vips/failover-runner.ts'
import { KeptVips } from '../../features/ownership/vips/kept-vips.ts'
import type { Core } from './core.ts'
import type { Wiring } from './wiring.ts'

export function wireAccess(wiring: Wiring, { control }: Core, failover: FailoverRunner) {
  const { host, config, membership, undo, eventLog, log, warnings } = wiring
  const { files, bootId } = host
  const { boottimeMs } = host.clock
  const keptVips = new KeptVips({
    name: config.name,
    stored: wiring.vips,
    clusterState: () => control.latest(),
    advertise: (vips) => wiring.reloader.keepVips(vips),
    joinsWith: wiring.cluster.knownBefore.length > 0 ? undefined : wiring.isNewId ? 'new id' : 'old id',
  })
  const forgetting = new Forgetting({
    membership,
    retire: (preferredOwner) => failover.retire(preferredOwner),
    whyServing: (id) => whyServing(control.now(), id),
    emit: (event) => eventLog.record(event),
  })
  undo.add('forgetting', () => forgetting.close())
  const bans = new Bans({
    membership,
    name: config.name,
    file: new BanFile(files, config.stateDirectory, bootId),
    enforce: (blocks) => control.published.setBans(blocks),
    emit: (event) => eventLog.record(event),
    log,
    warnings,
    now: boottimeMs,
    wall: Date.now,
  })
  undo.add('bans', () => bans.close())
  return { forgetting, keptVips, bans }
}
