/** Checks that servers which bind a VIP can start at boot, and that the access lists precede them. */
import { configuredSysctl, type ConfiguredSysctl } from '../../../system/linux/sysctl-files.ts'
import { loadValidSections, type Environment } from '../../base/config/config.ts'
import { CONFIG_FILE_DEFAULT } from '../../base/config/keys.ts'
import { blockContains } from '../../base/config/rule.ts'
import { someOf } from '../../base/format.ts'
import {
  familyOf,
  nonlocalBindKey,
  nonlocalBindName,
  type Family,
  type VipConfig,
} from '../../host/boot/nonlocal-bind.ts'
import { BOOT_UNIT, bootUnitState, type BootUnitState } from '../../host/boot/systemd-unit.ts'
import { areListsHeld, hasAccessScript, LISTS_HOLD } from '../../host/linux/access-table.ts'
import { ok, warning, type CheckResult } from './check.ts'
import { readListeningProcesses, type Listener } from './listeners.ts'

export interface BootFacts {
  config: VipConfig
  listeners: readonly Listener[]
  unit: BootUnitState
  /** The value of `ip_nonlocal_bind` in sysctl.d. */
  configured: (family: Family) => ConfiguredSysctl | undefined
}

/** Maximum number of sockets listed in one finding. */
const NAMED_MAX = 4

const OBSTACLES: Record<Exclude<BootUnitState, 'runs'>, [cause: string, remedy: string]> = {
  unused: [
    `systemd does not start this node from ${CONFIG_FILE_DEFAULT}`,
    'run dpr node boot before the servers start',
  ],
  disabled: ['dpr.service is not enabled', 'run systemctl enable dpr'],
  masked: [`${BOOT_UNIT} is masked`, `run systemctl unmask ${BOOT_UNIT}`],
  missing: [`${BOOT_UNIT} is not installed`, 'install the units as docs/operations.md describes'],
  unwanted: [`dpr.service does not pull in ${BOOT_UNIT}`, `run systemctl add-wants dpr.service ${BOOT_UNIT}`],
}

export async function checkBoot(config: VipConfig, configFile: string): Promise<CheckResult[]> {
  return evaluateBoot({
    config,
    listeners: await readListeningProcesses(),
    unit: bootUnitState(configFile),
    configured: (family) => configuredSysctl(nonlocalBindKey(family)),
  })
}

/** Also works with a broken configuration file. */
export async function checkAccessLists(configFile: string, env: Environment): Promise<CheckResult[]> {
  const { runtimeDirectory } = loadValidSections(configFile, env)
  if (!hasAccessScript(runtimeDirectory)) return []
  if (!(await areListsHeld(runtimeDirectory)))
    return [warning('the access lists are missing from nftables', 'run dpr node boot, or start the daemon')]
  const unit = bootUnitState(configFile)
  if (unit === 'runs') return [ok(LISTS_HOLD)]
  const [cause, remedy] = OBSTACLES[unit]
  // Another init system may run the command.
  if (unit === 'unused') return [ok(`${LISTS_HOLD}; at boot, ${remedy}`)]
  return [ok(LISTS_HOLD), warning(`servers will start without the access lists at boot: ${cause}`, remedy)]
}

/** Returns one result for each address family in which a server binds a VIP. */
export function evaluateBoot({ config, listeners, unit, configured }: BootFacts): CheckResult[] {
  const { publishedRanges = [], floatingIps } = config
  const isVip = (address: string): boolean =>
    floatingIps?.addresses.includes(address) === true || publishedRanges.some((range) => blockContains(range, address))
  const bound = listeners.filter(({ address }) => address !== '*' && isVip(address))
  return [...Map.groupBy(bound, ({ address }) => familyOf(address))].map(([family, sockets]) => {
    const names = new Set(sockets.map(({ protocol, port, address }) => `${protocol}/${port} at ${address}`))
    const where = someOf([...names], NAMED_MAX)
    const risk = `the server on ${where} may fail to bind its VIP at boot`
    const sysctl = nonlocalBindName(family)
    const setting = configured(family)
    if (setting?.value === 0) {
      return warning(`${risk}: ${setting.file} sets ${sysctl} to 0`, 'remove that line, or listen on all addresses')
    }
    if (setting !== undefined || unit === 'runs') return ok(`${setting?.file ?? BOOT_UNIT} sets ${sysctl} for ${where}`)
    const [cause, remedy] = OBSTACLES[unit]
    return warning(`${risk}: ${cause}`, `${remedy}, or set ${sysctl} = 1 in /etc/sysctl.d`)
  })
}
