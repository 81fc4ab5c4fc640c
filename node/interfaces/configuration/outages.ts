/**
 * Finds the working services that a change would leave without a node (docs/design/configuration.md). Each node tries
 * its own servers, and the node on which the command runs combines the results.
 */
import { NO_CPU_ACCOUNT, type CpuAccount } from '../../../gossip/topic.ts'
import type { Member } from '../../../gossip/types.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { someOf } from '../../base/format.ts'
import type { NodeResult, Outage, Trial } from '../../base/schema/config-api.ts'
import { NOT_SELECTED, risksOf, type Risk } from '../../features/configuration/service-risks.ts'
import type { HealthWatch, ServerVerdict } from '../../features/health/checks/health-watch.ts'
import { tryServers } from '../../features/health/checks/server-trial.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { runsOn, type Service } from '../../state/services/service.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { ITEMS_MAX, printable, serviceTag } from './messages.ts'

const REASONS_SHOWN_MAX = 3

export interface TrialSources {
  health: Pick<HealthWatch, 'forTrial'>
  clusterState: () => ClusterState
  /** Whether neither this node nor the service on it is drained. */
  serves: (service: string) => boolean
  nowMs: () => number
}

type TriedRisk = Risk & { verdict: ServerVerdict }

/**
 * @param config this node's configuration after the change
 * @param mayTry selects the services whose checks may run
 */
export async function tryChange(
  { health, clusterState, serves, nowMs }: TrialSources,
  config: ConfigFile,
  mayTry: (risk: Risk) => boolean,
  cpu: CpuAccount,
): Promise<TriedRisk[]> {
  const [state, table] = [clusterState(), serviceTableOf(config)]
  const risks = cpu.work(() => risksOf(state, table, config, serves))
  const services = risks.flatMap((risk) => (risk.verdict === undefined && mayTry(risk) ? risk.service : []))
  const verdicts = await tryServers(health, state, { config, table, services }, nowMs)
  return risks.map((risk) => ({
    ...risk,
    verdict: risk.verdict ?? verdicts.get(risk.service.name) ?? { outcome: 'unknown' },
  }))
}

export function trialOf(risks: readonly TriedRisk[]): Trial {
  const tags = (some: readonly Risk[]): string => some.map(({ service }) => serviceTag(service.name)).join()
  const failed = risks.filter(({ isAtRisk, verdict }) => isAtRisk && verdict.outcome === 'failed')
  const byReason = Map.groupBy(failed, ({ verdict }) => (verdict.outcome === 'failed' ? verdict.why : ''))
  return {
    atRisk: tags(risks.filter(({ isAtRisk }) => isAtRisk)),
    passed: tags(risks.filter(({ verdict }) => verdict.outcome === 'passed')),
    unknown: tags(risks.filter(({ verdict }) => verdict.outcome === 'unknown')),
    reasons: [...byReason].slice(0, ITEMS_MAX).map(([why, some]) => ({ why: printable(why), services: tags(some) })),
  }
}

/**
 * A live node without a result may serve, so its services are not refused.
 * @param isShared false if each node returns to its own file, whose `nodes` may differ from those of `services`
 * @returns also the services that no node has passed, but some node has not tried
 */
export function outagesOf(
  services: readonly Service[],
  results: readonly NodeResult<Trial>[],
  members: readonly Member[],
  isShared: boolean,
): { outages: Outage[]; untried: string[] } {
  const trials = new Map(results.flatMap((one) => (one.state === 'responded' ? [[one.id, one.response]] : [])))
  const union = (key: 'atRisk' | 'passed' | 'unknown') =>
    new Set(trials.values().flatMap((trial) => trial[key].split(',')))
  const [endangered, unknown] = [union('atRisk').difference(union('passed')), union('unknown')]
  const outages: Outage[] = []
  const untried: string[] = []
  for (const service of services) {
    const tag = serviceTag(service.name)
    if (!endangered.has(tag)) continue
    const selected = members.filter(({ record }) => !isShared || runsOn(service, record))
    if (unknown.has(tag) || selected.some(({ status, record }) => status === 'alive' && !trials.has(record.id))) {
      untried.push(service.name)
      continue
    }
    const reasonOf = ({ record }: Member): string => {
      const reasons = trials.get(record.id)?.reasons
      if (reasons === undefined) return 'the node is away'
      return reasons.find((one) => one.services.includes(tag))?.why ?? 'the node has no healthy server'
    }
    const byReason = Map.groupBy(selected, reasonOf)
    byReason.delete(NOT_SELECTED)
    const reasons = [...byReason].map(([why, some]) => `${someOf(some.map(({ record }) => record.name))}: ${why}`)
    outages.push({ service: service.name, why: reasons.slice(0, REASONS_SHOWN_MAX).join('; ') || unmatched(service) })
  }
  return { outages, untried }
}

/**
 * A reload changes one node, so it takes a service down if no peer serves it. A peer that the file newly selects may be
 * reloading at the same time. A file that selects no node is refused at once, because all nodes may be reloading it.
 */
export async function reloadOutages(sources: TrialSources, config: ConfigFile): Promise<Outage[]> {
  const { self, members } = sources.clusterState()
  const peers = members.flatMap((one) => (!one.self && one.status === 'alive' ? one.record : []))
  const isLastServer = ({ service, servers, predecessors }: Risk): boolean =>
    servers.join() === self.id &&
    !peers.some((peer) => runsOn(service, peer) && !predecessors.some((one) => runsOn(one, peer)))
  const risks = await tryChange(sources, config, isLastServer, NO_CPU_ACCOUNT)
  return risks.flatMap((risk) => {
    const { service, servers, isAtRisk, verdict } = risk
    if (!isAtRisk || verdict.outcome !== 'failed' || !servers.includes(self.id)) return []
    const isUnmatched = ![config, ...members.flatMap((one) => (one.self ? [] : one.record))].some((node) =>
      runsOn(service, node),
    )
    if (isUnmatched) return { service: service.name, why: unmatched(service) }
    return isLastServer(risk) ? { service: service.name, why: `${config.name}: ${verdict.why}` } : []
  })
}

function unmatched({ nodes = [], backups = [] }: Service): string {
  return `no node matches ${someOf([...nodes, ...backups])}`
}
