/** Checks that the host can keep the connections of check programs on this node (docs/design/local-checks.md). */
import type { ConfigFile } from '../../base/config/keys.ts'
import { isCheckedAtGate } from '../../features/health/checks/check-scope.ts'
import { runsOn } from '../../state/services/service.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { ok, problem, type CheckResult } from './check.ts'

/** @param readCgroupError called only if a check program needs the cgroup */
export function evaluateCheckPrograms(
  config: ConfigFile,
  hasBpf: boolean,
  readCgroupError: () => string | undefined,
): CheckResult[] {
  const table = serviceTableOf(config)
  const isAtGate = config.publishNodeAddress === true && isCheckedAtGate(table)
  if (!hasBpf || !(config.localClients === true || isAtGate)) return []
  const names = table.all.filter((one) => one.check?.type === 'program' && runsOn(one, config)).map(({ name }) => name)
  if (names.length === 0) return []
  const error = readCgroupError()
  if (error === undefined) return [ok('a cgroup keeps the connections of check programs on this node')]
  const alternative = isAtGate ? 'use a built-in check' : 'set localClients: false'
  return [
    problem(
      `the check programs of ${names.join(', ')} always fail, because their cgroup is unusable: ${error}`,
      `run DPR with CAP_SYS_ADMIN on a kernel with CONFIG_CGROUP_BPF, or ${alternative}`,
    ),
  ]
}
