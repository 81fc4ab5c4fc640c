/** Reads the properties of a Linux host on which default settings depend. */
import { isLoopbackHookTaken } from '../../../datapath/host/loopback-hook.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { hasCheckPrograms } from '../../base/config/local-clients.ts'
import { readCgroupError } from '../checks/local-program.ts'
import type { HostFacts } from '../host.ts'

export const linuxFacts: HostFacts = { localClientsFallback }

/** The test removes this process's cgroup, so it must not run again while check programs use that cgroup. */
let cgroup: { error: string | undefined } | undefined

function localClientsFallback(config: ConfigFile): string | undefined {
  if (!config.localClients || config.kubernetes !== undefined) return undefined
  if (isLoopbackHookTaken()) return "another tc filter on lo has the priority of DPR's filter"
  if (!hasCheckPrograms(config)) return undefined
  // Without the cgroup, a peer could answer a check program.
  const { error } = (cgroup ??= { error: readCgroupError() })
  return error && `the cgroup for check programs is unusable (${error})`
}
