/** Finds out from files whether systemd runs the daemon. */
import { existsSync } from 'node:fs'
import { CONFIG_FILE_DEFAULT } from '../node/base/config/keys.ts'

/** Unit directories from systemd.unit(5). Distributions use either /usr/lib or /lib for packaged units. */
const UNIT_DIRECTORIES = ['/etc/systemd/system', '/usr/lib/systemd/system', '/lib/systemd/system']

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
