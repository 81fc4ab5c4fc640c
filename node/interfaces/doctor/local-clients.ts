/** Checks that the host can redirect its local clients, and keep check programs local (docs/design/local-checks.md). */
import type { ConfigFile } from '../../base/config/keys.ts'
import { localClientsObstacle } from '../../base/config/local-clients.ts'
import { isCheckedAtGate } from '../../features/health/checks/check-scope.ts'
import { linuxFacts } from '../../host/linux/facts.ts'
import { runsOn } from '../../state/services/service.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { ok, problem, type CheckResult } from './check.ts'

export function readLocalClientsObstacle(config: ConfigFile, engine: string | undefined): string | undefined {
  return localClientsObstacle(
    { ...config, localClientsFallback: linuxFacts.localClientsFallback(config) },
    engine === 'bpf',
  )
}

/** No warning, because most sites have no clients on their nodes. */
export function evaluateLocalClients(obstacle: string | undefined): CheckResult[] {
  if (obstacle === undefined) return []
  return [ok(`programs and containers on this node stay here when its server fails, because ${obstacle}`)]
}

/**
 * The local clients of a service with a gate leave in any case, so its check programs have no fallback.
 * @param readCgroupError called only if a check program needs the cgroup
 */
export function evaluateCheckPrograms(
  config: ConfigFile,
  hasBpf: boolean,
  readCgroupError: () => string | undefined,
): CheckResult[] {
  const table = serviceTableOf(config)
  if (!hasBpf || config.publishNodeAddress !== true || !isCheckedAtGate(table)) return []
  const names = table.all.filter((one) => one.check?.type === 'program' && runsOn(one, config)).map(({ name }) => name)
  if (names.length === 0) return []
  const error = readCgroupError()
  if (error === undefined) return [ok('a cgroup keeps the connections of check programs on this node')]
  return [
    problem(
      `the check programs of ${names.join(', ')} always fail, because their cgroup is unusable: ${error}`,
      'run DPR with CAP_SYS_ADMIN on a kernel with CONFIG_CGROUP_BPF, or use a built-in check',
    ),
  ]
}
