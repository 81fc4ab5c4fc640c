/** Builds the access plan, and saves it as `access.json` for a start whose configuration file is broken. */
import { join } from 'node:path'
import { isPublicIpv4 } from '../../base/config/ip.ts'
import type { Config } from '../../base/config/keys.ts'
import { mergePorts } from '../../base/config/ports.ts'
import { accessPlanSchema, type AccessPlan } from '../../host/boot/access-plan.ts'
import type { Files } from '../../host/files.ts'
import { readJsonFile } from '../../host/files/json-file.ts'
import { accessOf } from '../../routing/frontends.ts'
import { arrivingNodeIps } from '../../state/own-record.ts'
import type { ServiceTable } from '../../state/services/table.ts'

const FILE = 'access.json'
/** Several times the size of the largest configuration. */
const FILE_BYTES_MAX = 16 * 1_048_576

type Observed = Pick<AccessPlan, 'interfaces' | 'vips' | 'elsewhere' | 'device' | 'clusterIps'>

const sorted = (...texts: (readonly string[])[]): string[] => [...new Set(texts.flat())].toSorted()

/**
 * @param observe returns the facts that the configuration lacks
 * @returns undefined if there is no list and no ban
 */
export function accessPlanOf(
  config: Partial<Config>,
  table: ServiceTable,
  bans: NonNullable<AccessPlan['bans']>,
  observe: () => Observed,
): AccessPlan | undefined {
  const { lists, listOf } = accessOf(table)
  if (lists.length + bans.length === 0) return undefined
  const { nodeAddress, floatingIps, published = [], anycast = [], attachments = [] } = config
  const { interfaces, vips, elsewhere, device, clusterIps = [] } = observe()
  const nodeIps = nodeAddress === undefined ? [] : arrivingNodeIps({ ...config, nodeAddress })
  return {
    interfaces: sorted([...interfaces, ...attachments.map((one) => one.interface)]),
    vips: sorted(vips, published, anycast, floatingIps?.addresses ?? []),
    nodeIps: nodeIps.map(({ address }) => address),
    // An anchor that has another use stands for the floating IP only while that address is here.
    anchors: Object.entries(floatingIps?.anchors ?? {}).flatMap(([vip, anchor], _, all) => {
      const isNodeIp = anchor === nodeAddress || isPublicIpv4(anchor)
      const isShared = isNodeIp || all.some(([other, at]) => other !== vip && at === anchor)
      return isShared && elsewhere.includes(vip) ? [] : { vip, anchor, isNodeIp }
    }),
    elsewhere,
    ...(device !== undefined && { device }),
    clusterIps: sorted(clusterIps),
    bans,
    lists,
    services: table.all.map(({ protocol, ports, vips: at }, place) => ({
      protocol,
      ports: mergePorts(ports),
      vips: at,
      list: listOf[place],
    })),
  }
}

export function readAccessPlan(files: Files, stateDirectory: string): AccessPlan | undefined {
  return readJsonFile(files, join(stateDirectory, FILE), FILE_BYTES_MAX, accessPlanSchema).value
}

/** @throws NodeError E_FILE_UNWRITABLE */
export async function saveAccessPlan(files: Files, stateDirectory: string, plan: AccessPlan | undefined) {
  const path = join(stateDirectory, FILE)
  if (plan !== undefined) {
    // Release 0.4.0 rejects a file without `members`.
    await files.replace(path, `${JSON.stringify({ ...plan, members: [] })}\n`, 0o600, { directoryMode: 0o700 })
  } else await files.remove(path)
}
