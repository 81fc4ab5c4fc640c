/** Reads the properties of a Linux host on which default settings depend. */
import { isLoopbackHookTaken } from '../../../datapath/host/loopback-hook.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { hasCheckPrograms } from '../../base/config/local-clients.ts'
import { readCgroupError } from '../checks/local-program.ts'
import type { HostFacts } from '../host.ts'
import { UdpTunnels } from '../../../datapath/kernel/udp-tunnels.ts'
import { HostError } from '../../../system/errors.ts'
import { readTextOr } from '../../../system/files/optional-file.ts'

export const linuxFacts: HostFacts = { hasUdpTunnels, isInNatCloud, localClientsFallback }

/** Firmware texts of the clouds that put servers behind 1:1 NAT. The number is Azure's asset tag. */
const NAT_CLOUDS = /Amazon EC2|^Google$|7783-7084-3265-9085-8269-3286-77|OracleCloud|Alibaba Cloud|Tencent Cloud/u

export function isInNatCloud(directory = '/sys/class/dmi/id'): boolean {
  return ['sys_vendor', 'chassis_asset_tag'].some((name) => NAT_CLOUDS.test(readTextOr(`${directory}/${name}`).trim()))
}

function hasUdpTunnels(): boolean {
  const tunnels = new UdpTunnels({ own: '127.0.0.1', port: 1 })
  try {
    tunnels.attach([], '127.0.0.1')
    return true
  } catch (error) {
    if (!(error instanceof HostError)) throw error
    return false
  } finally {
    tunnels.close()
  }
}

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
