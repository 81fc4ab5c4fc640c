/** Wires drains and deploys: the node's drain, its services and its sticky clients. */
import { affinityHash, affinitySeeds, type AffinitySeeds } from '../../../datapath/packet/affinity-hash.ts'
import { sipKey } from '../../../system/siphash.ts'
import { Saver } from '../../host/files/saver.ts'
import { Memo } from '../../base/memo.ts'
import { HeldClients } from '../../features/flows/affinity/held-clients.ts'
import type { HealthWatch } from '../../features/health/checks/health-watch.ts'
import type { ResponseWatch } from '../../features/health/responses/response-watch.ts'
import { Deploys } from '../../features/maintenance/deploy/deploys.ts'
import { Drain } from '../../features/maintenance/drain/drain.ts'
import { DrainTurns } from '../../features/maintenance/drain/drain-turns.ts'
import { servedFlows, type ServedFlows } from '../../features/maintenance/drain/served-flows.ts'
import { ServiceDrain } from '../../features/maintenance/drain/service-drain.ts'
import type { Core } from './core.ts'
import { drainedHost } from './drained-host.ts'
import type { Wiring } from './wiring.ts'

/** The addresses that a provider has yet to move to a peer. Drains and deploys wait for them. */
export class PendingMoves {
  readonly #sources: (() => string[])[] = []

  add(source: () => string[]): void {
    this.#sources.push(source)
  }

  addresses(): string[] {
    return this.#sources.flatMap((source) => source())
  }
}

export interface Drains {
  drain: Drain
  serviceDrain: ServiceDrain
  moves: PendingMoves
}

export function wireServedFlows(
  wiring: Wiring,
  { datapath, control }: Pick<Core, 'datapath' | 'control'>,
): ServedFlows {
  const { delivery } = wiring.choice
  return servedFlows({
    datapath,
    self: () => control.clusterState.self.index,
    services: () => control.clusterState.services.table,
    mayHaveAnswered: (client, port, sinceMs) => delivery?.mayHaveAnswered(client, port, sinceMs) ?? true,
    nowMs: wiring.host.clock.boottimeMs,
  })
}

export function wireDrains(wiring: Wiring, { datapath, control, sockets, localClients, saved }: Core): Drains {
  const { membership, cluster, exits, undo, eventLog, log, warnings } = wiring
  const nowMs = wiring.host.clock.boottimeMs
  const flows = wireServedFlows(wiring, { datapath, control })
  const memo = new Memo<AffinitySeeds>()
  const seeds = () => memo.get([cluster.hashKey], () => affinitySeeds(sipKey(cluster.hashKey.bytes)))
  const held = new HeldClients({
    membership,
    flows,
    hashOf: (first, second) => affinityHash(seeds(), first, second),
    isReady: () => control.record.standing.announces,
    warn: (why) => eventLog.record({ type: 'draining', why }, 'warn'),
    nowMs,
  })
  const pinnedCount = held.pinnedCount.bind(held)
  const serviceDrain = new ServiceDrain({
    clusterState: () => control.clusterState,
    self: () => control.record.undrained(control.clusterState.self),
    flows,
    pinnedCount,
    advertise: (services) => control.record.setDrainedServices(services),
    nowMs,
  })
  const stopResponding = held.serve((service) => serviceDrain.isReleased(service))
  undo.add('held clients', stopResponding)
  let kept: number | undefined
  const write = () => saved.drained.write(kept)
  const saver = new Saver({ write, about: 'drained-file', harm: 'the drain state is not saved', log, warnings })
  undo.add('drained file', async () => {
    await saver.stop({ once: true })
    if (exits.request?.exit === 'stop') await saved.drained.write(undefined)
  })
  const keep = (since: number | undefined) => {
    const was = control.clusterState.own.drained
    kept = since
    void saver.save()
    if (since !== undefined) eventLog.note({ type: 'draining', why: 'drain requested; accepting no new connections' })
    else if (was) eventLog.note({ type: 'undrained', why: 'undrain requested; accepting new connections again' })
  }
  const turns = new DrainTurns({ membership, hasPaused: () => serviceDrain.selection !== undefined, nowMs })
  undo.add('drain turns', turns.serve())
  const moves = new PendingMoves()
  const host = drainedHost(control, sockets, localClients, () => moves.addresses())
  const parts = { datapath, control: host, flows, services: serviceDrain, pinnedCount, keep, wallMs: Date.now, nowMs }
  return {
    drain: new Drain({ ...parts, turns, settle: () => saver.settle() }, saved.drainedSince),
    serviceDrain,
    moves,
  }
}

export function wireDeploys(
  wiring: Wiring,
  { control, saved }: Core,
  drains: Drains,
  health: HealthWatch,
  responses: ResponseWatch,
): Deploys {
  const { host, config, membership, exits, undo, eventLog } = wiring
  const { drain, serviceDrain, moves } = drains
  const isExiting = () => exits.request !== undefined
  const deploys = new Deploys({
    ...saved.stored,
    record: saved.lastDeploy,
    membership,
    control,
    drain,
    isMoving: (forMs) => forMs < (config.floatingIps?.moveTimeoutMs ?? 0) && moves.addresses().length > 0,
    services: serviceDrain,
    self: () => control.record.undrained(control.clusterState.self),
    health,
    responses,
    listeners: host.sockets.listeners(),
    nowMs: host.clock.boottimeMs,
    isExiting,
    eventLog,
  })
  responses.followDeploys(() => deploys.json)
  undo.add('deploys', () => deploys.close())
  return deploys
}
