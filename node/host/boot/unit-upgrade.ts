/**
 * Completes units that the operator copied from an earlier version, or wrote. An upgrade with npm or git runs no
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

/** The lines of dpr.service that protect the daemon on an overloaded host. */
export const PROTECTION = [
  'OOMScoreAdjust=-900',
  'OOMPolicy=continue',
  'ManagedOOMPreference=avoid',
  'MemorySwapMax=0',
  'CPUWeight=1000',
]
/** Sorts first, so that the operator's drop-ins override it. */
const PROTECTION_DROP_IN = 'dpr.service.d/00-protection.conf'

/**
 * Does nothing unless this process is dpr.service.
 * @param program path by which systemd has started dpr
 */
export async function upgradeUnits(
  config: VipConfig,
  configFile: string,
  program: string,
  hasLists: boolean,
): Promise<void> {
  if (!isUnitUsed(configFile) || !/\/dpr\.service$/mu.test(readTextOr('/proc/self/cgroup'))) return
  const hasNewBootUnit = addBootUnit(config, program, hasLists)
  if (!addProtection() && !hasNewBootUnit) return
  for (const args of [['daemon-reload'], ...(hasNewBootUnit ? [['--no-block', 'start', BOOT_UNIT]] : [])]) {
    const { code, stderr } = await systemctl(args, SYSTEMCTL_TIMEOUT_MS)
    if (code !== 0) throw new Error(`systemctl ${args.join(' ')} failed: ${stderr.trim()}`)
  }
}

/** Adds the settings that the unit lacks, if it has no OOM score. @returns whether it has written a file */
function addProtection(): boolean {
  const unit = readTextOr(unitFile('dpr.service')!)
  const has = (line: string): boolean => unit.includes(`\n${line.split('=')[0]}=`)
  if (has('OOMScoreAdjust') || unitFile(PROTECTION_DROP_IN) !== undefined) return false
  const header = '# Written by dpr, because dpr.service lacks these settings. To opt out, empty this file.'
  addFile(PROTECTION_DROP_IN, [header, '[Service]', ...PROTECTION.filter((line) => !has(line)), ''].join('\n'))
  return true
}

/**
 * Installs dpr-boot.service if the cluster has VIPs or access lists, and the unit is neither present nor masked. Access
 * lists also need the drop-in for nftables.service, and the unit enabled.
 * @returns whether it has completed an installation
 */
function addBootUnit(config: VipConfig, program: string, hasLists: boolean): boolean {
  const needed = hasLists
    ? [BOOT_UNIT, NFTABLES_DROP_IN, BOOT_TARGET_LINK]
    : vipFamilies(config).length > 0
      ? [BOOT_UNIT]
      : []
  const missing = needed.filter((name) => unitFile(name) === undefined)
  // Other characters would need quoting in a unit.
  if (missing.length === 0 || !/^\/[\w./+-]+$/u.test(program)) return false
  for (const name of missing) {
    if (name === BOOT_TARGET_LINK) {
      addLink(name)
      continue
    }
    const source = join(realpathSync(program), '../../docs', basename(name))
    if (!existsSync(source)) return false
    // The link comes first, because the unit's file marks the installation as complete.
    if (name === BOOT_UNIT) addLink(BOOT_UNIT_LINK)
    addFile(name, readFileSync(source, 'utf8').replaceAll('/usr/local/bin/dpr', program))
  }
  return true
}

function addFile(name: string, text: string): void {
  makeDirectory(dirname(join(LOCAL_UNITS, name)), 0o755)
  writeFileAtomic(join(LOCAL_UNITS, name), text, { mode: 0o644 })
}

function addLink(name: string): void {
  const link = join(LOCAL_UNITS, name)
  makeDirectory(dirname(link), 0o755)
  rmSync(link, { force: true })
  symlinkSync(`../${BOOT_UNIT}`, link)
}
