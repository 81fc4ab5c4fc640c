/**
 * Checks the load source and the health check types, without doing any I/O. Optional improvements are reported with
 * status `ok` and a remedy instead of as warnings, so that adding a suggestion does not affect scripts that look for
 * warnings.
 */
import type { ConfigFile } from '../../base/config/keys.ts'
import { localServices } from '../../features/health/checks/service-addresses.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { ok, warning, type CheckResult } from './check.ts'

export interface MeterSupport {
  /** Whether the eBPF programs load. */
  hasBpf: boolean
  /** Interfaces without a tc egress hook. The request meter cannot see responses on these interfaces. */
  withoutEgress: readonly string[]
}

type LoadConfig = Pick<ConfigFile, 'load' | 'addressing'>

export function evaluateLoadSource(config: LoadConfig, support: MeterSupport): CheckResult[] {
  const { source, refuseAboveMs } = config.load
  const obstacle = source === 'requests' ? obstacleToRequests(config, support) : undefined
  if (obstacle === undefined) return [ok(source)]
  const found = `flows, because requests cannot be measured ${obstacle.reason}`
  return [
    refuseAboveMs === undefined ? ok(found) : warning(`${found}; load.refuseAboveMs has no effect`, obstacle.remedy),
  ]
}

function obstacleToRequests(
  { addressing }: LoadConfig,
  { hasBpf, withoutEgress }: MeterSupport,
): { reason: string; remedy: string } | undefined {
  if (addressing === 'nat') return { reason: 'with addressing nat', remedy: 'use another `addressing` mode' }
  if (!hasBpf) return { reason: 'without eBPF', remedy: 'fix the problem that the "eBPF datapath" check reports' }
  if (withoutEgress.length === 0) return undefined
  return {
    reason: `without a tc egress hook on ${withoutEgress.join(', ')}`,
    remedy: 'replace the ingress qdisc with clsact',
  }
}

const MYSQL_PORT = 3306

/** Suggests a better health check where the present one harms the server. */
export function evaluateHealthChecks(config: Pick<ConfigFile, 'services' | 'name' | 'labels'>): CheckResult[] {
  return localServices(config, serviceTableOf(config)).flatMap((service) => {
    const { name, port, check } = service
    const hasPayload = (check?.send ?? check?.sendHex ?? check?.expect ?? check?.expectHex) !== undefined
    if (check?.type !== 'tcp' || !hasPayload || (check.port ?? port) !== MYSQL_PORT) return []
    return suggestion(
      `${name} has a check that connects without a login: MariaDB and MySQL block it after max_connect_errors`,
      'consider check: { type: tcp } without a payload, unless the server has skip_name_resolve',
    )
  })
}

function suggestion(found: string, remedy: string): CheckResult {
  return { ...ok(found), remedy }
}
