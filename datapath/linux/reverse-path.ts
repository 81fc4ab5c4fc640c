/** Linux's reverse-path filter for IPv4 (RFC 3704). */
import { readFileSync } from 'node:fs'

const STRICT = 1

/** Whether an interface accepts only packets whose reply would leave by it. The larger of its value and that of `all` counts. */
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
