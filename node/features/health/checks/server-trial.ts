/**
 * Tries the local servers of services that are not in force yet. A second health watch, which advertises and logs
 * nothing, runs their checks, port probes and container lookups once, so the verdict is the one that the change would get.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { NO_CHECK } from '../../../base/config/implied-check.ts'
import type { Config } from '../../../base/config/keys.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { Service } from '../../../state/services/service.ts'
import { ServiceTable } from '../../../state/services/table.ts'
import type { HealthWatch, ServerVerdict } from './health-watch.ts'

/** Limits the connections and programs that one change starts on a node. Further services are not tried. */
const TRIED_MAX = 64
/** Leaves time for the response to the query (node-query.ts). */
const TRIAL_MS = 5_000
const POLL_MS = 50

/**
 * @param table all services after the change, which decide the addresses of each
 * @returns the verdicts by service name
 */
export async function tryServers(
  health: Pick<HealthWatch, 'forTrial'>,
  { announced, own }: Pick<ClusterState, 'announced' | 'own'>,
  { config, table, services }: { config: Config; table: ServiceTable; services: readonly Service[] },
  nowMs: () => number,
): Promise<Map<string, ServerVerdict>> {
  const tried = new Set(services.slice(0, TRIED_MAX))
  if (tried.size === 0) return new Map()
  // An implied check has not passed yet, so it could not fail the trial.
  const once = (service: Service): Service => ({
    ...service,
    check: service.check ? { ...service.check, intervalMs: 2 * TRIAL_MS } : NO_CHECK,
  })
  const watch = health.forTrial(
    config,
    new ServiceTable(
      table.all.map((service) => (tried.has(service) ? once(service) : { ...service, nodes: [], backups: [] })),
    ),
  )
  try {
    const endMs = nowMs() + TRIAL_MS
    await watch.first(announced, own.accepts, TRIAL_MS)
    while (nowMs() < endMs && tried.values().some(({ name }) => !watch.isTested(name))) {
      await sleep(POLL_MS)
      watch.tick()
    }
    return new Map(tried.values().map(({ name }) => [name, watch.serverVerdict(name)]))
  } finally {
    await watch.stop()
  }
}
