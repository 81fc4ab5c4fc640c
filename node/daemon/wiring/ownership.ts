/** Wires the features that decide where clients enter: VIP failover, floating IPs and DNS failover. */
import type { FlowHandoff } from '../../features/flows/sync/flow-handoff.ts'
import type { ClientEvidence } from '../../features/health/evidence/client-evidence.ts'
import { type DnsNetwork, DnsUpdates } from '../../features/ownership/dns/dns-updates.ts'
import { hookProvider } from '../../features/ownership/dns/hook-provider.ts'
import { FitnessWatch } from '../../features/ownership/fitness/fitness-watch.ts'
import { FailoverRunner } from '../../features/ownership/vips/failover-runner.ts'
import { coverageOf, servableAt } from '../../routing/backends.ts'
import { rendezvous } from '../../state/name-hashes.ts'
import type { Core } from './core.ts'
import { wireFloatingIps } from './floating-ips.ts'
import { obstacleOf } from './health.ts'
import type { PendingMoves } from './maintenance.ts'
import type { Wiring } from './wiring.ts'

export function wireOwnership(
  wiring: Wiring,
  core: Core,
  handoff: FlowHandoff,
  moves: PendingMoves,
  evidence: ClientEvidence,
) {
  const { host, config, membership, choice, undo, eventLog, log, warnings } = wiring
  const { control, leases, prober, reachability } = core
  const { record } = control
  const { boottimeMs } = host.clock
  const fitness = new FitnessWatch({
    clusterState: () => control.clusterState,
    prober,
    uplinks: reachability.uplinks,
    routeKind: host.interfaces.routes.routeKind,
    handshakeMs: (address) => evidence.handshakeMs(address),
    publish: (unfit, yielded) => record.setUnfit(unfit, yielded),
    nowMs: boottimeMs,
  })
  const failover = new FailoverRunner({
    config,
    membership,
    control,
    rendezvous,
    leases,
    prober,
    reachability,
    handoff,
    ability: {
      isReached: (address, sinceMs) => fitness.isReached(address, sinceMs),
      isProven: (address) => fitness.isProven(address),
      hasBackend: (address) => servableAt(control.clusterState, address).length > 0,
      hasPathTo: (id) => control.clusterState.known.some((one) => one.id === id && one.policy.reachable),
      coverageOf: (address) => coverageOf(control.clusterState, address),
      handshakeMs: (address) => evidence.handshakeMs(address),
    },
    canEnforce: () => obstacleOf(choice) === undefined,
    eventLog,
    log,
    runProgram: host.runProgram,
    nowMs: boottimeMs,
  })
  const floatingIps = wireFloatingIps(wiring, core, handoff)
  if (floatingIps !== undefined) moves.add(() => floatingIps.failover.untaken())
  const network: DnsNetwork = {
    openProvider: host.providers.dns,
    hookProvider: (path, nodeName) => hookProvider(host.runProgram, path, nodeName),
    reachability,
  }
  const names = new DnsUpdates({ config, record, membership, warnings, eventLog, network, now: boottimeMs })
  undo.add('names', () => names.close())
  return { fitness, failover, floatingIps, names }
}
