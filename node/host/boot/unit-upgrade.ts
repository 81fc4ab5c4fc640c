/**
 * Adds dpr-boot.service to units that the operator copied from an earlier version. An upgrade with npm or git runs no
 * installation script, so `dpr node start` does this.
 */
import { existsSync, readFileSync, realpathSync, rmSync, symlinkSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { readTextOr } from '../../../system/files/optional-file.ts'
import { systemctl } from '../../../system/linux/systemd-scope.ts'
import { writeFileAtomic } from '../files/atomic-file.ts'
import { makeDirectory } from '../files/directory.ts'
import { vipFamilies, type VipConfig } from './nonlocal-bind.ts'
import {
  BOOT_TARGET_LINK,
  BOOT_UNIT,
  BOOT_UNIT_LINK,
  isUnitUsed,
  LOCAL_UNITS,
  NFTABLES_DROP_IN,
  unitFile,
} from './systemd-unit.ts'

/** A reload of systemd takes many seconds on a busy host. */
const SYSTEMCTL_TIMEOUT_MS = 90_000

/**
 * Installs and starts the unit if the cluster has VIPs or access lists, this process is dpr.service, and the unit is
 * neither present nor masked. Access lists also need the drop-in for nftables.service, and the unit enabled.
 * @param program path by which systemd has started dpr
 */
export async function addMissingBootUnit(
  config: VipConfig,
  configFile: string,
  program: string,
  hasLists: boolean,
): Promise<void> {
  const needed = hasLists
    ? [BOOT_UNIT, NFTABLES_DROP_IN, BOOT_TARGET_LINK]
    : vipFamilies(config).length > 0
      ? [BOOT_UNIT]
      : []
  const missing = needed.filter((name) => unitFile(name) === undefined)
  if (missing.length === 0 || !isUnitUsed(configFile)) return
  // Other characters would need quoting in a unit.
  if (!/\/dpr\.service$/mu.test(readTextOr('/proc/self/cgroup')) || !/^\/[\w./+-]+$/u.test(program)) return
  for (const name of missing) {
    if (name === BOOT_TARGET_LINK) {
      addLink(name)
      continue
    }
    const source = join(realpathSync(program), '../../docs', basename(name))
    if (!existsSync(source)) return
    // The link comes first, because the unit's file marks the installation as complete.
    if (name === BOOT_UNIT) addLink(BOOT_UNIT_LINK)
    const text = readFileSync(source, 'utf8').replaceAll('/usr/local/bin/dpr', program)
    makeDirectory(dirname(join(LOCAL_UNITS, name)), 0o755)
    writeFileAtomic(join(LOCAL_UNITS, name), text, { mode: 0o644 })
  }
  for (const args of [['daemon-reload'], ['--no-block', 'start', BOOT_UNIT]]) {
    const { code, stderr } = await systemctl(args, SYSTEMCTL_TIMEOUT_MS)
    if (code !== 0) throw new Error(`systemctl ${args.join(' ')} failed: ${stderr.trim()}`)
  }
}

function addLink(name: string): void {
  const link = join(LOCAL_UNITS, name)
  makeDirectory(dirname(link), 0o755)
  rmSync(link, { force: true })
  symlinkSync(`../${BOOT_UNIT}`, link)
}
