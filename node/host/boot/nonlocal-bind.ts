/**
 * Sets `ip_nonlocal_bind`, so that servers can bind a VIP that is not on the host: at boot, and after `dpr node stop`.
 * The change outlives the daemon, so it is not in the daemon's journal. An empty file per address family records that
 * DPR has raised the sysctl from 0. docs/dpr-boot.service knows these files too. See docs/design/boot.md.
 */
import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { configuredSysctl } from '../../../system/linux/sysctl-files.ts'
import { readSysctl, writeSysctl } from '../../../system/linux/sysctl.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { writeFileAtomic } from '../files/atomic-file.ts'
import { makeDirectory } from '../files/directory.ts'

const FAMILIES = ['ipv4', 'ipv6'] as const
export type Family = (typeof FAMILIES)[number]

export type VipConfig = Partial<Pick<ConfigFile, 'publishedRanges' | 'floatingIps'>>

export const familyOf = (address: string): Family => (isIpv6Text(address) ? 'ipv6' : 'ipv4')
export const nonlocalBindKey = (family: Family): string => `net/${family}/ip_nonlocal_bind`
export const nonlocalBindName = (family: Family): string => nonlocalBindKey(family).replaceAll('/', '.')

/** The families in which the cluster may have VIPs. Every node has the ranges, even if it lists no VIP. */
export function vipFamilies({ publishedRanges = [], floatingIps }: VipConfig): Family[] {
  return [...new Set([...publishedRanges, ...(floatingIps?.addresses ?? [])].map(familyOf))]
}

/**
 * Turns the sysctl on for these families, and reverts DPR's change for the others. Values in sysctl.d take precedence.
 * @returns the assignments that were made
 * @throws HostError E_SYSCTL, NodeError E_FILE_UNWRITABLE
 */
export async function setNonlocalBind(families: readonly Family[], runtimeDirectory: string): Promise<string[]> {
  const assignments: string[] = []
  for (const family of FAMILIES) {
    const key = nonlocalBindKey(family)
    const record = join(runtimeDirectory, `nonlocal-bind.${family}`)
    const configured = configuredSysctl(key)?.value
    const assign = async (value: number): Promise<void> => {
      if (await writeSysctl(key, value)) assignments.push(`${nonlocalBindName(family)} = ${value}`)
    }
    if (families.includes(family) && configured !== 0) {
      if ((await readSysctl(key)) !== 0) continue
      makeDirectory(runtimeDirectory, 0o755)
      writeFileAtomic(record, '', { mode: 0o600 })
      await assign(1)
    } else if (existsSync(record)) {
      if ((configured ?? 0) === 0) await assign(0)
      rmSync(record, { force: true })
    }
  }
  return assignments
}
