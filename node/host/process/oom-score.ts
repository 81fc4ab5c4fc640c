/**
 * Makes the kernel's OOM killer spare the daemon, which is often the largest process of a host. The guard and
 * wireguard-go inherit the score, and hooks drop it (hook-program.ts).
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { totalmem } from 'node:os'
import { errnoOf } from '../../base/errors.ts'

const FILE = '/proc/self/oom_score_adj'
/** As in dpr.service. With -1000, the kernel could not kill the daemon even as the last process. */
const PROTECTED = -900
/** A daemon that exceeds both of these probably leaks, and the servers must not die for that. */
const LEAK_BYTES_MIN = 512 * 2 ** 20
const LEAK_SHARE_MIN = 1 / 4
export const SIZE_EVERY_MS = 10_000

/** @returns the error on failure; without CAP_SYS_RESOURCE, only the supervisor can lower the score */
export function lowerOomScore(): string | undefined {
  try {
    if (Number(readFileSync(FILE, 'latin1')) > PROTECTED) writeFileSync(FILE, String(PROTECTED))
    return undefined
  } catch (error) {
    return `oom_score_adj: ${errnoOf(error)}`
  }
}

/** Gives up the protection while the daemon is too large. Returning to an earlier score needs no capability. */
export function unprotectWhileLeaking(
  file = FILE,
  residentBytes: () => number = () => process.memoryUsage.rss(),
  memoryBytes = Math.min(totalmem(), process.constrainedMemory() || Infinity),
): void {
  const score = Number(readFileSync(file, 'latin1'))
  if (score >= 0) return
  let wasLeaking = false
  setInterval(() => {
    const isLeaking = residentBytes() > Math.max(LEAK_BYTES_MIN, memoryBytes * LEAK_SHARE_MIN)
    if (isLeaking !== wasLeaking) writeFile(file, String(isLeaking ? 0 : score)).catch(() => undefined)
    wasLeaking = isLeaking
  }, SIZE_EVERY_MS).unref()
}
