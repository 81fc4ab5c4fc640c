/**
 * Checks the load source and the health check types, without doing any I/O. Optional improvements are reported with
 * status `ok` and a remedy instead of as warnings, so that adding a suggestion does not affect scripts that look for
 * warnings.
 */
import type { ConfigFile } from '../../base/config/keys.ts'
import { WEB_PORTS } from '../../base/config/ports.ts'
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

const DNS_PORT = 53
const MYSQL_PORT = 3306

/** Suggests a better health check where the present one misses a failed application, or harms the server. */
export function evaluateHealthChecks(config: Pick<ConfigFile, 'services' | 'name' | 'labels'>): CheckResult[] {
  return localServices(config, serviceTableOf(config)).flatMap((service) => {
    const { name, protocol, port, check } = service
    if (protocol === 'tcp' && WEB_PORTS.has(port) && (check?.type ?? 'tcp') === 'tcp')
      return suggestion(
        `${name} has ${check ? 'a tcp check' : 'no check'}: a web server that hangs or responds with status 5xx ` +
          'counts as healthy',
        'consider check: { type: web, learn: true } for this service',
      )
    if (port === DNS_PORT && (check === undefined || check.halfOpen === true))
      return suggestion(
        `${name} has ${check ? 'a half-open check' : 'no check'}: a DNS server that hangs counts as healthy`,
        'consider check: { type: dns } for this service',
      )
    if (check?.type === 'web' && check.learn === undefined)
      return suggestion(
        `${name} has a web check without learn: a site that starts to answer 404 or fails TLS counts as healthy`,
        'consider learn: true in this check',
      )
    if (check?.type === 'tcp' && check.halfOpen !== true && (check.port ?? port) === MYSQL_PORT)
      return suggestion(
        `${name} has a check that connects without a login: MariaDB and MySQL block it after max_connect_errors`,
        'consider check: { type: tcp, halfOpen: true }, unless the server has skip_name_resolve',
      )
    return []
  })
}

function suggestion(found: string, remedy: string): CheckResult {
  return { ...ok(found), remedy }
}
