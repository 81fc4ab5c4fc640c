/**
 * Detects a running BIRD or FRR. DPR only configures anycast addresses on the host; a routing daemon must announce
 * them.
 */
import { readdirSync, readFileSync, readlinkSync } from 'node:fs'

export const UNANNOUNCED =
  'neither BIRD nor FRR is running on this host, so its anycast addresses are not announced to any router'

const NAMES = new Set(['bird\n', 'zebra\n'])

/** Whether BIRD or FRR runs in the network namespace of this process. */
export function hasRoutingDaemon(): boolean {
  const here = readlinkSync('/proc/self/ns/net')
  return readdirSync('/proc').some((pid) => {
    if (!/^\d+$/u.test(pid)) return false
    try {
      return NAMES.has(readFileSync(`/proc/${pid}/comm`, 'utf8')) && readlinkSync(`/proc/${pid}/ns/net`) === here
    } catch {
      return false // the process has exited
    }
  })
}
