/** Installs the access lists at boot and at the beginning of a start, whatever fails afterwards. */
import { networkInterfaces } from 'node:os'
import { isInterfaceName } from '../../../datapath/host/plan.ts'
import type { ValidSections } from '../../base/config/config.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { hostAddress } from '../../base/config/placeholder.ts'
import { blockContains } from '../../base/config/rule.ts'
import { NodeError, sentenceOf } from '../../base/errors.ts'
import { accessPlanOf, readAccessPlan, saveAccessPlan } from '../../features/access/access-file.ts'
import { withStoredDocument } from '../../features/configuration/document-file.ts'
import type { AccessPlan } from '../../host/boot/access-plan.ts'
import { accessTable, areListsHeld, hasAccessScript, setBpfListsLifted } from '../../host/linux/access-table.ts'
import { linuxFiles as files } from '../../host/linux/files.ts'
import { isInstanceAlive } from '../../host/process/single-instance.ts'
import { serviceTableOf } from '../../state/services/table.ts'

/**
 * Does nothing beside another daemon, and on Kubernetes, whose services are not in the file. Never rejects.
 * @param config the whole configuration, or the usable part of a broken file
 * @param hasLock whether this process holds the single-instance lock
 * @returns whether lists were installed
 */
export async function installAccessLists(
  config: { valid: ConfigFile } | { broken: ValidSections },
  warn: (message: string) => void,
  hasLock = false,
): Promise<boolean> {
  const { stateDirectory, runtimeDirectory, kubernetes } = 'valid' in config ? config.valid : config.broken
  try {
    if (kubernetes !== undefined || (!hasLock && (await isInstanceAlive()))) return false
    const saved = readAccessPlan(files, stateDirectory)
    let plan = saved
    if ('valid' in config) plan = planOf(withStoredDocument(files, config.valid), saved)
    else if (!saved) plan = planOf(withStoredDocument(files, config.broken), saved)
    // With a broken file, any table stays, because it may be newer than the saved plan.
    if (plan && (await areListsHeld(runtimeDirectory, 'valid' in config ? plan : undefined))) return true
    if (plan) await install(runtimeDirectory, plan)
    else if ('valid' in config && hasAccessScript(runtimeDirectory)) await accessTable(runtimeDirectory).remove()
    // The daemon reports an unwritable state directory.
    if ('valid' in config && JSON.stringify(plan) !== JSON.stringify(saved))
      await saveAccessPlan(files, stateDirectory, plan).catch(() => undefined)
    return plan !== undefined
  } catch (error) {
    warn(`cannot install the access lists: ${sentenceOf(error)}`)
    return false
  }
}

async function install(runtimeDirectory: string, plan: AccessPlan): Promise<void> {
  await accessTable(runtimeDirectory)
    .install(plan, true)
    .catch((error: unknown) => {
      // The daemon reports an unsaved script.
      if (!(error instanceof NodeError)) throw error
    })
  await setBpfListsLifted(false)
}

function planOf(config: Partial<ConfigFile>, saved: AccessPlan | undefined): AccessPlan | undefined {
  const { services = [], publishedRanges = [], nodeAddress } = config
  const bans = saved?.bans?.filter(([, untilMs]) => untilMs > Date.now()) ?? []
  if (bans.length === 0 && !services.some(({ allow, deny }) => allow ?? deny)) return undefined
  const plan = accessPlanOf(config, serviceTableOf({ services }), bans, () => {
    const nodeIp = nodeAddress && hostAddress({ ...config, nodeAddress })
    const present = Object.entries(networkInterfaces()).flatMap(([name, addresses = []]) =>
      name !== 'lo' && isInterfaceName(name) && addresses.some(({ address }) => address === nodeIp) ? name : [],
    )
    return {
      interfaces: [...present, ...(saved?.interfaces ?? [])],
      vips: saved?.vips.filter((vip) => publishedRanges.some((range) => blockContains(range, vip))) ?? [],
      elsewhere: saved?.elsewhere ?? [],
      device: saved?.device,
      clusterIps: saved?.clusterIps,
    }
  })
  return plan && plan.vips.length + plan.nodeIps.length > 0 ? plan : undefined
}
