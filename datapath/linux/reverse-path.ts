/** Reads the IPv4 reverse path filter setting, rp_filter (RFC 3704). */
import { readFileSync } from 'node:fs'

const STRICT = 1

/** Whether an interface uses strict rp_filter. The kernel applies the maximum of the interface's value and `all`. */
export function hasStrictReversePath(name: string): boolean {
  return Math.max(valueOf('all'), valueOf(name)) === STRICT
}

function valueOf(scope: string): number {
  try {
    return Number(readFileSync(`/proc/sys/net/ipv4/conf/${scope}/rp_filter`, 'latin1'))
  } catch {
    return 0
  }
}
