/** Finds out from files whether systemd runs the daemon and the boot unit. */
import { existsSync, globSync } from 'node:fs'
import { resolve } from 'node:path'
import { readTextOr } from '../../../system/files/optional-file.ts'
import { CONFIG_FILE_DEFAULT } from '../../base/config/keys.ts'

export const BOOT_UNIT = 'dpr-boot.service'
/** A link in a unit directory that makes any dpr.service pull in the boot unit, even an old or modified copy. */
export const BOOT_UNIT_LINK = `dpr.service.wants/${BOOT_UNIT}`
/** A link that runs the boot unit even if dpr.service is disabled or masked. */
export const BOOT_TARGET_LINK = `multi-user.target.wants/${BOOT_UNIT}`
export const NFTABLES_DROP_IN = 'nftables.service.d/dpr-nftables.conf'
export const LOCAL_UNITS = '/etc/systemd/system'

/** Unit directories from systemd.unit(5). Distributions use either /usr/lib or /lib for packaged units. */
const UNIT_DIRECTORIES = [LOCAL_UNITS, '/usr/lib/systemd/system', '/lib/systemd/system']

/** Whether systemd runs, and has a unit for this configuration. The unit reads only the default configuration file. */
export function isUnitUsed(configFile: string, exists: (path: string) => boolean = existsSync): boolean {
  // sd_booted(3) uses this directory to detect systemd.
  if (configFile !== CONFIG_FILE_DEFAULT || !exists('/run/systemd/system')) return false
  return UNIT_DIRECTORIES.some((path) => exists(`${path}/dpr.service`))
}

export function isUnitEnabled(): boolean {
  return existsSync('/etc/systemd/system/multi-user.target.wants/dpr.service')
}

/** Whether the next boot starts the daemon. */
export function startsAtBoot(): boolean {
  return isUnitEnabled() && existsSync(CONFIG_FILE_DEFAULT)
}

/** Finds a file in the unit directories, in systemd's order. */
export function unitFile(name: string): string | undefined {
  return UNIT_DIRECTORIES.map((path) => `${path}/${name}`).find((path) => existsSync(path))
}

export type BootUnitState = 'runs' | 'unused' | 'disabled' | 'masked' | 'missing' | 'unwanted'

/** Whether the next boot runs the boot unit for this configuration, or why not. */
export function bootUnitState(configFile: string): BootUnitState {
  if (!isUnitUsed(resolve(configFile))) return 'unused'
  // A masked unit is a link to /dev/null.
  const daemonUnit = readTextOr(unitFile('dpr.service')!)
  const isEnabled = unitFile(BOOT_TARGET_LINK) !== undefined
  if (!isEnabled && (!isUnitEnabled() || daemonUnit === '')) return 'disabled'
  const file = unitFile(BOOT_UNIT)
  if (file === undefined) return 'missing'
  if (readTextOr(file) === '') return 'masked'
  const dropIns = globSync(`${LOCAL_UNITS}/dpr.service.d/*.conf`).map((path) => readTextOr(path))
  const isWanted = [daemonUnit, ...dropIns].some((text) => /^(?:Wants|Requires)=.*\bdpr-boot\.service/mu.test(text))
  return isEnabled || isWanted || unitFile(BOOT_UNIT_LINK) !== undefined ? 'runs' : 'unwanted'
}
