/** Wires what every feature builds on: the datapath, the control plane and the previous daemon's state. */
import { ControlPlane } from '../../control/control-plane.ts'
import { PinnedClients } from '../../features/flows/affinity/pinned-clients.ts'
import { Prober } from '../../features/reachability/prober.ts'
import { Reachability } from '../../features/reachability/reachability.ts'
import { OwnLoad } from '../../features/health/load/own-load.ts'
import { OwnSockets } from '../../features/health/load/own-sockets.ts'
import { mustStayDrained } from '../../features/maintenance/deploy/deploy.ts'
import { storedDeploy } from '../../features/maintenance/deploy/deploys.ts'
import { DrainedFile } from '../../features/maintenance/drain/drain.ts'
import { initialState, removeState } from '../../features/ownership/floating-ips/saved-state.ts'
import { advertisedOf, readVerdicts } from '../../features/ownership/roles/verdict-file.ts'
import { MemberIndexFile } from '../../state/member-index.ts'
import { RestartLeases } from '../../state/restart-leases.ts'
import { createDatapath } from '../start/datapath-settings.ts'
import { wireEnder } from './ender.ts'
import { otherSeeds } from '../start/cluster-past.ts'
import type { Wiring } from './wiring.ts'

export type Core = ReturnType<typeof wireCore>

/** Returns the seeds other than this node. A host name without an address stays in the list. */
function seedsOf({ reloader: { config }, cluster: { seeds } }: Wiring): string[] {
  const resolved = otherSeeds(config, seeds)
  return resolved.length === 0 && seeds.length < config.gossip.seeds.length ? [...config.gossip.seeds] : resolved
}

export function wireCore(wiring: Wiring) {
  const { host, config, reloader, attachments, left, keys, membership, mesh, choice, early, undo, eventLog } = wiring
  const { files, bootId } = host
  const { boottimeMs, monotonicMs } = host.clock
  const { delivery } = choice
  const datapath = early?.datapath ?? createDatapath(config, attachments, keys, choice)
  const saved = openSavedState(wiring)
  const prober = new Prober(host.probes, boottimeMs)
  undo.add('prober', () => prober.close())
  const reachability: Reachability = new Reachability({
    prober,
    interfaces: host.interfaces,
    clusterState: () => control.clusterState,
    snapshot: () => control.published.snapshot,
    nowMs: boottimeMs,
  })
  undo.add('reachability', () => reachability.close())
  const openSocketReader = host.sockets.readers(choice.transparent?.table, (link, target, timeoutMs) =>
    prober.neighbour('dnat-server', link, target, timeoutMs, 'in-use'),
  )
  const socketReader = openSocketReader()
  undo.add('socket reader', () => socketReader.close())
  const load = new OwnLoad({ config, reader: host.probes.loadSource, nowMs: boottimeMs() })
  const hasRebooted = (wiring.clusterFile.facts.bootId ?? bootId) !== bootId
  const leases = new RestartLeases(left.served.length > 0 ? boottimeMs() : undefined, left.answered, hasRebooted)
  const { runtimeDirectory } = config
  const pins = new PinnedClients({ files, membership, runtimeDirectory, nowMs: boottimeMs })
  undo.add(
    'pinned clients',
    () => pins.close(),
    () => pins.leave(),
  )
  const { isRestart } = wiring
  const control = new ControlPlane({
    config,
    services: reloader.services,
    attachments,
    bootId,
    left,
    before: early?.left.snapshot,
    isJoining: !isRestart,
    hasLostFlows: choice.programs === undefined && early === undefined && isRestart,
    programs: choice.programs && delivery && (isRestart ? 'inherited' : 'new'),
    membership,
    datapath,
    load,
    meter: {
      meter: delivery?.meter,
      seesReplies: () => delivery?.hasEgress,
      monotonicMs,
      push: choice.push && { table: choice.push, keys: () => wiring.cluster.keys.probeKeys },
    },
    slots: delivery?.slots,
    pins,
    leases,
    drained: saved.drainedSince !== undefined,
    verdicts: advertisedOf(saved.verdicts),
    floatingIps: saved.floatingIps?.record,
    document: wiring.documents.record,
    indexFile: saved.indexFile,
    mesh,
    encryptionStage: wiring.encryption.stage,
    reachability,
    addressAnswers: (address) => reachability.isAnswering(address),
    firstContact: { seeds: () => seedsOf(wiring), hadPeers: membership.addresses().length > 0, prober },
    routes: host.interfaces.routes,
    nowMs: boottimeMs,
    sockets: socketReader,
    emit: (event, level) => eventLog.record(event, level),
  })
  control.record.setPushNonce(choice.push?.nonce)
  wiring.restarts.follow((restarts) => {
    control.record.setRestartLoop(restarts)
    if (restarts === undefined) wiring.warnings.clear('restart-loop')
  })
  pins.onChange(() => control.requestRound())
  control.onHandshakes((rows) => pins.observeHandshakes(rows))
  const localClients = host.sockets.localClients()
  undo.add('local clients', () => localClients.close())
  const sockets = new OwnSockets({
    sockets: socketReader,
    datapath,
    scope: () => control.record.scope,
    counts: host.sockets.counts,
    nowMs: boottimeMs,
  })
  const { published } = control
  wiring.cluster.policy.follow({
    setPolicy: (policy) => published.setPolicy(policy),
    isInForce: () => control.isInForce(),
  })
  return {
    datapath,
    prober,
    reachability,
    openSocketReader,
    load,
    leases,
    control,
    sockets,
    localClients,
    saved,
    ...wireEnder(wiring, datapath, control),
  }
}

function openSavedState({ host: { files, bootId }, config, undo, log, warnings }: Wiring) {
  const drained = new DrainedFile(files, config.runtimeDirectory, bootId)
  const stored = { files, stateDirectory: config.stateDirectory, log, warnings }
  const lastDeploy = storedDeploy(stored)
  const drainedSince = drained.read() ?? (mustStayDrained(lastDeploy.value) ? Date.now() : undefined)
  const indexFile = new MemberIndexFile(files, config.runtimeDirectory, bootId, { log, warnings })
  undo.add(
    'member indices',
    () => indexFile.remove(),
    () => indexFile.leave(),
  )
  const verdicts = readVerdicts(files, config.runtimeDirectory, bootId)
  const floatingIps = initialState(files, config, bootId)
  if (floatingIps === undefined) removeState(files, config.runtimeDirectory).catch(() => undefined)
  return { drained, drainedSince, stored, lastDeploy, indexFile, verdicts, floatingIps }
}
